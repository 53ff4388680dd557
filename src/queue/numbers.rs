//! A compact set of numbers that are close together, such as the numbers of jobs that were added one after the other.

use std::collections::BTreeMap;

/// How many numbers a word holds.
const WORD: u64 = u64::BITS as u64;

/// A set of numbers that stores 64 neighbours in one word. A million consecutive jobs take a quarter of a megabyte; in a set of
/// single numbers they would take twenty.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Numbers {
    /// The words, by number divided by [`WORD`]. No word is 0.
    words: BTreeMap<u64, u64>,
    len: usize,
}

impl Numbers {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn first(&self) -> Option<u64> {
        self.words.first_key_value().map(|(place, word)| lowest(*place, *word))
    }

    pub(super) fn contains(&self, number: u64) -> bool {
        self.words.get(&(number / WORD)).is_some_and(|word| word & bit(number) != 0)
    }

    /// Adds a number. Returns `false` if the set already contains it.
    pub(super) fn insert(&mut self, number: u64) -> bool {
        let word = self.words.entry(number / WORD).or_default();
        let is_new = *word & bit(number) == 0;
        *word |= bit(number);
        self.len += usize::from(is_new);
        is_new
    }

    /// Removes a number. Returns `false` if the set doesn't contain it.
    pub(super) fn remove(&mut self, number: u64) -> bool {
        let place = number / WORD;
        let Some(word) = self.words.get_mut(&place) else { return false };
        let was_there = *word & bit(number) != 0;
        *word &= !bit(number);
        if *word == 0 {
            self.words.remove(&place);
        }
        self.len -= usize::from(was_there);
        was_there
    }

    /// Removes the first word, which has up to 64 numbers. Returns `false` if the set is empty.
    pub(super) fn pop_word(&mut self) -> bool {
        let word = self.words.pop_first().map_or(0, |(_, word)| word);
        self.len -= word.count_ones() as usize;
        word != 0
    }

    /// The numbers in ascending order.
    pub(super) fn iter(&self) -> impl Iterator<Item = u64> {
        self.words.iter().flat_map(|(place, word)| {
            let mut left = *word;
            std::iter::from_fn(move || {
                let number = (left != 0).then(|| lowest(*place, left))?;
                left &= left - 1;
                Some(number)
            })
        })
    }

    /// The numbers in descending order.
    pub(super) fn descending(&self) -> impl Iterator<Item = u64> {
        self.words.iter().rev().flat_map(|(place, word)| {
            let numbers = (0..WORD).rev().map(move |offset| place * WORD + offset);
            numbers.filter(move |number| word & bit(*number) != 0)
        })
    }
}

fn bit(number: u64) -> u64 {
    1 << (number % WORD)
}

fn lowest(place: u64, word: u64) -> u64 {
    place * WORD + u64::from(word.trailing_zeros())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    #[test]
    fn numbers_behave_like_an_ordinary_set() {
        let mut random = StdRng::seed_from_u64(1);
        let (mut numbers, mut model) = (Numbers::default(), BTreeSet::new());
        for _ in 0..20_000 {
            let far = if random.random_ratio(1, 10) { u64::MAX - 300 } else { 0 };
            let number = far + random.random_range(0..300);
            if random.random() {
                assert_eq!(numbers.insert(number), model.insert(number));
            } else {
                assert_eq!(numbers.remove(number), model.remove(&number));
            }
            assert_eq!(numbers.contains(number), model.contains(&number));
            assert_eq!((numbers.first(), numbers.len()), (model.first().copied(), model.len()));
        }
        assert!(numbers.iter().eq(model.iter().copied()));
        assert!(numbers.descending().eq(model.iter().rev().copied()));
    }

    #[test]
    fn pop_word_removes_one_word_at_a_time() {
        let mut numbers = Numbers::default();
        for number in [1, 63, 64, 200] {
            numbers.insert(number);
        }
        let left = std::iter::from_fn(|| numbers.pop_word().then(|| numbers.len()));
        assert_eq!(left.collect::<Vec<_>>(), [2, 1, 0]);
        assert_eq!(numbers, Numbers::default());
    }
}
