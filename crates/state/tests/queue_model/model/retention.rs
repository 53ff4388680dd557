//! The retention as a setting, as version 8 of the log has it. `buried_from` and `kept_until` go by the default retention.

use state::{CallEffect, CommandReply, JobState, Rejection, SetRetention};

use super::{Job, Model, Rule, invalid};

impl Model {
    pub(super) fn set_retention(&mut self, set: SetRetention) -> Result<CommandReply, Rejection> {
        let least = self.limits.retention_ms.div_ceil(12);
        if set.retention_ms < least || set.retention_ms > 7_776_000_000 {
            return Err(invalid(0, "retention_ms", &format!("must be {least} to 7776000000")));
        }
        self.rev += u64::from(set.shortens_ids || set.retention_ms != self.retention);
        self.are_ids_shortened &= set.retention_ms == self.retention
            && self.graves.iter().any(|grave| grave.cutoff.is_some());
        if set.retention_ms > self.retention {
            self.graves.iter_mut().for_each(|grave| grave.cutoff = None);
        }
        self.former_retentions.push((self.clock, self.retention));
        self.retention = set.retention_ms;
        if set.shortens_ids
            && !self.are_ids_shortened
            && self.follows(Rule::IdsAreShortenedOnRequest)
        {
            self.are_ids_shortened = true;
            self.former_retentions.clear();
            let cutoff = self.clock + self.retention + self.tombstone_after(self.retention);
            self.graves.iter_mut().for_each(|grave| grave.cutoff = Some(cutoff));
        }
        Ok(CommandReply::RetentionSet(CallEffect::First))
    }

    pub(super) fn tombstone_after(&self, retention: u64) -> u64 {
        retention.min(self.limits.retention_ms).max(self.limits.tombstone_floor_ms)
    }

    pub(super) fn retention_of(&self, job: &Job) -> u64 {
        let keeps_default =
            job.phase == JobState::Failed && !self.ignores(Rule::FailedJobsKeepPeriods);
        if keeps_default { self.limits.retention_ms } else { self.retention }
    }

    pub(super) fn retained_until(&self, job: &Job) -> u64 {
        job.buried_from - self.limits.retention_ms + self.retention_of(job)
    }

    pub(super) fn id_kept_until(&self, job: &Job) -> u64 {
        let ended = job.buried_from - self.limits.retention_ms;
        let since_its_end =
            |entry: &&(u64, u64)| entry.0 >= ended && self.follows(Rule::IdsKeepDeadlines);
        let former = self.former_retentions.iter().filter(since_its_end).map(|entry| entry.1);
        let longest = former.chain([self.retention, self.retention_of(job)]).max().unwrap();
        ended + longest + self.tombstone_after(longest)
    }

    pub(super) fn next_result_due(&self) -> Option<u64> {
        Some(self.next_result_gone()?.0 - self.limits.retention_ms + self.retention)
    }

    pub(super) fn due_grave(&self) -> Option<usize> {
        let candidates = if self.follows_8(Rule::IdsLeaveByDeadline) { usize::MAX } else { 1 };
        let (until, at) =
            self.graves.iter().map(|tombstone| tombstone.until).zip(0..candidates).min()?;
        let is_cut_off = self.graves[0].cutoff.is_some_and(|cutoff| cutoff <= self.clock);
        if until <= self.clock { Some(at) } else { is_cut_off.then_some(0) }
    }
}
