//! Prints a worker's events to stderr.

use std::{
    thread,
    time::{Duration, Instant},
};

use quorate_client::Lost;
use tokio::sync::{mpsc, oneshot};

use crate::{
    cli::{
        input,
        output::report::{for_people, print_stderr},
    },
    worker::{JobHandler, Observer, WorkerEvent},
};

/// How many messages may wait to be written to stderr. Further messages are lost.
const QUEUED_MAX: usize = 1000;
/// When to repeat the same message. In an outage, each attempt fails like the previous one.
const REPEAT_AFTER: Duration = Duration::from_secs(30);

/// Reports a worker's events on stderr, because stdout belongs to the commands. A separate thread writes, so
/// that a slow reader never delays a heartbeat.
#[derive(Debug, Clone)]
pub(super) struct EventPrinter {
    queued: mpsc::Sender<String>,
    /// Whether the worker posts its jobs, and runs no commands.
    is_posting: bool,
}

impl EventPrinter {
    /// Starts the thread. The receiver is notified when all messages are written, after the last clone is
    /// dropped.
    pub(super) fn start(handler: &JobHandler) -> (Self, oneshot::Receiver<()>) {
        let (printer, mut queued) = mpsc::channel::<String>(QUEUED_MAX);
        let (flushed, is_flushed) = oneshot::channel();
        thread::spawn(move || {
            let mut last: Option<(String, Instant)> = None;
            while let Some(message) = queued.blocking_recv() {
                let is_same = |(printed, at): &(String, Instant)| {
                    *printed == message && at.elapsed() < REPEAT_AFTER
                };
                if !last.as_ref().is_some_and(is_same) {
                    print_stderr(&message);
                    last = Some((message, Instant::now()));
                }
            }
            drop(flushed);
        });
        (Self { queued: printer, is_posting: matches!(handler, JobHandler::Post(_)) }, is_flushed)
    }

    /// A function that queues a client's warnings. It doesn't keep the thread from ending.
    pub(super) fn warner(&self) -> impl Fn(&str) + Send + Sync + use<> {
        let queued = self.queued.downgrade();
        move |warning| {
            drop(queued.upgrade().map(|sender| sender.try_send(format!("warning: {warning}\n"))));
        }
    }

    /// Queues a message, unless too many are waiting.
    pub(super) fn print(&self, message: String) {
        drop(self.queued.try_send(message));
    }
}

impl Observer for EventPrinter {
    fn observe(&self, event: &WorkerEvent) {
        self.print(match event {
            WorkerEvent::Started { work } => {
                let (id, attempt) = (&work.work_id, crate::cli::output::report::attempt_of(work.attempt, work.max_attempts));
                format!("job {id} started (queue {}, attempt {attempt})\n", work.queue)
            }
            WorkerEvent::Settled { work, how, detail } => match detail {
                Some(detail) => format!("job {} {how}: {detail}\n", work.work_id),
                None => format!("job {} {how}\n", work.work_id),
            },
            WorkerEvent::NotSettledYet { work, how, error } => {
                let id = &work.work_id;
                format!("job {id} has {how}, but no server has accepted that yet: {error}; trying again\n")
            }
            WorkerEvent::GivenUp { work, how: "released" } => {
                format!("job {} was not released in time\n", work.work_id)
            }
            WorkerEvent::GivenUp { work, how } => {
                format!("job {} has {how}, but no server accepted that in time\n", work.work_id)
            }
            WorkerEvent::LocalFailure { why, pause } => {
                let pause = for_people(input::milliseconds(*pause));
                let what = if self.is_posting { "" } else { "this machine cannot run the command: " };
                format!(
                    "{what}{why}. The job is released without using up an attempt; taking no new jobs for {pause}\n"
                )
            }
            WorkerEvent::CircuitBreaker { is_open: true } => {
                "the circuit breaker is open: the receiver keeps failing, so requests are throttled until it accepts a job\n".to_owned()
            }
            WorkerEvent::CircuitBreaker { is_open: false } => {
                "the circuit breaker is closed: requests are no longer throttled\n".to_owned()
            }
            WorkerEvent::NotSettled { work, how, error } => {
                format!("job {} could not be {how}: {error}\n", work.work_id)
            }
            WorkerEvent::Stopped { work, reason } => format!("warning: job {}: {reason}\n", work.work_id),
            WorkerEvent::LeaseLost { work, why } => {
                let why = match why {
                    Lost::Cancelled => "was cancelled",
                    Lost::Taken => "lost its lease",
                    Lost::Expired => "could not extend its lease (time limit reached, or no server responded)",
                };
                let what = if self.is_posting { "request was dropped" } else { "command was stopped" };
                format!("job {} {why}; its {what}\n", work.work_id)
            }
            WorkerEvent::NoResponse { error } => {
                format!("{}; trying again\n", error.to_string().trim_end_matches('.'))
            }
            WorkerEvent::DeclaredDead { session } => {
                format!("the servers considered this worker dead; continuing with session {session}\n")
            }
            WorkerEvent::Drained { is_drained: true } => {
                "drained: taking no new jobs until `queue undrain`\n".to_owned()
            }
            WorkerEvent::Drained { is_drained: false } => "taking new jobs again\n".to_owned(),
        });
    }
}
