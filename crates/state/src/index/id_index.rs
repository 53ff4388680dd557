//! Finds jobs and tombstones by job id.

use std::collections::{BTreeMap, BTreeSet};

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
    jobs: NumbersByKey,
    tombstones: NumbersByKey,
}

impl IdIndex {
    /// Returns the locations that may belong to this id. The caller must compare the ids there. A location may be empty.
    pub(crate) fn candidates(&self, id: &JobId) -> impl Iterator<Item = JobOrTombstoneNumber> {
        self.get_by_key(key(id))
    }

    fn get_by_key(&self, key: u64) -> impl Iterator<Item = JobOrTombstoneNumber> {
        let jobs = self.jobs.get(key).map(job_location);
        jobs.chain(self.tombstones.get(key).map(tombstone_location))
    }

    /// Returns the first result of `pick` for the locations of [`IdIndex::candidates`].
    pub(crate) fn find<T>(
        &self,
        id: &JobId,
        pick: impl Fn(JobOrTombstoneNumber) -> Option<T>,
    ) -> Option<T> {
        let key = key(id);
        let job = self.jobs.get(key).map(job_location).find_map(&pick);
        if job.is_some() || self.tombstones.is_empty() {
            return job;
        }
        self.tombstones.get(key).map(tombstone_location).find_map(&pick)
    }

    pub(crate) fn insert_job(&mut self, id: &JobId, number: JobNumber) {
        self.jobs.insert(key(id), number.0);
    }

    pub(crate) fn remove_job(&mut self, id: &JobId, number: JobNumber) {
        self.jobs.remove(key(id), number.0);
    }

    pub(crate) fn insert_tombstone(&mut self, id: &JobId, number: TombstoneNumber) {
        self.tombstones.insert(key(id), number.0);
    }

    pub(crate) fn remove_tombstone(&mut self, id: &JobId, number: TombstoneNumber) {
        self.tombstones.remove(key(id), number.0);
    }

    /// The locations that share their key with another.
    pub(crate) fn with_shared_keys(&self) -> impl Iterator<Item = JobOrTombstoneNumber> {
        let mut previous = None;
        let repeated = self.sorted_keys().filter(|key| previous.replace(*key) == Some(*key));
        let shared: BTreeSet<u64> = repeated.collect();
        shared.into_iter().flat_map(|key| self.get_by_key(key))
    }

    /// The keys of all jobs and tombstones. It copies none, because a restore calls it when memory is shortest.
    fn sorted_keys(&self) -> impl Iterator<Item = u64> {
        let mut of_jobs = self.jobs.keys().peekable();
        let mut of_tombstones = self.tombstones.keys().peekable();
        std::iter::from_fn(move || match of_jobs.peek() {
            Some(of_job) => of_tombstones.next_if(|key| key < of_job).or_else(|| of_jobs.next()),
            None => of_tombstones.next(),
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.jobs.len() + self.tombstones.len()
    }
}

fn job_location(number: u64) -> JobOrTombstoneNumber {
    JobOrTombstoneNumber::Job(JobNumber(number))
}

fn tombstone_location(number: u64) -> JobOrTombstoneNumber {
    JobOrTombstoneNumber::Tombstone(TombstoneNumber(number))
}

/// Pairs of a key and a number, in 12 bytes each. A B-tree would take 36.
#[derive(Debug, Default, PartialEq, Eq)]
struct NumbersByKey {
    entries: DenseSet<Entry>,
    /// The upper halves of the numbers, and how many numbers have each. Nearly always, there is only one.
    upper_halves: BTreeMap<u32, usize>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(Rust, packed(4))]
struct Entry {
    key: u64,
    lower_half: u32,
}

impl NumbersByKey {
    /// The numbers with this key. If there are several upper halves, it also returns numbers that were never inserted.
    fn get(&self, key: u64) -> impl Iterator<Item = u64> {
        let first = Entry { key, lower_half: 0 };
        let last = Entry { key, lower_half: u32::MAX };
        self.entries.between(first, last).flat_map(|entry| {
            let lower = u64::from(entry.lower_half);
            self.upper_halves.keys().map(move |upper| u64::from(*upper) << 32 | lower)
        })
    }

    fn insert(&mut self, key: u64, number: u64) {
        let (upper, lower_half) = halves(number);
        self.entries.insert(Entry { key, lower_half });
        *self.upper_halves.entry(upper).or_default() += 1;
    }

    fn remove(&mut self, key: u64, number: u64) {
        let (upper, lower_half) = halves(number);
        self.entries.remove(Entry { key, lower_half });
        match self.upper_halves.get_mut(&upper) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = self.upper_halves.remove(&upper),
        }
    }

    fn keys(&self) -> impl Iterator<Item = u64> {
        self.entries.iter().map(|entry| entry.key)
    }

    fn len(&self) -> usize {
        self.upper_halves.values().sum()
    }

    fn is_empty(&self) -> bool {
        self.upper_halves.is_empty()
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
        let mut id_index = IdIndex::default();
        let ids = ["abcdefgh", "abcdefgh1", "abcdefgh2"].map(|id| JobId::parse(id).unwrap());
        let at = [
            JobOrTombstoneNumber::Job(JobNumber(7)),
            JobOrTombstoneNumber::Tombstone(TombstoneNumber(7)),
            JobOrTombstoneNumber::Job(JobNumber(0)),
        ];
        id_index.insert_job(&ids[0], JobNumber(7));
        id_index.insert_tombstone(&ids[1], TombstoneNumber(7));
        id_index.insert_job(&ids[2], JobNumber(0));
        for (id, position) in ids.iter().zip(at) {
            assert_eq!(id_index.candidates(id).collect::<Vec<_>>(), [position]);
        }
        id_index.remove_tombstone(&ids[1], TombstoneNumber(7));
        assert_eq!((id_index.candidates(&ids[1]).count(), id_index.len()), (0, 2));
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
            let mut ids = IdIndex::default();
            ids.insert_job(&twins[1], numbers[1]);
            ids.insert_job(&twins[0], numbers[0]);
            assert_eq!(ids.candidates(&twins[0]).collect::<Vec<_>>(), [at[1], at[0]]);
            assert_eq!(ids.with_shared_keys().collect::<Vec<_>>(), [at[1], at[0]]);
            ids.remove_job(&twins[gone], numbers[gone]);
            assert_eq!(ids.candidates(&twins[0]).collect::<Vec<_>>(), [at[1 - gone]]);
            assert_eq!((ids.len(), ids.with_shared_keys().count()), (1, 0));
        }
    }

    #[test]
    fn a_job_and_a_tombstone_with_one_key_are_reported_among_others() {
        let mut ids = IdIndex::default();
        let id = |number: u64| JobId::parse(&format!("j{number}")).unwrap();
        for number in 0..200 {
            ids.insert_job(&id(number), JobNumber(number));
            ids.insert_tombstone(&id(number + 199), TombstoneNumber(number));
        }
        let shared: Vec<_> = ids.with_shared_keys().collect();
        assert_eq!(shared, [job_location(199), tombstone_location(0)]);
    }

    #[test]
    fn tombstones_are_found_after_billions_of_others() {
        let mut ids = IdIndex::default();
        let tombstones = [5, (1 << 32) + 5, 9 << 32]
            .map(|number| (JobId::parse(&format!("j{number}")).unwrap(), TombstoneNumber(number)));
        for (id, number) in &tombstones {
            ids.insert_tombstone(id, *number);
        }
        for (id, number) in &tombstones {
            assert!(
                ids.candidates(id)
                    .any(|location| location == JobOrTombstoneNumber::Tombstone(*number))
            );
            ids.remove_tombstone(id, *number);
        }
        assert_eq!(ids, IdIndex::default());
    }
}
