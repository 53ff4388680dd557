//! Jobs whose payload a backup left out because it was damaged.

use crate::{
    AttemptEnd, JobNumber, State, StoredPayload,
    model::job::{AttemptOutcome, EndState},
};

/// The error of such a job.
const ERROR: &str = "the payload was damaged and isn't in the backup: give the job a new one with `queue change --payload`, and retry it";

impl State {
    /// Fails the unfinished jobs whose payload [is lost](StoredPayload::is_lost). It is no command: only a restore calls it, before
    /// the state is replicated. The next entries update the jobs that depend on them.
    pub fn fail_jobs_without_payload(&mut self) {
        let lost = self.jobs.whole_jobs().filter(|job| {
            job.payload.stored().is_some_and(StoredPayload::is_lost)
                && !self.state_now(job).is_terminal()
        });
        let lost: Vec<JobNumber> = lost.map(|job| job.number).collect();
        for number in lost {
            let phase = self.ended_phase(EndState::Failed);
            let ended = AttemptOutcome::without_error(AttemptEnd::Failed, self.wall);
            self.transition(number, |job| {
                if job.lease().is_some() {
                    job.end_attempt(AttemptOutcome { error: Some(ERROR.into()), ..ended });
                }
                job.output_mut().failure = Some(ERROR.into());
                job.phase = phase;
            });
        }

        // Nobody waits for these jobs yet, and the next entry must report only its own changes.
        self.effects.changes.clear();
    }
}
