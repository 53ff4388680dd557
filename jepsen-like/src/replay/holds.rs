//! The pending jobs that a claim may skip since log version 10: suspects (S35), and the groups of cancelled runs (S36).
//!
//! No response shows the revision of the switch to that version, so the replay accepts the old behaviour too. The checkers of
//! S35 and S36 require the new one.

use std::collections::{BTreeMap, BTreeSet};

use crate::final_read::{Attempt, AttemptOutcome};

/// What an attempt may leave behind.
#[derive(Debug, Clone, Copy, Default)]
pub(super) enum Aftermath {
    #[default]
    Nothing,
    /// Its job may be a suspect, which a worker skips if it holds another one.
    Suspect,
    /// It was cancelled, and holds its group until its worker reports or its lease ends.
    CancelledRun,
}

impl Aftermath {
    /// The aftermath of the last of these attempts.
    pub(super) fn of(attempts: &[Attempt]) -> Self {
        if attempts.last().is_some_and(|last| last.end == Some(AttemptOutcome::Cancelled)) {
            Self::CancelledRun
        } else if may_be_lost_again(without_releases(attempts)) {
            Self::Suspect
        } else {
            Self::Nothing
        }
    }
}

/// Whether the last of these attempts may be the second lost one in a row. A failure that is retried at once counts as a
/// first loss.
pub(super) fn may_be_lost_again(attempts: &[Attempt]) -> bool {
    let Some((last, earlier)) = attempts.split_last() else { return false };
    let may_be_lost =
        |attempt: &Attempt| attempt.is_lost() || attempt.end == Some(AttemptOutcome::Failed);
    last.is_lost() && last.attempt > 1 && without_releases(earlier).last().is_some_and(may_be_lost)
}

/// Drops the releases at the end. They may be unstarted, and then change nothing.
fn without_releases(attempts: &[Attempt]) -> &[Attempt] {
    let last = attempts.iter().rposition(|attempt| attempt.end != Some(AttemptOutcome::Released));
    &attempts[..last.map_or(0, |last| last + 1)]
}

/// The jobs and groups that may be held back. Names are numbers.
#[derive(Debug, Default)]
pub(super) struct Holds {
    suspects: BTreeSet<u32>,
    /// By group: the position in the history from which its cancelled run is certainly over.
    groups: BTreeMap<u32, u64>,
}

impl Holds {
    /// A job is granted, which ends the earlier holds of the job and its group. `reported` is the position in the history
    /// at which a report under this grant was refused as stale.
    pub(super) fn note_grant(
        &mut self,
        (job, group): (u32, Option<u32>),
        aftermath: Aftermath,
        reported: Option<u64>,
    ) {
        self.suspects.remove(&job);
        if let Some(group) = group {
            self.groups.remove(&group);
        }

        match (aftermath, group) {
            (Aftermath::Suspect, _) => _ = self.suspects.insert(job),
            (Aftermath::CancelledRun, Some(group)) => {
                self.groups.insert(group, reported.unwrap_or(u64::MAX));
            }
            _ => {}
        }
    }

    /// Whether a claim that was invoked at this position in the history may skip a job.
    pub(super) fn may_skip(&self, (job, group): (u32, Option<u32>), invoked: u64) -> bool {
        let held_until = group.and_then(|group| self.groups.get(&group));
        self.suspects.contains(&job) || held_until.is_some_and(|until| invoked < *until)
    }
}
