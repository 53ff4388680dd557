//! `queue status`: shows problems and how to fix them, the server that responds, and job counts.

use clap::Args;
use quorate_client::{Answer, Client, ClientError};
use state::JobState;
use tokio::task::JoinSet;
use wire::{NodeStatus, Problem};

use crate::cli::{
    base::{Exit, Failure},
    output::{
        report::{Cell, CommandOutput, Table, for_people, print_stderr, readable, state_name},
        times::{dated, now_ms},
    },
    session::Session,
};

/// Show problems and how to fix them, the state of the server that responds, and job counts.
#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    /// Ask every server in --addr; exit code 1 if any of them has a critical problem, 5 if none responds.
    #[arg(long)]
    check: bool,
}

impl StatusArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        if self.check {
            return check(session).await;
        }
        let knows = |status: &NodeStatus| status.leader_id.is_some();
        let ask = async |client: &Client| client.status().await;
        let response = session.query_server_with_leader(ask, knows).await?;
        session.end(&report(&response), Exit::OK)
    }
}

/// Asks all servers, and shows the status of the first that has a critical problem, or else of the first that responded.
async fn check(session: &Session) -> Result<Exit, Failure> {
    let (responses, failures) =
        request_from_each(session, |client| async move { client.status().await }).await?;
    let status = responses.iter().find(|response| !critical_problems(&response.value).is_empty());
    if let Some(status) = status.or(responses.first()) {
        session.end(&report(status), Exit::OK)?;
    }
    let (denials, others): (Vec<_>, Vec<_>) =
        failures.into_iter().partition(|failure| failure.exit == Exit::DENIED);
    if !session.style.is_json() {
        for failure in others {
            print_stderr(&format!("warning: {}\n", failure.message()));
        }
    }
    let problems: Vec<String> =
        responses.iter().flat_map(|response| critical_problems(&response.value)).collect();
    if !problems.is_empty() {
        return Err(Failure::new(Exit::FAILED, "critical_problem", problems.join("\n")));
    }
    // A server that rejects the token may have any problem, or belong to another cluster.
    denials.into_iter().next().map_or(Ok(Exit::OK), Err)
}

/// One line for each critical problem that a server reports.
fn critical_problems(status: &NodeStatus) -> Vec<String> {
    let server = &status.node_id;
    let critical = status.troubles.iter().filter(|problem| problem.severity == "critical");
    critical
        .map(|problem| readable(&format!("{server} reports {}: {}", problem.code, problem.text)))
        .collect()
}

/// Asks all servers in `--addr` at the same time. Returns their responses and the failures, both in the order of the
/// addresses.
///
/// # Errors
/// If no server responds. A denial is preferred to other failures, because a retry doesn't fix it.
pub(super) async fn request_from_each<T, F>(
    session: &Session,
    ask: impl Fn(Client) -> F,
) -> Result<(Vec<T>, Vec<Failure>), Failure>
where
    T: Send + 'static,
    F: Future<Output = Result<T, ClientError>> + Send + 'static,
{
    if session.each.is_empty() {
        return Ok((vec![ask(session.client.clone()).await?], vec![]));
    }
    let mut asking = JoinSet::new();
    for (index, client) in session.each.iter().enumerate() {
        let response = ask(client.clone());
        asking.spawn(async move { (index, response.await) });
    }
    let mut results = asking.join_all().await;
    results.sort_by_key(|(index, _)| *index);
    let (mut responses, mut failures) = (Vec::new(), Vec::new());
    for (address, (_, result)) in session.addresses.iter().zip(results) {
        match result {
            Ok(response) => responses.push(response),
            Err(error @ ClientError::Unreachable { .. }) => failures.push(Failure::from(error)),
            Err(error) => {
                let address = session.credentials.with_scheme(address);
                failures
                    .push(Failure::from(error).map_message(|text| format!("{address}: {text}")));
            }
        }
    }
    let worst = failures.iter().find(|failure| failure.exit == Exit::DENIED).or(failures.first());
    match worst.filter(|_| responses.is_empty()) {
        Some(worst) => {
            let messages: Vec<&str> = failures.iter().map(Failure::message).collect();
            Err(worst.clone().map_message(|_| messages.join("\n")))
        }
        None => Ok((responses, failures)),
    }
}

fn report(response: &Answer<NodeStatus>) -> CommandOutput {
    let status = &response.value;
    let pairs = pairs(status);
    let plain = |(name, value): &(String, String)| format!("{name} {value}");
    let mut rows = problems(status);
    rows.push(vec!["cluster".into(), (&status.summary).into()]);
    rows.extend(pairs.iter().map(|(name, value)| vec![name.into(), value.into()]));
    if status.leader_id.is_none() {
        rows.push(vec![
            "note".into(),
            "this node knows no leader, so its counts may be old".into(),
        ]);
    }
    if !status.archive.available {
        rows.push(vec!["archive".into(), (&status.archive.detail).into()]);
    }
    if let Some(open_to) = &status.open_to {
        let way_out = "`queue close` closes the cluster";
        rows.push(vec!["open to".into(), format!("{open_to}; {way_out}").into()]);
    }
    if let Some(waits_for) = &status.log_version.waits_for {
        rows.push(vec!["upgrade".into(), format!("waits for {waits_for}").into()]);
    }
    for (queue, totals) in &status.work.queues {
        let paused = if totals.paused { ", paused" } else { "" };
        let oldest = totals.oldest_pending_ms.map(for_people);
        let oldest =
            oldest.map_or_else(String::new, |oldest| format!(", oldest has waited {oldest}"));
        let counts = counts(&totals.by_state);
        rows.push(vec![
            format!("queue {queue}").into(),
            format!("{counts}{oldest}{paused}").into(),
        ]);
    }
    CommandOutput {
        json: response.body.clone(),
        items: None,
        plain: pairs.iter().map(plain).chain(status.troubles.iter().map(problem_line)).collect(),
        table: Table { header: vec![], rows },
    }
}

/// Lists each problem, with its beginning and its fix below.
fn problems(status: &NodeStatus) -> Vec<Vec<Cell>> {
    if status.troubles.is_empty() {
        return vec![vec![Cell::good("ok".into()), (&status.headline).into()]];
    }
    let now_ms = now_ms();
    let lines = status.troubles.iter().flat_map(|problem| {
        let severity = problem.severity.clone();
        let is_critical = severity == "critical";
        let severity = if is_critical { Cell::bad(severity) } else { Cell::busy(severity) };
        let since = problem.since_at_ms.map(|at_ms| format!(" since {}", dated(at_ms, now_ms)));
        let headline = problem.headline.clone() + &since.unwrap_or_default();
        let lines = [headline, problem.text.clone(), problem.mend.clone()];
        let labels = std::iter::once(severity).chain(std::iter::repeat_with(|| "".into()));
        labels.zip(lines).map(|(label, line)| vec![label, line.into()])
    });
    lines.collect()
}

/// Formats a problem as `trouble CODE SUBJECT TEXT`, with `-` if it isn't about a single node or queue.
fn problem_line(problem: &Problem) -> String {
    let Problem { code, subject, text, .. } = problem;
    let subject = if subject.is_empty() { "-" } else { subject };
    format!("trouble {code} {subject} {text}")
}

fn pairs(status: &NodeStatus) -> Vec<(String, String)> {
    let mut voters = status.voters.clone();
    voters.sort();
    let mut pairs: Vec<(String, String)> = [
        ("node", status.node_id.clone()),
        ("role", status.role.clone()),
        ("leader", status.leader_id.clone().unwrap_or_else(|| "nobody".into())),
        ("term", status.term.to_string()),
        ("voters", voters.join(",")),
        ("rev", status.rev.0.to_string()),
        ("uptime", for_people(status.uptime_ms).replace(' ', "")),
        ("total", status.work.total_items.to_string()),
    ]
    .map(|(name, value)| (name.to_owned(), value))
    .into();
    let by_state = status.work.by_status.iter();
    pairs.extend(by_state.map(|(state, count)| (state_name(*state), count.to_string())));
    pairs
}

fn counts(by_state: &std::collections::BTreeMap<JobState, u64>) -> String {
    let parts: Vec<String> = by_state
        .iter()
        .filter(|(_, count)| **count > 0)
        .map(|(state, count)| format!("{count} {}", state_name(*state)))
        .collect();
    if parts.is_empty() { "empty".into() } else { parts.join(", ") }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// The report for the status of a healthy leader, with these fields changed.
    fn report_with(changes: &Value) -> CommandOutput {
        let mut status = json!({"node_id": "n1", "role": "leader", "leader_id": "n1", "term": 2, "alive_peers": 1,
            "voters": ["n2", "n1"], "learners": [], "commit_index": 5, "applied_index": 5, "rev": 3, "state_hash": "",
            "uptime_ms": 2500, "version": "0", "headline": "All is well", "summary": "", "scopes": [], "troubles": [],
            "log_version": {"in_force": 9, "known": 9},
            "archive": {"available": true, "jobs": 0, "bytes": 0, "written": 0, "dropped": 0, "unreadable": 0, "detail": ""},
            "work": {"total_items": 2, "by_status": {"pending": 2}, "by_type": {},
                "queues": {"default": {"pending": 2, "oldest_pending_ms": 70000, "paused": true}},
                "is_leader": true, "leader_id": "n1", "rev": 3}});
        for (name, value) in changes.as_object().unwrap() {
            status[name] = value.clone();
        }
        let body = status.to_string();
        report(&Answer { value: serde_json::from_str(&body).unwrap(), body: body.into() })
    }

    #[test]
    fn status_says_who_leads_and_what_waits() {
        let report = report_with(&json!({}));
        assert!(report.plain.contains(&"leader n1".to_owned()), "{:?}", report.plain);
        assert!(report.plain.contains(&"pending 2".to_owned()), "{:?}", report.plain);
        assert!(report.plain.contains(&"voters n1,n2".to_owned()), "{:?}", report.plain);
        let rows = format!("{:?}", report.table.rows);
        assert!(rows.contains("2 pending, oldest has waited 1 min 10 s, paused"), "{rows}");
        assert!(!rows.contains("may be old"), "{rows}");
    }

    // Claim: what is wrong comes first for people, and last for programs, which count lines.
    #[test]
    fn problems_come_first_as_sentences() {
        let output = report_with(
            &json!({"troubles": [{"code": "dead_letters", "severity": "warning", "subject": "mail",
            "headline": "Jobs have failed", "since_at_ms": 5, "text": "3 jobs failed.", "mend": "Look at them."}]}),
        );
        assert_eq!(output.plain[0], "node n1");
        assert_eq!(output.plain.last().unwrap(), "trouble dead_letters mail 3 jobs failed.");
        let headline = format!("Jobs have failed since {}", dated(5, now_ms()));
        assert_eq!(output.table.rows[0], [Cell::busy("warning".into()), headline.into()]);
        assert_eq!(output.table.rows[1][1], "3 jobs failed.".into());
        assert_eq!(output.table.rows[2][1], "Look at them.".into());
        assert_eq!(report_with(&json!({})).table.rows[0][0], Cell::good("ok".into()));
    }

    #[test]
    fn totals_of_a_node_without_a_leader_are_called_old() {
        let report = report_with(&json!({"role": "follower", "leader_id": null}));
        let rows = format!("{:?}", report.table.rows);
        assert!(rows.contains("may be old"), "{rows}");
    }
}
