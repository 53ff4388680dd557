//! A compact set of pairs of a key and a job, for keys that neighbouring jobs share, such as the time of an entry.

use std::collections::{BTreeMap, btree_map::Entry};

use crate::JobNumber;

/// How many jobs a word holds.
const WORD: u64 = u64::BITS as u64;

/// Sorted by key, then by job. Up to 64 neighbours with the same key take one entry.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct KeyedJobSet<Key>(BTreeMap<(Key, u64), u64>);

impl<Key: Ord + Copy> KeyedJobSet<Key> {
    pub(crate) fn insert(&mut self, key: Key, job: JobNumber) {
        let position = (key, job.0 / WORD);
        // Most keys rise, so the last word is the likely one, and it is found without comparing keys.
        let last = self.0.last_entry().filter(|last| *last.key() == position);
        match last {
            Some(last) => *last.into_mut() |= bit(job),
            None => *self.0.entry(position).or_default() |= bit(job),
        }
    }

    pub(crate) fn remove(&mut self, key: Key, job: JobNumber) {
        if let Entry::Occupied(mut word) = self.0.entry((key, job.0 / WORD)) {
            *word.get_mut() &= !bit(job);
            if *word.get() == 0 {
                word.remove();
            }
        }
    }

    pub(crate) fn first(&self) -> Option<(Key, JobNumber)> {
        let (&(key, position), word) = self.0.first_key_value()?;
        Some((key, JobNumber(position * WORD + u64::from(word.trailing_zeros()))))
    }

    /// The pairs, the last one first.
    pub(crate) fn descending(&self) -> impl Iterator<Item = (Key, JobNumber)> {
        self.0.iter().rev().flat_map(pairs)
    }

    /// The pairs whose keys lie between these two or equal one of them, in no certain order.
    pub(crate) fn between(&self, low: Key, high: Key) -> impl Iterator<Item = (Key, JobNumber)> {
        self.0.range((low, 0)..).take_while(move |word| word.0.0 <= high).flat_map(pairs)
    }
}

impl<Key> Default for KeyedJobSet<Key> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

/// The pairs of a word, the last one first.
fn pairs<Key: Copy>(
    (&(key, position), &word): (&(Key, u64), &u64),
) -> impl Iterator<Item = (Key, JobNumber)> + use<Key> {
    let mut left = word;
    std::iter::from_fn(move || {
        let job = JobNumber(position * WORD + u64::from(left.checked_ilog2()?));
        left &= !bit(job);
        Some((key, job))
    })
}

fn bit(job: JobNumber) -> u64 {
    1 << (job.0 % WORD)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    #[test]
    fn runs_behave_like_an_ordinary_set_of_pairs() {
        let mut random = StdRng::seed_from_u64(1);
        let (mut runs, mut model) = (KeyedJobSet::default(), BTreeSet::new());
        for round in 0..10_000 {
            let key: u8 = random.random_range(0..4);
            let job = JobNumber([0, 1, 63, 64, 65, 127, 128, u64::MAX][random.random_range(0..8)]);
            if random.random_ratio(if round / 200 % 2 == 0 { 1 } else { 7 }, 10) {
                runs.insert(key, job);
                model.insert((key, job));
            } else {
                runs.remove(key, job);
                model.remove(&(key, job));
            }
            assert_eq!(runs.first(), model.first().copied());
            assert!(runs.descending().eq(model.iter().rev().copied()));
            let mut between: Vec<_> = runs.between(key, key + 1).collect();
            between.sort_unstable();
            assert!(between.iter().eq(model.range((key, JobNumber(0))..(key + 2, JobNumber(0)))));
        }
    }
}
