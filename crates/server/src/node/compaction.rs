//! Rewrites this node's files without the data of discarded jobs: on request, and by itself a day after a discard.

use std::{
    io, mem,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use raft::{CompactError, Replica};
use state::ErasedJobs;
use tokio::{
    sync::{Notify, oneshot, watch},
    time::{Instant, sleep_until},
};

use super::{
    job_logs::JobLogs,
    local_state::{ArchiveReads, Machine, PayloadStore},
    shared::Shared,
};

/// The time from a discard to the automatic compaction. It covers all discards until then.
const DELAY: Duration = Duration::from_hours(24);
/// The time until an automatic compaction is tried again, after a failure or a start.
const RETRY_DELAY: Duration = Duration::from_hours(1);
/// How long the replica waits for its entries to be applied, and then for its old files to be deleted.
const REPLICA_TIMEOUT: Duration = Duration::from_mins(3);

/// The reason why a node's files may still have data of discarded jobs.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CompactionError {
    /// The disk has no space for the new files.
    #[error("this server's disk has no space to rewrite its files")]
    NoSpace,
    /// Another reason, for people.
    #[error("{0}")]
    Failed(String),
}

type CompactionResult = Result<(), CompactionError>;

/// Runs one compaction at a time. Each serves all callers that arrived before it started.
#[derive(Debug, Default)]
pub(super) struct Compactor {
    callers: Mutex<Vec<oneshot::Sender<CompactionResult>>>,
    arrived: Notify,
}

impl Compactor {
    /// Starts the task that compacts.
    pub(super) fn start(
        self: Arc<Self>,
        shared: &Shared,
        archive: ArchiveReads,
        logs: Arc<JobLogs>,
    ) {
        let replica = shared.replica.clone();
        let erased = shared.observers.erased_changes();
        let compact = move || compact_files(replica.clone(), archive.clone(), Arc::clone(&logs));
        shared.lifecycle.spawn_until_stopped(self.run(erased, compact));
    }

    /// Requests a compaction of all discards that this node has applied. It runs even if the receiver is dropped.
    pub(super) fn request(&self) -> oneshot::Receiver<CompactionResult> {
        let (caller, result) = oneshot::channel();
        let mut callers = self.callers();
        callers.retain(|caller| !caller.is_closed());
        callers.push(caller);
        self.arrived.notify_one();
        result
    }

    async fn run<F: Future<Output = CompactionResult>>(
        self: Arc<Self>,
        mut erased: watch::Receiver<ErasedJobs>,
        compact: impl Fn() -> F,
    ) {
        // No file records the last compaction, so one may be overdue. A node that restarts daily must not put it off forever.
        let has_erased = !erased.borrow_and_update().is_empty();
        let mut due = has_erased.then(|| Instant::now() + RETRY_DELAY);
        loop {
            let has_changed = tokio::select! {
                biased;
                Ok(()) = erased.changed() => true,
                () = self.arrived.notified() => false,
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => false,
            };
            if has_changed && !erased.borrow().is_empty() {
                due.get_or_insert_with(|| Instant::now() + DELAY);
            }

            let started = Instant::now();
            let callers = mem::take(&mut *self.callers());
            if callers.is_empty() && due.is_none_or(|due| started < due) {
                continue;
            }

            let result = compact().await;
            if let Err(error) = &result {
                tracing::warn!(%error, "cannot remove the data of discarded jobs from the files");
                due = due.map(|due| due.max(Instant::now() + RETRY_DELAY));
            } else {
                tracing::info!(took = ?started.elapsed(), "removed the data of discarded jobs from the files");
                due = None;
            }
            for caller in callers {
                drop(caller.send(result.clone()));
            }
        }
    }

    fn callers(&self) -> MutexGuard<'_, Vec<oneshot::Sender<CompactionResult>>> {
        self.callers.lock().expect("nothing panics while the callers are locked")
    }
}

/// Compacts every kind of file, even if another has failed, and returns the first error.
async fn compact_files(
    replica: Replica<Machine>,
    archive: ArchiveReads,
    logs: Arc<JobLogs>,
) -> CompactionResult {
    let replica_result = compact_replica(&replica).await;
    let are_logs_removed = logs.remove_erased().await;
    let archive_result = archive.compact().await;

    replica_result?;
    if !are_logs_removed {
        return Err(CompactionError::Failed("the output of some jobs wasn't deleted".to_owned()));
    }
    archive_result
        .map_err(|error| CompactionError::Failed(format!("cannot rewrite the archive: {error}")))
}

/// Compacts the log, the snapshot and the files of payloads.
async fn compact_replica(replica: &Replica<Machine>) -> CompactionResult {
    let (payloads, rev) =
        replica.read_machine(|machine| (Arc::clone(machine.payloads()), machine.rev()));
    let begun = payloads.on_thread(move |store| store.begin_erasure(rev)).await;
    let compacted = replica.compact(REPLICA_TIMEOUT).await;

    // On a nearly full disk, each snapshot frees the space in which the next one rewrites more files.
    let mut left = payloads.marked_files().len();
    while left > 0 && replica.snapshot().await.is_ok() {
        let before = mem::replace(&mut left, payloads.marked_files().len());
        if left == before {
            break;
        }
    }
    let ended = payloads.on_thread(PayloadStore::end_erasure).await;

    begun?;
    compacted?;
    Ok(ended?)
}

impl From<CompactError> for CompactionError {
    fn from(error: CompactError) -> Self {
        match error {
            CompactError::NoSpace => Self::NoSpace,
            error => Self::Failed(error.to_string()),
        }
    }
}

/// For errors of the files of payloads.
impl From<io::Error> for CompactionError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::StorageFull => Self::NoSpace,
            _ => Self::Failed(format!("cannot erase payloads: {error}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use state::JobNumber;
    use tokio::time::{sleep, timeout};

    use super::*;

    /// A compactor whose compactions take a minute.
    struct Fixture {
        compactor: Arc<Compactor>,
        erased: watch::Sender<ErasedJobs>,
        /// The minute in which each compaction started.
        starts: Arc<Mutex<Vec<u64>>>,
    }

    fn jobs(count: u64) -> ErasedJobs {
        (0..count).map(JobNumber).collect()
    }

    impl Fixture {
        /// The first `failures` compactions fail.
        fn start(erased_jobs: u64, failures: usize) -> Self {
            let compactor = Arc::new(Compactor::default());
            let erased = watch::Sender::new(jobs(erased_jobs));
            let starts = Arc::new(Mutex::new(Vec::new()));

            let began = Instant::now();
            let recorded = Arc::clone(&starts);
            let compact = move || {
                let mut starts = recorded.lock().unwrap();
                starts.push(began.elapsed().as_secs() / 60);
                let fails = starts.len() <= failures;
                async move {
                    sleep(Duration::from_mins(1)).await;
                    if fails { Err(CompactionError::NoSpace) } else { Ok(()) }
                }
            };
            tokio::spawn(Arc::clone(&compactor).run(erased.subscribe(), compact));
            Self { compactor, erased, starts }
        }

        async fn starts_after_a_week(&self) -> Vec<u64> {
            sleep(7 * DELAY).await;
            self.starts.lock().unwrap().clone()
        }

        async fn compact(&self) -> CompactionResult {
            timeout(RETRY_DELAY, self.compactor.request()).await.unwrap().unwrap()
        }
    }

    const DAY_MINUTES: u64 = 24 * 60;

    #[tokio::test(start_paused = true)]
    async fn a_node_without_discards_never_compacts() {
        assert!(Fixture::start(0, 0).starts_after_a_week().await.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn one_compaction_covers_the_day_after_the_first_discard() {
        let fixture = Fixture::start(0, 0);
        for count in 1..=3 {
            sleep(Duration::from_hours(5)).await;
            fixture.erased.send_replace(jobs(count));
        }
        assert_eq!(fixture.starts_after_a_week().await, [5 * 60 + DAY_MINUTES]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_compacts_an_hour_after_its_start_and_retries_every_hour() {
        let starts = Fixture::start(1, 2).starts_after_a_week().await;
        assert_eq!(starts, [60, 121, 182]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_discard_during_a_compaction_gets_another() {
        let fixture = Fixture::start(1, 0);
        sleep(RETRY_DELAY + Duration::from_secs(30)).await;
        fixture.erased.send_replace(jobs(2));
        assert_eq!(fixture.starts_after_a_week().await, [60, DAY_MINUTES + 61]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_successful_request_replaces_the_automatic_compaction() {
        let succeeding = Fixture::start(1, 0);
        assert_eq!(succeeding.compact().await, Ok(()));
        assert_eq!(succeeding.starts_after_a_week().await, [0]);

        let failing = Fixture::start(1, 1);
        assert_eq!(failing.compact().await, Err(CompactionError::NoSpace));
        assert_eq!(failing.starts_after_a_week().await, [0, 61]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_compaction_outlives_its_caller_and_later_callers_share_the_next() {
        let fixture = Fixture::start(0, 0);
        drop(fixture.compactor.request());
        sleep(Duration::from_secs(30)).await;
        assert_eq!(tokio::join!(fixture.compact(), fixture.compact()), (Ok(()), Ok(())));
        assert_eq!(fixture.starts_after_a_week().await, [0, 1]);
    }
}
