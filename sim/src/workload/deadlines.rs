//! Checks that nothing starts or expires early by the simulation's true time, which no host knows (S9, S21, S23 and S29).
//!
//! No worker claims the jobs of this client. The id of each job ends with the true time before which it must not change its
//! state, so the client of any host can judge it, also after a restart. Schedules and access tokens follow the wall clock of
//! the entries, so that must not be ahead either.

use quorate::node::Consistency;
use rand::RngExt;
use state::{
    Action, Add, Command, ConfigureQueue, Delay, Filter, JobId, JobState, NewJob, Patch, QueueName,
    SetQueue, SetRetryPolicy, State, WallMs,
};

use super::{Client, HOLD, name, new_job};
use crate::{
    clock::{WALL_ERROR_MS_MAX, true_wall_ms},
    conditions::DEADLINES_PASSED,
};

const DELAYED: &str = "deadline-delay";
const TIMED: &str = "deadline-run-at";
const EXPIRING: &str = "deadline-expires-in";
const AGED: &str = "deadline-max-age";
/// Each queue, and the state of its jobs after their deadline.
const QUEUES: [(&str, JobState); 4] = [
    (DELAYED, JobState::Pending),
    (TIMED, JobState::Pending),
    (EXPIRING, JobState::Expired),
    (AGED, JobState::Expired),
];

/// The maximum age in [`AGED`], and the longest wait in the other queues, ms.
const WAIT_MS_MAX: u64 = 20_000;
/// How early a deadline may pass, ms: the second by which clocks may differ, the error of a right clock, and its drift.
const TOLERANCE_MS: u64 = 1_000 + WALL_ERROR_MS_MAX + 100;
/// More jobs than a run adds to one queue.
const JOBS_MAX: usize = 1_000;

/// Whether this is one of the queues.
pub(super) fn has_queue(queue: &QueueName) -> bool {
    QUEUES.iter().any(|(own, _)| *own == queue.as_str())
}

impl Client {
    /// Adds jobs with deadlines, and checks the state of its own host.
    pub(super) async fn watch_deadlines(mut self) {
        let mut has_seen_one_pass = false;
        while self.pause(50, 250).await {
            has_seen_one_pass |= self.check_deadlines().await;
            if self.rng.random_range(0..10) == 0 {
                self.add_with_deadline().await;
            }
        }
        if has_seen_one_pass {
            self.recorder.count(DEADLINES_PASSED);
        }
    }

    async fn add_with_deadline(&mut self) {
        let (queue, _) = QUEUES[self.rng.random_range(0..QUEUES.len())];
        let mut wait_ms = self.rng.random_range(TOLERANCE_MS..WAIT_MS_MAX);
        if queue == AGED {
            wait_ms = WAIT_MS_MAX;
            self.set_max_age().await;
        }

        let due_ms = true_wall_ms() + wait_ms;
        let id = name(&format!("{}.{due_ms}", self.fresh_name()), JobId::parse);
        let plain = new_job(queue, id);
        let job = match queue {
            DELAYED => NewJob { delay: Delay::For(wait_ms), ..plain },
            TIMED => NewJob { delay: Delay::Until(WallMs(due_ms)), ..plain },
            EXPIRING => NewJob { expires_in_ms: Some(wait_ms), ..plain },
            _ => plain,
        };
        _ = self.answer(Command::Add(Add { jobs: vec![job] })).await;
    }

    async fn set_max_age(&mut self) {
        let configure = ConfigureQueue {
            retries: SetRetryPolicy {
                max_age_ms: Patch::Set(WAIT_MS_MAX),
                ..SetRetryPolicy::default()
            },
            ..SetQueue::unchanged(name(AGED, QueueName::parse)).into()
        };
        let command = self.operation(Action::ConfigureQueue(Box::new(configure)));
        _ = self.answer(command).await;
    }

    /// Reports whatever is early. Returns whether any job is past its deadline.
    async fn check_deadlines(&self) -> bool {
        let view = |state: &State| (state.wall(), last_passed_deadline(state));
        let Ok(read) = self.handle.read(Consistency::Stale, HOLD, view).await else { return false };
        let (WallMs(stamp_ms), passed) = read.value;
        let now_ms = true_wall_ms();

        if let Some((due_ms, queue)) = passed
            && due_ms > now_ms + TOLERANCE_MS
        {
            let early_ms = due_ms - now_ms;
            self.recorder.violate(format!("a job of {queue} is due {early_ms} ms early"));
        }
        if stamp_ms > now_ms + TOLERANCE_MS {
            let ahead_ms = stamp_ms - now_ms;
            self.recorder.violate(format!("an entry's wall clock is {ahead_ms} ms ahead"));
        }
        passed.is_some()
    }
}

/// The latest deadline that has passed in this state, and the queue of its job.
fn last_passed_deadline(state: &State) -> Option<(u64, &'static str)> {
    let mut last = None;
    for (queue, passed) in QUEUES {
        let filter = Filter {
            queue: Some(name(queue, QueueName::parse)),
            states: vec![passed],
            ..Filter::default()
        };
        let (numbers, _) = state.numbers(&filter, None, JOBS_MAX);
        let ids = numbers.into_iter().filter_map(|number| state.id_of(number));
        last = last.max(ids.map(|id| (deadline_in(&id), queue)).max());
    }
    last
}

fn deadline_in(id: &JobId) -> u64 {
    let due_ms = id.as_str().rsplit('.').next().and_then(|end| end.parse().ok());
    due_ms.expect("the id ends with the deadline")
}
