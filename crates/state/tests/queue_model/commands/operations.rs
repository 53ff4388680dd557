//! Operations at random: bounds so small that they are met, and some out of range.

use state::{
    Action, DiscardJobs, JobState, Operation, Patch, RequestId, RetryJobs, SetDeadLetterLimits,
    SetQueue, WorkerId,
};

use super::Generator;

impl Generator {
    /// Mostly new; else one of the last, as it was or altered.
    pub(super) fn operation(&mut self) -> Operation {
        if !self.operations.is_empty() && self.one_in(4) {
            let recent = u32::try_from(self.operations.len().min(8)).unwrap();
            let index = self.operations.len() - 1 - self.below(recent) as usize;
            let mut operation = self.operations[index].clone();
            if self.one_in(4) {
                operation.action = self.action();
            }
            return operation;
        }
        let request_id = RequestId::parse(&format!("operation-{}", self.operations.len())).unwrap();
        let operation = Operation { request_id, action: self.action() };
        self.operations.push(operation.clone());
        operation
    }

    /// Mostly new ones, some of them repeated.
    pub(super) fn operation_on_letters(&mut self) -> Operation {
        let number = self.operations.len() + usize::from(self.one_in(4));
        let request_id = RequestId::parse(&format!("letters-{number}")).unwrap();
        let action = match self.below(6) {
            0..=2 => Action::DiscardJob(self.id()),
            3..=4 => Action::DiscardJobs(DiscardJobs {
                queue: self.queue(),
                limit: [0, 1, 2, 1_000, 1_001][self.below(5) as usize],
            }),
            _ => Action::SetDeadLetterLimits(SetDeadLetterLimits {
                jobs_max: [None, Some(2), Some(100), Some(100), Some(1 << 53)]
                    [self.below(5) as usize],
                bytes_max: [None, Some(40), Some(1 << 20), Some(1 << 20)][self.below(4) as usize],
            }),
        };
        Operation { request_id, action }
    }

    fn action(&mut self) -> Action {
        if self.below(20) < if self.profile.is_crowded { 4 } else { 1 } {
            return Action::PurgeQueue(self.queue());
        }
        match self.below(20) {
            0..=4 | 17.. => Action::RetryJob(self.id()),
            5..=7 => Action::RetryJobs(self.retry_jobs()),
            8..=11 => Action::SetQueue(self.set_queue()),
            12..=13 => Action::PauseQueue { queue: self.queue(), is_paused: self.one_in(4) },
            14..=15 => Action::DeleteQueue(self.queue()),
            16 => Action::DrainWorker {
                worker: WorkerId::parse(&format!("w{}", 1 + self.below(4))).unwrap(),
                is_draining: self.one_in(3),
            },
        }
    }

    /// Mostly few, so that the state can remember them all.
    fn retry_jobs(&mut self) -> RetryJobs {
        use JobState::{Cancelled, Completed, Expired, Failed, Running};
        let states = [Cancelled, Cancelled, Cancelled, Completed, Expired, Failed, Failed, Running];
        RetryJobs {
            queue: self.queue(),
            state: states[self.below(8) as usize],
            limit: [0, 1, 1, 2, 3, 5, 1_000, 1_001][self.below(8) as usize],
        }
    }

    pub(super) fn set_queue(&mut self) -> SetQueue {
        SetQueue {
            queue: self.queue(),
            is_paused: match self.below(8) {
                0 => Some(true),
                1..=3 => Some(false),
                _ => None,
            },
            max_jobs: self.patch(|some| match some.below(25) {
                0 => 0,
                1 => 1 << 53,
                _ => 1 + u64::from(some.below(5)),
            }),
            max_bytes: self.patch(|some| match some.below(25) {
                0 => 0,
                1 => u64::MAX,
                _ => 1 + u64::from(some.below(100)),
            }),
            default_lease_ms: self.patch(|some| match some.below(25) {
                0 => 99,
                1 => 43_200_001,
                _ => 100 + u64::from(some.below(300)),
            }),
            max_attempts: self.patch(|some| match some.below(25) {
                0 => 0,
                1 => 1_001,
                _ => 1 + some.below(3),
            }),
            max_leased: self.patch(|some| match some.below(25) {
                0 => 0,
                1 => 1 << 53,
                _ => 1 + u64::from(some.below(3)),
            }),
            rate_per_second: self.patch(|some| match some.below(25) {
                0 => 0,
                1 => 1_000_001,
                _ => 1 + some.below(5),
            }),
        }
    }

    fn patch<T>(&mut self, set: impl FnOnce(&mut Self) -> T) -> Patch<T> {
        match self.below(12) {
            0..=1 => Patch::Set(set(self)),
            2..=5 => Patch::Clear,
            _ => Patch::Keep,
        }
    }
}
