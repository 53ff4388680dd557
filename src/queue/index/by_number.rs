//! The jobs of the state, by number.

use std::{
    fmt,
    ops::{Bound, RangeBounds},
    sync::Arc,
};

use crate::{Job, JobNumber};

/// How many bits of a number choose among the children of a node.
const BITS: u32 = 6;

/// A map from numbers to jobs whose clone is O(1). Numbers are dense, so their digits are the path to a job: a look-up compares no
/// keys, and reads four nodes among 16 million jobs.
#[derive(Clone, Default)]
pub(crate) struct JobMap {
    root: Arc<TrieNode>,
    /// The position of the bits that choose among the root's children.
    shift: u32,
    len: usize,
}

/// Only the root may be empty.
#[derive(Clone)]
enum TrieNode {
    Leaf(SparseArray64<Arc<Job>>),
    Branch(SparseArray64<Arc<TrieNode>>),
}

/// 64 slots, of which only those in use take memory.
#[derive(Clone)]
struct SparseArray64<T> {
    used: u64,
    items: Vec<T>,
}

impl JobMap {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn get(&self, number: JobNumber) -> Option<&Arc<Job>> {
        let (mut node, mut shift) = (self.reaches(number).then_some(&*self.root)?, self.shift);
        loop {
            match node {
                TrieNode::Leaf(jobs) => return jobs.get(digit(number, 0)),
                TrieNode::Branch(nodes) => node = nodes.get(digit(number, shift))?,
            }
            shift -= BITS;
        }
    }

    pub(crate) fn contains_key(&self, number: JobNumber) -> bool {
        self.get(number).is_some()
    }

    /// Copies the nodes on the way to the job that a snapshot still shares.
    pub(crate) fn get_mut(&mut self, number: JobNumber) -> Option<&mut Arc<Job>> {
        let mut shift = self.shift;
        let mut node = self.reaches(number).then_some(&mut self.root)?;
        loop {
            match Arc::make_mut(node) {
                TrieNode::Leaf(jobs) => return jobs.get_mut(digit(number, 0)),
                TrieNode::Branch(nodes) => node = nodes.get_mut(digit(number, shift))?,
            }
            shift -= BITS;
        }
    }

    /// Returns the job that had this number before, if any.
    pub(crate) fn insert(&mut self, number: JobNumber, job: Arc<Job>) -> Option<Arc<Job>> {
        while !self.reaches(number) {
            let mut nodes = SparseArray64::default();
            if self.len > 0 {
                nodes.insert(0, Arc::clone(&self.root));
            }
            (self.root, self.shift) = (Arc::new(TrieNode::Branch(nodes)), self.shift + BITS);
        }
        let (mut node, mut shift) = (&mut self.root, self.shift);
        loop {
            let digit = digit(number, shift);
            match Arc::make_mut(node) {
                TrieNode::Leaf(jobs) => {
                    let before = jobs.remove(digit);
                    jobs.insert(digit, job);
                    self.len += usize::from(before.is_none());
                    return before;
                }
                TrieNode::Branch(nodes) => {
                    shift -= BITS;
                    if !nodes.has(digit) {
                        nodes.insert(digit, Arc::new(TrieNode::empty_at(shift)));
                    }
                    node = nodes.get_mut(digit).expect("it was there, or was just added");
                }
            }
        }
    }

    pub(crate) fn remove(&mut self, number: JobNumber) -> Option<Arc<Job>> {
        let root = self.reaches(number).then_some(&mut self.root)?;
        let job = Arc::make_mut(root).remove(number, self.shift)?;
        self.len -= 1;
        Some(job)
    }

    /// The jobs in the order of their numbers.
    pub(crate) fn values(&self) -> impl Iterator<Item = &Arc<Job>> {
        self.after(Bound::Unbounded)
    }

    /// The jobs after this bound, in the order of their numbers.
    pub(crate) fn after(&self, bound: Bound<JobNumber>) -> impl Iterator<Item = &Arc<Job>> {
        let range = (bound, Bound::Unbounded);
        let leaves = self.leaves(number_in(bound).unwrap_or(0), Direction::Up);
        leaves.flatten().skip_while(move |job| !range.contains(&job.number))
    }

    /// The jobs before this bound, the highest number first.
    pub(crate) fn before(&self, bound: Bound<JobNumber>) -> impl Iterator<Item = &Arc<Job>> {
        let range = (Bound::Unbounded, bound);
        let leaves = self.leaves(number_in(bound).unwrap_or(u64::MAX), Direction::Down);
        let jobs = leaves.flat_map(|jobs| jobs.iter().rev());
        jobs.skip_while(move |job| !range.contains(&job.number))
    }

    /// The jobs of each leaf, from the leaf that would have this number on.
    fn leaves(&self, from: u64, direction: Direction) -> impl Iterator<Item = &[Arc<Job>]> {
        let mut from = Some(from);
        std::iter::from_fn(move || {
            let (first, jobs) = self.root.leaf_from(0, self.shift, from?, direction)?;
            from = match direction {
                Direction::Up => first.checked_add(1 << BITS),
                Direction::Down => first.checked_sub(1),
            };
            Some(jobs)
        })
    }

    /// Whether the tree is high enough for this number.
    fn reaches(&self, number: JobNumber) -> bool {
        number.0 >> self.shift >> BITS == 0
    }
}

#[derive(Clone, Copy)]
enum Direction {
    Up,
    Down,
}

impl TrieNode {
    fn empty_at(shift: u32) -> Self {
        if shift == 0 {
            Self::Leaf(SparseArray64::default())
        } else {
            Self::Branch(SparseArray64::default())
        }
    }

    fn is_empty(&self) -> bool {
        match self {
            Self::Leaf(jobs) => jobs.used == 0,
            Self::Branch(nodes) => nodes.used == 0,
        }
    }

    fn remove(&mut self, number: JobNumber, shift: u32) -> Option<Arc<Job>> {
        let digit = digit(number, shift);
        match self {
            Self::Leaf(jobs) => jobs.remove(digit),
            Self::Branch(nodes) => {
                let node = Arc::make_mut(nodes.get_mut(digit)?);
                let job = node.remove(number, shift - BITS);
                if node.is_empty() {
                    nodes.remove(digit);
                }
                job
            }
        }
    }

    /// The nearest leaf that isn't wholly on the wrong side of `from`, with the lowest number that it could have. `first` is that of
    /// this node.
    fn leaf_from(
        &self,
        first: u64,
        shift: u32,
        from: u64,
        direction: Direction,
    ) -> Option<(u64, &[Arc<Job>])> {
        let (own, wanted) = (first >> shift >> BITS, from >> shift >> BITS);
        let is_passed = match direction {
            Direction::Up => own < wanted,
            Direction::Down => own > wanted,
        };
        match self {
            _ if is_passed => None,
            Self::Leaf(jobs) => Some((first, &jobs.items)),
            Self::Branch(nodes) => {
                let below = |digit: u32| {
                    let node = nodes.get(digit)?;
                    node.leaf_from(first | u64::from(digit) << shift, shift - BITS, from, direction)
                };
                let start = (own == wanted).then(|| digit(JobNumber(from), shift));
                match direction {
                    Direction::Up => (start.unwrap_or(0)..u64::BITS).find_map(below),
                    Direction::Down => (0..=start.unwrap_or(u64::BITS - 1)).rev().find_map(below),
                }
            }
        }
    }
}

impl<T> SparseArray64<T> {
    fn has(&self, digit: u32) -> bool {
        self.used >> digit & 1 == 1
    }

    fn position_of(&self, digit: u32) -> usize {
        // Most nodes have no gaps, and the baseline of x86-64 has no instruction that counts bits.
        if digit <= self.used.trailing_ones() {
            return digit as usize;
        }
        (self.used & ((1 << digit) - 1)).count_ones() as usize
    }

    fn get(&self, digit: u32) -> Option<&T> {
        self.has(digit).then(|| &self.items[self.position_of(digit)])
    }

    fn get_mut(&mut self, digit: u32) -> Option<&mut T> {
        let position = self.has(digit).then(|| self.position_of(digit))?;
        self.items.get_mut(position)
    }

    /// Requires that the slot is free.
    fn insert(&mut self, digit: u32, item: T) {
        self.items.insert(self.position_of(digit), item);
        self.used |= 1 << digit;
    }

    fn remove(&mut self, digit: u32) -> Option<T> {
        let item =
            self.has(digit).then(|| self.position_of(digit)).map(|at| self.items.remove(at))?;
        self.used &= !(1 << digit);
        // A job that stays long after its neighbours must not keep their memory.
        if self.items.len() * 8 <= self.items.capacity() {
            self.items.shrink_to_fit();
        }
        Some(item)
    }
}

impl<T> Default for SparseArray64<T> {
    fn default() -> Self {
        Self { used: 0, items: Vec::new() }
    }
}

impl Default for TrieNode {
    fn default() -> Self {
        Self::empty_at(0)
    }
}

impl PartialEq for JobMap {
    fn eq(&self, other: &Self) -> bool {
        self.values().eq(other.values())
    }
}

impl Eq for JobMap {}

impl fmt::Debug for JobMap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.values().map(|job| (job.number, job))).finish()
    }
}

fn digit(number: JobNumber, shift: u32) -> u32 {
    (number.0 >> shift & 63) as u32
}

fn number_in(bound: Bound<JobNumber>) -> Option<u64> {
    match bound {
        Bound::Included(number) | Bound::Excluded(number) => Some(number.0),
        Bound::Unbounded => None,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;
    use crate::state::tests::{Fixture, job};

    #[test]
    fn jobs_behave_like_an_ordinary_map_and_a_clone_stays_as_it_was() {
        let mut bench = Fixture::new();
        bench.add(job("a")).unwrap();
        let sample = Arc::clone(bench.state.job_numbered(JobNumber(0)));
        let mut random = StdRng::seed_from_u64(1);
        let (mut jobs, mut model) = (JobMap::default(), BTreeSet::new());
        let mut frozen = (jobs.clone(), model.clone());
        let number_of = |job: &Arc<Job>| job.number;
        for round in 0..6_000 {
            let far = [0, 4_000, 262_000, 1 << 40, u64::MAX - 199];
            let number = far[random.random_range(0..=round / 1_200)] + random.random_range(0..200);
            let number = JobNumber(number);
            if random.random_ratio(if round / 500 % 2 == 0 { 3 } else { 8 }, 10) {
                let job = Arc::new(Job { number, ..Job::clone(&sample) });
                assert_eq!(jobs.insert(number, job).is_none(), model.insert(number));
            } else {
                assert_eq!(jobs.remove(number).is_some(), model.remove(&number));
            }
            assert_eq!(jobs.get(number).map(number_of), model.get(&number).copied());
            assert_eq!(jobs.get_mut(number).is_some(), model.contains(&number));
            assert_eq!(jobs.len(), model.len());
            let bound =
                if round % 2 == 0 { Bound::Excluded(number) } else { Bound::Included(number) };
            let none = Bound::Unbounded;
            assert!(jobs.after(bound).map(number_of).eq(model.range((bound, none)).copied()));
            let before = model.range((none, bound)).rev().copied();
            assert!(jobs.before(bound).map(number_of).eq(before));
            if round % 100 == 0 {
                assert!(frozen.0.values().map(number_of).eq(frozen.1.iter().copied()));
                assert!(frozen.0.before(none).map(number_of).eq(frozen.1.iter().rev().copied()));
                frozen = (jobs.clone(), model.clone());
            }
        }
    }

    // A node that was copied for a snapshot has any capacity, not only powers of two.
    #[test]
    fn a_copied_node_gives_its_memory_back() {
        let mut slots = SparseArray64::default();
        (0..63).for_each(|digit| slots.insert(digit, digit));
        let mut copy = slots.clone();
        (1..63).for_each(|digit| _ = copy.remove(digit));
        assert!(copy.items.capacity() < 8, "{}", copy.items.capacity());
    }
}
