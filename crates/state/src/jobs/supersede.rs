//! Under `replace`, the newest payload wins (guarantees, S27). The key's older jobs are *superseded*: they end as cancelled
//! instead of waiting for another attempt.

use std::iter::successors;

use crate::{ClockMs, Delay, Job, JobNumber, NewJob, State, Version, model::job::AttemptFlags};

/// The most jobs that one add supersedes, of those that have started and of the others. A key that only gets `replace` has one.
const SUPERSEDED_MAX: usize = 8;

impl State {
    /// Supersedes the jobs with the key of a `replace`, except the job that it merges into. If one of them waits for a
    /// `Retry-After`, extends the add's delay to its end, and returns that end.
    pub(crate) fn supersede_older(
        &mut self,
        new: &mut NewJob,
        into: Option<JobNumber>,
    ) -> Option<ClockMs> {
        let key = new.key().filter(|_| self.version >= Version::SEVENTH)?;
        let mut jobs = Vec::new();
        for has_started in [false, true] {
            let up_to = |last| self.newest_with(key, has_started, JobNumber(last));
            jobs.extend(
                successors(up_to(u64::MAX), |job| up_to(job.0.checked_sub(1)?))
                    .take(SUPERSEDED_MAX),
            );
        }
        jobs.sort_unstable();
        let not_before =
            jobs.iter().filter_map(|job| self.job_by_number(*job).holds()?.not_before).max();
        jobs.retain(|job| Some(*job) != into && !self.job_by_number(*job).has_progress());
        for number in jobs {
            self.mark(number, |marks| marks.is_superseded = true);
            let job = self.job_by_number(number);
            if job.lease().is_none() && self.ends_as_superseded(&job) {
                self.cancel_job(number);
            }
        }
        let now = self.promised_clock();
        let not_before = not_before.filter(|at| *at > now)?;
        if self.end_of_delay(new.delay) < not_before {
            new.delay = Delay::For(not_before.0 - now.0);
        }
        Some(not_before)
    }

    /// Whether a job ends instead of waiting. A job that others wait for doesn't, because they would fail.
    pub(crate) fn ends_as_superseded(&self, job: &Job) -> bool {
        job.marks().is_superseded && !self.indexes.dependents.awaits(&job.id)
    }

    /// Protects the delay of an attempt that has just ended from `replace`, if it came with `pause_share_ms`. The newest job
    /// with the key inherits the delay of a superseded job.
    pub(crate) fn protect_delay(&mut self, number: JobNumber, delay_ms: u64) {
        let job = self.job_by_number(number);
        let Some(key) = job.key().filter(|_| {
            delay_ms > 0
                && job.last_attempt_has(AttemptFlags::PAUSED_SHARE)
                && !job.last_attempt_has(AttemptFlags::WAITED)
        }) else {
            return;
        };
        let heir = if job.marks().is_superseded {
            let newest = |has_started| self.newest_with(key, has_started, JobNumber(u64::MAX));
            newest(false).or_else(|| newest(true))
        } else {
            Some(number)
        };
        let Some(heir) = heir else { return };
        let end = self.end_of_delay(Delay::For(delay_ms));
        self.edit_size(heir, |job| {
            job.edit_holds(|holds| holds.not_before = holds.not_before.max(Some(end)));
        });
        // A prefetched job gets the delay when its worker releases it.
        let job = self.job_by_number(heir);
        if job.lease().is_none() && self.due_at(&job).is_some_and(|due| due < end) {
            let phase = self.phase_after(Delay::For(delay_ms));
            self.transition(heir, |job| job.phase = phase);
            self.extend_age(heir);
        }
    }
}
