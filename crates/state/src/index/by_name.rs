//! A sorted map from names to values, fast for large numbers of names.

use std::collections::BTreeMap;

use thin_vec::ThinVec;

use crate::{QueueName, WorkType};

/// The most names that are searched one after the other.
const FEW_MAX: usize = 4;
/// Looking a name up costs about as much as passing over this many.
pub(crate) const LOOKUP_COST: usize = 8;

/// A map in the order of its names. All of them are in one of its two parts.
#[derive(Debug)]
pub(crate) struct NameMap<Name, Value> {
    /// Most maps have a single name, for which a tree would take the memory of eleven.
    few: ThinVec<(Name, Value)>,
    /// Each key starts with the first bytes of the name, so that a look-up compares numbers and reads the name itself only where
    /// these are equal.
    many: BTreeMap<(NamePrefix, Name), Value>,
}

/// The first 16 bytes of a name, big-endian. Names contain no zero byte, so a shorter name sorts first.
type NamePrefix = u128;

/// A name that can be a key of the map.
pub(crate) trait Name: Ord + Clone {
    fn text(&self) -> &str;
}

impl Name for QueueName {
    fn text(&self) -> &str {
        self.as_str()
    }
}

impl Name for WorkType {
    fn text(&self) -> &str {
        self.as_str()
    }
}

impl<N: Name, Value> NameMap<N, Value> {
    /// The number of names.
    pub(crate) fn len(&self) -> usize {
        self.few.len() + self.many.len()
    }

    pub(crate) fn get(&self, name: &N) -> Option<&Value> {
        if self.many.is_empty() {
            return self.position_of(name).map(|position| &self.few[position].1);
        }
        self.many.get(&key(name))
    }

    pub(crate) fn get_mut(&mut self, name: &N) -> Option<&mut Value> {
        if self.many.is_empty() {
            return self.position_of(name).map(|position| &mut self.few[position].1);
        }
        self.many.get_mut(&key(name))
    }

    pub(crate) fn contains_key(&self, name: &N) -> bool {
        self.get(name).is_some()
    }

    /// Returns the value of a name; inserts the default value if the name is new.
    pub(crate) fn get_or_default(&mut self, name: &N) -> &mut Value
    where
        Value: Default,
    {
        if self.many.is_empty() {
            if let Some(position) = self.position_of(name) {
                return &mut self.few[position].1;
            }
            if self.few.len() < FEW_MAX {
                let position = self.few.partition_point(|other| other.0 < *name);
                self.few.reserve_exact(1);
                self.few.insert(position, (name.clone(), Value::default()));
                return &mut self.few[position].1;
            }
            let few = std::mem::take(&mut self.few).into_iter();
            self.many.extend(few.map(|(name, value)| (key(&name), value)));
        }
        self.many.entry(key(name)).or_default()
    }

    pub(crate) fn remove(&mut self, name: &N) -> Option<Value> {
        if self.many.is_empty() {
            return self.position_of(name).map(|position| self.few.remove(position).1);
        }
        self.many.remove(&key(name))
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &N> {
        self.iter().map(|(name, _)| name)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &Value> {
        self.iter().map(|(_, value)| value)
    }

    pub(crate) fn into_values(self) -> impl Iterator<Item = Value> {
        self.few.into_iter().map(|(_, value)| value).chain(self.many.into_values())
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&N, &Value)> {
        let few = self.few.iter().map(|(name, value)| (name, value));
        few.chain(self.many.iter().map(|(key, value)| (&key.1, value)))
    }

    /// Edits the value of each name of `subset`, all of which must be in this map.
    pub(crate) fn edit_each(&mut self, subset: &Self, mut edit: impl FnMut(&mut Value)) {
        if self.len() > LOOKUP_COST * subset.len() {
            return subset
                .keys()
                .for_each(|name| self.get_mut(name).into_iter().for_each(&mut edit));
        }
        let mut names = subset.keys().peekable();
        let few = self.few.iter_mut().map(|(name, value)| (&*name, value));
        for (name, value) in few.chain(self.many.iter_mut().map(|(key, value)| (&key.1, value))) {
            if names.next_if(|next| *next == name).is_some() {
                edit(value);
            }
        }
    }

    fn position_of(&self, name: &N) -> Option<usize> {
        let is_it = |other: &N| std::ptr::eq(other.text(), name.text()) || other == name;
        self.few.iter().position(|other| is_it(&other.0))
    }
}

impl<Name, Value> Default for NameMap<Name, Value> {
    fn default() -> Self {
        Self { few: ThinVec::new(), many: BTreeMap::new() }
    }
}

impl<N: Name, Value: PartialEq> PartialEq for NameMap<N, Value> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<N: Name, Value: Eq> Eq for NameMap<N, Value> {}

fn key<N: Name>(name: &N) -> (NamePrefix, N) {
    let text = name.text().as_bytes();
    let mut first_bytes = [0; size_of::<NamePrefix>()];
    let length = text.len().min(first_bytes.len());
    first_bytes[..length].copy_from_slice(&text[..length]);
    (NamePrefix::from_be_bytes(first_bytes), name.clone())
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    #[test]
    fn keys_are_sorted_by_name_even_if_their_first_bytes_are_equal() {
        let names =
            ["a", "a-0123456789abcde", "a-0123456789abcdef", "a-0123456789abcdg", "ab", "b"];
        let mut map = NameMap::default();
        for name in names.iter().rev() {
            let name = WorkType::parse(name).unwrap();
            *map.get_or_default(&name) = name.to_string();
        }
        assert!(map.keys().map(WorkType::as_str).eq(names));
        for (name, value) in map.iter() {
            assert_eq!(map.get(name), Some(value));
        }
        let removed = WorkType::parse(names[2]).unwrap();
        assert_eq!(map.remove(&removed).as_deref(), Some(names[2]));
        assert!(!map.contains_key(&removed) && map.values().count() == names.len() - 1);
    }

    // The map grows beyond a few names and shrinks to none, again and again.
    #[test]
    fn names_behave_like_an_ordinary_map() {
        let mut random = StdRng::seed_from_u64(1);
        let (mut map, mut model) = (NameMap::<QueueName, u32>::default(), BTreeMap::new());
        for round in 0..10_000 {
            let start = ["", "a", "0123456789abcde", "0123456789abcdef"][random.random_range(0..4)];
            let name = QueueName::parse(&format!("{start}{}", random.random_range(0..3))).unwrap();
            if round / 100 % 2 == 0 && random.random() {
                *map.get_or_default(&name) += 1;
                *model.entry(name.clone()).or_default() += 1;
            } else {
                assert_eq!(map.remove(&name), model.remove(&name));
            }
            assert_eq!(map.get(&name), model.get(&name));
            assert_eq!(map.get_mut(&name), model.get_mut(&name));
            assert_eq!(map.len(), model.len());
            assert!(map.iter().eq(&model));
        }
    }
}
