//! The jobs that wait to be written, limited in number and in bytes. Offering jobs never waits for
//! the disk.

use std::{
    collections::VecDeque,
    sync::{Condvar, Mutex, MutexGuard},
    time::Duration,
};

use state::Job;

use crate::node::RemovedJob;

/// The approximate memory that a job takes in addition to its content, bytes.
const JOB_BYTES: usize = 512;

/// The queue between `apply` and the writer.
#[derive(Debug)]
pub(super) struct WriteQueue {
    waiting: Mutex<QueueState>,
    changed: Condvar,
    /// Notified when the writer has finished with jobs.
    progressed: Condvar,
    jobs_max: usize,
    bytes_max: usize,
}

#[derive(Debug, Default)]
struct QueueState {
    jobs: VecDeque<RemovedJob>,
    bytes: usize,
    is_closed: bool,
    /// How many jobs were ever taken, and how many of them the writer has finished with.
    taken: usize,
    finished: usize,
}

/// The result of [`WriteQueue::take`].
#[derive(Debug)]
pub(super) enum NextBatch {
    /// Jobs, oldest first; empty if none came in time.
    Jobs(Vec<RemovedJob>),
    /// The queue is closed, and no job is left.
    Closed,
}

impl WriteQueue {
    pub(super) fn bounded(jobs_max: usize, bytes_max: usize) -> Self {
        let (waiting, changed, progressed) = Default::default();
        Self { waiting, changed, progressed, jobs_max, bytes_max }
    }

    /// Accepts jobs as long as there is space. Returns the number of rejected jobs.
    pub(super) fn offer(&self, jobs: Vec<RemovedJob>) -> usize {
        let offered = jobs.len();
        let mut waiting = self.lock();
        let before = waiting.jobs.len();
        for job in jobs {
            let bytes = waiting.bytes + bytes_of(&job.job);
            // A job that exceeds the limit of bytes is accepted if no other job is waiting.
            let has_room = bytes <= self.bytes_max || waiting.jobs.is_empty();
            if waiting.is_closed || waiting.jobs.len() >= self.jobs_max || !has_room {
                break;
            }
            waiting.bytes = bytes;
            waiting.jobs.push_back(job);
        }
        let let_in = waiting.jobs.len() - before;
        drop(waiting);
        if let_in > 0 {
            self.changed.notify_one();
        }
        offered - let_in
    }

    /// Takes up to `most` jobs. Waits at most `timeout` for the first job.
    pub(super) fn take(&self, most: usize, timeout: Duration) -> NextBatch {
        let is_idle = |waiting: &mut QueueState| waiting.jobs.is_empty() && !waiting.is_closed;
        let waited = self.changed.wait_timeout_while(self.lock(), timeout, is_idle);
        let (mut waiting, _) = waited.expect(UNPOISONED);
        if waiting.jobs.is_empty() && waiting.is_closed {
            return NextBatch::Closed;
        }
        let count = waiting.jobs.len().min(most);
        let jobs: Vec<_> = waiting.jobs.drain(..count).collect();
        waiting.bytes -= jobs.iter().map(|job| bytes_of(&job.job)).sum::<usize>();
        waiting.taken += count;
        NextBatch::Jobs(jobs)
    }

    /// Notes that all jobs that were taken are written or dropped.
    pub(super) fn finish_taken(&self) {
        let mut waiting = self.lock();
        waiting.finished = waiting.taken;
        self.progressed.notify_all();
    }

    /// Waits until the writer has finished with the jobs that were offered so far. Returns `false` after the timeout.
    pub(super) fn wait_until_finished(&self, timeout: Duration) -> bool {
        let waiting = self.lock();
        let offered = waiting.taken + waiting.jobs.len();
        let waited = self
            .progressed
            .wait_timeout_while(waiting, timeout, |queue_state| queue_state.finished < offered);
        !waited.expect(UNPOISONED).1.timed_out()
    }

    /// Accepts no more jobs. Waiting jobs can still be taken.
    pub(super) fn close(&self) {
        self.lock().is_closed = true;
        self.changed.notify_all();
    }

    /// Accepts no more jobs, and drops the waiting jobs. Returns their number.
    pub(super) fn abandon(&self) -> usize {
        self.close();
        let mut waiting = self.lock();
        waiting.bytes = 0;
        std::mem::take(&mut waiting.jobs).len()
    }

    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.waiting.lock().expect(UNPOISONED)
    }
}

const UNPOISONED: &str = "nothing panics while the intake is locked";

fn bytes_of(job: &Job) -> usize {
    JOB_BYTES + job.content_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::samples;

    const NOW: Duration = Duration::ZERO;

    fn taken(write_queue: &WriteQueue, most: usize) -> usize {
        match write_queue.take(most, NOW) {
            NextBatch::Jobs(jobs) => jobs.len(),
            NextBatch::Closed => panic!("it is closed"),
        }
    }

    #[test]
    fn what_is_over_the_number_of_jobs_stays_outside() {
        let write_queue = WriteQueue::bounded(3, 1 << 20);
        assert_eq!(write_queue.offer(samples::offered(samples::departed(2))), 0);
        assert_eq!(write_queue.offer(samples::offered(samples::departed(2))), 1);
        assert_eq!(
            (taken(&write_queue, 2), taken(&write_queue, 2), taken(&write_queue, 2)),
            (2, 1, 0)
        );
        assert_eq!(
            write_queue.offer(samples::offered(samples::departed(4))),
            1,
            "there is room again"
        );
    }

    #[test]
    fn what_is_over_the_bytes_stays_outside_but_for_one_job_alone() {
        let large = || samples::departed_with(1, 10_000);
        let write_queue = WriteQueue::bounded(100, 5_000);
        assert_eq!(write_queue.offer(samples::offered(large())), 0);
        assert_eq!(write_queue.offer(samples::offered(large())), 1);
        assert_eq!(write_queue.offer(samples::offered(samples::departed(1))), 1);
        assert_eq!(taken(&write_queue, 9), 1);
        assert_eq!(
            write_queue.offer(samples::offered(samples::departed(3))),
            0,
            "its bytes went with it"
        );
    }

    #[test]
    fn a_closed_intake_gives_what_it_has_and_an_abandoned_one_nothing() {
        let write_queue = WriteQueue::bounded(9, 1 << 20);
        write_queue.offer(samples::offered(samples::departed(2)));
        write_queue.close();
        assert_eq!(write_queue.offer(samples::offered(samples::departed(1))), 1);
        assert_eq!(taken(&write_queue, 9), 2);
        assert!(matches!(write_queue.take(9, Duration::from_mins(1)), NextBatch::Closed));
        let write_queue = WriteQueue::bounded(9, 1 << 20);
        write_queue.offer(samples::offered(samples::departed(2)));
        assert_eq!(write_queue.abandon(), 2);
        assert!(matches!(write_queue.take(9, NOW), NextBatch::Closed));
    }
}
