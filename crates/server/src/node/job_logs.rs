//! The output of jobs in the cluster: each piece goes to the log stores of two nodes, and a read merges all stores. None of this
//! needs a leader.

mod intake;
mod merge;

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use raft::Peer;
use state::{ErasedJobs, JobId, JobState, Token};
use tokio::{
    sync::mpsc,
    task::JoinSet,
    time::{Instant, timeout, timeout_at},
};

pub(crate) use self::merge::{LogPage, PageStart};
use self::{intake::Intake, merge::PagePlan};
use crate::node::{
    health::{HealthMonitor, Pressure},
    log_store::{LogHeader, LogRequest, LogResponse, LogStore, LogWrite, StoredLog},
    peers::{Request, Response},
    shared::Shared,
};

/// How long a store may take to copy a piece, or to list what it has.
const QUICK_TIMEOUT: Duration = Duration::from_millis(200);
/// How long a write waits if no store has its pieces yet.
const WRITE_TIMEOUT: Duration = Duration::from_millis(800);
/// How long a store may take to read or delete files.
const FILES_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a store may take to delete the output of all erased jobs.
const ERASE_TIMEOUT: Duration = Duration::from_mins(5);

/// How many more voters than copies a piece is offered to. Two of five voters may be down, and more tries would
/// multiply the traffic when all are at their limit.
const SPARE_VOTERS: usize = 2;

/// The reason why a piece of output wasn't stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DropReason {
    #[error(
        "this server stores no output, because its logs_max_bytes is 0, and no other server took it"
    )]
    Off,
    #[error("the cluster is short of memory")]
    Memory,
    #[error("this server gets more than 8 MiB of output per second")]
    Rate,
    #[error("the access token has used up its bytes per second")]
    TokenRate,
    #[error("the servers' disks are full, slow or failing")]
    Disk,
}

/// Writes, reads and deletes the output of jobs.
#[derive(Debug)]
pub(crate) struct JobLogs {
    shared: Shared,
    health: Arc<HealthMonitor>,
    store: Arc<LogStore>,
    intake: Mutex<Intake>,
    /// The id of the voter that took the last copy.
    partner: AtomicU64,
    dropped_bytes: AtomicU64,
}

/// A node with a store. `None` is this node.
type Holder = Option<Peer>;

/// What the nodes have of one job's output.
#[derive(Debug)]
pub(crate) struct LogCopies {
    job: JobId,
    /// This node comes first.
    holders: Vec<(Holder, Vec<StoredLog>)>,
    /// The labels of the nodes that didn't respond.
    pub(crate) unreachable: Vec<String>,
}

impl LogCopies {
    /// The output of each attempt, in the order of their tokens.
    pub(crate) fn merged(&self) -> Vec<StoredLog> {
        merge::merged(self.holders.iter().flat_map(|(_, logs)| logs))
    }

    /// Whether the nodes that didn't respond could have all copies.
    pub(crate) fn may_lack_all(&self) -> bool {
        self.holders.is_empty() || self.unreachable.len() >= 2
    }

    /// Leaves out the output of other attempts.
    pub(crate) fn retain(&mut self, is_kept: impl Fn(&LogHeader) -> bool) {
        for (_, logs) in &mut self.holders {
            logs.retain(|log| is_kept(&log.header));
        }
    }
}

impl JobLogs {
    /// Starts the store.
    pub(in crate::node) fn start(
        shared: &Shared,
        health: &Arc<HealthMonitor>,
        store: Arc<LogStore>,
    ) -> Arc<Self> {
        let logs = Arc::new(Self {
            shared: shared.clone(),
            health: Arc::clone(health),
            store,
            intake: Mutex::new(Intake::new()),
            partner: AtomicU64::default(),
            dropped_bytes: AtomicU64::default(),
        });
        // Weak, because the store's thread ends only when the store is dropped.
        let this = Arc::downgrade(&logs);
        logs.store.evict_last(move |header| {
            this.upgrade().is_some_and(|job_logs| job_logs.is_needed(header))
        });
        logs.store.follow_erased(shared.observers.erased_changes());
        logs.store.start();
        logs
    }

    fn is_needed(&self, header: &LogHeader) -> bool {
        let (job, is_behind) = self.shared.replica.read_machine(|machine| {
            let state = machine.state();
            (state.attempt_origin(&header.job, header.token), state.rev().0 < header.token.0)
        });
        // A copy can arrive before this replica has applied its job's claim.
        if is_behind {
            return true;
        }
        job.is_some_and(|job| {
            (job.added_at, job.number) == header.generation()
                && (job.state == JobState::Failed || !job.state.is_terminal())
        })
    }

    /// The space that this node's output takes, and the text that it has dropped since its start, bytes.
    pub(crate) fn stored_and_dropped_bytes(&self) -> (u64, u64) {
        (self.store.disk_bytes(), self.dropped_bytes.load(Relaxed))
    }

    /// Counts text that was dropped.
    pub(crate) fn count_dropped(&self, bytes: usize) {
        self.dropped_bytes.fetch_add(bytes as u64, Relaxed);
    }

    /// Stores pieces here and on one other voter, or on two others if this node stores nothing. A piece counts as stored if
    /// one of the two has it.
    pub(crate) async fn write(
        self: &Arc<Self>,
        writes: Vec<LogWrite>,
    ) -> Vec<Result<(), DropReason>> {
        let began = Instant::now();
        let (admissions, writes) = self.admit(writes);
        let mut is_stored = vec![false; writes.len()];
        if !writes.is_empty() {
            let (report, mut reports) = mpsc::channel(2 + SPARE_VOTERS);
            // These tasks outlive the call, so that a slow copy is still made.
            if !self.store.is_off() {
                let (this, writes, report) = (Arc::clone(self), writes.clone(), report.clone());
                self.shared.lifecycle.spawn(async move {
                    drop(report.try_send(this.write_at(None, writes).await));
                });
            }
            let this = Arc::clone(self);
            self.shared.lifecycle.spawn(async move { this.copy(writes, &report).await });
            let mut deadline = began + WRITE_TIMEOUT;
            while let Ok(Some(stored)) = timeout_at(deadline, reports.recv()).await {
                is_stored.iter_mut().zip(stored).for_each(|(is_stored, also)| *is_stored |= also);
                if !is_stored.contains(&false) {
                    deadline = began + QUICK_TIMEOUT;
                }
            }
        }
        let reason = if self.store.is_off() { DropReason::Off } else { DropReason::Disk };
        let mut is_stored = is_stored.into_iter();
        let mut stored = |()| if is_stored.next() == Some(true) { Ok(()) } else { Err(reason) };
        admissions.into_iter().map(|admission| admission.and_then(&mut stored)).collect()
    }

    /// Decides for each piece whether this node takes it. Also returns the pieces that it takes.
    fn admit(&self, mut writes: Vec<LogWrite>) -> (Vec<Result<(), DropReason>>, Vec<LogWrite>) {
        let is_short = self.health.memory_pressure() >= Pressure::NoAdds;
        let mut intake = self.intake.lock().unwrap_or_else(PoisonError::into_inner);
        let mut admissions = Vec::with_capacity(writes.len());
        writes.retain(|write| {
            let admission = if is_short {
                Err(DropReason::Memory)
            } else if intake.take(&write.header.queue, write.cost_bytes()) {
                Ok(())
            } else {
                Err(DropReason::Rate)
            };
            admissions.push(admission);
            admission.is_ok()
        });
        (admissions, writes)
    }

    /// Offers pieces to one voter after another, until each piece has its copies. After each voter, reports which pieces are stored.
    async fn copy(&self, writes: Vec<LogWrite>, report: &mpsc::Sender<Vec<bool>>) {
        let (me, mut voters) = self.shared.peers.me_and_voters();
        voters.retain(|voter| voter.id != me);
        let is_silent =
            |voter: &Peer| self.health.get(voter.id).is_some_and(|record| record.is_silent());
        let partner = self.partner.load(Relaxed);
        voters.sort_by_cached_key(|peer| {
            (is_silent(peer), peer.id != partner, peer.id.wrapping_sub(me))
        });
        let needed = if self.store.is_off() { 2 } else { 1 };
        let mut copies = vec![0_usize; writes.len()];
        for voter in voters.iter().take(needed + SPARE_VOTERS) {
            let missing: Vec<usize> =
                (0..writes.len()).filter(|index| copies[*index] < needed).collect();
            let rest = missing.iter().map(|index| writes[*index].clone()).collect();
            for (index, stored) in missing.iter().zip(self.write_at(Some(voter), rest).await) {
                copies[*index] += usize::from(stored);
            }
            drop(report.try_send(copies.iter().map(|copies| *copies > 0).collect()));
            if copies.iter().all(|copies| *copies == needed) {
                self.partner.store(voter.id, Relaxed);
                break;
            }
        }
    }

    /// Returns whether each piece is stored; nothing if the store didn't respond.
    async fn write_at(&self, peer: Option<&Peer>, writes: Vec<LogWrite>) -> Vec<bool> {
        let within = if peer.is_some() { QUICK_TIMEOUT } else { WRITE_TIMEOUT };
        match self.call(peer, LogRequest::Write(writes), within).await {
            Some(LogResponse::Written(is_stored)) => is_stored,
            _ => Vec::new(),
        }
    }

    /// Handles the request of another node. Its caller sets the deadline.
    pub(crate) async fn on_request(&self, request: LogRequest) -> Option<LogResponse> {
        let LogRequest::Write(writes) = request else { return self.store.call(request).await };
        let (admissions, writes) = self.admit(writes);
        let LogResponse::Written(is_stored) = self.store.call(LogRequest::Write(writes)).await?
        else {
            return None;
        };
        let mut is_stored = is_stored.into_iter();
        let is_stored =
            admissions.iter().map(|admission| admission.is_ok() && is_stored.next() == Some(true));
        Some(LogResponse::Written(is_stored.collect()))
    }

    /// Asks all nodes what they have of a job's output.
    pub(crate) async fn list(self: &Arc<Self>, job: &JobId) -> LogCopies {
        let requests = self.holders().map(|holder| (holder, LogRequest::List(job.clone())));
        let (responses, unreachable) = self.call_each(requests, QUICK_TIMEOUT).await;
        let listed = responses.into_iter().filter_map(|(holder, response)| match response {
            LogResponse::Listed(logs) => Some((holder, logs)),
            _ => None,
        });
        let mut holders: Vec<_> = listed.collect();
        holders.sort_by_key(|(holder, _)| holder.is_some());
        LogCopies { job: job.clone(), holders, unreachable }
    }

    /// Reads a page of the output of all attempts, or of `only` one. Each byte comes from the first node that has it.
    pub(crate) async fn read(
        self: &Arc<Self>,
        copies: &mut LogCopies,
        only: Option<Token>,
        start: PageStart,
    ) -> LogPage {
        let plan = PagePlan::new(&copies.merged(), only, start);
        let mut missing: BTreeMap<Token, Vec<Range<u64>>> =
            plan.windows.iter().map(|(token, window)| (*token, vec![window.clone()])).collect();
        let mut fragments = Vec::new();
        for (holder, logs) in &copies.holders {
            let mut parts = Vec::new();
            for StoredLog { header, ranges, .. } in logs {
                let needed = missing.get(&header.token).map_or(&[][..], Vec::as_slice);
                let [found, _] = merge::split(needed, ranges);
                parts.extend(found.into_iter().map(|range| (header.token, range)));
            }
            if parts.is_empty() {
                continue;
            }
            let request = LogRequest::Read(copies.job.clone(), parts);
            let Some(LogResponse::Read(read)) =
                self.call(holder.as_ref(), request, FILES_TIMEOUT).await
            else {
                copies.unreachable.push(self.label(holder.as_ref()));
                continue;
            };
            for fragment in &read {
                let range =
                    fragment.offset..fragment.offset.saturating_add(fragment.bytes.len() as u64);
                let needed = missing.entry(fragment.token).or_default();
                [_, *needed] = merge::split(needed, &[range]);
            }
            fragments.extend(read);
        }
        plan.assemble(fragments)
    }

    /// Deletes a job's output on all nodes. Returns the labels of the nodes that didn't confirm it.
    pub(crate) async fn delete(self: &Arc<Self>, job: &JobId) -> Vec<String> {
        let requests = self.holders().map(|holder| (holder, LogRequest::Delete(job.clone())));
        self.call_each(requests, FILES_TIMEOUT).await.1
    }

    /// Like [`JobLogs::delete`], but only on the nodes that have listed some of these copies. Any other node may have output of this
    /// id that the caller may not delete.
    pub(crate) async fn delete_listed(self: &Arc<Self>, copies: LogCopies) -> Vec<String> {
        let LogCopies { job, mut holders, mut unreachable } = copies;
        holders.retain(|(_, logs)| !logs.is_empty());
        let requests: Vec<_> = holders
            .into_iter()
            .map(|(holder, _)| (holder, LogRequest::Delete(job.clone())))
            .collect();
        unreachable.extend(self.call_each(requests.into_iter(), FILES_TIMEOUT).await.1);
        unreachable.sort();
        unreachable
    }

    /// Deletes the output of erased jobs on this node now. Returns whether none is left.
    pub(crate) async fn remove_erased(&self) -> bool {
        timeout(ERASE_TIMEOUT, self.store.remove_erased()).await.is_ok()
    }

    /// The jobs that this node knows to be erased.
    pub(crate) fn erased(&self) -> ErasedJobs {
        self.shared.observers.erased_changes().borrow().clone()
    }

    fn holders(&self) -> impl Iterator<Item = Holder> + use<> {
        self.shared.peers.all().into_iter().map(Some).chain([None])
    }

    fn label(&self, holder: Option<&Peer>) -> String {
        let own = || self.shared.replica.status().borrow().me.label.clone();
        holder.map_or_else(own, |peer| peer.label.clone())
    }

    /// Sends requests at once. Returns the responses, and the labels of the nodes without a response.
    async fn call_each(
        self: &Arc<Self>,
        requests: impl Iterator<Item = (Holder, LogRequest)>,
        within: Duration,
    ) -> (Vec<(Holder, LogResponse)>, Vec<String>) {
        let mut calls = JoinSet::new();
        for (holder, request) in requests {
            let this = Arc::clone(self);
            calls.spawn(async move { (this.call(holder.as_ref(), request, within).await, holder) });
        }
        let (mut responses, mut unreachable) = (Vec::new(), Vec::new());
        while let Some(called) = calls.join_next().await {
            match called {
                Ok((Some(response), holder)) => responses.push((holder, response)),
                Ok((None, holder)) => unreachable.push(self.label(holder.as_ref())),
                Err(_) => {}
            }
        }
        unreachable.sort();
        (responses, unreachable)
    }

    async fn call(
        &self,
        peer: Option<&Peer>,
        request: LogRequest,
        within: Duration,
    ) -> Option<LogResponse> {
        let Some(peer) = peer else { return timeout(within, self.store.call(request)).await.ok()? };
        match self.shared.peers.send_request(peer, Request::JobLogs(request).encode(), within).await
        {
            Ok(Response::JobLogs(response)) => Some(response),
            _ => None,
        }
    }
}
