//! A retry doesn't cut a delay short, as version 8 of the log has it (docs/jobs.md, "Failed jobs").

use state::JobState;

use super::{Model, Rule, Wake};

impl Model {
    /// A job has ended that was in the state `before`. It keeps the rest of its delay, but no backoff and no wait.
    pub(super) fn keep_delay(&mut self, at: usize, before: JobState, was_purged: bool) {
        let job = &self.jobs[at];
        let has_waited = [JobState::Scheduled, JobState::Blocked].contains(&before);
        let run_at = job.wake.map(Wake::run_at).filter(|run_at| {
            has_waited && *run_at > self.wall && self.follows_8(Rule::RetriesKeepDelays)
        });
        let next_attempt = job.attempts.last().and_then(|attempt| attempt.end.as_ref()?.run_at);
        let is_other = job.used > 0 && next_attempt == run_at
            || job.waiting.is_some()
            || run_at == job.end_of_stop() && self.follows_10(Rule::RetriesEndStopBackoffs)
            || job.errors().any(|item| item.backoff_until.is_some())
                && self.follows_8(Rule::RetriesEndStepBackoffs);
        let kept = run_at.filter(|_| !is_other || self.ignores(Rule::OnlyDelaysAreKept));
        self.encounter_all(&[
            (kept != run_at, "backoff or wait not kept"),
            (kept.is_some() && was_purged, "delay kept by a purge"),
            (kept.is_some() && job.phase == JobState::Failed, "delay kept by a failed dependency"),
        ]);
        self.jobs[at].wake = kept.map(Wake::Wall);
    }
}
