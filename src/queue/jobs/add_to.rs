//! Adds a job to a queue that must exist, unless an add with the same key came shortly before (guarantees, S30).

use std::collections::BTreeSet;

use crate::{
    AddTo, Added, Answer, Change, JobId, MergedAdd, MergedId, Once, Rejection, State, state::Kept,
};

impl AddTo {
    fn remembered_as(&self) -> Option<MergedId> {
        self.key.map(|key| MergedId::Key(self.job.queue.clone(), key))
    }
}

impl State {
    pub(crate) fn add_to(
        &mut self,
        add: AddTo,
        changes: &mut Vec<Change>,
    ) -> Result<Answer, Rejection> {
        self.check_reach(0, &add.job)?;
        if let Some(answer) = self.added_with_key(&add) {
            return Ok(answer);
        }
        self.existing(&add.job.queue)?;
        let key = add.remembered_as();
        let conditions = if add.conditions.is_empty() { Vec::new() } else { vec![add.conditions] };
        let checked = self.check(vec![add.job], conditions, &[])?.local();
        let mut added = self.add_checked(checked, &[], &BTreeSet::new(), changes)?;
        let added = added.pop().expect("one answer a job");
        let answer = self.added_to(&added.id, added.once);
        if let (Some(key), Answer::AddedTo { number: Some(number), .. }) = (key, &answer) {
            let merged = MergedAdd {
                content_hash: 0,
                answer: Added { once: Once::Duplicate, ..added },
                number: *number,
                until: self.clock.after(self.limits.memory_ms),
            };
            self.remember_merged(key, merged);
        }
        Ok(answer)
    }

    /// The reply to an add whose key the state remembers, whatever its job is.
    pub(crate) fn added_with_key(&self, add: &AddTo) -> Option<Answer> {
        let MergedAdd { answer, number, .. } = self.merged.get(&add.remembered_as()?)?;
        Some(Answer::AddedTo {
            job: answer.id.clone(),
            number: Some(*number),
            once: Once::Duplicate,
        })
    }

    pub(crate) fn added_to(&self, id: &JobId, once: Once) -> Answer {
        let number = match self.find(id) {
            Some(Kept::Job(job)) => Some(job.number),
            _ => None,
        };
        Answer::AddedTo { job: id.clone(), number, once }
    }
}
