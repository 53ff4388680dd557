//! Feeds a history to every checker, and combines their verdicts.

use std::{collections::BTreeSet, io::BufRead, sync::Mutex, thread};

use crate::{
    checker::{
        self, Checker, CheckerResult, DependencyChecker, FencingChecker, LeaseHistory, Verdict,
    },
    downstream::StoreWrite,
    final_read::{FinalEndRecord, FinalJobRecord, FinalRead},
    history::{Event, EventKind, EventPairer, HistoryError, HistoryLine, PairedEvent, read_lines},
    replay::ReplayChecker,
    watch::{Record, RecordCheckers, WriteGapsByFaultRow, is_change},
};

/// From here on the share of `info` is judged; below it says little.
const OPERATIONS_FOR_INFO_SHARE: u64 = 100;
/// Above this share, in percent, of the writes being indeterminate, nothing is proved.
const INFO_SHARE_PERCENT_MAX: u64 = 20;

/// How many events of a recorded history are judged at once.
const EVENTS_AT_ONCE: usize = 50_000;

/// Checks a history incrementally.
pub struct HistoryChecker {
    pairing: EventPairer,
    checkers: Vec<Box<dyn Checker>>,
    /// Checks the promises that concern the whole queue.
    replay: Option<ReplayChecker>,
    nodes: BTreeSet<String>,
    read: FinalRead,
    watched: RecordCheckers,
    downstream: FencingChecker,
    in_turn: DependencyChecker,
    leases: LeaseHistory,
    writes: u64,
    infos: u64,
    unexpected: u64,
}

/// The verdict on a whole run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OverallVerdict {
    /// Every promise was tested and held.
    Valid,
    /// A promise was broken. Outranks unknown: a proof must never be masked.
    Violated,
    /// No promise was broken, but at least one wasn't tested.
    Unknown,
}

impl OverallVerdict {
    /// The verdict on all findings together.
    pub fn of(findings: &[CheckerResult]) -> Self {
        let any = |is: fn(&Verdict) -> bool| findings.iter().any(|finding| is(&finding.verdict));
        if any(|verdict| matches!(verdict, Verdict::Violated(_))) {
            Self::Violated
        } else if findings.is_empty() || any(|verdict| matches!(verdict, Verdict::Unknown { .. })) {
            Self::Unknown
        } else {
            Self::Valid
        }
    }
}

impl Default for HistoryChecker {
    /// With every checker.
    fn default() -> Self {
        Self { replay: Some(ReplayChecker::default()), ..Self::of(checker::all()) }
    }
}

impl HistoryChecker {
    /// With these checkers, and without what has to know of every pause and purge.
    pub fn with(checkers: Vec<Box<dyn Checker>>) -> Self {
        let mut judge = Self::of(checkers);
        judge.in_turn.be_lenient();
        judge.in_turn.expect_purges();
        judge
    }

    fn of(checkers: Vec<Box<dyn Checker>>) -> Self {
        Self {
            pairing: EventPairer::default(),
            checkers,
            replay: None,
            nodes: BTreeSet::new(),
            read: FinalRead::default(),
            watched: RecordCheckers::default(),
            downstream: FencingChecker::default(),
            in_turn: DependencyChecker::default(),
            leases: LeaseHistory::default(),
            writes: 0,
            infos: 0,
            unexpected: 0,
        }
    }

    /// Takes the next event.
    ///
    /// # Errors
    /// When the history is not well-formed: the recorder is at fault and nothing is judged.
    pub fn on_event(&mut self, event: Event) -> Result<(), HistoryError> {
        let step = [self.step(event)?];
        show(&mut self.checkers, &step);
        self.replay.iter_mut().for_each(|replay| replay.on_steps(&step));
        Ok(())
    }

    /// Takes the next events, in their order. Of many at once two threads share the work.
    ///
    /// # Errors
    /// As [`HistoryChecker::on_event`].
    pub fn on_events(&mut self, events: Vec<Event>) -> Result<(), HistoryError> {
        let steps: Result<Vec<PairedEvent>, _> =
            events.into_iter().map(|event| self.step(event)).collect();
        let steps = steps?;
        let half = self.checkers.len() / 2;
        let (some, others) = self.checkers.split_at_mut(half);
        thread::scope(|scope| {
            scope.spawn(|| show(some, &steps));
            show(others, &steps);
            self.replay.iter_mut().for_each(|replay| replay.on_steps(&steps));
        });
        Ok(())
    }

    /// Pairs the next event, and counts what is judged of the whole run.
    fn step(&mut self, event: Event) -> Result<PairedEvent, HistoryError> {
        if !self.nodes.contains(&event.node) {
            self.nodes.insert(event.node.clone());
        }
        let step = self.pairing.step(event)?;
        match &step {
            PairedEvent::Invoked(invoke) => {
                self.writes += u64::from(!invoke.f.is_read());
                self.downstream.on_invoke(invoke);
                self.in_turn.on_invoke(invoke);
                self.leases.on_invoke(invoke);
            }
            PairedEvent::Completed(operation) => {
                let completion = &operation.completion;
                let is_write = !completion.f.is_read();
                self.infos += u64::from(is_write && completion.kind == EventKind::Info);
                let kind = completion.err.as_ref().map(|failure| failure.kind.as_str());
                self.unexpected += u64::from(kind == Some("unexpected_response"));
                self.watched.on_completion(operation);
                self.downstream.on_completion(operation);
                self.in_turn.on_completion(operation);
                self.leases.on_completion(operation);
            }
        }
        Ok(step)
    }

    /// Takes one job of a node's final read.
    pub fn on_final_job(&mut self, line: FinalJobRecord) {
        self.read.on_job(line);
    }

    /// Takes the end of a node's final read.
    pub fn on_final_end(&mut self, end: FinalEndRecord) {
        self.read.on_end(end);
    }

    /// Adds a record besides the events.
    pub fn on_watched(&mut self, record: Record) {
        if let Record::Fault(fault) = &record
            && is_change(&fault.class)
        {
            self.in_turn.be_lenient();
        }
        if let Record::Sample(sample) = &record
            && let Some(version) = sample.log_version
        {
            self.on_log_version(version, sample.t);
        }
        self.watched.on_record(record);
    }

    /// Notes that a node has shown this log version in force at this time, ns. S35 and S36 are checked from version 10 on.
    pub fn on_log_version(&mut self, version: u64, t: u64) {
        self.leases.on_log_version(version, t);
    }

    /// Whether a promise is already broken.
    pub fn is_violated(&self) -> bool {
        self.watched.is_violated()
            || self.in_turn.is_violated()
            || self.checkers.iter().any(|checker| checker.is_violated())
    }

    /// For how long no write was acknowledged, by fault.
    pub fn gaps(&self) -> Vec<WriteGapsByFaultRow> {
        self.watched.gaps()
    }

    /// Takes a write to the store downstream.
    pub fn on_write(&mut self, write: StoreWrite) {
        self.downstream.on_write(write);
    }

    /// The findings, in the order of the promises.
    pub fn finish(self) -> Vec<CheckerResult> {
        let open = self.pairing.open().filter(|invoke| !invoke.f.is_read()).count() as u64;
        let doubt = self.read.gap(&self.nodes).or_else(|| {
            let infos = self.infos + open;
            let is_blurred = self.writes >= OPERATIONS_FOR_INFO_SHARE
                && infos * 100 > self.writes * INFO_SHARE_PERCENT_MAX;
            if is_blurred {
                Some(format!("{infos} of {} writes have an unknown outcome", self.writes))
            } else if self.unexpected > 0 {
                Some(format!("{} answers were outside the API's contract", self.unexpected))
            } else {
                None
            }
        });
        let mut findings: Vec<CheckerResult> = finish(self.checkers, self.replay, &self.read)
            .into_iter()
            .chain(self.downstream.finish())
            .chain(self.in_turn.finish())
            .chain(self.leases.finish(&self.read))
            .map(|finding| finding.doubted(doubt.as_deref()))
            .chain(self.watched.finish())
            .collect();
        findings.sort_by_key(|finding| finding.promise);
        findings
    }
}

/// Passes the events to each of these checkers.
fn show(checkers: &mut [Box<dyn Checker>], steps: &[PairedEvent]) {
    for checker in checkers {
        for step in steps {
            match step {
                PairedEvent::Invoked(invoke) => checker.on_invoke(invoke),
                PairedEvent::Completed(operation) => checker.on_completion(operation),
            }
        }
    }
}

/// Finishes all checkers on two threads.
fn finish(
    checkers: Vec<Box<dyn Checker>>,
    replay: Option<ReplayChecker>,
    read: &FinalRead,
) -> Vec<CheckerResult> {
    // From the last on: the one that takes longest is among them.
    let left = Mutex::new(checkers);
    let next = || left.lock().expect("nobody panics under this lock").pop();
    let finish_left = || -> Vec<CheckerResult> {
        std::iter::from_fn(next).map(|checker| checker.finish(read)).collect()
    };
    thread::scope(|scope| {
        let others = scope.spawn(finish_left);
        let replayed = replay.map_or_else(Vec::new, |replay| replay.finish(read));
        let own = finish_left();
        let others = others.join().expect("a checker does not panic");
        [replayed, own, others].concat()
    })
}

/// Judges a whole history.
///
/// # Errors
/// When it cannot be read or is not well-formed.
pub fn judge_history(source: impl BufRead) -> Result<Vec<CheckerResult>, HistoryError> {
    let mut judge = HistoryChecker::default();
    let mut events = Vec::new();
    for line in read_lines(source) {
        let line = line?;
        if events.len() >= EVENTS_AT_ONCE
            || !matches!(line, HistoryLine::Event(_)) && !events.is_empty()
        {
            judge.on_events(std::mem::take(&mut events))?;
        }
        match line {
            HistoryLine::Event(event) => events.push(event),
            HistoryLine::FinalJob(job) => judge.on_final_job(job),
            HistoryLine::FinalEnd(end) => judge.on_final_end(end),
            HistoryLine::Watched(record) => judge.on_watched(record),
            HistoryLine::Write(write) => judge.on_write(write),
            HistoryLine::Note(_) => {}
        }
    }
    judge.on_events(events)?;
    Ok(judge.finish())
}
