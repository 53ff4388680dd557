//! The version of the rules that a state follows. `DESIGN.md` says how to make the next version.

use serde::{Deserialize, Serialize};

use crate::{CallEffect, CommandReply, MAX_ATTEMPTS_DEFAULT, RATE_MAX, State};

/// The newest version of the rules that this build knows. Raise it whenever the rules reply to any command differently, keep
/// other data or know another command. A state follows the version that its log has switched to, so every build keeps all
/// earlier versions. `crates/state/tests/queue_model/golden.rs` checks a long history against each version.
pub const VERSION: u32 = 10;
/// The released versions before the newest.
const RELEASED: [u32; 7] = [1, 4, 5, 6, 7, 8, 9];

/// A version of the rules. A state starts with the first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Version(pub u32);

impl Version {
    /// Dead letters stay. Delays, backoffs and expiries count the time without a leader. A job that was put back waits for its
    /// failed dependencies. A finished job stays as long as an unfinished job depends on it.
    pub(crate) const FOURTH: Self = Self(4);
    /// Finished jobs may leave early. Memory limits the tombstones, instead of [`crate::Limits::tombstones_max`].
    /// There are access tokens, and an audit.
    pub(crate) const FIFTH: Self = Self(5);
    /// Commands may be limited to some queues. Tombstones know their queue. A schedule's job gets another id if a job of
    /// another queue has taken its own. There are unique jobs, limits and pauses for shares, and queues that give up on
    /// jobs by their age or move them as dead letters.
    pub const SIXTH: Self = Self(6);
    /// The replicas keep the terms of their logs, and compare them. A schedule whose job is refused keeps its time. Ages
    /// restart when jobs become due, moved dead letters have a mark, unstarted jobs use no rate, `replace` supersedes older
    /// jobs, failures take no space in a shortage, keys may be any text, repeats ignore trace tags, and jobs can resume.
    pub const SEVENTH: Self = Self(7);
    /// Queues can be provisional. A retry keeps a job's delay, a bulk retry can unblock retried jobs, a move can't deadlock a
    /// group, and a job records when it became pending. There are workflows, signals have their own limits, and saved
    /// progress restarts the age of a job that is interrupted. Workers announce themselves. Jobs can have children.
    /// Tokens can have the scope `backup`.
    pub const EIGHTH: Self = Self(8);
    /// A retry can repeat only some steps and children. Unsuccessful children stay as long as their set, and can be retried
    /// while their parent can. A set is cancelled at its deadline. A row notes a result that was stored as text.
    pub const NINTH: Self = Self(9);
    /// A workflow keeps to one path, and a step's start is recorded. Waits for signals take messages, and receives take signals.
    /// Jobs get 25 attempts, and are kept apart if they are lost repeatedly. Other jobs wait for a cancelled run. Failed jobs have no
    /// limit by default, and follow-up jobs have none at all. A changed `share_max_leased` reaches many shares in several entries.
    /// Rates are sliding windows that count costs, and queues can be paused for a time. A discard erases any finished job.
    pub const TENTH: Self = Self(10);

    /// The oldest version at which a server accepts commands. It applies the earlier rules only to replay old logs.
    pub const OLDEST_SERVED: Self = Self::NINTH;

    /// The number of attempts of a job that has no limit of its own or of its queue.
    pub fn default_attempts(self) -> u32 {
        if self >= Self::TENTH { MAX_ATTEMPTS_DEFAULT } else { 3 }
    }

    /// The highest rate of a queue or a share.
    pub fn rate_max(self) -> u32 {
        if self >= Self::TENTH { RATE_MAX } else { 1_000_000 }
    }

    /// Checks that this build can follow this version.
    ///
    /// # Errors
    /// [`UnknownVersion`]: this build can't follow the version.
    pub fn check(self) -> Result<(), UnknownVersion> {
        match self.0 {
            found if found > VERSION => Err(UnknownVersion::Later { found }),
            VERSION => Ok(()),
            found if RELEASED.contains(&found) => Ok(()),
            found => Err(UnknownVersion::Unreleased { found }),
        }
    }
}

/// The reason why this build can't follow a version of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum UnknownVersion {
    /// A later build wrote the log.
    #[error(
        "the cluster uses version {found} of the log, but this build only supports versions up to {VERSION}: start a later \
         release"
    )]
    Later {
        /// The version.
        found: u32,
    },
    /// A build between two releases wrote the log.
    #[error(
        "the log has version {found}, which no release used: only the build that wrote it can read it. Start that build, and add \
         the jobs that you need to a new cluster"
    )]
    Unreleased {
        /// The version.
        found: u32,
    },
}

impl Default for Version {
    fn default() -> Self {
        Self(1)
    }
}

impl State {
    /// The version of the rules that this state follows.
    pub fn version(&self) -> u32 {
        self.version.0
    }

    /// Follows a version from the next command on. Does nothing if the state already follows it or a later one.
    pub(crate) fn switch_to(&mut self, version: Version) -> CommandReply {
        let reaches_tenth = self.version < Version::TENTH && version >= Version::TENTH;
        let effect = if version > self.version { CallEffect::First } else { CallEffect::Duplicate };
        if self.version < Version::SEVENTH && version >= Version::SEVENTH {
            self.indexes.dependents.version = version;
            self.keep_waiting_for_lost_dependencies();
            self.update_all_share_periods();
        }
        self.version = self.version.max(version);
        self.indexes.dependents.version = self.version;
        if reaches_tenth {
            self.dead_letters.bounds.lift_first_limits();
            self.convert_rate_windows();
            self.wake_jobs_with_messages();
        }
        CommandReply::Switched(effect)
    }
}
