//! The picture of a violation: the operations on its jobs, in a lane for each process.
//!
//! ```text
//!              12.301 s  12.309 s  12.310 s  12.322 s       The axis counts events, not time. An operation of
//!   process 4  [ claim 17 ──────────]                       a millisecond is as legible as one of ten seconds.
//!   process 9            [ complete 12 ───────]
//! ```

use std::{
    collections::{BTreeMap, BTreeSet},
    io::BufRead,
    sync::Arc,
};

use jepsen_like::{
    final_read::JobView,
    history::{
        Event, EventKind, EventPairer, HistoryError, HistoryLine, OperationKind, PairedEvent,
        read_lines,
    },
};
use serde_json::json;

use super::{
    html::{each, escape, table},
    results::{FaultReport, PromiseReport},
    timeline::hue,
    trace::Outcome,
};
use crate::{measure::in_ms, table::Table};

/// How many operations are shown at most.
const SHOWN_MAX: usize = 24;

struct Operation {
    invoke: Arc<Event>,
    /// `None`: it never ended.
    completion: Option<Arc<Event>>,
}

/// The events of a picture by time, ns. Each is a line of the grid.
struct DiagramEventTimes(Vec<u64>);

/// Looks in the history for the jobs of a broken promise, and draws what happened to them.
///
/// # Errors
/// When the history cannot be read.
pub(super) fn draw(
    promise: &PromiseReport,
    faults: &[FaultReport],
    history: impl BufRead,
) -> Result<String, HistoryError> {
    let proof: BTreeSet<u64> =
        promise.witness.iter().filter_map(|event| event["i"].as_u64()).collect();
    let named = promise.witness.iter().filter_map(|event| event["job"].as_str());
    // A violation that only the final read shows has no event. Its sentence names the job.
    let words = promise.why.split([' ', ':', ',']).filter(|_| promise.witness.is_empty());
    let jobs: BTreeSet<&str> = named.chain(words).collect();
    let is_shown = |operation: &Operation| {
        let has_job = |event: &Event| event.job.as_deref().is_some_and(|job| jobs.contains(job));
        operation.events().any(|event| proof.contains(&event.i) || has_job(event))
    };

    let (mut shown, mut pairing) = (vec![], EventPairer::default());
    let mut last_states: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for line in read_lines(history) {
        match line? {
            HistoryLine::Event(event) => {
                if let PairedEvent::Completed(ended) = pairing.step(event)? {
                    let completion = Some(ended.completion);
                    shown.extend(
                        Some(Operation { invoke: ended.invoke, completion }).filter(is_shown),
                    );
                }
            }
            HistoryLine::FinalJob(line) if jobs.contains(&*line.job.work_id) => {
                last_states.entry(in_words(&line.job)).or_default().push(line.node);
            }
            _ => {}
        }
    }
    let unended = pairing.open().cloned().map(|invoke| Operation { invoke, completion: None });
    shown.extend(unended.filter(is_shown));

    let left_out = nearest(&mut shown, &proof);
    let picture = if shown.is_empty() { String::new() } else { lanes(&shown, &proof, faults) };
    let mut states = Table::of(&["at the end", "according to"]);
    for (state, nodes) in last_states {
        states.row(vec![state, nodes.join(", ")]);
    }
    let count = if left_out > 0 {
        format!("<p>Left out: {left_out} operations.</p>")
    } else {
        String::new()
    };
    Ok(picture + &count + &table(&states))
}

/// Keeps the proof and the operations nearest to its end; how many it dropped.
fn nearest(operations: &mut Vec<Operation>, proof: &BTreeSet<u64>) -> usize {
    let is_proof = |operation: &Operation| operation.events().any(|event| proof.contains(&event.i));
    operations.sort_by_key(|operation| operation.invoke.i);
    let end = operations.iter().rfind(|operation| is_proof(operation)).or(operations.last());
    let end = end.map_or(0, |operation| operation.invoke.t);
    operations.sort_by_key(|operation| (!is_proof(operation), operation.invoke.t.abs_diff(end)));
    let left_out = operations.len().saturating_sub(SHOWN_MAX);
    operations.truncate(SHOWN_MAX);
    operations.sort_by_key(|operation| operation.invoke.i);
    left_out
}

fn lanes(operations: &[Operation], proof: &BTreeSet<u64>, faults: &[FaultReport]) -> String {
    let times: BTreeSet<u64> =
        operations.iter().flat_map(Operation::events).map(|event| event.t).collect();
    let columns = DiagramEventTimes(times.into_iter().collect());
    let mut processes: Vec<u64> = vec![];
    for operation in operations {
        if !processes.contains(&operation.invoke.process) {
            processes.push(operation.invoke.process);
        }
    }
    let marks = each((2..).zip(&columns.0), |(column, t)| {
        format!(r#"<small style="grid-area:1/{column}">{:.3} s</small>"#, in_ms(*t) / 1_000.0)
    });
    let faults = each(faults.iter().filter(|fault| fault.in_force), |fault| {
        let [from, until] = [fault.from_ms, fault.until_ms].map(|ms| ms * 1_000_000);
        let Some((from, until)) = columns.overlap(from, until) else { return String::new() };
        let (hue, title, class) = (hue(&fault.class), escape(fault), escape(&fault.class));
        format!(r#"<i style="--h:{hue};grid-area:2/{from}/-1/{until}" title="{title}">{class}</i>"#)
    });
    let lanes = each((3..).zip(&processes), |(row, process)| {
        let own = operations.iter().filter(|operation| operation.invoke.process == *process);
        let own = each(own, |operation| operation.draw(row, proof, &columns));
        format!(r#"<span style="grid-area:{row}/1">process {process}</span>{own}"#)
    });
    let (rows, width) = (processes.len(), columns.0.len());
    format!(
        r#"<div class="wide"><div class="lanes" style="grid-template:auto 1rem repeat({rows},auto)/auto repeat({width},4.5rem)">{marks}{faults}{lanes}</div></div>
<p class="small">Outlined: the proof. Red: its last operation, which contradicts the others. A number behind a name is the token. A dashed line is a lease. The axis counts events, not time.</p>"#
    )
}

impl Operation {
    fn events(&self) -> impl Iterator<Item = &Event> {
        [Some(&*self.invoke), self.completion.as_deref()].into_iter().flatten()
    }

    /// Its bar between two columns, with the call above and the response below.
    fn draw(&self, row: usize, proof: &BTreeSet<u64>, columns: &DiagramEventTimes) -> String {
        let outcome = self.completion.as_deref().map_or(Outcome::Unknown, Outcome::of);
        let is_proof = self.events().any(|event| proof.contains(&event.i));
        let is_last = self.events().any(|event| proof.last() == Some(&event.i));
        let mark = match (is_proof, is_last) {
            (_, true) => "proof last",
            (true, false) => "proof",
            _ => "",
        };
        let (from, outcome) = (columns.at(self.invoke.t), outcome.name());
        let until = self.completion.as_ref().map_or(columns.0.len() + 2, |end| columns.at(end.t));
        let title = escape(each(self.events(), |event| format!("{}\n", json!(event))));
        let token = self.invoke.tok.map(|token| format!(" {token}")).unwrap_or_default();
        let (call, response) = (self.invoke.f, escape(self.answer()));
        let lease = self.lease().and_then(|(from, until)| columns.overlap(from, until));
        let lease = lease.map(|(from, until)| {
            format!(r#"<hr class="lease" style="grid-area:{row}/{from}/auto/{until}">"#)
        });
        format!(
            r#"<div class="{mark}" style="grid-area:{row}/{from}/auto/{until}" title="{title}">{call}{token}<hr class="{outcome}">{response}</div>{}"#,
            lease.unwrap_or_default()
        )
    }

    fn answer(&self) -> String {
        let Some(event) = &self.completion else { return "no answer".to_owned() };
        // The token of a grant is its revision.
        let granted = event.tok.filter(|_| self.invoke.f == OperationKind::Claim);
        let revision = event.rev.filter(|rev| granted != Some(*rev));
        let parts = [
            granted.map(|token| format!("token {token}")),
            revision.map(|rev| format!("rev {rev}")),
            event.is_duplicate().then(|| "repeat".to_owned()),
            event.err.as_ref().map(|failure| failure.kind.clone()),
        ];
        let parts: Vec<String> = parts.into_iter().flatten().collect();
        if parts.is_empty() { "ok".to_owned() } else { parts.join(" ") }
    }

    /// From the grant to the end of the lease that the worker asked for, ns.
    fn lease(&self) -> Option<(u64, u64)> {
        let granted = self.completion.as_ref().filter(|event| event.tok.is_some())?;
        let asked = self.invoke.args["lease_ms"].as_u64()?;
        let is_grant = self.invoke.f == OperationKind::Claim && granted.kind == EventKind::Ok;
        is_grant.then(|| (granted.t, self.invoke.t + asked * 1_000_000))
    }
}

impl DiagramEventTimes {
    /// The column of the first event at this time or after it. The first column has the names.
    fn at(&self, t: u64) -> usize {
        self.0.partition_point(|event| *event < t) + 2
    }

    /// The columns of a period, with those that it covers in part.
    fn overlap(&self, from: u64, until: u64) -> Option<(usize, usize)> {
        let is_seen = from <= *self.0.last()? && until >= *self.0.first()?;
        let first = self.0.partition_point(|event| *event <= from).max(1) + 1;
        is_seen.then(|| (first, self.at(until).max(first + 1)))
    }
}

/// A job as a node gave it at the end.
fn in_words(job: &JobView) -> String {
    let attempts = each(&job.attempts, |attempt| {
        let end = attempt.end.map_or(json!("not ended"), |end| json!(end));
        let end = end.as_str().unwrap_or_default().replace('_', " ");
        let (number, token, worker) = (attempt.attempt, attempt.token, &attempt.node_id);
        format!("; attempt {number}, token {token}, {worker}: {end}")
    });
    format!("{}: {}{attempts}", job.work_id, job.state)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HISTORY: &str = r#"
{"i":1,"t":1000000,"proc":1,"node":"n1","type":"invoke","f":"claim","args":{"lease_ms":500}}
{"i":2,"t":2000000,"proc":2,"node":"n1","type":"invoke","f":"add","job":"other"}
{"i":3,"t":3000000,"proc":1,"node":"n1","type":"ok","f":"claim","job":"a","tok":7,"rev":7}
{"i":4,"t":4000000,"proc":2,"node":"n1","type":"ok","f":"add","job":"other","rev":8}
{"i":5,"t":5000000,"proc":3,"node":"n2","type":"invoke","f":"complete","job":"a","tok":6}
{"type":"final_job","node":"n1","job":{"work_id":"a","state":"leased"}}
{"type":"final_job","node":"n2","job":{"work_id":"a","state":"leased"}}
"#;

    // Claim: a claim is found by the job that it got, a call without a response is shown, and other jobs are not.
    #[test]
    fn the_picture_has_the_operations_on_the_jobs_of_the_violation() {
        let witness = vec![json!({"i": 5, "job": "a"})];
        let promise = PromiseReport { witness, ..PromiseReport::default() };
        let page = draw(&promise, &[], HISTORY.as_bytes()).unwrap();
        for shown in
            [">claim<", ">token 7<", r#"class="proof last""#, ">complete 6<", ">no answer<"]
        {
            assert!(page.contains(shown), "{shown} in {page}");
        }
        assert!(!page.contains(">add<"), "{page}");
        assert!(page.contains("a: leased") && page.contains("n1, n2"), "{page}");
    }

    #[test]
    fn a_violation_without_events_is_found_by_the_job_that_it_names() {
        let why = "n1 has a granted again after it was completed".to_owned();
        let promise = PromiseReport { why, ..PromiseReport::default() };
        assert!(draw(&promise, &[], HISTORY.as_bytes()).unwrap().contains(">claim<"));
    }

    #[test]
    fn a_period_covers_the_columns_that_it_touches() {
        let columns = DiagramEventTimes(vec![10, 20, 30]);
        assert_eq!(columns.overlap(12, 25), Some((2, 4)));
        assert_eq!(columns.overlap(12, 13), Some((2, 3)));
        assert_eq!(columns.overlap(0, 99), Some((2, 5)));
        assert_eq!((columns.overlap(31, 40), columns.overlap(0, 9)), (None, None));
    }
}
