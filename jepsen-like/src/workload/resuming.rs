//! The calls of a job that resumes (S32). Each attempt saves, and tries to overwrite what is saved.
//!
//! The first attempt waits, and then gets its signal. The second gets its signal before the wait, and lets its lease expire.
//! The third waits for ever, so that the values can still be read at the end of a run.

use crate::watch::{
    ResumeCall::{self, Checkpoint, Grant, ReadSaved, ReadState, Signal, Step, Wait},
    ResumingJobRecord,
};

impl ResumingJobRecord {
    /// Records a grant, and returns the calls of that attempt. The caller makes and records them, whichever fail.
    pub fn begin_attempt(&mut self, token: u64) -> Vec<ResumeCall> {
        let former: Vec<u64> = self.tokens().collect();
        self.calls.push((Grant(token), None));
        let numbers =
            self.calls.iter().filter_map(|(_, response)| response.as_ref()?["number"].as_u64());
        let number = numbers.max().unwrap_or(0);
        let (name, value) = (format!("n{}", former.len()), 10 * former.len() as u64);
        let mut calls = vec![];
        if let Some(&stale) = former.last() {
            calls.extend([
                Step(stale, name.clone(), value),
                Checkpoint(stale, number + 1, value),
                Step(token, "n0".to_owned(), value + 1),
            ]);
        }
        // Its repeat stands for a call that was delayed in a hung follower.
        let delayed = Checkpoint(token, number + 1, value + 2);
        calls.extend([
            Step(token, name.clone(), value + 3),
            delayed.clone(),
            Checkpoint(token, number + 2, value + 4),
            delayed,
        ]);
        let (wait, signal) = (Wait(token, name.clone()), Signal(name, value + 5));
        match former.len() {
            0 => calls.extend([wait, Step(token, "late".to_owned(), value), signal, ReadState]),
            1 => calls.extend([signal, wait]),
            // On a slow machine, a run may have hardly any other attempts.
            _ => calls.extend([Signal("unawaited".to_owned(), 0), wait]),
        }
        calls.push(ReadSaved);
        calls
    }

    /// Whether the job has had each kind of attempt.
    pub fn has_had_all_attempts(&self) -> bool {
        self.tokens().count() >= 3
    }

    fn tokens(&self) -> impl Iterator<Item = u64> {
        self.calls
            .iter()
            .filter_map(|(call, _)| if let Grant(token) = call { Some(*token) } else { None })
    }
}
