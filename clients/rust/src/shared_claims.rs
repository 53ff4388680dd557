//! Combines claims that only differ in their wait into one claim, for as many jobs as there are claimants.

use std::{
    collections::BTreeMap,
    mem,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use tokio::{
    runtime::Handle,
    sync::{oneshot, watch},
    time::{Instant, timeout_at},
};

use super::{
    Client, ClientError,
    batches::IN_FLIGHT,
    calls::{fresh_request_id, json, milliseconds},
};
use crate::wire::{BATCH_ITEMS_MAX, ClaimRequest, ReleaseRequest, Work};

/// The claimants that wait for a job, by their claim.
#[derive(Debug, Default)]
pub(super) struct SharedClaims {
    /// The key is the JSON of the claim without its wait. A line exists while a claimant waits in it or is
    /// served.
    lines: Mutex<BTreeMap<Vec<u8>, ClaimantQueue>>,
    /// Whether all claims end at once.
    is_withdrawn: watch::Sender<bool>,
}

#[derive(Debug, Default)]
struct ClaimantQueue {
    claimants: Vec<Claimant>,
    /// For each request in flight, the time at which it stops waiting for a job. At most [`IN_FLIGHT`], and one
    /// more if all of them wait longer than some claimant may.
    in_flight: Vec<Instant>,
}

impl ClaimantQueue {
    /// Reserves a slot for a request that is about to be made. It counts as not waiting until its wait is
    /// known.
    fn open(&mut self) -> Instant {
        let now = Instant::now();
        self.in_flight.push(now);
        now
    }
}

#[derive(Debug)]
struct Claimant {
    until: Instant,
    reply: oneshot::Sender<Result<Option<UndeliveredJob>, ClientError>>,
}

/// A job on its way to its claimant. If it is dropped on the way, it is released.
#[derive(Debug)]
pub(super) struct UndeliveredJob {
    work: Option<Work>,
    client: Client,
}

impl UndeliveredJob {
    pub(super) fn new(client: &Client, work: Option<Work>) -> Self {
        Self { work, client: client.clone() }
    }

    /// Takes the job, which from now on belongs to the caller.
    pub(super) fn take(mut self) -> Option<Work> {
        self.work.take()
    }
}

impl Drop for UndeliveredJob {
    fn drop(&mut self) {
        let (Some(Work::Granted(work)), Ok(runtime)) = (self.work.take(), Handle::try_current())
        else {
            return;
        };
        let (client, under_way) = (self.client.clone(), self.client.releasing.subscribe());
        let release =
            ReleaseRequest::new(work.work_id, work.token).unstarted("the claim was abandoned");
        // If the release fails, the lease runs out.
        runtime.spawn(async move {
            drop(client.release(&release).await);
            drop(under_way);
        });
    }
}

impl SharedClaims {
    /// Waits for a job as long as the claim says; `None` if no job came.
    pub(super) async fn send_request(
        self: &Arc<Self>,
        client: &Client,
        claim: ClaimRequest,
    ) -> Result<Option<Work>, ClientError> {
        let until = Instant::now() + Duration::from_millis(claim.wait_ms.unwrap_or(0));
        let claim = ClaimRequest { wait_ms: None, max: None, ..claim };
        let (reply, mut response) = oneshot::channel();
        let key = json(&claim).to_vec();
        let start = |slot| {
            let (shared, client) = (Arc::clone(self), client.clone());
            tokio::spawn(send_claims(shared, client, key.clone(), claim.clone(), slot));
        };
        if let Some(slot) = self.join(&key, Claimant { until, reply }) {
            start(slot);
        }
        let response = if let Ok(response) = timeout_at(until, &mut response).await {
            response
        } else {
            if let Some(slot) = self.hurry(&key) {
                start(slot);
            }
            response.await
        };
        let response = response.unwrap_or_else(|_| {
            Err(ClientError::Unknown { reason: "the program is ending".to_owned() })
        });
        Ok(response?.and_then(UndeliveredJob::take))
    }

    /// Ends the wait of all claimants, also of later ones. Jobs that were already granted still reach them.
    pub(super) fn withdraw(&self) {
        self.is_withdrawn.send_replace(true);
    }

    fn is_withdrawn(&self) -> bool {
        *self.is_withdrawn.borrow()
    }

    /// Sends a claim, and returns its jobs.
    async fn send(&self, client: &Client, claim: ClaimRequest) -> Result<Vec<Work>, ClientError> {
        if self.is_withdrawn() {
            return Ok(Vec::new());
        }
        let withdrawn = async {
            _ = self.is_withdrawn.subscribe().wait_for(|is_withdrawn| *is_withdrawn).await;
        };
        let response = tokio::select! {
            biased;
            response = client.claim_batch(claim.clone()) => response,
            // Jobs may be on their way. The same claim without a wait gets them again.
            () = withdrawn => client.claim_batch(ClaimRequest { wait_ms: None, ..claim }).await,
        };
        Ok(response?.value.items)
    }

    fn lines(&self) -> MutexGuard<'_, BTreeMap<Vec<u8>, ClaimantQueue>> {
        self.lines.lock().expect("no holder of this lock panics")
    }

    /// Adds a claimant to its line. Returns a slot if another task must send the line's claims.
    fn join(&self, key: &[u8], claimant: Claimant) -> Option<Instant> {
        let mut lines = self.lines();
        let line = lines.entry(key.to_vec()).or_default();
        line.claimants.push(claimant);
        (line.in_flight.len() < IN_FLIGHT).then(|| line.open())
    }

    /// Reserves an extra slot, if a claimant's time is up and no request in flight is about to end.
    fn hurry(&self, key: &[u8]) -> Option<Instant> {
        let mut lines = self.lines();
        let line = lines.get_mut(key)?;
        let now = Instant::now();
        let is_stuck = line.in_flight.iter().all(|until| *until > now)
            && line.claimants.iter().any(|claimant| claimant.until <= now);
        is_stuck.then(|| line.open())
    }

    /// The claimants for the next claim, and the claim's slot, which replaces the slot `last`. `None` if there
    /// are no claimants, so that the task that sends claims must end.
    fn take(
        &self,
        key: &[u8],
        last: Instant,
        left: Vec<Claimant>,
    ) -> Option<(Vec<Claimant>, Instant)> {
        let mut lines = self.lines();
        let line = lines.get_mut(key)?;
        if let Some(slot) = line.in_flight.iter().position(|until| *until == last) {
            line.in_flight.swap_remove(slot);
        }
        let mut claimants = left;
        claimants.append(&mut line.claimants);
        claimants.retain(|claimant| !claimant.reply.is_closed());
        // Claimants whose time is up go first, because the others can wait for the next request.
        let now = Instant::now();
        claimants.sort_by_key(|claimant| claimant.until > now);
        let served = if line.in_flight.len() < IN_FLIGHT {
            claimants.len()
        } else {
            claimants.partition_point(|claimant| claimant.until <= now)
        };
        line.claimants = claimants.split_off(served.min(BATCH_ITEMS_MAX));
        let until = claimants.iter().map(|claimant| claimant.until).min();
        line.in_flight.extend(until);
        if line.in_flight.is_empty() {
            lines.remove(key);
        }
        Some((claimants, until?))
    }
}

/// Sends the claims of one line until no claimant waits in it, or enough other tasks send them.
async fn send_claims(
    shared: Arc<SharedClaims>,
    client: Client,
    key: Vec<u8>,
    claim: ClaimRequest,
    mut slot: Instant,
) {
    let mut left = Vec::new();
    while let Some((claimants, until)) = shared.take(&key, slot, mem::take(&mut left)) {
        slot = until;
        let request = ClaimRequest {
            wait_ms: Some(milliseconds(until.saturating_duration_since(Instant::now()))),
            max: Some(u32::try_from(claimants.len()).unwrap_or(u32::MAX)),
            request_id: Some(fresh_request_id()),
            ..claim.clone()
        };
        let mut jobs = match shared.send(&client, request).await {
            Ok(jobs) => jobs.into_iter(),
            Err(error) => {
                for claimant in claimants {
                    let _ = claimant.reply.send(Err(error.clone()));
                }
                continue;
            }
        };
        let now = Instant::now();
        for claimant in claimants {
            let work = jobs.next();
            if work.is_none() && claimant.until > now && !shared.is_withdrawn() {
                left.push(claimant);
                continue;
            }
            let grant = work.map(|work| UndeliveredJob::new(&client, Some(work)));
            let _ = claimant.reply.send(Ok(grant));
        }
    }
}
