//! All tombstones, by their numbers and by their deadlines. A cluster that finishes thousands of jobs per second has tens of
//! millions of them, so they are packed into blocks. In a snapshot, each tombstone is a separate record.

mod block;
mod packed_id;

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use self::block::Block;
use crate::{
    ClockMs, Tombstone,
    model::tombstone::TombstoneNumber,
    read::weight::{StateFootprint, TOMBSTONE, TOMBSTONE_BLOCK, TOMBSTONE_RUN},
};

/// How many numbers a block covers. Changing a block that a frozen state shares copies that many tombstones.
const BLOCK_LEN: u8 = 64;

/// All tombstones. Cloning them is O(1).
#[derive(Debug, Clone, Default)]
pub(crate) struct Tombstones {
    /// By the numbers of their tombstones, divided by [`BLOCK_LEN`]. None is empty.
    blocks: OrdMap<u64, Arc<Block>>,
    /// The first tombstone of each run of consecutive numbers with sorted deadlines. Runs are long, because jobs leave in the
    /// order in which they ended.
    runs: OrdSet<(ClockMs, TombstoneNumber)>,
    next: TombstoneNumber,
    len: usize,
    /// The size of the ids and of the names of queues.
    texts: StateFootprint,
}

impl Tombstones {
    /// Creates an empty collection. The next tombstone gets this number.
    pub(crate) fn from(next: TombstoneNumber) -> Self {
        Self { next, ..Self::default() }
    }

    pub(crate) fn size(&self) -> StateFootprint {
        TOMBSTONE * self.len
            + TOMBSTONE_BLOCK * self.blocks.len()
            + TOMBSTONE_RUN * self.runs.len()
            + self.texts
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn next(&self) -> TombstoneNumber {
        self.next
    }

    /// Sets the number of the next tombstone. Returns `false` if that wouldn't come after all others.
    pub(crate) fn skip_to(&mut self, next: TombstoneNumber) -> bool {
        if self.len > 0 && next < self.next {
            return false;
        }
        self.next = next;
        true
    }

    /// Adds a tombstone after all others.
    pub(crate) fn push(&mut self, tombstone: &Tombstone) -> TombstoneNumber {
        let number = self.next;
        let previous =
            number.0.checked_sub(1).and_then(|number| self.until(TombstoneNumber(number)));
        if previous.is_none_or(|until| until > tombstone.until) {
            self.runs.insert((tombstone.until, number));
        }
        let (key, slot) = locate(number);
        if !self.blocks.contains_key(&key) {
            let last = self.blocks.get_max().map(|last| last.0);
            if let Some(last) = last.and_then(|last| self.blocks.get_mut(&last)) {
                // A copy has no spare capacity.
                *last = Arc::new(Block::clone(last));
            }
        }
        let block =
            self.blocks.entry(key).or_insert_with(|| Arc::new(Block::empty_like(tombstone)));
        self.texts += Arc::make_mut(block).push(slot, tombstone);
        self.next.0 += 1;
        self.len += 1;
        number
    }

    pub(crate) fn get(&self, number: TombstoneNumber) -> Option<Tombstone> {
        let (key, slot) = locate(number);
        self.blocks.get(&key)?.get(slot)
    }

    /// The deadline and the number of the tombstone that was added first.
    pub(crate) fn oldest(&self) -> Option<(ClockMs, TombstoneNumber)> {
        let (key, block) = self.blocks.get_min()?;
        (0..BLOCK_LEN).find_map(|slot| Some((block.until(slot)?, number_at(*key, slot))))
    }

    /// The earliest deadline, and the first tombstone that has it.
    #[inline]
    pub(crate) fn earliest(&self) -> Option<(ClockMs, TombstoneNumber)> {
        self.runs.get_min().copied()
    }

    /// The latest time at which a run of tombstones begins to leave.
    pub(crate) fn latest_run_at(&self) -> Option<ClockMs> {
        self.runs.get_max().map(|run| run.0)
    }

    pub(crate) fn remove(&mut self, number: TombstoneNumber) -> Option<Tombstone> {
        let (key, slot) = locate(number);
        let block = Arc::make_mut(self.blocks.get_mut(&key)?);
        let (removed, texts) = block.remove(slot)?;
        if block.is_empty() {
            self.blocks.remove(&key);
        }
        self.texts -= texts;
        self.len -= 1;
        let after = TombstoneNumber(number.0 + 1);
        if let Some(until) = self.until(after) {
            self.runs.insert((until, after));
        }
        self.runs.remove(&(removed.until, number));
        Some(removed)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (TombstoneNumber, Tombstone)> {
        self.blocks.iter().flat_map(|(key, block)| {
            (0..BLOCK_LEN).filter_map(|slot| Some((number_at(*key, slot), block.get(slot)?)))
        })
    }

    fn until(&self, number: TombstoneNumber) -> Option<ClockMs> {
        let (key, slot) = locate(number);
        self.blocks.get(&key)?.until(slot)
    }
}

impl PartialEq for Tombstones {
    fn eq(&self, other: &Self) -> bool {
        (self.next, self.size(), &self.runs) == (other.next, other.size(), &other.runs)
            && self.iter().eq(other.iter())
    }
}

impl Eq for Tombstones {}

/// The key of a tombstone's block, and its slot there.
fn locate(number: TombstoneNumber) -> (u64, u8) {
    (number.0 / u64::from(BLOCK_LEN), number.0.to_le_bytes()[0] % BLOCK_LEN)
}

fn number_at(key: u64, slot: u8) -> TombstoneNumber {
    TombstoneNumber(key * u64::from(BLOCK_LEN) + u64::from(slot))
}

#[cfg(test)]
mod tests {
    use super::{block::*, *};
    use crate::{JobId, QueueName, Token, WallMs, model::tombstone::LastAttempt};

    fn tombstone(number: u64) -> Tombstone {
        let scattered = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (number % 64);
        let last_attempt = (!number.is_multiple_of(3)).then(|| LastAttempt {
            token: Token(scattered),
            ended_as: ATTEMPT_ENDS[(number % 6) as usize],
            has_started: number % 2 == 1,
            run_at: number.is_multiple_of(5).then_some(WallMs(u64::MAX - number)),
        });
        Tombstone {
            id: JobId::parse(&"1".repeat(1 + (number % 128) as usize)).unwrap(),
            content_hash: number << 40,
            end_state: END_STATES[(number % 4) as usize],
            last_attempt,
            until: ClockMs(if number.is_multiple_of(7) { scattered } else { number / 2 }),
            queue: QueueName::parse(&"q".repeat((number % 70) as usize)).ok(),
            dead_letter_of: QueueName::parse(&"s".repeat((number % 129) as usize)).ok(),
        }
    }

    /// Copies the tombstones as a restore does.
    fn restored(tombstones: &Tombstones) -> Tombstones {
        let mut copy = Tombstones::default();
        for (number, tombstone) in tombstones.iter() {
            assert!(copy.skip_to(number));
            copy.push(&tombstone);
        }
        assert!(copy.skip_to(tombstones.next()));
        copy
    }

    #[test]
    #[ignore = "slow"]
    fn tombstones_leave_unchanged_in_the_order_of_their_deadlines() {
        for first in [0, 1, 63, 200] {
            let mut tombstones = Tombstones::from(TombstoneNumber(first));
            let mut left = Vec::new();
            for number in first..first + 300 {
                assert_eq!(tombstones.push(&tombstone(number)), TombstoneNumber(number));
                left.push((tombstone(number).until, TombstoneNumber(number)));
            }
            assert!(!tombstones.skip_to(TombstoneNumber(first)));
            while let Some(&earliest) = left.iter().min() {
                assert_eq!(tombstones.earliest(), Some(earliest));
                assert_eq!(tombstones.oldest(), Some(left[0]));
                assert_eq!(restored(&tombstones), tombstones);
                assert_eq!(tombstones.remove(earliest.1), Some(tombstone(earliest.1.0)));
                assert_eq!(tombstones.get(earliest.1), None);
                left.retain(|entry| *entry != earliest);
            }
            assert_eq!(tombstones.size(), StateFootprint::default());
        }
    }
}
