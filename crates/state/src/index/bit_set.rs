//! A compact set of numbers that are close together, such as the numbers of jobs that were added one after the other.

use std::collections::BTreeMap;

/// How many numbers a word holds.
const WORD: u64 = u64::BITS as u64;

/// A set of numbers that stores 64 neighbours in one word. A million consecutive jobs take a quarter of a megabyte; in a set of
/// single numbers they would take twenty.
///
/// Most changes are at the two ends, and many sets are tiny. So the words at the ends are kept outside the map.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct SparseBitSet {
    /// The first word; the default if the set is empty.
    low: Word,
    /// The last word; the default unless the set has two words or more.
    high: Word,
    /// The bits of the words between them, by their indexes. None is 0.
    between: BTreeMap<u64, u64>,
    len: usize,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Word {
    /// The word's numbers divided by [`WORD`].
    index: u64,
    bits: u64,
}

impl Word {
    fn new((index, bits): (u64, u64)) -> Self {
        Self { index, bits }
    }

    fn is_at(self, position: u64) -> bool {
        self.index == position && self.bits != 0
    }
}

impl SparseBitSet {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn first(&self) -> Option<u64> {
        (self.len > 0).then(|| lowest(self.low.index, self.low.bits))
    }

    pub(crate) fn contains(&self, number: u64) -> bool {
        let position = number / WORD;
        let end = [&self.low, &self.high].into_iter().find(|word| word.is_at(position));
        let bits = end.map(|word| &word.bits).or_else(|| self.between.get(&position));
        bits.is_some_and(|bits| bits & bit(number) != 0)
    }

    /// Adds a number. Returns `false` if the set already contains it.
    pub(crate) fn insert(&mut self, number: u64) -> bool {
        let bits = self.word_at(number / WORD);
        let is_new = *bits & bit(number) == 0;
        *bits |= bit(number);
        self.len += usize::from(is_new);
        is_new
    }

    /// The bits of the word at this index, which is added if it is missing. The caller must set one.
    fn word_at(&mut self, index: u64) -> &mut u64 {
        let new = Word { index, bits: 0 };
        if self.low.bits == 0 || self.low.index == index {
            self.low.index = index;
            &mut self.low.bits
        } else if self.high.is_at(index) {
            &mut self.high.bits
        } else if index < self.low.index {
            let former = std::mem::replace(&mut self.low, new);
            if self.high.bits == 0 {
                self.high = former;
            } else {
                self.between.insert(former.index, former.bits);
            }
            &mut self.low.bits
        } else if index > self.high.index {
            let former = std::mem::replace(&mut self.high, new);
            if former.bits != 0 {
                self.between.insert(former.index, former.bits);
            }
            &mut self.high.bits
        } else {
            self.between.entry(index).or_default()
        }
    }

    /// Removes a number. Returns `false` if the set doesn't contain it.
    pub(crate) fn remove(&mut self, number: u64) -> bool {
        let position = number / WORD;
        let end = [&mut self.low, &mut self.high].into_iter().find(|word| word.is_at(position));
        let bits = end.map(|word| &mut word.bits).or_else(|| self.between.get_mut(&position));
        let Some(bits) = bits.filter(|bits| **bits & bit(number) != 0) else { return false };
        *bits &= !bit(number);
        if *bits == 0 {
            self.remove_word(position);
        }
        self.len -= 1;
        true
    }

    fn remove_word(&mut self, position: u64) {
        if position == self.low.index {
            let next = self.between.pop_first().map(Word::new);
            self.low = next.unwrap_or_else(|| std::mem::take(&mut self.high));
        } else if position == self.high.index {
            self.high = self.between.pop_last().map(Word::new).unwrap_or_default();
        } else {
            self.between.remove(&position);
        }
    }

    /// Removes the first word, which has up to 64 numbers. Returns `false` if the set is empty.
    pub(crate) fn pop_word(&mut self) -> bool {
        let Word { index, bits } = self.low;
        self.remove_word(index);
        self.len -= bits.count_ones() as usize;
        bits != 0
    }

    /// The words in ascending order. Those at the ends may be empty.
    fn words(&self) -> impl DoubleEndedIterator<Item = Word> {
        let between = self.between.iter().map(|(position, bits)| Word::new((*position, *bits)));
        [self.low].into_iter().chain(between).chain([self.high])
    }

    /// The numbers in ascending order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = u64> {
        self.words().flat_map(|Word { index, bits: mut left }| {
            std::iter::from_fn(move || {
                let number = (left != 0).then(|| lowest(index, left))?;
                left &= left - 1;
                Some(number)
            })
        })
    }

    /// The numbers in descending order.
    pub(crate) fn descending(&self) -> impl Iterator<Item = u64> {
        self.words().rev().flat_map(|Word { index, bits }| {
            let numbers = (0..WORD).rev().map(move |offset| index * WORD + offset);
            numbers.filter(move |number| bits & bit(*number) != 0)
        })
    }
}

fn bit(number: u64) -> u64 {
    1 << (number % WORD)
}

fn lowest(position: u64, word: u64) -> u64 {
    position * WORD + u64::from(word.trailing_zeros())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    #[test]
    fn numbers_behave_like_an_ordinary_set() {
        let mut random = StdRng::seed_from_u64(1);
        let (mut numbers, mut model) = (SparseBitSet::default(), BTreeSet::new());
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
        let mut numbers = SparseBitSet::default();
        for number in [1, 63, 64, 200] {
            numbers.insert(number);
        }
        let left = std::iter::from_fn(|| numbers.pop_word().then(|| numbers.len()));
        assert_eq!(left.collect::<Vec<_>>(), [2, 1, 0]);
        assert_eq!(numbers, SparseBitSet::default());
    }

    // With few numbers far apart, words come and go at both ends and between them.
    #[test]
    fn sparse_numbers_behave_like_an_ordinary_set() {
        let mut random = StdRng::seed_from_u64(2);
        let (mut numbers, mut model) = (SparseBitSet::default(), BTreeSet::new());
        for _ in 0..20_000 {
            let number = random.random_range(0..6) * WORD + random.random_range(0..2) * (WORD - 1);
            match random.random_range(0..10) {
                0 => {
                    let first = model.first().map(|first| first / WORD);
                    assert_eq!(numbers.pop_word(), first.is_some());
                    model.retain(|number| Some(number / WORD) != first);
                }
                1..5 => assert_eq!(numbers.insert(number), model.insert(number)),
                _ => assert_eq!(numbers.remove(number), model.remove(&number)),
            }
            assert_eq!(numbers.contains(number), model.contains(&number));
            assert_eq!((numbers.first(), numbers.len()), (model.first().copied(), model.len()));
            assert!(numbers.iter().eq(model.iter().copied()));
            assert!(numbers.descending().eq(model.iter().rev().copied()));
            let mut rebuilt = SparseBitSet::default();
            for number in &model {
                rebuilt.insert(*number);
            }
            assert_eq!(numbers, rebuilt, "equality must not depend on the history");
        }
    }
}
