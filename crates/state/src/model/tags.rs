//! The tags of a job, in one piece of memory. A map of strings takes 600 bytes for its first tag.

use std::{
    collections::BTreeMap,
    fmt,
    hash::{Hash, Hasher},
    sync::Arc,
};

use serde::{Deserialize, Deserializer, Serialize, Serializer, ser::SerializeMap};

/// A length is written with six bits a character, the lowest first. This bit says that another character follows.
const MORE: u8 = 1 << 6;

/// The tags of a job, which a clone shares. Names and values lie in turns, in the order of the names, each after its length.
/// Stored and hashed as a map.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Tags(pub(super) Arc<str>);

impl Tags {
    /// `None` if there are no tags.
    pub(crate) fn new(tags: &BTreeMap<String, String>) -> Option<Self> {
        (!tags.is_empty()).then(|| Self::packed(tags))
    }

    /// The tags of this map.
    pub fn packed(tags: &BTreeMap<String, String>) -> Self {
        let texts = || tags.iter().flat_map(|(name, value)| [name, value]);
        let mut packed = String::with_capacity(texts().map(|text| text.len() + 2).sum());
        for text in texts() {
            let mut len = text.len();
            loop {
                let low = len.to_le_bytes()[0] % MORE;
                len /= usize::from(MORE);
                packed.push(char::from(if len == 0 { low } else { low | MORE }));
                if len == 0 {
                    break;
                }
            }
            packed.push_str(text);
        }
        Self(packed.into())
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        pairs(&self.0)
    }

    /// The size of all names and values, bytes.
    pub fn bytes(&self) -> usize {
        self.iter().map(|(name, value)| name.len() + value.len()).sum()
    }

    /// The value of a tag.
    pub fn get(&self, name: &str) -> Option<&str> {
        value_in(&self.0, name)
    }

    /// Copies the tags into a map.
    pub fn to_map(&self) -> BTreeMap<String, String> {
        let mut map = BTreeMap::new();
        map.extend(self.iter().map(|(name, value)| (name.to_owned(), value.to_owned())));
        map
    }
}

/// The value of a tag in the text of [`Tags`].
pub(super) fn value_in<'tags>(text: &'tags str, name: &str) -> Option<&'tags str> {
    pairs(text).find(|tag| tag.0 == name).map(|tag| tag.1)
}

fn pairs(mut rest: &str) -> impl Iterator<Item = (&str, &str)> {
    std::iter::from_fn(move || Some((take(&mut rest)?, take(&mut rest)?)))
}

/// Takes the first text, with its length.
fn take<'tags>(rest: &mut &'tags str) -> Option<&'tags str> {
    let digits = rest.bytes().position(|digit| digit < MORE)? + 1;
    let (len, after) = rest.split_at(digits);
    let add = |len: usize, digit: u8| len * usize::from(MORE) + usize::from(digit % MORE);
    let (text, after) = after.split_at(len.bytes().rev().fold(0, add));
    *rest = after;
    Some(text)
}

impl fmt::Debug for Tags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl Hash for Tags {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.iter().count().hash(hasher);
        self.iter().for_each(|tag| tag.hash(hasher));
    }
}

impl Serialize for Tags {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(self.iter().count()))?;
        self.iter().try_for_each(|(name, value)| map.serialize_entry(name, value))?;
        map.end()
    }
}

impl<'de> Deserialize<'de> for Tags {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        BTreeMap::deserialize(source).map(|tags| Self::packed(&tags))
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;
    use crate::model::chain::hash_of;

    #[test]
    fn tags_of_any_length_are_read_and_stored_like_a_map() {
        let lengths = [0, 1, 31, 32, 63, 64, 65, 2_048, 4_095, 4_096, 300_000];
        let map: BTreeMap<_, _> = lengths.map(|len| ("@".repeat(len), "é".repeat(len))).into();
        let tags = Tags::new(&map).unwrap();
        assert_eq!(tags.to_map(), map);
        assert_eq!((tags.get("@"), tags.get(""), tags.get("é")), (Some("é"), Some(""), None));
        let stored = bincode::serialize(&tags).unwrap();
        assert_eq!(stored, bincode::serialize(&map).unwrap());
        assert_eq!(bincode::deserialize::<Tags>(&stored).unwrap(), tags);
    }

    #[test]
    fn any_tags_behave_and_are_stored_like_an_ordinary_map() {
        let mut random = StdRng::seed_from_u64(1);
        let text = |random: &mut StdRng| -> String {
            let len = [0, 1, 2, 31, 63, 64, 65, 256, 4095, 4096][random.random_range(0..10)];
            let character =
                ['\0', '?', '@', 'a', '\u{7f}', '\u{e4}', '\u{1f600}'][random.random_range(0..7)];
            std::iter::repeat_n(character, len).collect()
        };
        for _ in 0..300 {
            let count = random.random_range(1..=16);
            let model: BTreeMap<_, _> =
                (0..count).map(|_| (text(&mut random), text(&mut random))).collect();
            let tags = Tags::new(&model).unwrap();
            assert_eq!(tags.to_map(), model);
            assert_eq!(hash_of(&tags), hash_of(&model));
            let name = text(&mut random);
            assert_eq!(tags.get(&name), model.get(&name).map(String::as_str));
            let stored = bincode::serialize(&model).unwrap();
            assert_eq!(bincode::serialize(&tags).unwrap(), stored);
            assert_eq!(bincode::deserialize::<Tags>(&stored).unwrap(), tags);
        }
    }
}
