//! Under `replace` the newest payload wins, as version 7 of the log has it.

use state::{JobState, NewJob};

use super::{Model, Rule};

impl Model {
    /// Supersedes the newest 8 started and 8 unstarted jobs of a key. Returns the end of their protected delays.
    pub(super) fn supersede(&mut self, new: &NewJob, except: Option<usize>) -> Option<u64> {
        if !self.follows(Rule::ReplaceSupersedes) {
            return None;
        }
        let most = if self.follows(Rule::SupersedingIsBounded) { 8 } else { usize::MAX };
        let (started, unstarted): (Vec<_>, Vec<_>) =
            self.holders_of_key(new).into_iter().rev().partition(|at| self.has_started(*at));
        let mut older: Vec<usize> = [started, unstarted]
            .into_iter()
            .flat_map(|values| values.into_iter().take(most))
            .collect();
        older.sort_unstable();
        let not_before = older.iter().filter_map(|at| self.jobs[*at].not_before).max();
        for at in older.into_iter().filter(|at| Some(*at) != except) {
            if self.has_progress(at) && self.follows(Rule::SavedJobsOutliveReplace) {
                self.encounter("job with saved values outlives a replace");
                continue;
            }
            self.jobs[at].marks.is_superseded = true;
            if self.jobs[at].is_leased() {
                continue;
            }
            if self.ends_as_superseded(at) {
                self.encounter("superseded while it waits");
                self.finish(at, JobState::Cancelled);
            } else {
                self.encounter("superseded job stays for its dependents");
            }
        }
        not_before.filter(|end| *end > self.promised())
    }

    pub(super) fn ends_as_superseded(&self, at: usize) -> bool {
        let job = &self.jobs[at];
        job.marks.is_superseded
            && !(self.follows(Rule::AwaitedJobsOutliveReplace) && self.is_awaited(&job.new.id))
    }

    /// An attempt has ended with this delay. If it paused its share, the delay holds for the key's newer payloads, too.
    pub(super) fn protect_delay(&mut self, at: usize, ms: u64) {
        let (job, end) = (&self.jobs[at], self.promised() + ms);
        let has_key = job.new.tags.contains_key("unique") && job.new.depends_on.is_empty();
        let attempt = job.attempts.last().unwrap();
        if ms == 0 || !has_key || !attempt.has_paused_share || attempt.ended_by_wait.is_some() {
            return;
        }
        let heir = if job.marks.is_superseded && self.follows(Rule::DelaysAreInherited) {
            self.holders_of_key(&job.new).into_iter().max_by_key(|at| !self.has_started(*at))
        } else {
            Some(at)
        };
        let Some(heir) = heir else { return };
        self.jobs[heir].not_before = self.jobs[heir].not_before.max(Some(end));
        if !self.jobs[heir].is_leased() && self.due_at(heir).is_some_and(|due| due < end) {
            self.encounter("delay inherited from a superseded job");
            self.schedule(heir, ms);
            self.extend_age(heir);
        }
    }
}
