//! Adds to a queue that must exist, and their keys.

use std::{collections::BTreeSet, slice};

use state::{AddToExistingQueue, CallEffect, CommandReply, JobId, JobNumber, QueueName, Rejection};

use super::{Model, Rule};

/// The first add with a key.
pub(crate) struct Key {
    of: (QueueName, u128),
    job: JobId,
    number: JobNumber,
    pub(super) until: u64,
}

impl Model {
    pub(super) fn add_to(&mut self, add: &AddToExistingQueue) -> Result<CommandReply, Rejection> {
        self.may_add_within(0, &add.job)?;
        let of = add.key.map(|key| (add.job.queue.clone(), key));
        let is_same = |known: &&Key| {
            Some(&known.of) == of.as_ref()
                || self.ignores(Rule::KeysApart) && Some(known.of.1) == add.key
        };
        if let Some(Key { job, number, .. }) = self.keys.iter().find(is_same) {
            let reply = CommandReply::AddedTo {
                job: job.clone(),
                number: Some(*number),
                effect: CallEffect::Duplicate,
            };
            self.encounter_if(*job != add.job.id, "other job under a known key");
            return Ok(reply);
        }
        if !self.ignores(Rule::DeletedQueuesStayAway) {
            self.existing(&add.job.queue)?;
        }
        self.adds_local_jobs = !self.ignores(Rule::AddedToIsLocal);
        let added = self.add(
            slice::from_ref(&add.job),
            slice::from_ref(&add.conditions),
            &[],
            &BTreeSet::new(),
        );
        self.adds_local_jobs = false;
        let CommandReply::Added(mut added) = added? else { panic!("an add adds") };
        let (job, effect) = added.pop().map(|added| (added.id, added.effect)).unwrap();
        let at = self.position_of(&job).filter(|_| self.known_or_moved(&job).is_some());
        let number = at.map(|at| JobNumber(self.jobs[at].number));
        if let Some((of, number)) = of.zip(number) {
            self.keys.push(Key {
                of,
                job: job.clone(),
                number,
                until: self.clock + self.limits.operation_retention_ms,
            });
        }
        Ok(CommandReply::AddedTo { job, number, effect })
    }

    /// Forgets the first key whose time is over, if that is before this one.
    pub(super) fn one_key_gone(&mut self, before: u64) -> bool {
        let due = self.keys.iter().filter(|key| key.until <= self.clock && key.until < before);
        let Some((_, of)) = due.map(|key| (key.until, key.of.clone())).min() else { return false };
        self.keys.retain(|key| key.of != of);
        self.encounter("key forgotten");
        true
    }
}
