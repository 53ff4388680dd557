//! Work on all rows of a child set: one step for each row that is left, and one for the end.

use state::{CommandReply, Dependencies, JobState, SetId, StepName};

use super::{Model, Rule, children::Set};

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Sweep {
    Cancel,
    Retry,
    Drop,
    Evict,
}

impl Set {
    pub(super) fn is_cancelling(&self) -> bool {
        self.has_sweep(Sweep::Cancel) || self.has_sweep(Sweep::Drop) && self.counts().unfinished > 0
    }
}

impl Model {
    pub(super) fn cancel_set(&mut self, set: usize, what: &'static str) {
        if self.sets[set].may_have_work() {
            self.encounter(what);
            self.encounter_if(self.sets[set].has_sweep(Sweep::Retry), "cancellation ends a retry");
            self.sets[set].sweep = Some((Sweep::Cancel, 0));
        }
    }

    pub(super) fn cancel_sets(&mut self, at: usize, what: &'static str) {
        for set in self.sets_at(at) {
            self.cancel_set(set, what);
        }
    }

    pub(super) fn drop_sets(
        &mut self,
        at: usize,
        what: &'static str,
        is_dropped: impl Fn(&StepName) -> bool,
    ) {
        for set in self.sets_at(at) {
            if is_dropped(&self.sets[set].name) {
                self.encounter(what);
                self.sets[set].sweep = Some((Sweep::Drop, 0));
            }
        }
    }

    pub(super) fn evict_rows(&mut self, id: SetId) -> CommandReply {
        let set = self.sets.iter_mut().find(|set| set.id == id && set.sweep.is_none());
        let Some(set) = set else { return CommandReply::Evicted(0) };
        set.sweep = Some((Sweep::Evict, 0));
        self.rev += 1;
        CommandReply::Evicted(1)
    }

    /// One step of the oldest parent's newest set with a sweep that cancels jobs, or with any sweep.
    pub(super) fn sweep_one_row(&mut self, only_cancels: bool) -> bool {
        let sweeps =
            |set: &Set| if only_cancels { set.is_cancelling() } else { set.sweep.is_some() };
        let sets = (0..self.sets.len()).rev().filter(|set| sweeps(&self.sets[*set]));
        let Some(set) = sets.min_by_key(|set| self.sets[*set].id.parent) else { return false };
        let (sweep, from) = self.sets[set].sweep.unwrap();
        let mut rows = self.sets[set].rows.iter().enumerate().skip(from);
        match rows.find_map(|(index, row)| Some((index, row.child?))) {
            Some((index, child)) => {
                self.sets[set].sweep = Some((sweep, index + 1));
                self.sweep_child(sweep, self.numbered(child));
                let row = &mut self.sets[set].rows[index];
                if sweep == Sweep::Drop {
                    row.child = None;
                } else if sweep == Sweep::Evict && row.view.state == Some(JobState::Completed) {
                    (row.child, row.view.job, row.view.result) = (None, None, None);
                    (row.view.is_omitted, row.view.is_text) = (true, false);
                    self.encounter("row evicted");
                }
            }
            None if sweep == Sweep::Drop => drop(self.sets.remove(set)),
            None => {
                self.sets[set].sweep = None;
                if !self.ignores(Rule::SweepsEndWaits) {
                    self.settle_set(set);
                }
            }
        }
        true
    }

    /// `at` is `None` if the child has been removed.
    fn sweep_child(&mut self, sweep: Sweep, at: Option<usize>) {
        let Some(at) = at else {
            return self.encounter_if(sweep == Sweep::Retry, "retry meets a removed child");
        };
        let job = &self.jobs[at];
        match (sweep, job.phase) {
            (Sweep::Evict, _) | (_, JobState::Completed) => {}
            (Sweep::Cancel | Sweep::Drop, _) if job.purge.is_some() => {
                self.encounter("cancellation meets a purged child");
                self.clear(at);
            }
            (Sweep::Cancel | Sweep::Drop, state) if !state.is_terminal() => {
                self.encounter_all(&[
                    (job.is_leased(), "cancellation ends a child's lease"),
                    (sweep == Sweep::Drop, "dropped set cancels a child"),
                    (!self.sets_at(at).is_empty(), "cancellation reaches a nested parent"),
                ]);
                self.cancel_job(at);
            }
            (Sweep::Cancel, JobState::Failed) if !self.ignores(Rule::CancelsPassFailedChildren) => {
                self.cancel_sets(at, "cancellation passes a failed child");
            }
            (Sweep::Retry, state) if state.is_terminal() => {
                let can_run = !job.is_unsaved && self.existing(&job.new.queue).is_ok();
                let is_nested = !self.sets_at(at).is_empty();
                self.encounter_all(&[
                    (can_run, "retry reaches a child"),
                    (can_run && is_nested, "retry reaches a nested parent"),
                    (
                        can_run && self.check_headroom(&job.new.queue, 1, 0).is_err(),
                        "retry overfills a queue",
                    ),
                    (job.is_unsaved, "retry skips a child with unsaved outcomes"),
                ]);
                if can_run {
                    self.put_back(at, Dependencies::Await);
                }
            }
            _ => {}
        }
    }
}
