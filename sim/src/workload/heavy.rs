//! The heavy client of a host. It sends every kind of command, with texts of all sizes up to their limits. With those of the
//! other hosts it fills the cluster until it is refused, presses on, and purges (`rounds.rs`).
//!
//! Its jobs aren't in the history. It checks its payloads itself, wherever it reads them.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use quorate::node::{Consistency, Handle};
use rand::RngExt;
use state::{
    Action, Add, Command, DiscardJobs, Filter, JobId, JobState, JobView, NewJob, Payload,
    QueueName, State, TAGS_MAX,
};
use tokio::time;
use wire::PAYLOAD_BYTES_MAX;

use self::rounds::{FillStage, ResourceToFill};
use super::{Client, CommandError, HOLD, name, new_job};
use crate::{
    conditions::{ADDS_AFTER_PURGES, LONGEST_PAYLOADS},
    texts::{mark_of, text},
};

mod manage;
mod rounds;
mod work;

pub use rounds::FillRounds;

/// The queues that are filled. Their payloads share files, so a purge of the first leaves files that are partly outdated.
const FILLED: [&str; 2] = ["heavy", "heavy-too"];
/// The queue whose jobs nobody ends: each must be there at the end, with its payload.
const KEPT: &str = "kept";
/// How long only the first of the filled queues is purged.
const FIRST_PURGE: Duration = Duration::from_secs(2);
/// The greatest length of a tag's name and of its value, bytes.
const TAG_BYTES_MAX: usize = 256;

/// Whether this is a queue of the heavy clients.
pub(super) fn has_queue(queue: &QueueName) -> bool {
    queue.as_str() == KEPT || FILLED.contains(&queue.as_str())
}

/// How long the texts of a command are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TextLengthMode {
    /// Of any length, but mostly short.
    Mixed,
    /// From a sixteenth of their limit up to the limit.
    Long,
}

impl Client {
    /// Works while the phase is [`crate::host::RunPhase::Run`].
    pub(super) async fn press(mut self) {
        while self.pause(40, 160).await {
            match self.rounds.advance() {
                (FillStage::Calm, _) => self.do_anything().await,
                (FillStage::Filling(target), _) => self.fill(target).await,
                (FillStage::Full(target), _) => self.press_on(target).await,
                (FillStage::Emptying, lasted) => {
                    let queues = if lasted < FIRST_PURGE { &FILLED[..1] } else { &FILLED };
                    self.free_up_space(queues).await;
                }
            }
        }
    }

    /// Purges until the cluster takes a payload of the greatest length again.
    pub(super) async fn clean_up(&mut self) {
        while !self.free_up_space(&FILLED).await {
            time::sleep(Duration::from_millis(200)).await;
        }
    }

    async fn do_anything(&mut self) {
        match self.rng.random_range(0..24) {
            0..=2 => {
                let jobs =
                    (0..self.rng.random_range(1..4)).map(|_| self.job(TextLengthMode::Mixed));
                let jobs = jobs.collect();
                _ = self.add(jobs).await;
            }
            3..=5 => self.work_on_jobs(TextLengthMode::Mixed).await,
            6 => self.keep_a_job().await,
            7 => self.borrow_kept_jobs().await,
            8 => self.read_payloads().await,
            9 | 10 => self.change(TextLengthMode::Mixed).await,
            11 => self.change_tags(TextLengthMode::Mixed).await,
            12 => self.end_or_retry().await,
            13 => self.schedule(TextLengthMode::Mixed).await,
            14 => self.administer().await,
            15 => self.erase().await,
            _ => {}
        }
    }

    async fn fill(&mut self, target: ResourceToFill) {
        let jobs = match target {
            ResourceToFill::Disk => {
                (0..self.rng.random_range(1..3)).map(|_| self.job(TextLengthMode::Long)).collect()
            }
            ResourceToFill::Memory => (0..16).map(|_| self.tagged_job()).collect(),
        };
        if self.add(jobs).await == Err(CommandError::Full) {
            self.rounds.on_refused();
        }
    }

    async fn press_on(&mut self, target: ResourceToFill) {
        match self.rng.random_range(0..12) {
            0 => self.fill(target).await,
            1..=5 => self.work_on_jobs(TextLengthMode::Long).await,
            6 | 7 => self.change(TextLengthMode::Long).await,
            8 => self.change_tags(TextLengthMode::Long).await,
            9 => self.schedule(TextLengthMode::Long).await,
            10 => self.end_or_retry().await,
            _ => self.read_payloads().await,
        }
    }

    /// Ends all jobs of these queues, and tries to add one. Returns whether that was taken.
    async fn free_up_space(&mut self, queues: &[&str]) -> bool {
        self.delete_schedule().await;
        for queue in queues.iter().map(|queue| name(queue, QueueName::parse)) {
            self.try_to(Action::PurgeQueue(queue.clone())).await;
            self.try_to(Action::DiscardJobs(DiscardJobs { queue, limit: 1_000 })).await;
        }
        let job = self.job_with(FILLED[0], PAYLOAD_BYTES_MAX);
        let is_taken = self.add(vec![job]).await.is_ok();
        if is_taken && self.rounds.on_space_freed() {
            self.recorder.count(ADDS_AFTER_PURGES);
        }
        is_taken
    }

    async fn add(&mut self, jobs: Vec<NewJob>) -> Result<(), CommandError> {
        let has_longest = jobs.iter().any(|job| job.payload.bytes.len() == PAYLOAD_BYTES_MAX);
        self.answer(Command::Add(Add { jobs })).await?;
        if has_longest {
            self.recorder.count(LONGEST_PAYLOADS);
        }
        Ok(())
    }

    async fn keep_a_job(&mut self) {
        let len = self.rng.random_range(200..4_000);
        let job = NewJob { max_attempts: Some(1_000), ..self.job_with(KEPT, len) };
        let id = job.id.clone();
        if self.add(vec![job]).await.is_ok() {
            self.rounds.keep(id);
        }
    }

    /// Reads payloads from this host's own files.
    async fn read_payloads(&mut self) {
        let queue = if self.rng.random() { name(KEPT, QueueName::parse) } else { self.filled() };
        let limit = if queue.as_str() == KEPT { 100 } else { 4 };
        let filter = Filter { queue: Some(queue), ..Filter::default() };
        let list = move |state: &State| state.list(&filter, None, limit).items;
        let Ok(mut jobs) = self.handle.read(Consistency::Stale, HOLD, list).await else { return };
        let payloads = jobs.value.iter_mut().map(|job| &mut job.payload.bytes);
        if self.handle.fill_payloads(payloads).await.is_ok() {
            // A host that is cut off leaves a damaged payload out. The final read must have them all.
            for job in jobs.value.iter().filter(|job| job.payload.bytes.inline_bytes().is_some()) {
                self.check_payload(&job.id, &job.queue, &job.payload);
            }
        }
    }

    fn check_payload(&self, job: &JobId, queue: &QueueName, payload: &Payload) {
        if let Err(fault) = check_payload(job, queue, payload) {
            self.recorder.violate(format!("{} read that {fault}", self.name));
        }
    }

    /// Carries out an operation once. Returns whether it succeeded.
    async fn try_to(&mut self, action: Action) -> bool {
        let command = self.operation(action);
        self.answer(command).await.is_ok()
    }

    /// Draws one of the queues that are filled.
    fn filled(&mut self) -> QueueName {
        name(FILLED[usize::from(self.rng.random_range(0..3) == 0)], QueueName::parse)
    }

    fn job(&mut self, texts: TextLengthMode) -> NewJob {
        let (queue, len) = (self.filled(), self.length(texts, PAYLOAD_BYTES_MAX));
        self.job_with(queue.as_str(), len)
    }

    fn tagged_job(&mut self) -> NewJob {
        let queue = self.filled();
        NewJob { tags: self.tags(TextLengthMode::Long), ..self.job_with(queue.as_str(), 0) }
    }

    fn job_with(&mut self, queue: &str, payload_bytes: usize) -> NewJob {
        let id = self.fresh_name();
        let payload = payload(&id, payload_bytes);
        NewJob { payload, ..new_job(queue, name(&id, JobId::parse)) }
    }

    fn tags(&mut self, texts: TextLengthMode) -> BTreeMap<String, String> {
        let (count, len) = match texts {
            TextLengthMode::Mixed => {
                (self.rng.random_range(1..4), self.length(texts, TAG_BYTES_MAX))
            }
            TextLengthMode::Long => (TAGS_MAX - 1, TAG_BYTES_MAX),
        };
        let value = format!("{:0>len$}", self.rng.random_range(0..10));
        (0..count).map(|tag| (format!("{tag:0>TAG_BYTES_MAX$}"), value.clone())).collect()
    }

    /// Draws the length of a text, bytes.
    fn length(&mut self, texts: TextLengthMode, limit: usize) -> usize {
        let halvings = match texts {
            TextLengthMode::Mixed if self.rng.random_range(0..8) > 0 => {
                return self.rng.random_range(1..=limit.min(2_000));
            }
            TextLengthMode::Mixed => self.rng.random_range(0..10),
            TextLengthMode::Long => self.rng.random_range(0..5),
        };
        let least = (limit >> halvings).max(1);
        self.rng.random_range(least..=limit.min(least * 2))
    }
}

fn payload(mark: &str, len: usize) -> Payload {
    Payload { bytes: text(mark, len).into(), content_type: Arc::from("application/json") }
}

/// Checks that a payload is whole. The payload of a kept job is never changed, so it must be that job's own.
fn check_payload(job: &JobId, queue: &QueueName, payload: &Payload) -> Result<(), String> {
    match payload.bytes.inline_bytes().and_then(|bytes| mark_of(bytes)) {
        None => Err(format!("the payload of {job} is damaged")),
        Some(mark) if queue.as_str() == KEPT && mark != job.as_str() => {
            Err(format!("{job} has the payload of {mark}"))
        }
        Some(_) => Ok(()),
    }
}

/// Checks the final read of a host: every kept job still waits, and all unfinished jobs have their payloads.
///
/// # Errors
/// What is wrong, for people.
pub async fn check_jobs(
    handle: &Handle,
    rounds: &FillRounds,
    jobs: &[JobView],
) -> Result<(), String> {
    let mut missing = rounds.kept();
    let is_open = |state: JobState| !state.is_terminal();
    for job in jobs.iter().filter(|job| has_queue(&job.queue) && is_open(job.state)) {
        missing.remove(&job.id);
        let mut payload = job.payload.clone();
        let filled = handle.fill_payloads(std::iter::once(&mut payload.bytes)).await;
        filled.map_err(|error| format!("the payload of {} can't be read: {error}", job.id))?;
        check_payload(&job.id, &job.queue, &payload)?;
    }
    missing.first().map_or(Ok(()), |job| Err(format!("{job} is lost or has ended")))
}
