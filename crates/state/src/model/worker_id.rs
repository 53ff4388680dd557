//! The identity of a worker: its name, and which queues its token reaches.

use std::{fmt, ops::Range, sync::Arc};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::{InvalidName, RequestId, model::ids::shared_text};

/// Stands between a name and the hash of a [`crate::QueueRestriction`]. It sorts before all characters of names, and so does the next one.
const MARK: char = '#';
const AFTER_MARK: char = '$';
/// The length of the hash, in hexadecimal digits.
const HASH_LEN: usize = 16;

/// A worker's name, `node_id` or `worker_id` in a claim.
///
/// Anybody can choose any name. So from version 6 of the log, a worker whose token is for some queues is another worker than its
/// namesakes with other queues. Only the log, snapshots and other nodes see the difference: text and JSON have the name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WorkerId(pub(super) Arc<str>);

impl WorkerId {
    /// Checks the length and the characters.
    pub fn parse(text: &str) -> Result<Self, InvalidName> {
        RequestId::parse(text).map(|same_alphabet| Self(same_alphabet.0))
    }

    /// Returns the name as text.
    pub fn as_str(&self) -> &str {
        self.split().0
    }

    /// The worker of this name whose token is for all queues.
    #[must_use]
    pub fn plain(&self) -> Self {
        if self.is_apart() { Self(self.as_str().into()) } else { self.clone() }
    }

    /// All workers of this name, in a collection that is ordered by workers.
    pub fn range_with_same_name(&self) -> Range<Self> {
        self.plain()..Self(format!("{self}{AFTER_MARK}").into())
    }

    /// The worker of this name whose token has the queues with this hash.
    pub(crate) fn with_queue_hash(&self, hash: u64) -> Self {
        Self(format!("{self}{MARK}{hash:0HASH_LEN$x}").into())
    }

    /// Whether this is the name under which the SQS API claims. It stands for many consumers, whose leases expire by design.
    pub(crate) fn is_sqs(&self) -> bool {
        self.as_str().split(':').next() == Some("sqs")
    }

    pub(crate) fn is_apart(&self) -> bool {
        self.split().1.is_some()
    }

    /// The text that is stored.
    pub(crate) fn stored_text(&self) -> &str {
        &self.0
    }

    fn split(&self) -> (&str, Option<&str>) {
        split(&self.0)
    }
}

/// The name and the hash in a stored text.
fn split(text: &str) -> (&str, Option<&str>) {
    let parts = text.len().checked_sub(HASH_LEN + 1).and_then(|at| text.split_at_checked(at));
    let parts = parts.and_then(|(name, rest)| Some((name, Some(rest.strip_prefix(MARK)?))));
    parts.unwrap_or((text, None))
}

impl std::str::FromStr for WorkerId {
    type Err = InvalidName;

    fn from_str(text: &str) -> Result<Self, InvalidName> {
        Self::parse(text)
    }
}

impl fmt::Display for WorkerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for WorkerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.stored_text(), f)
    }
}

impl Serialize for WorkerId {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let text = if out.is_human_readable() { self.as_str() } else { self.stored_text() };
        out.serialize_str(text)
    }
}

impl<'de> Deserialize<'de> for WorkerId {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        let is_stored = !source.is_human_readable();
        let text = shared_text(source)?;
        let name = match split(&text) {
            (name, Some(hash))
                if is_stored && hash.bytes().all(|byte| byte.is_ascii_hexdigit()) =>
            {
                name
            }
            _ => &text,
        };
        RequestId::check(name).map_err(de::Error::custom)?;
        Ok(Self(text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn worker(name: &str) -> WorkerId {
        WorkerId::parse(name).unwrap()
    }

    #[test]
    fn only_the_stored_form_tells_namesakes_apart() {
        let apart = worker(&"w".repeat(128)).with_queue_hash(7);
        let stored = bincode::serialize(&apart).unwrap();
        assert_eq!(bincode::deserialize::<WorkerId>(&stored).unwrap(), apart);
        let json = serde_json::to_string(&apart).unwrap();
        assert_eq!(serde_json::from_str::<WorkerId>(&json).unwrap(), apart.plain());
        assert_ne!(apart, apart.plain());
        let forged = worker("w").with_queue_hash(7);
        assert!(WorkerId::parse(forged.stored_text()).is_err());
        assert!(serde_json::from_value::<WorkerId>(forged.stored_text().into()).is_err());
    }

    #[test]
    fn namesakes_lie_together() {
        let namesakes = worker("w").with_queue_hash(1).range_with_same_name();
        assert!(
            namesakes.contains(&worker("w"))
                && namesakes.contains(&worker("w").with_queue_hash(u64::MAX))
        );
        for other in ["v", "w-", "w.", "w0"] {
            assert!(!namesakes.contains(&worker(other)), "{other}");
            assert!(!namesakes.contains(&worker(other).with_queue_hash(0)), "{other}");
        }
    }
}
