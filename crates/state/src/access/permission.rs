//! The calls that an access token allows: by kind, by queue, and by rate.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{QueueName, QueuePattern};

/// A kind of calls that an access token allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Scope {
    /// Read everything, payloads included.
    Read,
    /// Add jobs.
    Add,
    /// Claim jobs and report their ends.
    Claim,
    /// Change, cancel and retry jobs, and manage queues, schedules and workers.
    Manage,
    /// Everything that programs and workers usually need: read, add and claim, and change single jobs.
    Work,
    /// Everything.
    Admin,
    /// Download backups.
    Backup,
    /// Read `/metrics`, which shows no data of jobs.
    Metrics,
}

impl Scope {
    /// The scope's name in the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Add => "add",
            Self::Claim => "claim",
            Self::Manage => "manage",
            Self::Work => "work",
            Self::Admin => "admin",
            Self::Backup => "backup",
            Self::Metrics => "metrics",
        }
    }
}

/// The calls that an access token allows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Permission {
    /// The kinds of calls.
    pub scopes: BTreeSet<Scope>,
    /// The queues whose jobs the calls may concern; empty: all.
    pub queues: BTreeSet<QueuePattern>,
    /// The most requests each second at each server. `None`: no limit.
    pub requests_per_second: Option<u32>,
    /// The most bytes each second at each server, in requests and responses. `None`: no limit.
    pub bytes_per_second: Option<u64>,
}

impl Permission {
    /// Whether calls may concern jobs of this queue.
    pub fn has_queue(&self, queue: &QueueName) -> bool {
        self.has_all_queues() || self.queues.iter().any(|pattern| pattern.matches(queue))
    }

    /// Whether calls may claim jobs of all queues. Such a token gets the keys of the gossip.
    pub fn may_claim_all(&self) -> bool {
        let claims = |scope: &Scope| matches!(scope, Scope::Claim | Scope::Work | Scope::Admin);
        self.has_all_queues() && self.scopes.iter().any(claims)
    }

    /// Whether calls may concern all queues.
    pub fn has_all_queues(&self) -> bool {
        self.queues.is_empty()
    }
}

impl QueuePattern {
    /// Whether the queue has this name, in which `*` stands for any characters or none.
    pub fn matches(&self, queue: &QueueName) -> bool {
        let (mut parts, mut rest) = (self.as_str().split('*'), queue.as_str());
        let first = parts.next().unwrap_or_default();
        let Some(after) = rest.strip_prefix(first) else { return false };
        let Some(last) = parts.next_back() else { return after.is_empty() };
        rest = after;
        // The first match of each part leaves the most for the parts after it.
        for part in parts {
            let Some(at) = rest.find(part) else { return false };
            rest = &rest[at + part.len()..];
        }
        rest.ends_with(last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_stands_for_any_characters() {
        let matches = |pattern: &str, queue: &str| {
            let queue = QueueName::parse(queue).unwrap();
            QueuePattern::parse(pattern).unwrap().matches(&queue)
        };
        for (pattern, queue) in [
            ("mail", "mail"),
            ("mail*", "mail"),
            ("mail*", "mail-eu"),
            ("*.eu", "mail.eu"),
            ("a*b*c", "a-b-b-c"),
            ("a*a", "aa"),
            ("*", "x"),
            ("**", "x"),
        ] {
            assert!(matches(pattern, queue), "{pattern} {queue}");
        }
        for (pattern, queue) in [
            ("mail", "mail-eu"),
            ("mail*", "xmail"),
            ("*.eu", "mail.eu.x"),
            ("a*a", "a"),
            ("a*b*c", "a-c-b"),
            ("ab*bc", "abc"),
        ] {
            assert!(!matches(pattern, queue), "{pattern} {queue}");
        }
    }
}
