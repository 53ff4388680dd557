//! Repairs this node's damaged payloads with the copies of other voters, and looks for damage before a claim finds it.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use bytes::Bytes;
use raft::{Peer, Replica};
use state::{Filter, JobId, JobNumber, PayloadBytes, Rev, StoredPayload};
use tokio::{
    sync::Mutex,
    time::{Instant, sleep, timeout},
};

use crate::node::{
    local_state::{Machine, PayloadFolder, PayloadStore},
    peers::{PayloadFetchResult, PeerClient, Request, Response},
    shared::Shared,
};

/// How long another voter may take to send its copy.
const COPY_WITHIN: Duration = Duration::from_secs(1);
/// The pause before a backup asks a silent voter again.
const ASK_AGAIN: Duration = Duration::from_millis(200);
/// How many jobs are looked at under the state's lock at a time, and how many bytes of their payloads are read at once.
const STEP_JOBS: usize = 1_000;
const STEP_BYTES: u64 = 1 << 20;
/// The least pause before payloads without a good copy are tried again.
const TRY_AGAIN: Duration = Duration::from_secs(2);
/// How many bytes the check of all payloads reads per second.
const CHECKED_BYTES_PER_SECOND: u64 = 8 << 20;
/// The time before the first check of all payloads, and the least pause between two. A pause lasts a hundred times as long as the
/// check before it, but at most a day.
const FIRST_CHECK: Duration = Duration::from_secs(5);
const CHECK_PAUSE_MIN: Duration = Duration::from_mins(1);
const CHECK_PAUSE_MAX: Duration = Duration::from_hours(24);

/// The reasons why no good copy of a payload was found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FetchError {
    /// The bytes are wrong or gone on every voter.
    Lost,
    /// A voter didn't respond or couldn't check, and may have a good copy.
    Unknown,
}

/// Reads this node's payloads, and repairs those that are damaged.
#[derive(Debug)]
pub(crate) struct PayloadRepair {
    replica: Replica<Machine>,
    peers: PeerClient,
    /// Held while the known damage is looked into.
    repair_lock: Mutex<()>,
}

impl PayloadRepair {
    pub(crate) fn new(shared: &Shared) -> Self {
        Self {
            replica: shared.replica.clone(),
            peers: shared.peers.clone(),
            repair_lock: Mutex::new(()),
        }
    }

    /// The store of the current state. Don't keep it, because it keeps its files open.
    pub(crate) fn store(&self) -> Arc<PayloadStore> {
        self.replica.read_machine(|machine| Arc::clone(machine.payloads()))
    }

    /// Loads the bytes of the stored payloads of one response. Payloads without a good copy stay as they are; their
    /// revisions are returned. No copy is asked for after [`COPY_WITHIN`], and the remaining payloads aren't listed then.
    ///
    /// # Errors
    /// Like [`PayloadStore::fill`].
    pub(crate) async fn fill<'a>(
        &self,
        payloads: impl Iterator<Item = &'a mut PayloadBytes> + Send,
    ) -> io::Result<Vec<(Rev, FetchError)>> {
        let (store, mut missing) = (self.store(), Vec::new());
        let damaged = store.fill(payloads).await?;
        let deadline = Instant::now() + COPY_WITHIN;
        for payload in damaged {
            let Some(stored) = payload.stored().copied() else { continue };
            match self.read(&store, stored).await {
                Ok(bytes) => *payload = bytes.into(),
                Err(reason) => missing.push((stored.rev, reason)),
            }
            if Instant::now() >= deadline {
                break;
            }
        }
        Ok(missing)
    }

    /// Searches payloads for the text of a filter. Payloads without a good copy don't have it.
    ///
    /// # Errors
    /// Like [`PayloadStore::search`].
    pub(crate) async fn search(
        &self,
        payloads: Vec<StoredPayload>,
        filter: &Filter,
    ) -> io::Result<BTreeMap<Rev, bool>> {
        let store = self.store();
        let (mut searched, damaged) = store.search(payloads, filter.clone()).await?;
        let deadline = Instant::now() + COPY_WITHIN;
        for payload in damaged {
            if Instant::now() >= deadline {
                return Err(io::ErrorKind::TimedOut.into());
            }
            let read = self.read(&store, payload).await;
            searched.insert(payload.rev, read.is_ok_and(|bytes| filter.is_in(&bytes)));
        }
        Ok(searched)
    }

    /// Reads a payload. If it is damaged, fetches a good copy and writes that in its place.
    pub(crate) async fn read(
        &self,
        store: &Arc<PayloadStore>,
        payload: StoredPayload,
    ) -> Result<Bytes, FetchError> {
        self.read_from_voters(store, payload, self.peers.voters(), &mut Vec::new()).await
    }

    /// Like [`PayloadRepair::read`], but asks silent voters again for `retry_for`. Then adds their labels to `given_up`. Those voters
    /// aren't asked, because a dead voter would delay every further payload.
    pub(crate) async fn read_retrying(
        &self,
        store: &Arc<PayloadStore>,
        payload: StoredPayload,
        retry_for: Duration,
        given_up: &mut Vec<String>,
    ) -> Option<Bytes> {
        let deadline = Instant::now() + retry_for;
        let mut voters = self.peers.voters();
        voters.retain(|voter| !given_up.contains(&voter.label));
        loop {
            let mut silent = Vec::new();
            let bytes = self.read_from_voters(store, payload, voters, &mut silent).await.ok();
            if bytes.is_some() || silent.is_empty() {
                return bytes;
            }
            if Instant::now() >= deadline {
                for voter in silent {
                    tracing::warn!(
                        voter = voter.label.as_str(),
                        "a backup continues without a voter that doesn't respond, and may have copies of damaged payloads"
                    );
                    given_up.push(voter.label);
                }
                return None;
            }
            voters = silent;
            sleep(ASK_AGAIN).await;
        }
    }

    /// Like [`PayloadRepair::read`], but asks only `voters`. Adds those that didn't respond or couldn't check to `silent`.
    async fn read_from_voters(
        &self,
        store: &Arc<PayloadStore>,
        payload: StoredPayload,
        voters: Vec<Peer>,
        silent: &mut Vec<Peer>,
    ) -> Result<Bytes, FetchError> {
        let error = match store.on_thread(move |store| store.read(&payload)).await {
            Ok(bytes) => {
                store.forget_damage(payload.rev);
                return Ok(bytes);
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(FetchError::Unknown);
            }
            Err(error) => error,
        };
        let copy = match store.resent_bytes(payload.rev) {
            Some(spare) => Ok(spare),
            None => self.fetch(payload, voters, silent).await,
        };
        let is_certain = error.kind() == io::ErrorKind::InvalidData;
        let bytes = copy.map_err(|reason| if is_certain { reason } else { FetchError::Unknown })?;
        let right = bytes.clone();
        // Without space for it, the payload stays damaged and is tried again.
        if store.on_thread(move |store| store.repair(&payload, &right)).await.is_ok() {
            tracing::info!(rev = payload.rev.0, "repaired a payload");
        }
        Ok(bytes)
    }

    /// Asks these voters, and returns the first good copy.
    async fn fetch(
        &self,
        payload: StoredPayload,
        voters: Vec<Peer>,
        silent: &mut Vec<Peer>,
    ) -> Result<Bytes, FetchError> {
        let request = Request::Payload(payload).encode();
        let mut requests = self.peers.request_from_each(voters, &request, COPY_WITHIN);
        let mut reason = FetchError::Lost;
        while let Some(answered) = requests.join_next().await {
            match answered {
                Ok((_, Ok(Response::Payload(PayloadFetchResult::Here(bytes)))))
                    if payload.is_of(&bytes) =>
                {
                    return Ok(bytes);
                }
                Ok((_, Ok(Response::Payload(PayloadFetchResult::Lacking)))) => {}
                other => {
                    silent.extend(other.ok().map(|(voter, _)| voter));
                    reason = FetchError::Unknown;
                }
            }
        }
        Err(reason)
    }

    /// This node's own copy of a payload, for another voter.
    pub(crate) async fn copy(&self, payload: StoredPayload) -> PayloadFetchResult {
        let (store, has_applied) = self.replica.read_machine(|machine| {
            let has_applied =
                machine.loaded_state().is_some_and(|state| state.rev() >= payload.rev);
            (Arc::clone(machine.payloads()), has_applied)
        });
        if !has_applied {
            return PayloadFetchResult::Unknown;
        }
        match store.on_thread(move |store| store.read(&payload)).await.map_err(|error| error.kind())
        {
            Ok(bytes) => PayloadFetchResult::Here(bytes),
            Err(io::ErrorKind::NotFound | io::ErrorKind::InvalidData) => {
                PayloadFetchResult::Lacking
            }
            Err(_) => PayloadFetchResult::Unknown,
        }
    }

    /// Repairs damage as soon as it is found, until the future is dropped.
    pub(crate) async fn repair(self: Arc<Self>, folder: Arc<PayloadFolder>) {
        loop {
            let began = Instant::now();
            self.repair_known().await;
            if self.store().has_damage() {
                _ = timeout(TRY_AGAIN.max(20 * began.elapsed()), folder.damage_found()).await;
            } else {
                folder.damage_found().await;
            }
        }
    }

    /// Repairs the payloads that couldn't be read, and checks the others in their files. Names the jobs without a good copy.
    pub(crate) async fn repair_known(&self) {
        let _turn = self.repair_lock.lock().await;
        let store = self.store();
        let suspects = store.take_suspects();
        if suspects.is_empty() {
            return;
        }
        let (mut unneeded, mut after) = (suspects.revs.clone(), None);
        while let Some(jobs) = self.next_jobs(&mut after) {
            for (job, payload) in jobs.into_iter().filter(|(_, payload)| suspects.has(payload)) {
                unneeded.remove(&payload.rev);
                if self.read(&store, payload).await.is_err()
                    && store.record_unrepaired(payload.rev, &job)
                {
                    tracing::error!(
                        job = job.as_str(),
                        "a job's payload is damaged, and no voter that answers has a good copy"
                    );
                }
            }
            tokio::task::yield_now().await;
        }
        if !unneeded.is_empty() {
            // The newest snapshot may still have these payloads, and then can't be copied for another server.
            drop(self.replica.snapshot().await);
            for rev in unneeded {
                store.forget_damage(rev);
            }
        }
    }

    /// Reads all payloads again and again, slowly, until the future is dropped. [`PayloadRepair::repair`] is notified of the
    /// damage.
    pub(crate) async fn check(self: Arc<Self>) {
        sleep(FIRST_CHECK).await;
        loop {
            let (began, mut after) = (Instant::now(), None);
            while let Some(jobs) = self.next_jobs(&mut after) {
                let mut payloads = jobs.into_iter().map(|(_, payload)| payload).peekable();
                while payloads.peek().is_some() {
                    let (mut step, mut bytes) = (Vec::new(), 0);
                    while let Some(payload) = payloads.next_if(|_| bytes < STEP_BYTES) {
                        bytes += u64::from(payload.len);
                        step.push(payload);
                    }
                    let read = move |store: &PayloadStore| {
                        Ok(step.iter().filter(|payload| store.read(payload).is_ok()).count())
                    };
                    drop(self.store().on_thread(read).await);
                    sleep(Duration::from_millis(bytes * 1000 / CHECKED_BYTES_PER_SECOND)).await;
                }
                sleep(Duration::from_millis(1)).await;
            }
            sleep((100 * began.elapsed()).clamp(CHECK_PAUSE_MIN, CHECK_PAUSE_MAX)).await;
        }
    }

    /// The stored payloads of the next jobs after this number, which it moves on; `None` after the last job.
    fn next_jobs(&self, after: &mut Option<JobNumber>) -> Option<Vec<(JobId, StoredPayload)>> {
        let found =
            self.replica.read_machine(|machine| machine.state().stored_after(*after, STEP_JOBS));
        let (payloads, last) = found?;
        *after = Some(last);
        Some(payloads)
    }
}
