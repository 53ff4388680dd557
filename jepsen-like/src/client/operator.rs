//! Operators: they read the counts, pause queues for a while, and purge them. They repeat old purges with the same
//! request id, which must have no effect.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use jepsen_like::{
    history::OperationKind,
    workload::{Call, Client as _},
};
use serde_json::Value;
use tokio::time::sleep;

use super::caller::{CallOutcome, RecordingClient};

/// States in which a job is not finished.
const OPEN: [&str; 5] = ["scheduled", "blocked", "pending", "claimed", "running"];
/// The longest pause of a queue, ms.
const PAUSED_MS: u64 = 1_000;
/// How long the operator repeats an old purge: less than a node remembers it.
const REPEATED: Duration = Duration::from_mins(1);
/// How often the operator retries to resume a queue.
const RESUME_ATTEMPTS: usize = 20;

impl RecordingClient {
    /// Until the run is over; then no queue is paused.
    pub(super) async fn operate(mut self) {
        let mut purges: Vec<(Instant, Call)> = Vec::new();
        let mut existing = BTreeSet::new();
        while self.rest().await {
            self.count(&mut existing).await;
            match self.random.below(20) {
                0..=2 => self.pause(&existing).await,
                3 => {
                    let purge = self.on_some_queue(OperationKind::Purge);
                    if matches!(self.ask(&purge).await, CallOutcome::Ok(_)) {
                        purges.push((Instant::now(), purge));
                    }
                }
                4..=7 => {
                    purges.retain(|(purged, _)| purged.elapsed() < REPEATED);
                    if !purges.is_empty() {
                        // Not recorded: if this cancels a job, no purge in the history explains it.
                        let (_, purge) = self.random.one_of(&purges);
                        drop(self.send(purge).await);
                    }
                }
                _ => {}
            }
        }
    }

    /// Reads the counts, and notes the queues that have jobs.
    async fn count(&mut self, existing: &mut BTreeSet<String>) {
        let call = Call::status(&self.context.prefix);
        let CallOutcome::Ok(status) = self.ask(&call).await else { return };
        let queues = status["queues"].as_object().into_iter().flatten();
        let open = queues.map(|(queue, counts)| (queue.clone(), open(counts)));
        existing.extend(open.clone().filter(|(_, jobs)| *jobs > 0).map(|(queue, _)| queue));
        self.context.shared_jobs.on_counts(open.collect::<BTreeMap<_, _>>());
    }

    async fn pause(&mut self, existing: &BTreeSet<String>) {
        let pause = self.on_some_queue(OperationKind::Pause);
        let queue = pause.queue.as_ref().expect("it is of a queue");
        // Old releases make a queue private if it is paused before its first job, which S11 would report.
        if !existing.contains(queue) && self.has_old_release() {
            return;
        }
        self.ask(&pause).await;
        sleep(Duration::from_millis(self.random.below(PAUSED_MS))).await;
        for _ in 0..RESUME_ATTEMPTS {
            let resume = Call::on_queue(OperationKind::Resume, queue, self.fresh());
            if matches!(self.ask(&resume).await, CallOutcome::Ok(_)) {
                return;
            }
        }
    }

    fn on_some_queue(&mut self, f: OperationKind) -> Call {
        let profile = self.context.workload.profile(&mut self.random);
        let queue = format!("{}{}", self.context.prefix, self.random.one_of(profile.queues));
        let request = self.fresh();
        Call::on_queue(f, &queue, request)
    }
}

fn open(counts: &Value) -> u64 {
    OPEN.iter().filter_map(|state| counts[*state].as_u64()).sum()
}
