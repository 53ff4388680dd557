//! Validated names and ids. Each type checks its text once, when it's parsed.

use std::{fmt, sync::Arc};

use serde::{Deserialize, Deserializer, Serialize, de};

/// The revision of the queue's state. It grows by one with each change, each grant and each expiry, and never
/// otherwise. The empty queue has revision 0.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct Rev(pub u64);

/// A fencing token: the revision of the grant. Tokens always grow, are never reused and stay below 2^53.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Token(pub u64);

/// The reason why a text isn't a valid name. The message follows the name of a field.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("must be 1 to {longest} characters of {alphabet}")]
pub struct InvalidName {
    /// The maximum length in characters.
    pub longest: usize,
    /// The allowed characters, as text for people.
    pub alphabet: &'static str,
}

/// Parses a text where it lies. A `String` or a `Cow` would copy it first.
struct ParseVisitor<Parse>(Parse);

impl<Name, Parse: FnOnce(&str) -> Name> de::Visitor<'_> for ParseVisitor<Parse> {
    type Value = Name;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E>(self, text: &str) -> Result<Name, E> {
        Ok(self.0(text))
    }
}

/// Reads a text without copying it twice, as serde does.
pub(crate) fn shared_text<'de, D: Deserializer<'de>>(source: D) -> Result<Arc<str>, D::Error> {
    source.deserialize_str(ParseVisitor(|text: &str| Arc::from(text)))
}

macro_rules! name {
    ($(#[$doc:meta])* $name:ident, $longest:literal, $alphabet:literal, |$byte:ident| $is_allowed:expr) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
        pub struct $name(pub(crate) Arc<str>);

        impl $name {
            /// Checks the length and the characters.
            pub fn parse(text: &str) -> Result<Self, InvalidName> {
                Self::check(text).map(|()| Self(text.into()))
            }

            #[inline]
            pub(crate) fn check(text: &str) -> Result<(), InvalidName> {
                // No name may contain the byte 0.
                const IS_ALLOWED: [bool; 256] = {
                    let mut table = [false; 256];
                    let mut $byte = u8::MAX;
                    while $byte > 0 {
                        table[$byte as usize] = $is_allowed;
                        $byte -= 1;
                    }
                    table
                };

                // Checks all bytes, even after an invalid one, because a loop without branches is faster.
                let are_allowed =
                    || text.bytes().fold(true, |are, byte| are & IS_ALLOWED[usize::from(byte)]);
                if (1..=$longest).contains(&text.len()) && are_allowed() {
                    Ok(())
                } else {
                    Err(InvalidName { longest: $longest, alphabet: $alphabet })
                }
            }

            /// Returns the name as text.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl std::str::FromStr for $name {
            type Err = InvalidName;

            fn from_str(text: &str) -> Result<Self, InvalidName> {
                Self::parse(text)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&*self.0, f)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
                source.deserialize_str(ParseVisitor(Self::parse))?.map_err(de::Error::custom)
            }
        }
    };
}

/// Whether every log version allows this group or share: 1 to 128 characters of `A-Z a-z 0-9 . _ : -`.
pub fn is_simple_key(key: &str) -> bool {
    JobId::check(key).is_ok()
}

const fn is_plain(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-')
}

name!(
    /// A job's id and idempotency key, `work_id` in the API.
    JobId,
    128,
    "A-Z a-z 0-9 . _ : -",
    |byte| is_plain(byte) || byte == b':'
);
name!(
    /// A queue's name. `/` is reserved for namespaces.
    QueueName,
    128,
    "a-z A-Z 0-9 . _ -",
    |byte| is_plain(byte)
);
name!(
    /// A job's type of work, `work_type` in the API.
    WorkType,
    64,
    "a-z A-Z 0-9 . _ -",
    |byte| is_plain(byte)
);
name!(
    /// The name of a group of jobs that run one at a time.
    GroupName,
    4096,
    "any text without ASCII control characters, counted in bytes",
    |byte| !byte.is_ascii_control()
);
name!(
    /// The name of a share, such as a user, a tenant or a campaign. Jobs of different shares take turns.
    ShareName,
    4096,
    "any text without ASCII control characters, counted in bytes",
    |byte| !byte.is_ascii_control()
);
name!(
    /// A schedule's name. Together with the scheduled time, it forms the id of each job.
    ScheduleName,
    100,
    "a-z A-Z 0-9 . _ -",
    |byte| is_plain(byte)
);
name!(
    /// The name of an access token.
    TokenName,
    100,
    "a-z A-Z 0-9 . _ -",
    |byte| is_plain(byte)
);
name!(
    /// The name of a queue, or of many: `*` stands for any characters.
    QueuePattern,
    128,
    "a-z A-Z 0-9 . _ - *",
    |byte| is_plain(byte) || byte == b'*'
);
name!(
    /// The id that makes a request safe to repeat. Claims of different workers may use the same id.
    RequestId,
    128,
    "A-Z a-z 0-9 . _ : -",
    |byte| is_plain(byte) || byte == b':'
);
name!(
    /// The name of a job's step, wait or topic.
    StepName,
    256,
    "any text without ASCII control characters, counted in bytes",
    |byte| !byte.is_ascii_control()
);
