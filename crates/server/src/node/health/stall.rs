//! Notices when work waits on this node and nothing progresses. Any progress resets the count, so overload and slow disks are no stall.

use raft::{Progress, StageProgress};

use crate::node::peers::Stage;

/// After how many samples without progress a stage is stalled. There is one a second.
const SAMPLES_MAX: u64 = 10;
/// A large write shows no progress until it ends, so it gets another sample for each this many bytes.
const BYTES_PER_SAMPLE: u64 = 4 << 20;

/// Counts the samples in which each stage has made no progress.
#[derive(Debug, Default)]
pub(super) struct StallDetector([StageCounter; 3]);

#[derive(Debug, Default)]
struct StageCounter {
    done: u64,
    /// How many more samples may pass without progress; `None` while no work waits.
    samples_left: Option<u64>,
}

impl StallDetector {
    /// Takes the next sample, and returns the first stage that is stalled. Commits may wait while the majority `lacks_space`.
    pub(super) fn sample(&mut self, progress: Progress, lacks_space: bool) -> Option<Stage> {
        let commit = if lacks_space { StageProgress::default() } else { progress.commit };
        let stages =
            [(Stage::Sync, progress.sync), (Stage::Commit, commit), (Stage::Apply, progress.apply)];
        let mut stalled = None;
        for (counter, (stage, progress)) in self.0.iter_mut().zip(stages) {
            let left = counter.samples_left.filter(|_| counter.done == progress.done);
            counter.done = progress.done;
            counter.samples_left = progress.waiting_bytes.map(|bytes| {
                left.map_or(SAMPLES_MAX + bytes / BYTES_PER_SAMPLE, |left| left.saturating_sub(1))
            });
            stalled = stalled.or((counter.samples_left == Some(0)).then_some(stage));
        }
        progress.is_log_deleted.then_some(Stage::Keep).or(stalled)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first of 100 samples at which a stall is reported, and its stage.
    fn first_stall(progress: impl Fn(u64) -> Progress, lacks_space: bool) -> Option<(u64, Stage)> {
        let mut detector = StallDetector::default();
        (0..100).find_map(|second| Some((second, detector.sample(progress(second), lacks_space)?)))
    }

    fn waits(bytes: u64, done: u64) -> StageProgress {
        StageProgress { waiting_bytes: Some(bytes), done }
    }

    #[test]
    fn waiting_work_without_progress_is_a_stall_after_ten_seconds() {
        let idle = Progress::default();
        let sync = |second: u64| Progress { sync: waits(second << 20, 5), ..idle };
        assert_eq!(
            first_stall(sync, false),
            Some((10, Stage::Sync)),
            "a growing queue adds no time"
        );
        let commit = |_| Progress { commit: waits(5_000, 5), ..idle };
        assert_eq!(first_stall(commit, false), Some((10, Stage::Commit)));
        let apply = |_| Progress { apply: waits(0, 5), ..idle };
        assert_eq!(first_stall(apply, false), Some((10, Stage::Apply)));
    }

    #[test]
    fn idleness_slowness_large_writes_and_full_disks_are_no_stall() {
        let idle = Progress::default();
        assert_eq!(first_stall(|_| idle, false), None);
        assert_eq!(first_stall(|at| Progress { sync: waits(1, at / 9), ..idle }, false), None);
        assert_eq!(
            first_stall(|at| Progress { sync: waits(64 << 20, at / 25), ..idle }, false),
            None
        );
        assert_eq!(first_stall(|_| Progress { commit: waits(1, 5), ..idle }, true), None);
    }
}
