//! Adds a job to a queue that must exist, unless an add with the same key came shortly before (guarantees, S30).

use crate::{
    AddToExistingQueue, AddedJob, CallEffect, CommandReply, JobId, MergedAdd, MergedId, Rejection,
    State, jobs::enqueue::AddJobs, state::FoundJobOrTombstone,
};

impl AddToExistingQueue {
    fn remembered_as(&self) -> Option<MergedId> {
        self.key.map(|key| MergedId::Key(self.job.queue.clone(), key))
    }
}

impl State {
    pub(crate) fn add_to_existing_queue(
        &mut self,
        add: AddToExistingQueue,
    ) -> Result<CommandReply, Rejection> {
        self.check_job_restriction(0, &add.job)?;
        if let Some(reply) = self.reply_for_add_key(&add) {
            return Ok(reply);
        }
        self.existing_queue(&add.job.queue)?;
        let key = add.remembered_as();
        let conditions = if add.conditions.is_empty() { Vec::new() } else { vec![add.conditions] };
        let validated = self
            .validate_jobs(AddJobs { conditions, ..AddJobs::plain(vec![add.job]) })?
            .into_local();
        let mut added = self.add_validated(validated)?;
        let added = added.pop().expect("one reply per job");
        let reply = self.added_to_reply(&added.id, added.effect);
        if let (Some(key), CommandReply::AddedTo { number: Some(number), .. }) = (key, &reply) {
            let merged = MergedAdd {
                content_hash: 0,
                reply: AddedJob { effect: CallEffect::Duplicate, ..added },
                number: *number,
                until: self.clock.after(self.limits.operation_retention_ms),
            };
            self.remember_merged(key, merged);
        }
        Ok(reply)
    }

    /// The reply to an add whose key the state remembers, whatever its job is.
    pub(crate) fn reply_for_add_key(&self, add: &AddToExistingQueue) -> Option<CommandReply> {
        let MergedAdd { reply, number, .. } = self.merged_adds.get(&add.remembered_as()?)?;
        Some(CommandReply::AddedTo {
            job: reply.id.clone(),
            number: Some(*number),
            effect: CallEffect::Duplicate,
        })
    }

    pub(crate) fn added_to_reply(&self, id: &JobId, effect: CallEffect) -> CommandReply {
        let number = match self.find_or_moved(id) {
            Some(FoundJobOrTombstone::Job(job)) => Some(job.number),
            _ => None,
        };
        CommandReply::AddedTo { job: id.clone(), number, effect }
    }
}
