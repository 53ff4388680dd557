//! While a voter is short of disk or memory, failed attempts take no space (guarantees, S25). One outage usually causes both the
//! backlog and the failures, and only further claims can end it.

use std::sync::LazyLock;

use thin_vec::ThinVec;

use crate::{
    Job, JobNumber, RequestId, State, WorkerId,
    model::job::{AttemptFlags, WorkerOutput},
};

/// The part of an error that a shortage keeps, bytes.
pub(crate) const SHORT_ERROR_BYTES: usize = 64;

/// The names in all shortened attempts.
static NAMES: LazyLock<(WorkerId, RequestId)> = LazyLock::new(|| {
    (WorkerId::parse("-").expect("it is a name"), RequestId::parse("-").expect("it is a name"))
});

impl Job {
    /// Whether the job needs space for the record of its first attempt.
    #[inline]
    pub(crate) fn is_untried(&self) -> bool {
        self.attempts.is_empty() && !self.state().is_terminal()
    }
}

impl State {
    /// Whether the leader has reported a shortage of disk or memory.
    pub fn is_short_of_space(&self) -> bool {
        self.has_shortage
    }

    /// In a shortage, replaces a job's history and progress with a record of bounded size for the attempt that has just ended.
    #[inline]
    pub(crate) fn shorten_history(&mut self, number: JobNumber) {
        if self.has_shortage {
            self.keep_last_attempt(number);
        }
    }

    #[cold]
    fn keep_last_attempt(&mut self, number: JobNumber) {
        for attempt in self.jobs.get(number).iter().flat_map(|job| &job.attempts) {
            self.indexes.forget(number, attempt);
        }
        self.edit_size(number, |job| {
            let Some(mut last) = job.attempts.pop() else { return };
            (last.worker, last.request_id) = NAMES.clone();
            if let Some(error) = last.ended.as_mut().and_then(|ended| ended.error.as_mut()) {
                *error = error[..error.floor_char_boundary(SHORT_ERROR_BYTES)].into();
            }
            job.attempts = ThinVec::with_capacity(1);
            job.attempts.push(last);
            job.flag_last_attempt(AttemptFlags::SHORTENED);
            job.optional_fields = job.optional_fields.take().and_then(|mut extras| {
                let holds = extras.output.take().and_then(|report| report.holds);
                extras.output = holds.map(|holds| {
                    Box::new(WorkerOutput { holds: Some(holds), ..WorkerOutput::default() })
                });
                extras.into_stored()
            });
        });
    }
}
