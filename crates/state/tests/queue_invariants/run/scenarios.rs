//! Plays the steps that only scenarios have.

use state::*;

use super::Run;
use crate::{
    calls::{self, AddCall},
    expectations::{Fact, Invariant},
    history::{JobOption, Queue},
};

impl Run {
    pub(super) fn pause_all(&mut self, is_paused: bool) {
        for queue in Queue::ALL {
            if self.state.queue(&queue.name()).is_none() {
                let create = calls::create_for_pause(&self.state, queue);
                assert!(self.operate(create));
            }
            assert!(self.operate(Action::PauseQueue { queue: queue.name(), is_paused }));
            let whole = &mut self.users.queues[queue as usize].whole;
            if is_paused {
                whole.paused_until = u64::MAX;
            } else {
                whole.resume_queue();
            }
        }
    }

    /// Reads whether each queue is private.
    pub(super) fn read_queues(&mut self) {
        for queue in Queue::ALL {
            let is_private = self.state.queue(&queue.name()).unwrap().placement.is_private;
            let holds = self.users.queues[queue as usize].is_private == Some(is_private);
            self.users.require(Invariant::FirstUseDecidesPrivacy, holds, || {
                format!("queue {queue:?} has private = {is_private}")
            });
        }
    }

    pub(super) fn unblock(&mut self) {
        let filter = Filter {
            states: vec![JobState::Blocked],
            only_retried_if_blocked: true,
            ..Filter::default()
        };
        let (jobs, next) = self.state.numbers(&filter, None, 100);
        assert!(self.operate(Action::Bulk(Box::new(BulkCommand {
            filter_text: "unblock".into(),
            jobs,
            states: filter.states,
            action: BulkAction::RetryIgnoringDependencies,
            by: None,
            next,
        }))));
        for position in 0..self.users.jobs.len() {
            let job = &self.users.jobs[position];
            // With `on_dependency_failure: run`, a retried job waits like a new one.
            let needs_success = job.add.job.on_dependency_failure == OnDependencyFailure::Fail;
            if job.state == JobState::Blocked && job.is(Fact::Retried) && needs_success {
                let holds = self.state.outline(&job.add.job.id).unwrap().state != JobState::Blocked;
                self.users.require_of(position, Invariant::FiltersUnblock, holds, "stays blocked");
                if holds {
                    self.users.on_retry(position, true);
                }
            }
        }
    }

    pub(super) fn add_crossed(&mut self) {
        let [mut waiter, dependency] = [Queue::A, Queue::B].map(|queue| {
            self.adds += 1;
            AddCall::new(self.adds, queue, &[JobOption::Group, JobOption::ByToken], &[])
        });
        waiter.job.depends_on.push(dependency.job.id.clone());
        let add = Command::Add(Add { jobs: vec![waiter.job.clone(), dependency.job.clone()] });
        assert!(self.call(vec![calls::by_token(add)], vec![]).is_some());
        // Jobs are read in this order, and the end of a dependency must be known before that of its dependent.
        for add in [dependency, waiter] {
            self.users.on_add(&add, &add.job.id);
        }
    }
}
