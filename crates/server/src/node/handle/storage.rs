//! Data of jobs that isn't in the state: long payloads, the archive of finished jobs, output, statistics, and backups of the whole queue.

use std::{io, sync::Arc, time::Duration};

use state::{ArchivedJob, Filter, JobId, JobNumber, JobView, PayloadBytes, State, StoredPayload};
use tokio::task::JoinHandle;

use super::{Consistency, Handle, ValueAtRevision};
use crate::node::{
    common::{NotAppliedReason, Unavailable},
    job_logs::JobLogs,
    local_state::{
        ArchivePage, ArchiveQuery, ArchiveSearch, ArchiveStatus, ArchiveUnavailable, Backup,
        DamagedPayloads, HeldMemory, Machine, Statistics,
    },
    peers::{Request, Response},
};

/// How long another node may take for a step of a search in its archive.
const PEER_SEARCH_TIMEOUT: Duration = Duration::from_secs(3);

/// Reads the payloads that this node stores in files.
impl Handle {
    /// Loads the bytes of the payloads that a read of the state has returned without them. A damaged payload without a
    /// good copy stays as it is.
    ///
    /// # Errors
    /// [`NotAppliedReason::NotReady`] if a job no longer needs its payload, or other responses take the memory. The caller can
    /// read the state again.
    pub async fn fill_payloads<'a>(
        &self,
        payloads: impl Iterator<Item = &'a mut PayloadBytes> + Send,
    ) -> Result<(), Unavailable> {
        self.node().payloads.fill(payloads).await.map(drop).map_err(not_ready)
    }

    /// Like [`Handle::fill_payloads`], after [`PayloadBytes::truncate`]. It neither detects nor repairs damage.
    pub async fn fill_truncated_payloads(&self, payloads: Vec<&mut PayloadBytes>) {
        self.node().payloads.store().fill_truncated(payloads).await;
    }

    /// Reads the state with a filter. The first read finds the long payloads that may have the filter's text, and the second read
    /// gets the result of that search. Without a text, there is only one read.
    ///
    /// # Errors
    /// Like [`Handle::read`] and [`Handle::fill_payloads`].
    pub async fn search<T: Send>(
        &self,
        mut consistency: Consistency,
        hold: Duration,
        filter: &mut Filter,
        after: Option<JobNumber>,
        view: impl FnOnce(&State, &Filter) -> T + Send,
    ) -> Result<ValueAtRevision<T>, Unavailable> {
        if filter.text.is_some() {
            let to_search = |state: &State| state.to_search(filter, after);
            let payloads = self.read(consistency, hold, to_search).await?.value;
            // This replica's state never goes back in time.
            consistency = Consistency::Stale;
            filter.searched.clear();
            if !payloads.is_empty() {
                let searched = self.node().payloads.search(payloads, filter).await;
                filter.searched = searched.map_err(not_ready)?;
            }
        }
        let filter = &*filter;
        self.read(consistency, hold, |state| view(state, filter)).await
    }

    /// Repairs the damaged payloads that this node knows of. Returns how many unfinished jobs have no good copy, and up to
    /// `most` of them.
    pub async fn unrepaired_payloads(&self, most: usize) -> (usize, Vec<JobId>) {
        let payloads = &self.node().payloads;
        payloads.repair_known().await;
        let (_, mut jobs) = payloads.store().unrepaired(usize::MAX);
        jobs.retain(|job| !self.shared().replica.read_machine(|machine| machine.has_ended(job)));
        (jobs.len(), jobs.into_iter().take(most).collect())
    }
}

fn not_ready(_: io::Error) -> Unavailable {
    Unavailable::NotApplied(NotAppliedReason::NotReady)
}

/// Reads this node's archive. The archives of other nodes may contain more jobs, or fewer.
impl Handle {
    /// The latest job with this id that left the state.
    pub async fn archived(&self, id: &JobId) -> Result<Option<JobView>, ArchiveUnavailable> {
        let id = id.clone();
        self.node().archive.read(move |archive| archive.find(&id)).await
    }

    /// The jobs that left the state last, latest first.
    pub async fn archived_history(
        &self,
        query: ArchiveQuery,
    ) -> Result<Vec<JobView>, ArchiveUnavailable> {
        self.node().archive.read(move |archive| archive.history(&query)).await
    }

    /// Takes a step of a search in this node's archive.
    pub async fn search_archive(
        &self,
        search: ArchiveSearch,
    ) -> Result<ArchivePage<JobView>, ArchiveUnavailable> {
        self.node().archive.search(search).await
    }

    /// Takes a step of a search for jobs to erase, oldest first, in the archives of all nodes except those in `unsearched`. Adds
    /// the labels of the nodes that don't respond to `unsearched`.
    pub(crate) async fn search_all_archives(
        &self,
        search: ArchiveSearch,
        unsearched: &mut Vec<String>,
    ) -> ArchivePage<ArchivedJob> {
        let peers = &self.shared().peers;
        let mut others = peers.all();
        others.retain(|peer| !unsearched.contains(&peer.label));
        let limit = search.limit;
        let request = Request::SearchArchive(Box::new(search.clone())).encode();
        let requests = peers.request_from_each(others, &request, PEER_SEARCH_TIMEOUT);

        let mut pages = Vec::new();
        let own_label = self.status().raft.me.label;
        if !unsearched.contains(&own_label) {
            match self.search_archive(search).await {
                Ok(page) => pages.push(ArchivePage::to_erase(page)),
                Err(_) => unsearched.push(own_label),
            }
        }
        for (peer, response) in requests.join_all().await {
            match response {
                Ok(Response::Archived(page)) => pages.push(page),
                _ => unsearched.push(peer.label),
            }
        }

        unsearched.sort();
        ArchivePage::merged(pages, limit)
    }

    /// The state of the archive.
    pub fn archive_status(&self) -> ArchiveStatus {
        self.node().archive.status()
    }

    /// The output of jobs.
    pub(crate) fn logs(&self) -> &Arc<JobLogs> {
        &self.node().logs
    }

    /// The counts of jobs over time.
    ///
    /// # Errors
    /// Like [`Handle::read`].
    pub async fn statistics(
        &self,
        consistency: Consistency,
        hold: Duration,
    ) -> Result<ValueAtRevision<Statistics>, Unavailable> {
        self.read_machine(consistency, hold, |machine| machine.statistics().clone()).await
    }

    /// Copies the queue from this replica. The copy contains every write acknowledged before the call, unless the
    /// caller chooses [`Consistency::Stale`], which needs no leader. The state is frozen for the copy, which costs
    /// memory only for jobs that change meanwhile. Only one backup can run at a time. If a payload is damaged, silent voters get
    /// half of `hold` to send a copy, so that the caller's own timeout doesn't end the backup.
    ///
    /// # Errors
    /// Like [`Handle::read`]; [`NotAppliedReason::Overloaded`] while another backup runs, and [`NotAppliedReason::NotReady`] at a node without data.
    pub async fn backup(
        &self,
        consistency: Consistency,
        hold: Duration,
        on_damage: DamagedPayloads,
    ) -> Result<Backup, Unavailable> {
        // Its empty backup would verify, and could replace a good one.
        if consistency == Consistency::Stale
            && self.shared().replica.status_now().applied_index == 0
        {
            return Err(Unavailable::NotApplied(NotAppliedReason::NotReady));
        }
        let slot = self.node().backups.enter().map_err(Unavailable::NotApplied)?;
        let freeze = |machine: &Machine| {
            (machine.state().freeze(), machine.statistics().clone(), machine.hold_copy())
        };
        let frozen = self.read_machine(consistency, hold, freeze).await?;
        let copy_weight = frozen.value.2.bytes();
        let runtime = self.shared().lifecycle.runtime();
        let (payloads, mending) = (Arc::clone(&self.node().payloads), runtime.clone());
        let (store, damaged) = (payloads.store(), payloads.store());
        let last = Arc::clone(&self.node().backups.last);
        last.silent_voters().clear();
        let repair = move |payload: &StoredPayload| {
            let mut silent = last.silent_voters().clone();
            let bytes =
                mending.block_on(payloads.read_retrying(&damaged, *payload, hold / 2, &mut silent));
            *last.silent_voters() = silent;
            bytes
        };
        let backup = Backup::new(frozen.value, store, repair, on_damage, slot, runtime);

        let health = Arc::clone(&self.node().health);
        let replica = self.shared().replica.clone();
        let needs_memory = move || {
            let weight = replica.read_machine(|machine| machine.state().weight());
            health.memory().must_free_copy(copy_weight, weight)
        };
        self.shared().lifecycle.spawn_until_stopped(backup.abort_if_paused(needs_memory));
        Ok(backup)
    }

    /// Tells the memory guard about memory outside the node, such as that of a connection.
    pub(crate) fn hold_memory(&self, bytes: u64) -> HeldMemory {
        self.shared().observers.held_memory.hold(bytes)
    }

    /// Notes that a backup of this node is complete. The returned task saves the time, and needn't be awaited.
    pub(crate) fn complete_backup(&self) -> JoinHandle<()> {
        let last = Arc::clone(&self.node().backups.last);
        last.complete(self.wall_ms());
        self.shared().lifecycle.runtime().spawn_blocking(move || {
            if let Err(error) = last.save() {
                tracing::warn!(%error, "could not save the time of the last backup");
            }
        })
    }

    /// The time of this node's last complete backup, ms since the Unix epoch; 0 if there was none.
    pub(crate) fn last_backup_ms(&self) -> u64 {
        self.node().backups.last.completed_at_ms()
    }

    /// The labels of the voters that didn't respond when this node's last backup asked for damaged payloads.
    pub(crate) fn voters_silent_in_backup(&self) -> Vec<String> {
        self.node().backups.last.silent_voters().clone()
    }
}
