//! Key-value metadata that a queue stores for other modules, such as the SQS API. The rules never read it.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::Rejection;

/// The most notes of a queue.
pub const NOTES_MAX: usize = 100;
/// The most bytes of a queue's notes, with their keys.
pub const NOTES_BYTES_MAX: usize = 32 << 10;

/// The notes of a queue, by key. Cloning them is O(1).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notes(pub(crate) Option<Arc<BTreeMap<String, String>>>);

/// Notes to set, or to remove with `None`.
pub type SetNotes = BTreeMap<String, Option<String>>;

impl From<BTreeMap<String, String>> for Notes {
    fn from(notes: BTreeMap<String, String>) -> Self {
        Self((!notes.is_empty()).then(|| Arc::new(notes)))
    }
}

impl Notes {
    /// The note with this key.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.0.as_ref()?.get(key).map(String::as_str)
    }

    /// All keys and notes, in the order of the keys.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        let notes = self.0.iter().flat_map(|notes| notes.iter());
        notes.map(|(key, text)| (key.as_str(), text.as_str()))
    }

    /// Returns the notes after a change, unless they would exceed the limits.
    pub(crate) fn after(&self, change: &SetNotes) -> Result<Self, Rejection> {
        if change.is_empty() {
            return Ok(self.clone());
        }
        let mut notes = self.0.as_deref().cloned().unwrap_or_default();
        for (key, text) in change {
            match text {
                Some(text) => _ = notes.insert(key.clone(), text.clone()),
                None => _ = notes.remove(key),
            }
        }
        let bytes: usize = notes.iter().map(|(key, text)| key.len() + text.len()).sum();
        if notes.len() > NOTES_MAX || bytes > NOTES_BYTES_MAX {
            let reason =
                format!("must be at most {NOTES_MAX}, with {NOTES_BYTES_MAX} bytes in all");
            return Err(Rejection::Invalid {
                index: 0,
                field: "notes".into(),
                reason: reason.into(),
            });
        }
        Ok(notes.into())
    }
}
