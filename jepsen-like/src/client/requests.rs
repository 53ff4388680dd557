//! The results of many requests.

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};

/// The number of successes, and of failures by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RequestCounts {
    pub(crate) ok: u64,
    pub(crate) failed: BTreeMap<String, u64>,
}

impl RequestCounts {
    pub(crate) fn count(&mut self, failure: Option<String>) {
        match failure {
            None => self.ok += 1,
            Some(failure) => *self.failed.entry(failure).or_default() += 1,
        }
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.ok += other.ok;
        for (failure, count) in &other.failed {
            *self.failed.entry(failure.clone()).or_default() += count;
        }
    }

    pub(crate) fn failures(&self) -> u64 {
        self.failed.values().sum()
    }

    pub(crate) fn all(&self) -> u64 {
        self.ok + self.failures()
    }

    /// `2 × timed out, 1 × 503 no_leader`.
    pub(crate) fn causes(&self) -> String {
        let causes = self.failed.iter().map(|(cause, count)| format!("{count} × {cause}"));
        causes.collect::<Vec<_>>().join(", ")
    }
}

impl fmt::Display for RequestCounts {
    /// The failed ones.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let colon = if self.failed.is_empty() { "" } else { ": " };
        write!(f, "{}{colon}{}", self.failures(), self.causes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_are_counted_by_what_they_are() {
        let mut once = RequestCounts::default();
        once.count(None);
        once.count(Some("timed out".to_owned()));
        let mut sum = RequestCounts::default();
        sum.count(Some("503 no_leader".to_owned()));
        sum.add(&once);
        sum.add(&once);
        assert_eq!((sum.ok, sum.failures()), (2, 3));
        assert_eq!(sum.to_string(), "3: 1 × 503 no_leader, 2 × timed out");
        assert_eq!(RequestCounts::default().to_string(), "0");
    }
}
