//! `queue add --file`: checks a whole file, and then adds its jobs in batches, several at once.
//!
//! ```text
//!   file ─▶ text ─▶ jobs, as JSON or a table ─▶ (bounded) ─▶ batches in flight, oldest first ─▶ acknowledged
//!   └────────── a thread that reads ahead ──┘
//! ```
//! Ids are printed in the order of the lines, after the server acknowledged the jobs. A batch in which a job
//! depends on another (`depends_on`), has a group or replaces another is sent only after all earlier batches are acknowledged.

mod batches;
mod check;

use std::{
    collections::VecDeque,
    fs::File,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Instant,
};

use bytes::Bytes;
use indicatif::ProgressBar;
use quorate_client::{Answer, ClientError};
use serde_json::json;
use state::JobId;
use tokio::{
    sync::mpsc,
    task::{JoinError, JoinHandle},
};
use ulid::Ulid;
use wire::{AddBatchRequest, AddBatchResponse, AddedItem, Code, Item};

use self::batches::{Batch, BatchReader};
use crate::{
    cli::{
        base::{Exit, Failure},
        input::{
            job_defaults::JobDefaults,
            job_file::{self, FileOptions, ImportError},
            line_hints::{HintPrinter, hint_for_line},
        },
        output::report::{CommandOutput, Table, cannot_print, for_people, jobs, print},
        session::Session,
    },
    config::Format,
};

/// How many requests to prepare ahead.
const BATCHES_READ_AHEAD: usize = 4;

/// Checks an import's id. With `-` and a line number after it, it has to be a valid job id.
pub(super) fn import_id(text: &str) -> Result<String, String> {
    let is_short = text.len() <= 100;
    match JobId::parse(text) {
        Ok(_) if is_short => Ok(text.to_owned()),
        _ => Err("must be 1 to 100 characters of A-Z a-z 0-9 . _ : -".into()),
    }
}

/// One import.
pub(super) struct Import {
    id: String,
    defaults: JobDefaults,
    in_flight_max: usize,
    /// The number of batches that the server has accepted, in any order.
    successes: Arc<AtomicU64>,
    started: Instant,
    has_sent: bool,
    acknowledged: u64,
    duplicates: u64,
    /// How many of the duplicates were merged into another job because of `unique`.
    merged: u64,
    hints: HintPrinter,
}

/// A batch that was sent and has no response yet.
struct SentBatch {
    lines: Vec<u64>,
    ids: Vec<Option<JobId>>,
    response: JoinHandle<Result<Answer<AddBatchResponse>, ClientError>>,
}

/// A batch with its response.
struct FinishedBatch {
    lines: Vec<u64>,
    ids: Vec<Option<JobId>>,
    response: Result<Result<Answer<AddBatchResponse>, ClientError>, JoinError>,
}

/// Waits for the response to the oldest batch in flight; returns `None` at once if there is none. Dropping the
/// future loses nothing.
async fn oldest_response(under_way: &mut VecDeque<SentBatch>) -> Option<FinishedBatch> {
    let response = (&mut under_way.front_mut()?.response).await;
    let SentBatch { lines, ids, .. } = under_way.pop_front()?;
    Some(FinishedBatch { lines, ids, response })
}

impl Import {
    pub(super) fn new(id: Option<String>, defaults: JobDefaults, in_flight_max: usize) -> Self {
        let id = id.unwrap_or_else(|| Ulid::generate().to_string());
        Self {
            id,
            defaults,
            in_flight_max,
            successes: Arc::default(),
            started: Instant::now(),
            has_sent: false,
            acknowledged: 0,
            duplicates: 0,
            merged: 0,
            hints: HintPrinter::default(),
        }
    }

    pub(super) async fn run(
        mut self,
        session: &Session,
        path: &Path,
        options: FileOptions,
    ) -> Result<Exit, Failure> {
        let progress = job_file::progress_bar();
        let reading = Reading {
            file: job_file::open(path)?,
            path: path.to_owned(),
            options,
            import_id: self.id.clone(),
            defaults: self.defaults.clone(),
            progress: progress.clone(),
        };
        let batches = reading.start();
        let ended = tokio::select! {
            ended = self.send_all(session, batches, &progress) => ended,
            _ = tokio::signal::ctrl_c() => Err(Failure::new(Exit::INTERRUPTED, "interrupted", "interrupted")),
        };
        progress.finish_and_clear();
        match ended {
            Ok(()) => session.end(&self.summary(), Exit::OK),
            Err(failure) => Err(self.explained(failure)),
        }
    }

    /// Sends all batches, and takes the responses in the same order. After an error it sends no more, but still
    /// waits for and counts the batches already sent.
    async fn send_all(
        &mut self,
        session: &Session,
        mut batches: mpsc::Receiver<Result<Batch, ImportError>>,
        progress: &ProgressBar,
    ) -> Result<(), Failure> {
        let mut under_way: VecDeque<SentBatch> = VecDeque::new();
        let mut next: Option<Batch> = None;
        let mut failure: Option<Failure> = None;
        loop {
            if failure.is_none()
                && let Some(batch) = next.take_if(|next| self.has_slot_for(next, under_way.len()))
            {
                self.print_hints(&batch, progress);
                self.has_sent = true;
                under_way.push_back(send(session, batch, Arc::clone(&self.successes)));
            }
            tokio::select! {
                biased;
                Some(response) = oldest_response(&mut under_way) => {
                    let taken = self.acknowledge(session, response, progress);
                    failure = failure.or(taken.err());
                }
                Some(read) = batches.recv(), if next.is_none() && failure.is_none() => {
                    // The error of an earlier line comes first.
                    while read.is_err() && let Some(response) = oldest_response(&mut under_way).await {
                        self.acknowledge(session, response, progress)?;
                    }
                    next = Some(read?);
                }
                else => return failure.map_or(Ok(()), Err),
            }
        }
    }

    fn print_hints(&mut self, batch: &Batch, progress: &ProgressBar) {
        for (job, line) in batch.jobs.iter().zip(&batch.lines) {
            self.hints.check(job, *line, progress);
        }
    }

    /// Whether the batch can be sent now. A piece takes only a part of a slot, unless there is just one.
    fn has_slot_for(&self, batch: &Batch, under_way: usize) -> bool {
        let most = 1 + (self.in_flight_max - 1) * (1 + batch.siblings);
        under_way == 0 || (under_way < most && !batch.must_keep_order())
    }

    fn acknowledge(
        &mut self,
        session: &Session,
        answered: FinishedBatch,
        progress: &ProgressBar,
    ) -> Result<(), Failure> {
        let response = match answered.response {
            Ok(response) => response.map_err(|error| hint_for_line(error, &answered.lines))?,
            Err(error) => return Err(Failure::new(Exit::FAILED, "internal", error.to_string())),
        };
        let added = |item: &Item<AddedItem>| match item {
            Item::Done(added) => Some(added.clone()),
            Item::Refused(_) => None,
        };
        let added: Vec<AddedItem> = response.value.items.iter().filter_map(added).collect();
        for ((item, line), sent) in added.iter().zip(&answered.lines).zip(&answered.ids) {
            if let Some(hint) = item.hint.as_ref().filter(|_| Some(&item.work_id) != sent.as_ref())
            {
                self.hints.print(*line, hint, progress);
            }
        }
        self.acknowledged += added.len() as u64;
        self.duplicates += added.iter().filter(|item| item.duplicate).count() as u64;
        let answered_ids = added.iter().map(|item| Some(&item.work_id)).zip(&answered.ids);
        self.merged += answered_ids.filter(|(id, sent)| *id != sent.as_ref()).count() as u64;
        progress.set_message(jobs(self.acknowledged));
        let lines: Vec<String> = match session.style.format {
            Format::Plain => added.iter().map(|item| item.work_id.to_string()).collect(),
            Format::Jsonl => added.iter().map(|item| json!(item).to_string()).collect(),
            Format::Json | Format::Table => return Ok(()),
        };
        print(&(lines.join("\n") + "\n")).map_err(|error| cannot_print(&error))
    }

    fn summary(&self) -> CommandOutput {
        let took_ms = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        let summary = json!({
            "status": "added",
            "count": self.acknowledged,
            "duplicates": self.duplicates,
            "merged": self.merged,
            "import_id": self.id,
            "took_ms": took_ms,
        });
        let existed = match (self.duplicates.saturating_sub(self.merged), self.merged) {
            (0, 0) => String::new(),
            (repeats, 0) => format!(" ({repeats} of them already existed)"),
            (0, merged) => format!(" ({merged} of them merged into other jobs)"),
            (repeats, merged) => {
                format!(" ({repeats} of them already existed, {merged} merged into other jobs)")
            }
        };
        let line = format!("added {}{existed} in {}", jobs(self.acknowledged), for_people(took_ms));
        CommandOutput {
            json: Bytes::from(summary.to_string()),
            items: Some(vec![]),
            plain: vec![],
            table: Table { header: vec![], rows: vec![vec![line.into()]] },
        }
    }

    /// Adds to a failure how many jobs were added, and how to continue.
    fn explained(&self, failure: Failure) -> Failure {
        let acknowledged = self.acknowledged;
        let (added, id) = (jobs(acknowledged), &self.id);
        let advice = if failure.is(Code::IdConflict.as_str()) {
            format!(
                "{added} acknowledged, perhaps also from later lines. Correct that line or leave it out with --skip, and repeat the \
                 command with --import-id {id}. If you had repeated this import id, the lines and the types of the columns must be as before"
            )
        } else if self.has_sent {
            format!(
                "{added} acknowledged. To add the rest without duplicates, repeat the command with --import-id {id}"
            )
        } else {
            "No job was added.".to_owned()
        };
        failure
            .map_message(|message| format!("{message}\n{advice}"))
            .with("acknowledged", acknowledged)
            .with("import_id", self.id.as_str())
    }
}

fn send(session: &Session, batch: Batch, successes: Arc<AtomicU64>) -> SentBatch {
    let client = session.client.clone();
    let ids = batch.jobs.iter().map(|job| job.work_id.clone()).collect();
    let request = AddBatchRequest { items: batch.jobs, atomic: true, request_id: None };
    let response = tokio::spawn(async move {
        loop {
            let before = successes.load(Ordering::Relaxed);
            match client.add_batch(request.clone()).await {
                // The import's other batches have used up the limit.
                Err(ClientError::Api(error))
                    if error.code == Code::RateLimited
                        && successes.load(Ordering::Relaxed) > before => {}
                response => {
                    return response.inspect(|_| _ = successes.fetch_add(1, Ordering::Relaxed));
                }
            }
        }
    });
    SentBatch { lines: batch.lines, ids, response }
}

/// The work of the thread that reads ahead.
struct Reading {
    file: File,
    path: PathBuf,
    options: FileOptions,
    import_id: String,
    defaults: JobDefaults,
    progress: ProgressBar,
}

impl Reading {
    /// The thread ends with the input, at the first error, or when the receiver is dropped.
    fn start(self) -> mpsc::Receiver<Result<Batch, ImportError>> {
        let (sender, receiver) = mpsc::channel(BATCHES_READ_AHEAD);
        std::thread::spawn(move || {
            if let Err(error) = self.read(|batch| sender.blocking_send(Ok(batch)).is_ok()) {
                // The receiver may be dropped already.
                drop(sender.blocking_send(Err(error)));
            }
        });
        receiver
    }

    /// Passes each batch to `deliver`, until that returns `false`.
    fn read(self, deliver: impl Fn(Batch) -> bool) -> Result<(), ImportError> {
        let mut file = job_file::prepare(self.file, &self.path, self.options, &self.progress)?;
        let is_stream = file.is_stream();
        if !is_stream {
            check::check_all(file.jobs()?, &self.defaults)?;
        }

        let mut batches = BatchReader::new(file.jobs()?, &self.import_id, self.defaults).peekable();
        if batches.peek().is_none() {
            job_file::record_no_jobs(&self.path, &self.progress);
        }
        let mut is_first = true;
        while let Some(batch) = batches.next().transpose()? {
            // A file of one batch is added atomically. A stream isn't read ahead to find out, because its writer may pause.
            let may_be_all =
                std::mem::take(&mut is_first) && (is_stream || batches.peek().is_none());
            let pieces = if may_be_all { vec![batch] } else { batch.into_pieces() };
            if !pieces.into_iter().all(&deliver) {
                break;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use wire::{ApiError, Code};

    use super::*;

    #[test]
    fn a_refused_item_names_its_line() {
        let error = ApiError::new(Code::IdConflict, "Another job has this id.").at("items", 1);
        let failure = hint_for_line(ClientError::Api(Box::new(error)), &[4, 7, 8]);
        assert_eq!(failure.exit, Exit::CONFLICT);
        assert_eq!(failure.render(false), "error: line 7: Another job has this id (id_conflict)\n");
        let lost = hint_for_line(ClientError::Unknown { reason: "gone".into() }, &[4, 7, 8]);
        assert!(lost.render(false).starts_with("error: lines 4 to 8: the outcome is unknown"));
    }

    #[test]
    fn a_failed_import_says_how_far_it_came_and_how_to_go_on() {
        let import = Import {
            has_sent: true,
            acknowledged: 1500,
            ..Import::new(Some("imp".into()), JobDefaults::default(), 4)
        };
        let failure = Failure::new(Exit::FAILED, "bad_line", "line 1501: no");
        let failure = import.explained(failure);
        let text = failure.render(false);
        assert!(text.starts_with("error: line 1501: no\nerror: 1500 jobs acknowledged"), "{text}");
        assert!(text.contains("repeat the command with --import-id imp"), "{text}");
        assert!(failure.render(true).contains("\"acknowledged\":1500"));
    }

    #[test]
    fn an_id_conflict_requires_more_than_a_repeat() {
        let import = Import::new(Some("imp".into()), JobDefaults::default(), 4);
        let error = ApiError::new(Code::IdConflict, "Another job has this id.");
        let failure = import.explained(ClientError::Api(Box::new(error)).into());
        assert!(failure.message().contains("leave it out with --skip"), "{failure:?}");
    }

    #[test]
    fn an_import_id_leaves_space_for_the_line() {
        assert!(import_id("2026-11-20").is_ok());
        assert!(import_id(&"x".repeat(101)).is_err());
        assert!(import_id("a b").is_err());
    }
}
