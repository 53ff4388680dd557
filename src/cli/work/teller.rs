//! Prints a worker's events to stderr.

use std::{
    thread,
    time::{Duration, Instant},
};

use tokio::sync::{mpsc, oneshot};

use crate::{
    cli::{
        input,
        output::report::{complain, for_people},
    },
    client::Lost,
    worker::{Happening, JobHandler, Observer},
};

/// How many messages may wait to be written to stderr. Further messages are lost.
const UNTOLD_MAX: usize = 1000;
/// When to repeat the same message. In an outage, each attempt fails like the previous one.
const SAID_AGAIN_AFTER: Duration = Duration::from_secs(30);

/// Reports a worker's events on stderr, because stdout belongs to the commands. A separate thread writes, so
/// that a slow reader never delays a heartbeat.
#[derive(Debug, Clone)]
pub(super) struct Teller {
    untold: mpsc::Sender<String>,
    /// Whether the worker posts its jobs, and runs no commands.
    is_posting: bool,
}

impl Teller {
    /// Starts the thread. The receiver is notified when all messages are written, after the last clone is
    /// dropped.
    pub(super) fn start(handler: &JobHandler) -> (Self, oneshot::Receiver<()>) {
        let (teller, mut untold) = mpsc::channel::<String>(UNTOLD_MAX);
        let (told, is_told) = oneshot::channel();
        thread::spawn(move || {
            let mut last: Option<(String, Instant)> = None;
            while let Some(message) = untold.blocking_recv() {
                let is_same = |(said, at): &(String, Instant)| {
                    *said == message && at.elapsed() < SAID_AGAIN_AFTER
                };
                if !last.as_ref().is_some_and(is_same) {
                    complain(&message);
                    last = Some((message, Instant::now()));
                }
            }
            drop(told);
        });
        (Self { untold: teller, is_posting: matches!(handler, JobHandler::Post(_)) }, is_told)
    }

    /// A function that queues a client's warnings. It doesn't keep the thread from ending.
    pub(super) fn warner(&self) -> impl Fn(&str) + Send + Sync + use<> {
        let untold = self.untold.downgrade();
        move |warning| drop(untold.upgrade().map(|it| it.try_send(format!("warning: {warning}\n"))))
    }

    /// Queues a message, unless too many are waiting.
    pub(super) fn tell(&self, message: String) {
        drop(self.untold.try_send(message));
    }
}

impl Observer for Teller {
    fn observe(&self, happening: &Happening) {
        self.tell(match happening {
            Happening::Started { work } => {
                let (id, attempt) = (&work.work_id, crate::cli::output::report::attempt_of(work.attempt, work.max_attempts));
                format!("job {id} started (queue {}, attempt {attempt})\n", work.queue)
            }
            Happening::Settled { work, how, detail } => match detail {
                Some(detail) => format!("job {} {how}: {detail}\n", work.work_id),
                None => format!("job {} {how}\n", work.work_id),
            },
            Happening::NotSettledYet { work, how, error } => {
                let id = &work.work_id;
                format!("job {id} has {how}, but no server has accepted that yet: {error}; trying again\n")
            }
            Happening::GivenUp { work, how: "released" } => {
                format!("job {} was not given back in time\n", work.work_id)
            }
            Happening::GivenUp { work, how } => {
                format!("job {} has {how}, but no server accepted that in time\n", work.work_id)
            }
            Happening::Hindered { why, pause } => {
                let pause = for_people(input::milliseconds(*pause));
                let what = if self.is_posting { "" } else { "this machine cannot run the command: " };
                format!(
                    "{what}{why}. The job is given back without using up an attempt; taking no new jobs for {pause}\n"
                )
            }
            Happening::NotSettled { work, how, error } => {
                format!("job {} could not be {how}: {error}\n", work.work_id)
            }
            Happening::Ended { work, why } => {
                let why = match why {
                    Lost::Cancelled => "was cancelled",
                    Lost::Taken => "lost its lease",
                    Lost::Expired => "could not extend its lease",
                };
                let what = if self.is_posting { "request was dropped" } else { "command was stopped" };
                format!("job {} {why}; its {what}\n", work.work_id)
            }
            Happening::Unanswered { error } => format!("{error}; trying again\n"),
            Happening::Missed { session } => {
                format!("the servers considered this worker dead; continuing with session {session}\n")
            }
            Happening::Drained { is_drained: true } => {
                "drained: taking no new jobs until `queue undrain`\n".to_owned()
            }
            Happening::Drained { is_drained: false } => "taking new jobs again\n".to_owned(),
        });
    }
}
