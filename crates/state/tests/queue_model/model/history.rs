//! What a job forgets of its attempts.

use state::{AttemptEnd, RequestId, WorkerId};

use super::{Model, Rule};

impl Model {
    /// Keeps 32 attempts. From version 7 on, a release among the first 16, or else any wait, goes before the oldest attempt.
    pub(super) fn trim_history(&mut self, at: usize) {
        let attempts = &self.jobs[at].attempts;
        if attempts.len() <= 32 {
            return;
        }
        let release = attempts[..16]
            .iter()
            .position(|attempt| attempt.end.as_ref().unwrap().how == AttemptEnd::Released);
        let wait = attempts.iter().position(|attempt| attempt.ended_by_wait.is_some());
        let index =
            release.or(wait).filter(|_| self.follows(Rule::ReleasesAreForgottenFirst)).unwrap_or(0);

        self.jobs[at].attempts.remove(index);
    }

    /// In a shortage, only a short record of the attempt that has just ended stays.
    pub(super) fn shorten_history(&mut self, at: usize) {
        if !self.is_short || self.ignores(Rule::ShortageShortens) {
            return;
        }
        let job = &mut self.jobs[at];
        let mut last = job.attempts.pop().unwrap();
        last.claim.worker = WorkerId::parse("-").unwrap();
        last.claim.request_id = RequestId::parse("-").unwrap();
        let error = &mut last.end.as_mut().unwrap().error;
        let cases = [
            (!job.attempts.is_empty(), "shortage drops attempts"),
            (job.progress.take().is_some(), "shortage drops progress"),
            (error.as_ref().is_some_and(|error| error.len() > 64), "shortage cuts an error"),
        ];
        if let Some(error) = error {
            let fitting =
                error.char_indices().take_while(|(at, character)| at + character.len_utf8() <= 64);
            *error = fitting.map(|entry| entry.1).collect::<String>().into();
        }
        job.attempts = vec![last];
        self.encounter_all(&cases);
    }
}
