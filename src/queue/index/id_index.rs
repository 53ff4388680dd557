//! Finds jobs and tombstones by job id.

use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};

use xxhash_rust::xxh3::xxh3_64;

use crate::{
    JobId, JobNumber,
    index::dense_set::DenseSet,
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
    first: BTreeMap<u64, JobNumber>,
    /// If several jobs have the same key: all of them except the lowest.
    others: BTreeSet<(u64, JobNumber)>,
    /// The halves of each tombstone's key, and the lower half of its number.
    tombstones: DenseSet<(u32, u32, u32)>,
    /// The upper halves of these numbers, and how many tombstones have each. Nearly always, there is only one.
    upper_halves: BTreeMap<u32, usize>,
}

impl IdIndex {
    /// Returns the locations that may belong to this id. The caller must compare the ids there.
    pub(crate) fn of(&self, id: &JobId) -> impl Iterator<Item = JobOrTombstoneNumber> {
        let key = key(id);
        let jobs = self.first.get(&key).copied().into_iter().chain(self.others_of(key));
        jobs.map(JobOrTombstoneNumber::Job).chain(self.tombstones_of(key))
    }

    /// Returns the first result of `pick` for the locations of [`IdIndex::of`].
    pub(crate) fn find<T>(
        &self,
        id: &JobId,
        pick: impl Fn(JobOrTombstoneNumber) -> Option<T>,
    ) -> Option<T> {
        let (key, pick_job) = (key(id), |number| pick(JobOrTombstoneNumber::Job(number)));
        if let Some(first) = self.first.get(&key) {
            let found = pick_job(*first).or_else(|| self.others_of(key).find_map(pick_job));
            if found.is_some() {
                return found;
            }
        }
        if self.upper_halves.is_empty() { None } else { self.tombstones_of(key).find_map(&pick) }
    }

    fn others_of(&self, key: u64) -> impl Iterator<Item = JobNumber> {
        // There are hardly ever any, and a range lookup costs more than a key lookup.
        let others = (!self.others.is_empty()).then(|| self.others.range((key, JobNumber(0))..));
        let others = others.into_iter().flatten();
        others.take_while(move |other| other.0 == key).map(|other| other.1)
    }

    fn tombstones_of(&self, key: u64) -> impl Iterator<Item = JobOrTombstoneNumber> {
        let (high, low) = halves(key);
        let entries = self.tombstones.between((high, low, 0), (high, low, u32::MAX));
        let numbers = entries.flat_map(|(_, _, lower)| {
            self.upper_halves.keys().map(move |upper| u64::from(*upper) << 32 | u64::from(lower))
        });
        numbers.map(TombstoneNumber).map(JobOrTombstoneNumber::Tombstone)
    }

    pub(crate) fn insert_job(&mut self, id: &JobId, number: JobNumber) {
        let key = key(id);
        match self.first.entry(key) {
            Entry::Vacant(entry) => _ = entry.insert(number),
            Entry::Occupied(mut entry) => {
                let first = *entry.get();
                entry.insert(first.min(number));
                self.others.insert((key, first.max(number)));
            }
        }
    }

    pub(crate) fn remove_job(&mut self, id: &JobId, number: JobNumber) {
        let key = key(id);
        if self.others.remove(&(key, number)) {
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

    pub(crate) fn insert_tombstone(&mut self, id: &JobId, number: TombstoneNumber) {
        let ((high, low), (upper, lower)) = (halves(key(id)), halves(number.0));
        self.tombstones.insert((high, low, lower));
        *self.upper_halves.entry(upper).or_default() += 1;
    }

    pub(crate) fn remove_tombstone(&mut self, id: &JobId, number: TombstoneNumber) {
        let ((high, low), (upper, lower)) = (halves(key(id)), halves(number.0));
        self.tombstones.remove((high, low, lower));
        match self.upper_halves.get_mut(&upper) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = self.upper_halves.remove(&upper),
        }
    }

    /// The locations that may share their key with another: for each such key, all except at most one.
    pub(crate) fn others(&self) -> impl Iterator<Item = JobOrTombstoneNumber> {
        let mut previous = None;
        let keys =
            self.tombstones.iter().map(|(high, low, _)| u64::from(high) << 32 | u64::from(low));
        let shared = keys.filter(move |key| {
            previous.replace(*key) == Some(*key) || self.first.contains_key(key)
        });
        let shared: BTreeSet<u64> = shared.collect();
        let jobs = self.others.iter().map(|other| JobOrTombstoneNumber::Job(other.1));
        jobs.chain(shared.into_iter().flat_map(|key| self.tombstones_of(key)))
    }

    pub(crate) fn len(&self) -> usize {
        self.first.len() + self.others.len() + self.upper_halves.values().sum::<usize>()
    }
}

/// The upper and the lower half of a number.
fn halves(number: u64) -> (u32, u32) {
    ((number >> 32) as u32, (number & 0xffff_ffff) as u32)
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
        places.insert_job(&ids[0], JobNumber(7));
        places.insert_tombstone(&ids[1], TombstoneNumber(7));
        places.insert_job(&ids[2], JobNumber(0));
        for (id, position) in ids.iter().zip(at) {
            assert_eq!(places.of(id).collect::<Vec<_>>(), [position]);
        }
        places.remove_tombstone(&ids[1], TombstoneNumber(7));
        assert_eq!((places.of(&ids[1]).count(), places.len()), (0, 2));
    }

    #[test]
    fn ids_with_the_same_key_are_found_and_removed_independently() {
        let mut ids = BTreeMap::new();
        let twins = (0..).find_map(|number| {
            let id = JobId::parse(&format!("the-same-{number}")).unwrap();
            ids.insert(key(&id), id.clone()).map(|twin| [twin, id])
        });
        let (twins, numbers) = (twins.unwrap(), [3, 4].map(JobNumber));
        let at = numbers.map(JobOrTombstoneNumber::Job);
        for gone in [0, 1] {
            let mut places = IdIndex::default();
            places.insert_job(&twins[1], numbers[1]);
            places.insert_job(&twins[0], numbers[0]);
            assert_eq!(places.of(&twins[0]).collect::<Vec<_>>(), at);
            assert_eq!(places.others().collect::<Vec<_>>(), [at[1]]);
            places.remove_job(&twins[gone], numbers[gone]);
            assert_eq!(places.of(&twins[0]).collect::<Vec<_>>(), [at[1 - gone]]);
            assert_eq!((places.len(), places.others().count()), (1, 0));
        }
    }

    #[test]
    fn tombstones_are_found_after_billions_of_others() {
        let mut places = IdIndex::default();
        let tombstones = [5, (1 << 32) + 5, 9 << 32]
            .map(|number| (JobId::parse(&format!("j{number}")).unwrap(), TombstoneNumber(number)));
        for (id, number) in &tombstones {
            places.insert_tombstone(id, *number);
        }
        for (id, number) in &tombstones {
            assert!(places.of(id).any(|it| it == JobOrTombstoneNumber::Tombstone(*number)));
            places.remove_tombstone(id, *number);
        }
        assert_eq!(places, IdIndex::default());
    }
}
