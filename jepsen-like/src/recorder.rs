//! Writes the history of a run to a file, and judges it at the same time.
//!
//! The checkers have their own thread. When their tables grow, they stall for up to several hundred milliseconds, and a
//! client that waited for them would report that time as the cluster's.

use std::{
    fs::{self, File},
    io::{self, BufWriter, Write as _},
    path::Path,
    sync::{
        Mutex, MutexGuard,
        mpsc::{SyncSender, sync_channel},
    },
    thread,
    time::Instant,
};

use jepsen_like::{
    HistoryChecker,
    checker::CheckerResult,
    downstream::StoreWrite,
    final_read::{FinalEndRecord, FinalJobRecord},
    history::{Event, HistoryError, write_line},
    watch::{Record, WriteGapsByFaultRow},
};
use serde_json::Value;

use crate::{exit::RunError, report::HISTORY};

/// How many records the checkers may lag before clients wait for them.
const LAG_MAX: usize = 16_384;

/// The state of the checkers' thread.
#[derive(Default)]
struct Judge {
    checker: HistoryChecker,
    broken: Option<HistoryError>,
}

type JudgeTask = Box<dyn FnOnce(&mut Judge) + Send>;

/// Shared by all clients of a run.
pub(crate) struct Recorder {
    begun: Instant,
    inner: Mutex<RecorderState>,
}

struct RecorderState {
    judge: SyncSender<JudgeTask>,
    unwritten: Option<io::Error>,
    out: BufWriter<File>,
    next_event: u64,
    next_process: u64,
    /// Whether the history is complete. Late clients may still send events.
    is_over: bool,
}

impl Recorder {
    /// Makes the folder of a run, with its history in it.
    pub(crate) fn new(folder: &Path, begun: Instant) -> Result<Self, RunError> {
        let file = folder.join(HISTORY);
        let out = fs::create_dir_all(folder).and_then(|()| File::create(&file));
        let out = out.map_err(RunError::harness(file.display().to_string()))?;
        let (judge, tasks) = sync_channel::<JudgeTask>(LAG_MAX);
        thread::spawn(move || {
            let mut judge = Judge::default();
            for task in tasks {
                task(&mut judge);
            }
        });
        let inner = RecorderState {
            judge,
            unwritten: None,
            out: BufWriter::new(out),
            next_event: 0,
            next_process: 0,
            is_over: false,
        };
        Ok(Self { begun, inner: Mutex::new(inner) })
    }

    fn inner(&self) -> MutexGuard<'_, RecorderState> {
        self.inner.lock().expect("nobody panics under this lock")
    }

    /// Runs `question` once the checkers have seen everything that was recorded so far.
    fn ask<T: Send + 'static>(&self, question: impl FnOnce(&mut Judge) -> T + Send + 'static) -> T {
        let (respond, response) = sync_channel(1);
        self.inner().tell(move |judge| _ = respond.send(question(judge)));
        response.recv().expect("the checkers don't panic")
    }

    /// The number of a new process.
    pub(crate) fn process(&self) -> u64 {
        let mut inner = self.inner();
        inner.next_process += 1;
        inner.next_process
    }

    /// Adds an event with its index and time. Returns the time, ns.
    pub(crate) fn record(&self, mut event: Event) -> u64 {
        let mut inner = self.inner();
        inner.next_event += 1;
        event.i = inner.next_event;
        event.t = self.now();
        inner.write(&event);
        let t = event.t;
        inner.tell(|judge| {
            if judge.broken.is_none() {
                judge.broken = judge.checker.on_event(event).err();
            }
        });
        t
    }

    /// Adds the record that `make` returns for this time, ns.
    pub(crate) fn watch(&self, make: impl FnOnce(u64) -> Option<Record>) {
        let mut inner = self.inner();
        let t = self.now();
        if let Some(record) = make(t) {
            inner.write(&record);
            inner.tell(|judge| judge.checker.on_watched(record));
        }
    }

    /// The time of the history, ns.
    pub(crate) fn now(&self) -> u64 {
        self.at(Instant::now())
    }

    /// A moment on the clock of the history, ns.
    pub(crate) fn at(&self, moment: Instant) -> u64 {
        let since = moment.saturating_duration_since(self.begun);
        u64::try_from(since.as_nanos()).expect("a run is shorter")
    }

    /// When the run began.
    pub(crate) const fn begun(&self) -> Instant {
        self.begun
    }

    /// Whether a promise is already broken.
    pub(crate) fn is_violated(&self) -> bool {
        self.ask(|judge| judge.checker.is_violated())
    }

    /// The times without an acknowledged write, by fault.
    pub(crate) fn gaps(&self) -> Vec<WriteGapsByFaultRow> {
        self.ask(|judge| judge.checker.gaps())
    }

    /// Adds a write to the downstream store, with its time.
    pub(crate) fn write(&self, mut write: StoreWrite) {
        let mut inner = self.inner();
        write.t = self.now();
        inner.write(&tagged(&write, "write"));
        inner.tell(|judge| judge.checker.on_write(write));
    }

    /// Adds one job of a node's final read.
    pub(crate) fn final_job(&self, line: FinalJobRecord) {
        let mut inner = self.inner();
        inner.write(&tagged(&line, "final_job"));
        inner.tell(|judge| judge.checker.on_final_job(line));
    }

    /// Adds the end of a node's final read.
    pub(crate) fn final_end(&self, end: FinalEndRecord) {
        let mut inner = self.inner();
        inner.write(&tagged(&end, "final_end"));
        inner.tell(|judge| judge.checker.on_final_end(end));
    }

    /// Ends the history, and returns the verdicts.
    pub(crate) fn finish(&self) -> Result<Vec<CheckerResult>, RunError> {
        let (respond, response) = sync_channel(1);
        let mut inner = self.inner();
        inner.is_over = true;
        inner.tell(move |judge| _ = respond.send(std::mem::take(judge)));
        let judge = response.recv().expect("the checkers don't panic");
        if let Some(error) = judge.broken {
            return Err(RunError::harness("the history is not sound")(io::Error::other(error)));
        }
        let flushed = inner.out.flush().err();
        if let Some(error) = inner.unwritten.take().or(flushed) {
            return Err(RunError::harness("writing the history")(error));
        }
        Ok(judge.checker.finish())
    }
}

impl RecorderState {
    /// Under the lock, so that the checkers get the records in the order of the file.
    fn tell(&self, task: impl FnOnce(&mut Judge) + Send + 'static) {
        self.judge.send(Box::new(task)).expect("the checkers don't panic");
    }

    fn write(&mut self, record: &impl serde::Serialize) {
        if self.is_over {
            return;
        }
        if let Err(error) = write_line(&mut self.out, record) {
            self.unwritten.get_or_insert(error);
        }
    }
}

fn tagged(record: &impl serde::Serialize, tag: &str) -> Value {
    let mut record = serde_json::to_value(record).expect("it is plain data");
    record["type"] = tag.into();
    record
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::json;

    use super::*;

    #[test]
    fn clients_do_not_wait_for_stalled_checkers() {
        let folder = tempfile::tempdir().unwrap();
        let recorder = Recorder::new(folder.path(), Instant::now()).unwrap();
        let (resume, resumed) = sync_channel(0);
        recorder.inner().tell(move |_| resumed.recv_timeout(Duration::from_secs(30)).unwrap());
        // A response without a request, which only the checkers notice.
        let event = json!({"i": 0, "t": 0, "proc": 1, "node": "n1", "type": "ok", "f": "add"});
        recorder.record(serde_json::from_value(event).unwrap());
        resume.send(()).unwrap();
        assert!(recorder.finish().is_err());
    }
}
