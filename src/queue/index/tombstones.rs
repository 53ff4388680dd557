//! All tombstones, in the order in which they were created and will be removed. A cluster that finishes thousands of jobs per
//! second has tens of millions of them, so each takes little more memory than its id.
//!
//! ```text
//! until 8 │ hash of the content 8 │ flags 1 │ queue 1 │ source queue, if any 1 │ the last attempt, if any: token 8 │ its next run, if any 8 │ id
//! ```
//! This is the layout in memory, with the sizes in bytes. In a snapshot, each tombstone is a separate record.

use std::sync::Arc;

use imbl::OrdMap;

use crate::{
    AttemptEnd, ClockMs, JobId, QueueName, Token, Tombstone, WallMs,
    model::{
        job::EndState,
        tombstone::{LastAttempt, TombstoneNumber},
    },
    read::weight::StateFootprint,
};

/// How many tombstones a block holds. Changing a block that a frozen state shares copies that many.
const BLOCK_LEN: u64 = 64;

const END_STATES: [EndState; 4] =
    [EndState::Completed, EndState::Failed, EndState::Cancelled, EndState::Expired];
const ATTEMPT_ENDS: [AttemptEnd; 6] = [
    AttemptEnd::Completed,
    AttemptEnd::Failed,
    AttemptEnd::Released,
    AttemptEnd::Expired,
    AttemptEnd::WorkerDown,
    AttemptEnd::Cancelled,
];

/// The flags byte has two bits for the end of the job, three bits for the end of its last attempt, and these three.
const HAS_ATTEMPT: u8 = 1 << 5;
const HAS_STARTED: u8 = 1 << 6;
const HAS_RUN_AT: u8 = 1 << 7;
/// In the byte of the queue: the source queue of a dead letter follows.
const HAS_SOURCE: u8 = 1 << 7;

/// All tombstones. Cloning them is O(1).
#[derive(Debug, Clone, Default)]
pub(crate) struct Tombstones {
    /// The blocks, by the number of their first tombstone divided by [`BLOCK_LEN`].
    blocks: OrdMap<u64, Arc<Block>>,
    first: TombstoneNumber,
    next: TombstoneNumber,
    /// The size of the ids and of the names of queues.
    texts: StateFootprint,
}

#[derive(Debug, Clone, Default)]
struct Block {
    bytes: Vec<u8>,
    /// The start of each tombstone. After a restore, the first block may lack its first tombstones.
    starts: Vec<u16>,
    /// The queues of the tombstones, each once. A tombstone has the position of its queue.
    queues: Vec<Option<QueueName>>,
}

impl Tombstones {
    /// The size of the ids and of the names of queues. The first block's names don't count as memory, because they may include
    /// those of removed tombstones, which a restored state doesn't have.
    pub(crate) fn texts(&self) -> StateFootprint {
        let first = self.blocks.get_min().map_or(0, |(_, block)| memory_of(&block.queues));
        StateFootprint { memory: self.texts.memory - first, ..self.texts }
    }

    /// Creates an empty collection. The next tombstone gets this number.
    pub(crate) fn from(next: TombstoneNumber) -> Self {
        Self { blocks: OrdMap::new(), first: next, next, texts: StateFootprint::default() }
    }

    pub(crate) fn len(&self) -> usize {
        usize::try_from(self.next.0 - self.first.0).expect("the tombstones fit in memory")
    }

    pub(crate) fn next(&self) -> TombstoneNumber {
        self.next
    }

    /// Adds a tombstone after all others.
    pub(crate) fn push(&mut self, tombstone: &Tombstone) -> TombstoneNumber {
        let number = self.next;
        let (key, is_last) = (number.0 / BLOCK_LEN, number.0 % BLOCK_LEN == BLOCK_LEN - 1);
        let block = Arc::make_mut(self.blocks.entry(key).or_default());
        let queues_before = block.queues.len();
        block.push(tombstone);
        self.texts += texts_of(tombstone);
        self.texts.memory += memory_of(&block.queues[queues_before..]);
        if is_last {
            block.queues.shrink_to_fit();
            block.bytes.shrink_to_fit();
            block.starts.shrink_to_fit();
        }
        self.next.0 += 1;
        number
    }

    pub(crate) fn get(&self, number: TombstoneNumber) -> Option<Tombstone> {
        self.packed(number).map(|(packed, block)| unpack(packed, &block.queues))
    }

    /// When the first tombstone may be removed.
    pub(crate) fn first_until(&self) -> Option<ClockMs> {
        self.packed(self.first).map(|(mut packed, _)| ClockMs(take(&mut packed)))
    }

    pub(crate) fn pop(&mut self) -> Option<(TombstoneNumber, Tombstone)> {
        let (number, gone) = (self.first, self.get(self.first)?);
        self.first.0 += 1;
        self.texts -= texts_of(&gone);
        if self.first.0.is_multiple_of(BLOCK_LEN) || self.first == self.next {
            let block = self.blocks.remove(&(number.0 / BLOCK_LEN));
            self.texts.memory -= block.map_or(0, |block| memory_of(&block.queues));
        }
        Some((number, gone))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (TombstoneNumber, Tombstone)> {
        let numbers = (self.first.0..self.next.0).map(TombstoneNumber);
        numbers.filter_map(|number| Some((number, self.get(number)?)))
    }

    fn packed(&self, number: TombstoneNumber) -> Option<(&[u8], &Block)> {
        if !(self.first..self.next).contains(&number) {
            return None;
        }
        let block = self.blocks.get(&(number.0 / BLOCK_LEN))?;
        // The last tombstone of a full block is at the block's end, even if the block lacks its first tombstones.
        let end = self.next.0.min((number.0 / BLOCK_LEN + 1) * BLOCK_LEN);
        let position = block.starts.len() - usize::try_from(end - number.0).ok()?;
        let start = usize::from(*block.starts.get(position)?);
        let end = block.starts.get(position + 1).map_or(block.bytes.len(), |end| usize::from(*end));
        Some((block.bytes.get(start..end)?, block))
    }
}

impl PartialEq for Tombstones {
    fn eq(&self, other: &Self) -> bool {
        (self.first, self.next) == (other.first, other.next) && self.iter().eq(other.iter())
    }
}

impl Eq for Tombstones {}

impl Block {
    fn position_of(&mut self, queue: Option<&QueueName>) -> u8 {
        let position =
            self.queues.iter().rposition(|it| it.as_ref() == queue).unwrap_or_else(|| {
                self.queues.push(queue.cloned());
                self.queues.len() - 1
            });
        u8::try_from(position).expect("64 tombstones have at most 128 queues")
    }

    fn push(&mut self, tombstone: &Tombstone) {
        let start = u16::try_from(self.bytes.len()).expect("ids have at most 128 characters");
        self.starts.push(start);
        let last = tombstone.last_attempt;
        let flags = last.map_or(0, |last| {
            let has_started = if last.has_started { HAS_STARTED } else { 0 };
            let has_run_at = if last.run_at.is_some() { HAS_RUN_AT } else { 0 };
            HAS_ATTEMPT | has_started | has_run_at | (last.ended_as as u8) << 2
        });
        self.bytes.extend(tombstone.until.0.to_le_bytes());
        self.bytes.extend(tombstone.content_hash.to_le_bytes());
        self.bytes.push(flags | tombstone.how as u8);
        let queue = self.position_of(tombstone.queue.as_ref());
        let source = tombstone.dead_letter_of.as_ref().map(|source| self.position_of(Some(source)));
        self.bytes.push(queue | source.map_or(0, |_| HAS_SOURCE));
        self.bytes.extend(source);
        self.bytes.extend(last.iter().flat_map(|last| last.token.0.to_le_bytes()));
        let run_at = last.and_then(|last| last.run_at);
        self.bytes.extend(run_at.iter().flat_map(|run_at| run_at.0.to_le_bytes()));
        self.bytes.extend(tombstone.id.as_str().as_bytes());
    }
}

/// The size of a tombstone's id, and of its queue's name in a snapshot.
fn texts_of(tombstone: &Tombstone) -> StateFootprint {
    let id = tombstone.id.as_str().len();
    let name = |queue: &Option<QueueName>| queue.as_ref().map_or(0, |it| 8 + it.as_str().len());
    StateFootprint {
        memory: id,
        snapshot: id + name(&tombstone.queue) + name(&tombstone.dead_letter_of),
    }
}

/// The memory of the names of queues in a block, bytes. After a restart, each block has its own copies.
fn memory_of(queues: &[Option<QueueName>]) -> usize {
    queues.iter().map(|queue| 40 + queue.as_ref().map_or(0, |queue| queue.as_str().len())).sum()
}

/// Reads the next eight bytes as a number.
fn take(packed: &mut &[u8]) -> u64 {
    let (number, rest) = packed.split_first_chunk().expect("`Block::push` wrote it");
    *packed = rest;
    u64::from_le_bytes(*number)
}

fn unpack(mut packed: &[u8], queues: &[Option<QueueName>]) -> Tombstone {
    let packed = &mut packed;
    let (until, content_hash) = (ClockMs(take(packed)), take(packed));
    let ([flags, queue], rest) = packed.split_first_chunk().expect("`Block::push` wrote it");
    *packed = rest;
    let source = (queue & HAS_SOURCE != 0).then(|| packed.split_off_first()).flatten();
    let has = |flag| flags & flag != 0;
    let last_attempt = has(HAS_ATTEMPT).then(|| LastAttempt {
        token: Token(take(packed)),
        ended_as: ATTEMPT_ENDS[usize::from(flags >> 2 & 7)],
        has_started: has(HAS_STARTED),
        run_at: has(HAS_RUN_AT).then(|| WallMs(take(packed))),
    });
    let id = std::str::from_utf8(packed).ok().and_then(|id| JobId::parse(id).ok());
    Tombstone {
        id: id.expect("`Block::push` wrote it"),
        content_hash,
        how: END_STATES[usize::from(flags & 3)],
        last_attempt,
        until,
        queue: queues[usize::from(queue & !HAS_SOURCE)].clone(),
        dead_letter_of: source.and_then(|source| queues[usize::from(*source)].clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tombstone(number: u64) -> Tombstone {
        let last_attempt = (!number.is_multiple_of(3)).then(|| LastAttempt {
            token: Token(number),
            ended_as: ATTEMPT_ENDS[(number % 6) as usize],
            has_started: number % 2 == 1,
            run_at: number.is_multiple_of(5).then_some(WallMs(u64::MAX - number)),
        });
        let id = JobId::parse(&"i".repeat(1 + (number % 128) as usize)).unwrap();
        let how = END_STATES[(number % 4) as usize];
        let queue = QueueName::parse(&"q".repeat((number % 70) as usize)).ok();
        Tombstone {
            id,
            content_hash: number << 40,
            how,
            last_attempt,
            until: ClockMs(number),
            queue,
            dead_letter_of: QueueName::parse(&"s".repeat((number % 129) as usize)).ok(),
        }
    }

    #[test]
    fn tombstones_are_unpacked_as_they_were_packed_at_any_offset() {
        for first in [0, 1, 63, 64, 200] {
            let mut tombstones = Tombstones::from(TombstoneNumber(first));
            for number in first..first + 300 {
                assert_eq!(tombstones.push(&tombstone(number)), TombstoneNumber(number));
            }
            for number in first..first + 300 {
                assert_eq!(tombstones.get(TombstoneNumber(number)), Some(tombstone(number)));
                assert_eq!(tombstones.first_until(), Some(ClockMs(number)));
                // Copies the tombstones as a restore does. The copy starts in the middle of a block.
                let mut again = Tombstones::from(tombstones.first);
                tombstones.iter().for_each(|(_, tombstone)| _ = again.push(&tombstone));
                assert_eq!(again, tombstones);
                assert_eq!(tombstones.pop(), Some((TombstoneNumber(number), tombstone(number))));
            }
            assert_eq!((tombstones.len(), tombstones.pop()), (0, None));
            assert!(tombstones.blocks.is_empty(), "an empty block is left");
            assert_eq!(tombstones.texts(), StateFootprint::default());
            tombstones.push(&tombstone(7));
            assert_eq!(tombstones.iter().count(), 1);
        }
    }

    #[test]
    fn every_end_has_distinct_bits() {
        for (position, end) in ATTEMPT_ENDS.into_iter().enumerate() {
            assert_eq!(end as usize, position);
        }
        for (position, end) in END_STATES.into_iter().enumerate() {
            assert_eq!(end as usize, position);
        }
    }
}
