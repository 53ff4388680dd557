//! Adds a job to a queue that must exist, unless an add with the same key came shortly before (guarantees, S30).

use std::collections::BTreeSet;

use crate::{
    AddToExistingQueue, AddedJob, CallEffect, Change, CommandReply, JobId, MergedAdd, MergedId,
    Rejection, State, state::FoundJobOrTombstone,
};

impl AddToExistingQueue {
    fn remembered_as(&self) -> Option<MergedId> {
        self.key.map(|key| MergedId::Key(self.job.queue.clone(), key))
    }
}

impl State {
    pub(crate) fn add_to(
        &mut self,
        add: AddToExistingQueue,
        changes: &mut Vec<Change>,
    ) -> Result<CommandReply, Rejection> {
        self.check_reach(0, &add.job)?;
        if let Some(reply) = self.added_with_key(&add) {
            return Ok(reply);
        }
        self.existing(&add.job.queue)?;
        let key = add.remembered_as();
        let conditions = if add.conditions.is_empty() { Vec::new() } else { vec![add.conditions] };
        let checked = self.check(vec![add.job], conditions, &[])?.local();
        let mut added = self.add_checked(checked, &[], &BTreeSet::new(), changes)?;
        let added = added.pop().expect("one answer a job");
        let reply = self.added_to(&added.id, added.once);
        if let (Some(key), CommandReply::AddedTo { number: Some(number), .. }) = (key, &reply) {
            let merged = MergedAdd {
                content_hash: 0,
                answer: AddedJob { once: CallEffect::Duplicate, ..added },
                number: *number,
                until: self.clock.after(self.limits.memory_ms),
            };
            self.remember_merged(key, merged);
        }
        Ok(reply)
    }

    /// The reply to an add whose key the state remembers, whatever its job is.
    pub(crate) fn added_with_key(&self, add: &AddToExistingQueue) -> Option<CommandReply> {
        let MergedAdd { answer, number, .. } = self.merged.get(&add.remembered_as()?)?;
        Some(CommandReply::AddedTo {
            job: answer.id.clone(),
            number: Some(*number),
            once: CallEffect::Duplicate,
        })
    }

    pub(crate) fn added_to(&self, id: &JobId, once: CallEffect) -> CommandReply {
        let number = match self.find_or_moved(id) {
            Some(FoundJobOrTombstone::Job(job)) => Some(job.number),
            _ => None,
        };
        CommandReply::AddedTo { job: id.clone(), number, once }
    }
}
