//! The jobs of the state, by number.

use std::{
    borrow::Cow,
    fmt,
    ops::{Bound, RangeBounds},
    sync::Arc,
};

use crate::{
    Job, JobNumber, JobState, StoredPayload, WallMs,
    index::sparse_array::SparseArray64,
    model::{
        attributes::SharedAttributes,
        packed_job::{PackableJob, PackedJob},
    },
};

/// How many bits of a number choose among the children of a node.
const BITS: u32 = 6;
/// The list of edited jobs keeps the memory for an ordinary entry, but not that for a restored snapshot.
const EDITED_CAPACITY_KEPT: usize = 1024;

/// A map from numbers to jobs whose clone is O(1). Numbers are dense, so their digits are the path to a job: a look-up compares no
/// keys, and reads four nodes among 16 million jobs.
#[derive(Clone, Default)]
pub(crate) struct JobMap {
    root: Arc<TrieNode>,
    /// The position of the bits that choose among the root's children.
    shift: u32,
    len: usize,
    /// The completed jobs that were edited since the last [`JobMap::pack_edited`].
    edited: Vec<JobNumber>,
}

/// A job of the state, or a copy of it.
pub(crate) type JobRef<'state> = Cow<'state, Arc<Job>>;

/// A job in the form in which the map has it.
#[derive(Clone, Copy)]
pub(crate) enum StoredJob<'map> {
    Whole(&'map Arc<Job>),
    Packed(JobNumber, &'map PackedJob),
}

/// Only the root may be empty.
#[derive(Clone)]
enum TrieNode {
    Leaf(Leaf),
    Branch(SparseArray64<Arc<TrieNode>>),
}

/// Up to 64 neighbouring jobs. Each is in one of the two arrays.
#[derive(Clone, Default)]
struct Leaf {
    whole: SparseArray64<Arc<Job>>,
    packed: SparseArray64<PackedJob>,
}

impl<'map> StoredJob<'map> {
    #[inline]
    pub(crate) fn unpack(self) -> JobRef<'map> {
        match self {
            Self::Whole(job) => Cow::Borrowed(job),
            Self::Packed(number, job) => Cow::Owned(Arc::new(job.unpack(number))),
        }
    }

    /// `None` for a packed job, which is completed.
    pub(crate) fn unpacked(self) -> Option<&'map Arc<Job>> {
        match self {
            Self::Whole(job) => Some(job),
            Self::Packed(..) => None,
        }
    }

    pub(crate) fn attributes(self) -> &'map SharedAttributes {
        match self {
            Self::Whole(job) => &job.attributes,
            Self::Packed(_, job) => &job.attributes,
        }
    }

    pub(crate) fn added_at(self) -> WallMs {
        match self {
            Self::Whole(job) => job.added_at,
            Self::Packed(_, job) => job.added_at(),
        }
    }

    pub(crate) fn state(self) -> JobState {
        self.unpacked().map_or(JobState::Completed, |job| job.state())
    }

    pub(crate) fn number(self) -> JobNumber {
        match self {
            Self::Whole(job) => job.number,
            Self::Packed(number, _) => number,
        }
    }

    /// The job's payload, if it is stored outside the state.
    pub(crate) fn stored_payload(self) -> Option<StoredPayload> {
        match self {
            Self::Whole(job) => job.payload.stored().copied(),
            Self::Packed(_, job) => job.stored_payload(),
        }
    }
}

impl JobMap {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub(crate) fn get(&self, number: JobNumber) -> Option<JobRef<'_>> {
        self.stored(number).map(StoredJob::unpack)
    }

    pub(crate) fn contains_key(&self, number: JobNumber) -> bool {
        self.stored(number).is_some()
    }

    pub(crate) fn stored(&self, number: JobNumber) -> Option<StoredJob<'_>> {
        let (mut node, mut shift) =
            (self.is_deep_enough_for(number).then_some(&*self.root)?, self.shift);
        loop {
            match node {
                TrieNode::Leaf(leaf) => return leaf.get(number),
                TrieNode::Branch(nodes) => node = nodes.get(digit(number, shift))?,
            }
            shift -= BITS;
        }
    }

    /// A packed job stays unpacked until [`JobMap::pack_edited`].
    pub(crate) fn get_mut(&mut self, number: JobNumber) -> Option<&mut Arc<Job>> {
        let root = self.is_deep_enough_for(number).then_some(&mut self.root)?;
        let leaf = leaf_mut(root, self.shift, number)?;
        let digit = digit(number, 0);
        if let Some(packed) = leaf.packed.remove(digit) {
            leaf.whole.insert(digit, Arc::new(packed.unpack(number)));
        }

        let job = leaf.whole.get_mut(digit)?;
        if job.state() == JobState::Completed {
            self.edited.push(number);
        }
        Some(job)
    }

    /// Notes that an edit has completed a job.
    pub(crate) fn record_completed(&mut self, number: JobNumber) {
        self.edited.push(number);
    }

    /// Unpacks a job that is about to be read several times, until [`JobMap::pack_edited`].
    pub(crate) fn keep_unpacked(&mut self, number: JobNumber) {
        if let Some(StoredJob::Packed(..)) = self.stored(number) {
            self.get_mut(number);
        }
    }

    /// Packs the edited jobs that can be packed. [`crate::State::weight`] counts on that.
    pub(crate) fn pack_edited(&mut self) {
        while let Some(number) = self.edited.pop() {
            let job = self.stored(number).and_then(StoredJob::unpacked);
            if let Some(packed) =
                job.and_then(|job| PackableJob::from_job(job)).map(|job| job.pack())
                && let Some(leaf) = leaf_mut(&mut self.root, self.shift, number)
            {
                leaf.whole.remove(digit(number, 0));
                leaf.packed.insert(digit(number, 0), packed);
            }
        }
        self.edited.shrink_to(EDITED_CAPACITY_KEPT);
    }

    /// Returns the job that had this number before, if any.
    pub(crate) fn insert(&mut self, number: JobNumber, job: Arc<Job>) -> Option<Arc<Job>> {
        while !self.is_deep_enough_for(number) {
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
                TrieNode::Leaf(leaf) => {
                    let before = leaf.remove(number);
                    match PackableJob::from_job(&job) {
                        Some(packable) => leaf.packed.insert(digit, packable.pack()),
                        None => leaf.whole.insert(digit, job),
                    }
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
        let root = self.is_deep_enough_for(number).then_some(&mut self.root)?;
        let job = Arc::make_mut(root).remove(number, self.shift)?;
        self.len -= 1;
        Some(job)
    }

    /// The jobs in the order of their numbers.
    pub(crate) fn values(&self) -> impl Iterator<Item = JobRef<'_>> {
        self.after(Bound::Unbounded).map(StoredJob::unpack)
    }

    /// The jobs that aren't packed, which include all unfinished ones.
    pub(crate) fn whole_jobs(&self) -> impl Iterator<Item = &Arc<Job>> {
        self.after(Bound::Unbounded).filter_map(StoredJob::unpacked)
    }

    /// The jobs after this bound, in the order of their numbers.
    pub(crate) fn after(&self, bound: Bound<JobNumber>) -> impl Iterator<Item = StoredJob<'_>> {
        let range = (bound, Bound::Unbounded);
        let leaves = self.leaves(number_in(bound).unwrap_or(0), Direction::Up);
        let jobs = leaves.flat_map(|(first, leaf)| leaf.jobs(first));
        jobs.skip_while(move |job| !range.contains(&job.number()))
    }

    /// The jobs before this bound, the highest number first.
    pub(crate) fn before(&self, bound: Bound<JobNumber>) -> impl Iterator<Item = StoredJob<'_>> {
        let range = (Bound::Unbounded, bound);
        let leaves = self.leaves(number_in(bound).unwrap_or(u64::MAX), Direction::Down);
        let jobs = leaves.flat_map(|(first, leaf)| leaf.jobs(first).rev());
        jobs.skip_while(move |job| !range.contains(&job.number()))
    }

    /// Each leaf with its lowest possible number, from the leaf that would have the number `from` on.
    fn leaves(&self, from: u64, direction: Direction) -> impl Iterator<Item = (u64, &Leaf)> {
        let mut from = Some(from);
        std::iter::from_fn(move || {
            let (first, leaf) = self.root.leaf_from(0, self.shift, from?, direction)?;
            from = match direction {
                Direction::Up => first.checked_add(1 << BITS),
                Direction::Down => first.checked_sub(1),
            };
            Some((first, leaf))
        })
    }

    /// Whether the tree is high enough for this number.
    fn is_deep_enough_for(&self, number: JobNumber) -> bool {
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
            Self::Leaf(Leaf::default())
        } else {
            Self::Branch(SparseArray64::default())
        }
    }

    fn is_empty(&self) -> bool {
        match self {
            Self::Leaf(leaf) => leaf.whole.is_empty() && leaf.packed.is_empty(),
            Self::Branch(nodes) => nodes.is_empty(),
        }
    }

    fn remove(&mut self, number: JobNumber, shift: u32) -> Option<Arc<Job>> {
        let digit = digit(number, shift);
        match self {
            Self::Leaf(leaf) => leaf.remove(number),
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
    ) -> Option<(u64, &Leaf)> {
        let (own, target) = (first >> shift >> BITS, from >> shift >> BITS);
        let is_passed = match direction {
            Direction::Up => own < target,
            Direction::Down => own > target,
        };
        match self {
            _ if is_passed => None,
            Self::Leaf(leaf) => Some((first, leaf)),
            Self::Branch(nodes) => {
                let below = |digit: u32| {
                    let node = nodes.get(digit)?;
                    node.leaf_from(first | u64::from(digit) << shift, shift - BITS, from, direction)
                };
                let start = (own == target).then(|| digit(JobNumber(from), shift));
                match direction {
                    Direction::Up => (start.unwrap_or(0)..u64::BITS).find_map(below),
                    Direction::Down => (0..=start.unwrap_or(u64::BITS - 1)).rev().find_map(below),
                }
            }
        }
    }
}

impl Leaf {
    fn get(&self, number: JobNumber) -> Option<StoredJob<'_>> {
        let digit = digit(number, 0);
        match self.whole.get(digit) {
            Some(job) => Some(StoredJob::Whole(job)),
            None => self.packed.get(digit).map(|job| StoredJob::Packed(number, job)),
        }
    }

    fn remove(&mut self, number: JobNumber) -> Option<Arc<Job>> {
        let digit = digit(number, 0);
        match self.packed.remove(digit) {
            Some(job) => Some(Arc::new(job.unpack(number))),
            None => self.whole.remove(digit),
        }
    }

    /// `first` is the lowest number that the leaf could have.
    fn jobs(&self, first: u64) -> impl DoubleEndedIterator<Item = StoredJob<'_>> {
        (0..1 << BITS).filter_map(move |digit| self.get(JobNumber(first | digit)))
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

/// The leaf that would have this number. Copies the nodes on the way that a snapshot still shares.
fn leaf_mut(root: &mut Arc<TrieNode>, mut shift: u32, number: JobNumber) -> Option<&mut Leaf> {
    let mut node = root;
    loop {
        match Arc::make_mut(node) {
            TrieNode::Leaf(leaf) => return Some(leaf),
            TrieNode::Branch(nodes) => node = nodes.get_mut(digit(number, shift))?,
        }
        shift -= BITS;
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
        let mut fixture = Fixture::new();
        fixture.add(job("a")).unwrap();
        let waiting = fixture.state.job_by_number(JobNumber(0)).into_owned();
        let grant = fixture.claim();
        fixture.complete(&grant).unwrap();
        let completed = fixture.state.job_by_number(JobNumber(0)).into_owned();
        assert!(PackableJob::from_job(&completed).is_some());

        let mut random = StdRng::seed_from_u64(1);
        let (mut jobs, mut model) = (JobMap::default(), BTreeSet::new());
        let mut frozen = (jobs.clone(), model.clone());
        let number_of = |job: JobRef<'_>| job.number;
        for round in 0..6_000 {
            let far = [0, 4_000, 262_000, 1 << 40, u64::MAX - 199];
            let number = far[random.random_range(0..=round / 1_200)] + random.random_range(0..200);
            let number = JobNumber(number);
            if random.random_ratio(if round / 500 % 2 == 0 { 3 } else { 8 }, 10) {
                let sample = if random.random_ratio(1, 2) { &waiting } else { &completed };
                let job = Arc::new(Job { number, ..Job::clone(sample) });
                assert_eq!(jobs.insert(number, job).is_none(), model.insert(number));
            } else {
                assert_eq!(jobs.remove(number).is_some(), model.remove(&number));
            }
            assert_eq!(jobs.get(number).map(number_of), model.get(&number).copied());
            assert_eq!(jobs.get_mut(number).is_some(), model.contains(&number));
            if round % 3 == 0 {
                jobs.pack_edited();
            }
            assert_eq!(jobs.len(), model.len());
            let bound =
                if round % 2 == 0 { Bound::Excluded(number) } else { Bound::Included(number) };
            let none = Bound::Unbounded;
            let after = model.range((bound, none)).copied();
            assert!(jobs.after(bound).map(StoredJob::number).eq(after));
            let before = model.range((none, bound)).rev().copied();
            assert!(jobs.before(bound).map(StoredJob::number).eq(before));
            if round % 100 == 0 {
                assert!(frozen.0.values().map(number_of).eq(frozen.1.iter().copied()));
                let descending = frozen.1.iter().rev().copied();
                assert!(frozen.0.before(none).map(StoredJob::number).eq(descending));
                frozen = (jobs.clone(), model.clone());
            }
        }
    }
}
