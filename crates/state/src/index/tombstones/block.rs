//! The layout of tombstones in memory, with the sizes in bytes:
//!
//! ```text
//! until │ flags 1 │ queue 1 │ source queue, if any 1 │ hash of the content 8 │ last token, if any │ next run, if any │ id
//! ```
//! The deadline and the token are stored as differences to those of the block's first tombstone, mostly in one or two bytes.

use super::{BLOCK_LEN, packed_id};
use crate::{
    AttemptEnd, ClockMs, QueueName, Token, Tombstone, WallMs,
    model::{job::EndState, tombstone::LastAttempt},
    read::weight::StateFootprint,
};

pub(super) const END_STATES: [EndState; 4] =
    [EndState::Completed, EndState::Failed, EndState::Cancelled, EndState::Expired];
pub(super) const ATTEMPT_ENDS: [AttemptEnd; 6] = [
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

/// Tombstones with neighbouring numbers.
#[derive(Debug, Clone)]
pub(super) struct Block {
    bytes: Vec<u8>,
    /// The length of the tombstone in each slot; 0 if there is none.
    lens: [u8; BLOCK_LEN as usize],
    /// The queues, each once, and how often the tombstones name each. A tombstone has the position of its queue.
    queues: Vec<(Option<QueueName>, u8)>,
    base_until: u64,
    base_token: u64,
}

impl Block {
    /// Creates an empty block for tombstones like this one.
    pub(super) fn empty_like(first: &Tombstone) -> Self {
        Self {
            bytes: Vec::new(),
            lens: [0; _],
            queues: Vec::new(),
            base_until: first.until.0,
            base_token: first.last_attempt.map_or(0, |last| last.token.0),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Fills a slot after all that were ever filled. Returns the size of the texts that this adds.
    pub(super) fn push(&mut self, slot: u8, tombstone: &Tombstone) -> StateFootprint {
        let (start, last) = (self.bytes.len(), tombstone.last_attempt);
        let flags = last.map_or(0, |last| {
            let has_started = if last.has_started { HAS_STARTED } else { 0 };
            let has_run_at = if last.run_at.is_some() { HAS_RUN_AT } else { 0 };
            HAS_ATTEMPT | has_started | has_run_at | (last.ended_as as u8) << 2
        });
        let mut memory = 0;
        let queue = self.count_queue(tombstone.queue.as_ref(), 1, &mut memory);
        let source = tombstone.dead_letter_of.as_ref();
        let source = source.map(|source| self.count_queue(Some(source), 1, &mut memory));
        let bytes = &mut self.bytes;
        put_number(bytes, tombstone.until.0, self.base_until);
        bytes.extend([flags | tombstone.end_state as u8, queue | source.map_or(0, |_| HAS_SOURCE)]);
        bytes.extend(source);
        bytes.extend(tombstone.content_hash.to_le_bytes());
        if let Some(last) = last {
            put_number(bytes, last.token.0, self.base_token);
            if let Some(run_at) = last.run_at {
                put_number(bytes, run_at.0, 0);
            }
        }
        memory += packed_id::put(bytes, &tombstone.id);
        self.lens[usize::from(slot)] =
            u8::try_from(bytes.len() - start).expect("ids have at most 128 characters");
        StateFootprint { memory, snapshot: snapshot_texts(tombstone) }
    }

    /// Empties a slot. Also returns the size of the texts that this removes.
    pub(super) fn remove(&mut self, slot: u8) -> Option<(Tombstone, StateFootprint)> {
        let range = self.range(slot)?;
        let (tombstone, mut memory) = self.unpack(&self.bytes[range.clone()])?;
        self.bytes.drain(range);
        self.lens[usize::from(slot)] = 0;
        if self.bytes.len() < self.bytes.capacity() / 4 * 3 {
            // The other tombstones may stay for much longer. The allocator wouldn't shrink by so little in place.
            self.bytes = self.bytes.as_slice().to_vec();
        }
        self.count_queue(tombstone.queue.as_ref(), -1, &mut memory);
        if let Some(source) = &tombstone.dead_letter_of {
            self.count_queue(Some(source), -1, &mut memory);
        }
        let snapshot = snapshot_texts(&tombstone);
        Some((tombstone, StateFootprint { memory, snapshot }))
    }

    pub(super) fn get(&self, slot: u8) -> Option<Tombstone> {
        let unpacked = self.unpack(&self.bytes[self.range(slot)?]);
        Some(unpacked.expect("`Block::push` wrote it").0)
    }

    pub(super) fn until(&self, slot: u8) -> Option<ClockMs> {
        take_number(&mut &self.bytes[self.range(slot)?], self.base_until).map(ClockMs)
    }

    fn range(&self, slot: u8) -> Option<std::ops::Range<usize>> {
        let (before, rest) = self.lens.split_at(usize::from(slot));
        (rest[0] > 0).then(|| {
            let start = usize::from(before.iter().map(|len| u16::from(*len)).sum::<u16>());
            start..start + usize::from(rest[0])
        })
    }

    /// Counts a use of a queue more or less, and returns the queue's position. For its first and its last use, adds the size of
    /// its name to `memory`: after a restart, each block has its own copy.
    fn count_queue(&mut self, queue: Option<&QueueName>, change: i8, memory: &mut usize) -> u8 {
        let position = self.queues.iter().rposition(|entry| entry.0.as_ref() == queue);
        let position = position.unwrap_or_else(|| {
            self.queues.push((queue.cloned(), 0));
            self.queues.len() - 1
        });
        let uses = &mut self.queues[position].1;
        let before = std::mem::replace(uses, uses.saturating_add_signed(change));
        if before == 0 || *uses == 0 {
            *memory += 48 + queue.map_or(0, |queue| queue.as_str().len());
        }
        u8::try_from(position).expect("64 tombstones have at most 128 queues")
    }

    /// Returns a tombstone, and the length of its packed id.
    fn unpack(&self, mut packed: &[u8]) -> Option<(Tombstone, usize)> {
        let queue_at = |position: u8| self.queues[usize::from(position)].0.clone();
        let until = ClockMs(take_number(&mut packed, self.base_until)?);
        let (flags, queue) = (*packed.split_off_first()?, *packed.split_off_first()?);
        let source = (queue & HAS_SOURCE != 0).then(|| packed.split_off_first()).flatten();
        let content_hash = u64::from_le_bytes(packed.split_off(..8)?.try_into().ok()?);
        let mut take_if =
            |flag: u8, base| (flags & flag != 0).then(|| take_number(&mut packed, base)).flatten();
        let last_attempt = take_if(HAS_ATTEMPT, self.base_token).map(|token| LastAttempt {
            token: Token(token),
            ended_as: ATTEMPT_ENDS[usize::from(flags >> 2 & 7)],
            has_started: flags & HAS_STARTED != 0,
            run_at: take_if(HAS_RUN_AT, 0).map(WallMs),
        });
        let tombstone = Tombstone {
            id: packed_id::unpack(packed)?,
            content_hash,
            end_state: END_STATES[usize::from(flags & 3)],
            last_attempt,
            until,
            queue: queue_at(queue & !HAS_SOURCE),
            dead_letter_of: source.and_then(|source| queue_at(*source)),
        };
        Some((tombstone, packed.len()))
    }
}

/// The size of a tombstone's id and queues in a snapshot, bytes.
fn snapshot_texts(tombstone: &Tombstone) -> usize {
    let name =
        |queue: &Option<QueueName>| queue.as_ref().map_or(0, |queue| 8 + queue.as_str().len());
    tombstone.id.as_str().len() + name(&tombstone.queue) + name(&tombstone.dead_letter_of)
}

/// Appends the difference between a number and `base`, as a zigzag varint.
fn put_number(bytes: &mut Vec<u8>, number: u64, base: u64) {
    let difference = number.wrapping_sub(base).cast_signed();
    let mut rest = ((difference << 1) ^ (difference >> 63)).cast_unsigned();
    while rest >= 0x80 {
        bytes.push(rest.to_le_bytes()[0] | 0x80);
        rest >>= 7;
    }
    bytes.push(rest.to_le_bytes()[0]);
}

fn take_number(packed: &mut &[u8], base: u64) -> Option<u64> {
    let bytes = packed.split_off(..=packed.iter().position(|byte| *byte < 0x80)?)?;
    let zigzag = bytes.iter().rfold(0, |number, byte| number << 7 | u64::from(byte & 0x7f));
    Some(base.wrapping_add((zigzag >> 1) ^ (zigzag & 1).wrapping_neg()))
}

#[cfg(test)]
mod tests {
    use super::*;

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
