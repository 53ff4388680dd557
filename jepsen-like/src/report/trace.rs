//! Reads from a history when each operation was sent and how it ended, who led, and which faults there were.

use std::{collections::BTreeMap, io::BufRead};

use jepsen_like::{
    classify::{is_unanswered, is_unavailable},
    history::{
        self, Event, EventKind, EventPairer, HistoryError, HistoryLine, OperationKind, PairedEvent,
        read_lines,
    },
    watch::{Fault, Record},
};

use super::results::LeaderTerm;
use crate::measure::in_ms;

/// One operation that has ended.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Operation {
    pub(super) f: OperationKind,
    pub(super) outcome: Outcome,
    /// When it was sent and when it ended, ms since the run began.
    pub(super) sent: f64,
    pub(super) ended: f64,
}

/// How an operation ended. Later ones matter more, and are drawn over the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    /// The rules of the queue forbid it.
    Refused,
    /// It succeeded.
    Ok,
    /// No node took it.
    Failed,
    /// It may have succeeded.
    Unknown,
}

impl Outcome {
    /// In the order of the page.
    pub(super) const ALL: [Self; 4] = [Self::Ok, Self::Refused, Self::Failed, Self::Unknown];

    /// Of a completion.
    pub(super) fn of(completion: &Event) -> Self {
        match completion.kind {
            EventKind::Ok => Self::Ok,
            _ if is_unanswered(completion) => Self::Unknown,
            _ if completion.err.as_ref().is_some_and(is_unavailable) => Self::Failed,
            _ => Self::Refused,
        }
    }

    /// The name on the page and in its style sheet.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Refused => "refused",
            Self::Failed => "failed",
            Self::Unknown => "unsure",
        }
    }
}

impl Operation {
    /// How long it took, ms.
    pub(super) fn took(&self) -> f64 {
        self.ended - self.sent
    }
}

impl From<&history::Operation> for Operation {
    fn from(ended: &history::Operation) -> Self {
        let history::Operation { invoke, completion } = ended;
        let outcome = Outcome::of(completion);
        Self { f: invoke.f, outcome, sent: in_ms(invoke.t), ended: in_ms(completion.t) }
    }
}

/// The part of a history that the page needs as a whole.
#[derive(Debug, Default)]
pub(super) struct HistorySummary {
    /// The operations that ended, in that order.
    pub(super) operations: Vec<Operation>,
    /// By term.
    pub(super) leaders: Vec<LeaderTerm>,
    pub(super) faults: Vec<Fault>,
}

/// Reads a history.
///
/// # Errors
/// When it can't be read, or is malformed.
pub(super) fn read(source: impl BufRead) -> Result<HistorySummary, HistoryError> {
    let (mut trace, mut pairing) = (HistorySummary::default(), EventPairer::default());
    let mut leaders: BTreeMap<u64, LeaderTerm> = BTreeMap::new();
    for line in read_lines(source) {
        match line? {
            HistoryLine::Event(event) => {
                if let PairedEvent::Completed(ended) = pairing.step(event)? {
                    trace.operations.push(Operation::from(&ended));
                }
            }
            HistoryLine::Watched(Record::Fault(fault)) => trace.faults.push(fault),
            // A leader is a node that reports itself as the leader.
            HistoryLine::Watched(Record::Sample(sample))
                if sample.leader.as_ref() == Some(&sample.node) =>
            {
                let (term, at, leader) = (sample.term, sample.t / 1_000_000, sample.node);
                let first = LeaderTerm { term, leader, from_ms: at, until_ms: at };
                leaders.entry(term).or_insert(first).until_ms = at;
            }
            _ => {}
        }
    }
    trace.leaders = leaders.into_values().collect();
    Ok(trace)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operation_is_what_one_process_began_and_ended() {
        let history = r#"{"type":"note","text":"two at once"}
{"i":1,"t":1000000,"proc":4,"node":"n1","type":"invoke","f":"add","job":"a","args":{"f":"x"}}
{"i":2,"t":2000000,"proc":5,"node":"n1","type":"invoke","f":"get","job":"a"}

{"i":3,"t":3500000,"proc":4,"node":"n1","type":"fail","f":"add","err":{"kind":"no_leader","sent":true}}
{"i":4,"t":4000000,"proc":5,"node":"n1","type":"ok","f":"get","res":{"type":"ok"}}
{"i":5,"t":5000000,"proc":4,"node":"n1","type":"invoke","f":"add","job":"b"}
{"type":"final_job","node":"n1","job":{"work_id":"a","state":"pending"}}
"#;
        let trace = read(history.as_bytes()).unwrap();
        let [add, get] = trace.operations[..] else { panic!("two have ended: {trace:?}") };
        assert_eq!((add.f, add.outcome, add.sent), (OperationKind::Add, Outcome::Failed, 1.0));
        assert!((add.took() - 2.5).abs() < 1e-9);
        assert_eq!((get.f, get.outcome), (OperationKind::Get, Outcome::Ok));
    }

    // Situation: n1 leads term 1 and is replaced; n3 believes in it for longer. Claim: a reign is what the leader
    // itself says.
    #[test]
    fn leaders_and_faults_are_read_from_what_was_watched() {
        let history = r#"
{"type":"sample","t":10000000,"node":"n1","home":1,"life":1,"term":1,"leader":"n1","commit":1,"applied":1,"hash":"a"}
{"type":"sample","t":60000000,"node":"n1","home":1,"life":1,"term":1,"leader":"n1","commit":1,"applied":1,"hash":"a"}
{"type":"sample","t":90000000,"node":"n3","home":1,"life":1,"term":1,"leader":"n1","commit":1,"applied":1,"hash":"a"}
{"type":"sample","t":95000000,"node":"n1","home":1,"life":1,"term":2,"commit":1,"applied":1,"hash":"a"}
{"type":"fault","t":61000000,"until":99000000,"healed":99000000,"class":"kill","nodes":["n1"],"hits_leader":true,"has_majority":true,"in_force":true}
"#;
        let trace = read(history.as_bytes()).unwrap();
        let reign = LeaderTerm { term: 1, leader: "n1".to_owned(), from_ms: 10, until_ms: 60 };
        assert_eq!(trace.leaders, [reign]);
        assert_eq!(trace.faults[0].class, "kill");
    }
}
