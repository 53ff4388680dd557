//! Groups: at most one of a group's jobs is leased, and they are leased in the order of their adds.

use std::collections::{BTreeMap, BTreeSet};

use super::states::PossibleJobStates;

/// The revisions between which a job was added: after the first, and by the second. They are adjacent if it is known
/// exactly.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct AddRevisionRange {
    pub(super) after: u64,
    pub(super) by: u64,
}

/// The members of one group.
#[derive(Debug, Default)]
pub(super) struct Group {
    /// When each was added.
    members: BTreeMap<u32, AddRevisionRange>,
    /// The jobs that may block later ones, by the revision after which they were added.
    in_the_way: BTreeSet<(u64, u32)>,
    /// The jobs that are certainly unfinished, by the revision by which they had been added.
    unfinished: BTreeSet<(u64, u32)>,
    perhaps_leased: BTreeSet<u32>,
    leased: BTreeSet<u32>,
}

impl Group {
    /// A member may now be one of these. What a purge cancelled is cleared some time later, and until then
    /// it holds back the others.
    pub(super) fn set(
        &mut self,
        job: u32,
        added: AddRevisionRange,
        states: PossibleJobStates,
        is_purged: bool,
    ) {
        self.members.insert(job, added);
        let is_in_the_way = states.may_be(PossibleJobStates::UNFINISHED)
            || is_purged && states.may_be(PossibleJobStates::CANCELLED);
        place(&mut self.in_the_way, (added.after, job), is_in_the_way);
        place(&mut self.unfinished, (added.by, job), states.is(PossibleJobStates::UNFINISHED));
        place(&mut self.perhaps_leased, job, states.may_be(PossibleJobStates::LEASED));
        place(&mut self.leased, job, states.is(PossibleJobStates::LEASED));
    }

    /// The job that may be leased next, if that is certain.
    pub(super) fn head(&self) -> Option<u32> {
        let mut in_the_way = self.in_the_way.iter();
        let (_, head) = *in_the_way.next()?;
        let is_first = in_the_way.next().is_none_or(|(after, _)| self.members[&head].by <= *after);
        (is_first && self.perhaps_leased.is_empty()).then_some(head)
    }

    /// Another that is certainly leased.
    pub(super) fn leased_beside(&self, job: u32) -> Option<u32> {
        self.leased.iter().copied().find(|other| *other != job)
    }

    /// Another that is certainly unfinished and was certainly added before.
    pub(super) fn unfinished_before(&self, job: u32) -> Option<u32> {
        let after = self.members.get(&job)?.after;
        let (by, first) = *self.unfinished.first()?;
        (by <= after && first != job).then_some(first)
    }
}

fn place<T: Ord>(set: &mut BTreeSet<T>, item: T, is_in: bool) {
    if is_in {
        set.insert(item);
    } else {
        set.remove(&item);
    }
}
