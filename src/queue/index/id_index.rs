//! Finds jobs and tombstones by job id.

use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};

use xxhash_rust::xxh3::xxh3_64;

use crate::{
    JobId, JobNumber,
    model::{chain, tombstone::TombstoneNumber},
};

/// Where the state keeps a job id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum JobOrTombstoneNumber {
    /// The id of a job in the state.
    Job(JobNumber),
    /// The id of a job that has left the state.
    Tombstone(TombstoneNumber),
}

/// The locations, by the keys of the ids ([`chain::key_of`]). The ids themselves are only in the jobs and tombstones.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct IdIndex {
    first: BTreeMap<u64, PackedLocation>,
    /// If several locations have the same key: all of them except the lowest.
    others: BTreeSet<(u64, PackedLocation)>,
}

/// A job number or a tombstone number, shifted left by one. The lowest bit is 1 for a tombstone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PackedLocation(u64);

impl IdIndex {
    /// Returns the locations that may belong to this id. The caller must compare the ids there.
    pub(crate) fn of(&self, id: &JobId) -> impl Iterator<Item = JobOrTombstoneNumber> {
        let key = key(id);
        let first = self.first.get(&key).copied();
        first.into_iter().chain(self.others_of(key)).map(PackedLocation::place)
    }

    /// Returns the first result of `pick` for the locations of [`IdIndex::of`].
    pub(crate) fn find<T>(
        &self,
        id: &JobId,
        pick: impl Fn(JobOrTombstoneNumber) -> Option<T>,
    ) -> Option<T> {
        let key = key(id);
        let first = self.first.get(&key)?.place();
        pick(first).or_else(|| self.others_of(key).map(PackedLocation::place).find_map(pick))
    }

    fn others_of(&self, key: u64) -> impl Iterator<Item = PackedLocation> {
        // There are hardly ever any, and a range lookup costs more than a key lookup.
        let others =
            (!self.others.is_empty()).then(|| self.others.range((key, PackedLocation(0))..));
        let others = others.into_iter().flatten();
        others.take_while(move |other| other.0 == key).map(|other| other.1)
    }

    pub(crate) fn insert(&mut self, id: &JobId, position: JobOrTombstoneNumber) {
        let (key, position) = (key(id), PackedLocation::of(position));
        match self.first.entry(key) {
            Entry::Vacant(entry) => _ = entry.insert(position),
            Entry::Occupied(mut entry) => {
                let first = *entry.get();
                entry.insert(first.min(position));
                self.others.insert((key, first.max(position)));
            }
        }
    }

    pub(crate) fn remove(&mut self, id: &JobId, position: JobOrTombstoneNumber) {
        let (key, position) = (key(id), PackedLocation::of(position));
        if self.others.remove(&(key, position)) {
            return;
        }
        let next = self.others_of(key).next();
        if let Some(next) = next {
            self.first.insert(key, next);
            self.others.remove(&(key, next));
        } else {
            self.first.remove(&key);
        }
    }

    /// The locations that share their key with another location: for each key, all except the lowest.
    pub(crate) fn others(&self) -> impl Iterator<Item = JobOrTombstoneNumber> {
        self.others.iter().map(|other| other.1.place())
    }

    pub(crate) fn len(&self) -> usize {
        self.first.len() + self.others.len()
    }
}

impl PackedLocation {
    fn of(position: JobOrTombstoneNumber) -> Self {
        match position {
            JobOrTombstoneNumber::Job(number) => Self(number.0 << 1),
            JobOrTombstoneNumber::Tombstone(number) => Self(number.0 << 1 | 1),
        }
    }

    fn place(self) -> JobOrTombstoneNumber {
        let number = self.0 >> 1;
        match self.0 & 1 {
            0 => JobOrTombstoneNumber::Job(JobNumber(number)),
            _ => JobOrTombstoneNumber::Tombstone(TombstoneNumber(number)),
        }
    }
}

/// The key of an id. In very rare cases, several ids have the same key.
pub(crate) fn key(id: &JobId) -> u64 {
    chain::key_of(id.as_str(), xxh3_64(id.as_str().as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_with_a_common_prefix_have_separate_places() {
        let mut places = IdIndex::default();
        let ids = ["abcdefgh", "abcdefgh1", "abcdefgh2"].map(|id| JobId::parse(id).unwrap());
        let at = [
            JobOrTombstoneNumber::Job(JobNumber(7)),
            JobOrTombstoneNumber::Tombstone(TombstoneNumber(7)),
            JobOrTombstoneNumber::Job(JobNumber(0)),
        ];
        for (id, position) in ids.iter().zip(at) {
            places.insert(id, position);
        }
        for (id, position) in ids.iter().zip(at) {
            assert_eq!(places.of(id).collect::<Vec<_>>(), [position]);
        }
        places.remove(&ids[1], at[1]);
        assert_eq!((places.of(&ids[1]).count(), places.len()), (0, 2));
    }

    #[test]
    fn ids_with_the_same_key_are_found_and_removed_independently() {
        let mut ids = BTreeMap::new();
        let twins = (0..).find_map(|number| {
            let id = JobId::parse(&format!("the-same-{number}")).unwrap();
            ids.insert(key(&id), id.clone()).map(|twin| [twin, id])
        });
        let (twins, at) =
            (twins.unwrap(), [3, 4].map(|number| JobOrTombstoneNumber::Job(JobNumber(number))));
        for gone in [0, 1] {
            let mut places = IdIndex::default();
            places.insert(&twins[1], at[1]);
            places.insert(&twins[0], at[0]);
            assert_eq!(places.of(&twins[0]).collect::<Vec<_>>(), at);
            assert_eq!(places.others().collect::<Vec<_>>(), [at[1]]);
            places.remove(&twins[gone], at[gone]);
            assert_eq!(places.of(&twins[0]).collect::<Vec<_>>(), [at[1 - gone]]);
            assert_eq!((places.len(), places.others().count()), (1, 0));
        }
    }
}
