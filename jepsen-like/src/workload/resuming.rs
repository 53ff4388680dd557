//! The calls of a job that resumes (S32). Each attempt saves, and tries to overwrite what is saved.
//!
//! The first attempt waits, and then gets its message. The second gets its message before the receive, and lets its lease expire.
//! The third waits for ever, so that the values can still be read at the end of a run. Each also receives the earlier messages.

use std::collections::BTreeSet;

use crate::watch::{
    ResumeCall::{self, Checkpoint, Grant, ReadSaved, ReadState, Receive, Send, Step},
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
        // Only a receive shows the value of a message.
        calls.extend(self.sent_topics().into_iter().map(|topic| Receive(token, topic.clone())));

        // Its repeat stands for a call that was delayed in a hung follower.
        let delayed = Checkpoint(token, number + 1, value + 2);
        calls.extend([
            Step(token, name.clone(), value + 3),
            delayed.clone(),
            Checkpoint(token, number + 2, value + 4),
            delayed,
        ]);

        let (receive, send) = (Receive(token, name.clone()), Send(name, value + 5));
        match former.len() {
            0 => calls.extend([receive, Step(token, "late".to_owned(), value), send, ReadState]),
            // The key must keep the repeat out of the mailbox.
            1 => calls.extend([send.clone(), receive, send]),
            // On a slow machine, a run may have hardly any other attempts.
            _ => calls.extend([Send("unawaited".to_owned(), 0), receive]),
        }
        calls.push(ReadSaved);
        calls
    }

    /// Whether the job has had each kind of attempt.
    pub fn has_had_all_attempts(&self) -> bool {
        self.tokens().count() >= 3
    }

    /// The topics of the acknowledged messages.
    fn sent_topics(&self) -> BTreeSet<&String> {
        let acknowledged = self.calls.iter().filter(|(_, response)| response.is_some());
        acknowledged
            .filter_map(|(call, _)| if let Send(topic, _) = call { Some(topic) } else { None })
            .collect()
    }

    fn tokens(&self) -> impl Iterator<Item = u64> {
        self.calls
            .iter()
            .filter_map(|(call, _)| if let Grant(token) = call { Some(*token) } else { None })
    }
}
