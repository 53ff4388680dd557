//! Writes the history of a run to a file, and judges it at the same time.

use std::{
    fs::{self, File},
    io::{self, BufWriter, Write as _},
    path::Path,
    sync::{Mutex, MutexGuard},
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

/// Shared by all clients of a run.
pub(crate) struct Recorder {
    begun: Instant,
    inner: Mutex<RecorderState>,
}

struct RecorderState {
    judge: HistoryChecker,
    broken: Option<HistoryError>,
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
        let inner = RecorderState {
            judge: HistoryChecker::default(),
            broken: None,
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
        if inner.broken.is_none() {
            inner.broken = inner.judge.on_event(event).err();
        }
        t
    }

    /// Adds the record that `make` returns for this time, ns.
    pub(crate) fn watch(&self, make: impl FnOnce(u64) -> Option<Record>) {
        let mut inner = self.inner();
        let t = self.now();
        if let Some(record) = make(t) {
            inner.write(&record);
            inner.judge.on_watched(record);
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
        self.inner().judge.is_violated()
    }

    /// The times without an acknowledged write, by fault.
    pub(crate) fn gaps(&self) -> Vec<WriteGapsByFaultRow> {
        self.inner().judge.gaps()
    }

    /// Adds a write to the downstream store, with its time.
    pub(crate) fn write(&self, mut write: StoreWrite) {
        let mut inner = self.inner();
        write.t = self.now();
        inner.write(&tagged(&write, "write"));
        inner.judge.on_write(write);
    }

    /// Adds one job of a node's final read.
    pub(crate) fn final_job(&self, line: FinalJobRecord) {
        let mut inner = self.inner();
        inner.write(&tagged(&line, "final_job"));
        inner.judge.on_final_job(line);
    }

    /// Adds the end of a node's final read.
    pub(crate) fn final_end(&self, end: FinalEndRecord) {
        let mut inner = self.inner();
        inner.write(&tagged(&end, "final_end"));
        inner.judge.on_final_end(end);
    }

    /// Ends the history, and returns the verdicts.
    pub(crate) fn finish(&self) -> Result<Vec<CheckerResult>, RunError> {
        let mut inner = self.inner();
        inner.is_over = true;
        if let Some(error) = inner.broken.take() {
            return Err(RunError::harness("the history is not sound")(io::Error::other(error)));
        }
        let flushed = inner.out.flush().err();
        if let Some(error) = inner.unwritten.take().or(flushed) {
            return Err(RunError::harness("writing the history")(error));
        }
        Ok(std::mem::take(&mut inner.judge).finish())
    }
}

impl RecorderState {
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
