//! A waiting heartbeat, as the HTTP server uses it.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use state::{HeartbeatResult, Rev, WorkerId};
use tokio::time::{Instant, sleep_until};

use super::{SuspectWorkers, suspects::SuspicionReason};
use crate::node::{
    common::{NotAppliedReason, Phase},
    local_state::LeaseLossWatch,
    shared::Shared,
};

/// Watches over the jobs of one worker. If this is dropped before [`LeaseWatch::end`], the worker's connection has
/// ended.
#[derive(Debug)]
pub struct LeaseWatch {
    shared: Shared,
    slot: LeaseLossWatch,
    suspect_workers: Option<Arc<SuspectWorkers>>,
    end: Arc<OnceLock<DisconnectReason>>,
}

/// The reason why a worker's connection ended, if the worker didn't close it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DisconnectReason {
    /// The worker's machine no longer responded.
    CutOff,
    /// This server closed it, because an access token ended or the cluster was closed. That says nothing about the worker.
    Refused,
}

/// The news for a worker since its call began.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseUpdate {
    /// The jobs that the worker lost without ending them itself.
    pub lost: Vec<HeartbeatResult>,
    /// Whether the worker should claim no more jobs.
    pub drain: bool,
    /// The revision of the state that this news comes from.
    pub rev: Rev,
}

impl LeaseWatch {
    /// Watches over the jobs that a worker holds now and claims later. Takes one of `slots` slots.
    pub(in crate::node) fn begin(
        shared: &Shared,
        missed: &Arc<SuspectWorkers>,
        worker: &WorkerId,
        slots: usize,
        end: Arc<OnceLock<DisconnectReason>>,
    ) -> Result<Self, NotAppliedReason> {
        let slot = shared.observers.losses().enter(worker, slots)?;
        missed.record(worker);
        missed.round_trips().record_heartbeat(worker);
        Ok(Self { shared: shared.clone(), slot, suspect_workers: Some(Arc::clone(missed)), end })
    }

    /// Waits until the worker loses a job, is told to drain, `wait` has passed, or this node ends all waits
    /// (`Handle::allows_long_polls`). May also return early without news.
    pub async fn next_update(&self, wait: Duration) -> LeaseUpdate {
        tokio::select! {
            biased;
            () = self.shared.lifecycle.reached(Phase::Draining) => {}
            () = self.slot.is_due() => {}
            () = sleep_until(Instant::now() + wait) => {}
        }
        self.seen()
    }

    /// Ends the watch, because the worker gets its response.
    pub fn end(mut self) {
        if let Some(missed) = self.suspect_workers.take() {
            missed.record_response(self.slot.worker());
        }
    }

    /// The news so far.
    pub fn seen(&self) -> LeaseUpdate {
        let (drain, rev) = self.shared.replica.read_machine(|machine| {
            let state = machine.state();
            // While a snapshot is read, this is revision 0, so the leader's response counts.
            (state.is_draining(self.slot.worker()), state.rev())
        });
        LeaseUpdate { lost: self.slot.take_lost(), drain, rev }
    }
}

impl Drop for LeaseWatch {
    fn drop(&mut self) {
        // A stopping node closes connections itself, so their end says nothing about workers.
        if let Some(missed) = self.suspect_workers.take()
            && self.shared.lifecycle.phase() < Phase::Draining
        {
            let sign = match self.end.get() {
                None => SuspicionReason::Connection,
                Some(DisconnectReason::CutOff) => SuspicionReason::CutOff,
                Some(DisconnectReason::Refused) => return,
            };
            missed.suspect(self.slot.worker(), sign);
        }
    }
}
