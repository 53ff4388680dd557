//! A delay that a call requested: the job must not be handed out before it has passed.

use std::sync::Arc;

use super::verdict::CheckerResultBuilder;
use crate::{
    bounds::{ms, not_before},
    history::{Event, EventKind},
};

/// The time that all calls of one function with one token requested. Any of them may have taken effect, so this is the
/// least of their times, from the first call on.
#[derive(Debug)]
pub(super) struct RequestedDelay {
    first: Arc<Event>,
    least_ms: u64,
    is_answered: bool,
}

impl RequestedDelay {
    pub(super) fn new(invoke: &Arc<Event>, asked_ms: u64) -> Self {
        Self { first: Arc::clone(invoke), least_ms: asked_ms, is_answered: false }
    }

    pub(super) fn ask_again(&mut self, asked_ms: u64) {
        self.least_ms = self.least_ms.min(asked_ms);
    }

    /// Counts the end of one of these calls.
    pub(super) fn on_completion(&mut self, kind: EventKind) {
        self.is_answered |= kind == EventKind::Ok;
    }

    /// Judges the next grant of the job. Whether there was anything to judge.
    pub(super) fn judge(
        &self,
        job: &str,
        grant: &Arc<Event>,
        finding: &mut CheckerResultBuilder,
    ) -> bool {
        if !self.is_answered || self.least_ms == 0 {
            return false;
        }
        judge(job, &self.first, self.least_ms, grant, finding);
        true
    }
}

/// Judges a grant of a job for which these calls had requested a wait.
pub(super) fn judge(
    job: &str,
    asked: &Arc<Event>,
    least_ms: u64,
    grant: &Arc<Event>,
    finding: &mut CheckerResultBuilder,
) {
    if grant.t < not_before(asked.t, least_ms) {
        let after = ms(grant.t.saturating_sub(asked.t));
        let sentence = format!(
            "{job} was handed out {after} ms after a {} with a wait of {least_ms} ms",
            asked.f
        );
        finding.violate(&[asked, grant], sentence);
    }
}
