//! `queue can-stop`: says whether the cluster keeps working if a server is stopped now.
//!
//! Problems such as `voter_lagging` have a grace period, so their absence proves nothing. A voter only counts if it has
//! acknowledged a request that the leader sent after the check began. Each server also reports its own fitness.
//! A voter without such a report doesn't count.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use clap::Args;
use http_body_util::{BodyExt as _, Limited};
use hyper::{Request, Uri};
use quorate::node::ProblemCode;
use quorate_client::{Client, ClientError};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};
use wire::{Follower, LeaseStatus, Problem, ServerFitness};

use super::status::request_from_each;
use crate::{
    cli::{
        base::{Exit, Failure},
        input::milliseconds,
        output::report::{Cell, CommandOutput, Table, for_people, readable},
        session::Session,
    },
    config,
};

/// How long the voters may take to acknowledge a new request of the leader, and to copy the committed entries.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between two requests for the leader's contact with its voters.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The pause between two checks with `--wait`.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The limits for the body of a response to `GET /lease/status`.
const BODY_TIMEOUT: Duration = Duration::from_secs(2);
const BODY_BYTES_MAX: usize = 1 << 20;

/// The requests for the leader's contact with its voters, without and with their fitness.
const CONTACT: &str = "/lease/status?of=leader";
const CONTACT_AND_FITNESS: &str = "/lease/status?of=leader&fitness=true";

const NOTES: &str = "\
The answer is yes if there is a leader, the other voters that are healthy right now form a
majority, and the server would start again.
Exit codes: 0 yes, 4 no, 3 no such server, 5 no server responds.

Example:
  queue can-stop n2 --wait 10m && ssh n2 'sudo systemctl stop quorate && sudo reboot'";

/// Check whether a server can be stopped without an outage; prints `yes` or `no`, and the reason.
#[derive(Debug, Args)]
#[command(after_help = NOTES)]
pub(crate) struct CanStopArgs {
    /// Name of the server.
    #[arg(value_name = "NAME")]
    name: String,
    /// Wait up to this long for the answer to become yes.
    #[arg(long, value_name = "DURATION", value_parser = config::duration)]
    wait: Option<Duration>,
}

/// Whether the server can be stopped, and the reason.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Yes(String),
    NotNow(String),
    /// Waiting doesn't help, because the cluster has too few voters.
    Never(String),
}

impl CanStopArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let start = Instant::now();
        let verdict = loop {
            let verdict = check(session, &self.name).await;
            let may_change = match &verdict {
                Ok(verdict) => matches!(verdict, Verdict::NotNow(_)),
                Err(failure) => failure.exit == Exit::UNAVAILABLE || failure.is("bad_answer"),
            };
            if !may_change || start.elapsed() >= self.wait.unwrap_or_default() {
                break verdict?;
            }
            sleep(RETRY_INTERVAL).await;
        };
        let (word, exit, reason) = match verdict {
            Verdict::Yes(reason) => ("yes", Exit::OK, reason),
            Verdict::NotNow(reason) | Verdict::Never(reason) => ("no", Exit::CONFLICT, reason),
        };
        let can_stop = exit == Exit::OK;
        let cell = if can_stop { Cell::good(word.into()) } else { Cell::bad(word.into()) };
        let json = json!({"node_id": self.name, "can_stop": can_stop, "reason": reason});
        let report = CommandOutput {
            json: json.to_string().into(),
            items: None,
            plain: vec![format!("{word} {}", readable(&reason))],
            table: Table { header: vec![], rows: vec![vec![cell, reason.into()]] },
        };
        session.end(&report, exit)
    }
}

/// The view of one server in `--addr`.
#[derive(Debug, Clone)]
struct ServerView {
    name: String,
    /// The names of the voters and learners.
    members: Vec<String>,
    problems: Vec<Problem>,
    is_ready: bool,
    /// The reports of the servers that this server has asked, by their names.
    fitness: BTreeMap<String, ServerFitness>,
}

impl ServerView {
    async fn fetch(client: &Client, contact: &LeaseStatus) -> Result<Self, ClientError> {
        let reported =
            |follower: &Follower| Some((follower.node_id.clone(), follower.fitness.clone()?));
        let status = client.status().await?.value;
        Ok(Self {
            name: status.node_id,
            members: [status.voters, status.learners].concat(),
            problems: status.troubles,
            is_ready: client.ready().await.is_ok(),
            fitness: contact.followers.iter().filter_map(reported).collect(),
        })
    }
}

async fn check(session: &Session, name: &str) -> Result<Verdict, Failure> {
    let start = Instant::now();
    let responses = request_from_each(session, |client| async move {
        let contact = contact_of_leader(&client, CONTACT_AND_FITNESS).await?;
        let view = ServerView::fetch(&client, &contact).await?;
        Ok((view, (client, contact)))
    });
    let (responses, failures) = responses.await?;
    let (mut views, contacts): (Vec<_>, Vec<_>) = responses.into_iter().unzip();
    let of_leaders = contacts.into_iter().filter(|(_, contact)| contact.is_leader);
    let Some((client, first)) = of_leaders.max_by_key(|(_, contact)| contact.term) else {
        check_name(name, views.iter().flat_map(|view| &view.members))?;
        return Ok(no_leader());
    };
    check_name(name, first.followers.iter().map(|follower| &follower.node_id))?;
    views.extend(unreachable(name, &first, &views, failures.len()));
    let deadline = Instant::now() + CONFIRMATION_TIMEOUT;
    loop {
        let required =
            Required { commit_index: first.commit_index, within_ms: milliseconds(start.elapsed()) };
        let contact = contact_of_leader(&client, CONTACT).await?;
        let verdict = decide(name, &contact, required, &views);
        if !matches!(verdict, Verdict::NotNow(_)) || Instant::now() >= deadline {
            return Ok(verdict);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Views for the servers that may be behind the addresses that `failed`, although they respond to the leader. Clients can't use those.
fn unreachable(
    name: &str,
    contact: &LeaseStatus,
    views: &[ServerView],
    failed: usize,
) -> Vec<ServerView> {
    let recently = Required { commit_index: 0, within_ms: milliseconds(CONFIRMATION_TIMEOUT) };
    let unseen = contact
        .followers
        .iter()
        .filter(|follower| views.iter().all(|view| view.name != follower.node_id));
    let (needed, others): (Vec<_>, Vec<_>) =
        unseen.partition(|follower| follower.node_id != name && recently.responds(follower));
    let view = |follower: &Follower| ServerView {
        name: follower.node_id.clone(),
        members: vec![],
        problems: vec![],
        is_ready: false,
        fitness: BTreeMap::new(),
    };
    needed.into_iter().filter(|_| failed > others.len()).map(view).collect()
}

/// Asks for the leader's contact with its voters. Without a leader, `is_leader` is false in the response.
async fn contact_of_leader(
    client: &Client,
    path: &'static str,
) -> Result<LeaseStatus, ClientError> {
    let mut request = Request::new(Bytes::new());
    *request.uri_mut() = Uri::from_static(path);
    let response = client.forward(&request).await?;
    let status = response.status();
    let body = timeout(BODY_TIMEOUT, Limited::new(response.into_body(), BODY_BYTES_MAX).collect());
    let Ok(Ok(body)) = body.await else {
        return Err(ClientError::Unknown { reason: "the server's response is incomplete".into() });
    };
    let body = body.to_bytes();
    serde_json::from_slice(&body).map_err(|_| match serde_json::from_slice(&body) {
        Ok(error) => ClientError::Api(error),
        Err(_) => ClientError::BadAnswer {
            address: "the server".to_owned(),
            reason: format!("HTTP status {status}"),
        },
    })
}

/// Fails if the members are known, and none has this name.
fn check_name<'a>(name: &str, members: impl Iterator<Item = &'a String>) -> Result<(), Failure> {
    let members: BTreeSet<&str> = members.map(String::as_str).collect();
    if members.is_empty() || members.contains(name) {
        return Ok(());
    }
    let members = Vec::from_iter(members);
    let message =
        format!("no voter or learner is named {name}; the servers are {}", members.join(", "));
    Err(Failure::new(Exit::NOT_FOUND, "not_found", message).with("servers", members))
}

fn no_leader() -> Verdict {
    Verdict::NotNow("The servers in --addr have no leader. `queue status` says why.".to_owned())
}

/// The conditions for a voter to count.
#[derive(Debug, Clone, Copy)]
struct Required {
    /// The voter has the log up to here.
    commit_index: u64,
    /// The voter has acknowledged a request that is younger than this, ms.
    within_ms: u64,
}

impl Required {
    fn responds(self, voter: &Follower) -> bool {
        voter.acknowledged_ms_ago.is_some_and(|ms| ms < self.within_ms)
    }
}

fn decide(name: &str, contact: &LeaseStatus, required: Required, views: &[ServerView]) -> Verdict {
    if !contact.is_leader {
        return no_leader();
    }
    let mut problems = views.iter().flat_map(|view| &view.problems);
    if problems.any(|problem| problem.code == ProblemCode::TwoClusters.as_str()) {
        return Verdict::NotNow("There are two clusters. `queue status` says more.".to_owned());
    }
    let mut voters: Vec<_> =
        contact.followers.iter().filter(|follower| follower.is_voter).collect();
    voters.sort_by_key(|voter| &voter.node_id);
    let (count, majority) = (voters.len(), voters.len() / 2 + 1);
    let target = voters.iter().position(|voter| voter.node_id == name).map(|at| voters.remove(at));
    if voters.len() < majority {
        let role = if count == 1 { "the only voter" } else { "one of only two voters" };
        return Verdict::Never(format!(
            "{name} is {role}, so the queue is unavailable while {name} is stopped. It takes three voters to avoid that."
        ));
    }
    if let Some(error) = fitness_of(name, views).and_then(|fitness| fitness.start_error.as_ref()) {
        return Verdict::NotNow(format!(
            "{name} wouldn't start again: {error}. `queue status` on {name} says more."
        ));
    }
    let stays_in_contact = |view: &ServerView| {
        voters.iter().any(|follower| follower.node_id == view.name && required.responds(follower))
    };
    let (mut healthy, mut obstacles) = (Vec::new(), Vec::new());
    for voter in &voters {
        match obstacle(voter, required, views, stays_in_contact) {
            Some(obstacle) => obstacles.push(format!("{} {obstacle}", voter.node_id)),
            None => healthy.push(voter.node_id.as_str()),
        }
    }
    if healthy.len() < majority {
        return Verdict::NotNow(format!(
            "Without {name}, fewer than {majority} of the {count} voters would be healthy: {}.",
            obstacles.join("; ")
        ));
    }
    let silent_ms = target.and_then(|follower| follower.acknowledged_ms_ago);
    let note = match silent_ms {
        _ if target.is_none() => format!(" {name} is a learner, and has no vote."),
        _ if contact.node_id == name => format!(" {name} leads, and hands over when it stops."),
        None => format!(" {name} hasn't responded to this leader, so it may be down already."),
        Some(ms) if ms >= milliseconds(CONFIRMATION_TIMEOUT) => {
            format!(" {name} hasn't responded for {}, so it may be down already.", for_people(ms))
        }
        Some(_) => String::new(),
    };
    Verdict::Yes(format!("A majority remains without {name}: {}.{note}", healthy.join(", ")))
}

fn fitness_of<'views>(name: &str, views: &'views [ServerView]) -> Option<&'views ServerFitness> {
    views.iter().find_map(|view| view.fitness.get(name))
}

/// The reason why a voter doesn't count, as the rest of a sentence after its name.
fn obstacle(
    voter: &Follower,
    required: Required,
    views: &[ServerView],
    stays_in_contact: impl Fn(&ServerView) -> bool,
) -> Option<String> {
    let name = &voter.node_id;
    if !required.responds(voter) {
        return Some("doesn't respond to the leader".to_owned());
    }
    if voter.match_index < required.commit_index {
        let entries = required.commit_index - voter.match_index;
        return Some(format!("is still catching up (log entries missing: {entries})"));
    }
    let fitness = fitness_of(name, views);
    if let Some(obstacle) = fitness.and_then(|fitness| fitness.obstacle.clone()) {
        return Some(obstacle);
    }
    let problem = views.iter().find_map(|view| {
        view.problems.iter().find(|Problem { code, subject, .. }| {
            let is = |known: ProblemCode| code == known.as_str();
            // The remaining voters must also reach each other, and agree. A server that is cut off can't judge that.
            let is_between_voters = (is(ProblemCode::VoterLagging) && subject == name)
                || (is(ProblemCode::ReplicasDiffer) && subject.is_empty());
            let is_own = is(ProblemCode::ReplicasDiffer);
            (is_own && subject == name) || (is_between_voters && stays_in_contact(view))
        })
    });
    if let Some(problem) = problem {
        return Some(format!("has the problem `{}`", problem.code));
    }
    if views.iter().any(|view| view.name == *name && !view.is_ready) {
        return Some("isn't ready".to_owned());
    }
    fitness.is_none().then(|| "hasn't reported its health".to_owned())
}

#[cfg(test)]
mod tests {
    use wire::Reads;

    use super::*;

    const REQUIRED: Required = Required { commit_index: 10, within_ms: 100 };

    /// The contact of the leader `n1` with this many healthy voters.
    fn cluster(voters: usize) -> LeaseStatus {
        let follower = |number| Follower {
            node_id: format!("n{number}"),
            is_voter: true,
            match_index: 10,
            acknowledged_ms_ago: Some(99),
            fitness: None,
        };
        LeaseStatus {
            node_id: "n1".to_owned(),
            leader_id: Some("n1".to_owned()),
            is_leader: true,
            term: 1,
            quorum_acknowledged_ms_ago: Some(0),
            commit_index: 10,
            followers: (1..=voters).map(follower).collect(),
            reads: Reads::ReadIndex,
        }
    }

    fn view(name: &str, problem: Option<(&str, &str)>) -> ServerView {
        let problems = problem.map(|(code, subject)| {
            let json = json!({"code": code, "subject": subject, "severity": "", "headline": "", "text": "", "mend": ""});
            serde_json::from_value(json).unwrap()
        });
        let problems = problems.into_iter().collect();
        ServerView {
            name: name.to_owned(),
            members: vec![],
            problems,
            is_ready: true,
            fitness: BTreeMap::new(),
        }
    }

    /// The verdict if every server reports that it is fit, unless `views` have another report.
    fn message(name: &str, contact: &LeaseStatus, views: &[ServerView]) -> String {
        let fit = ServerFitness { obstacle: None, start_error: None };
        let reports =
            contact.followers.iter().map(|follower| (follower.node_id.clone(), fit.clone()));
        let of_leader = ServerView { fitness: reports.collect(), ..view("n1", None) };
        let views = [views, &[of_leader]].concat();
        format!("{:?}", decide(name, contact, REQUIRED, &views))
    }

    #[track_caller]
    fn assert_is(message: &str, verdict: &str, reason: &str) {
        assert!(message.starts_with(verdict) && message.contains(reason), "{message}");
    }

    #[test]
    fn a_voter_counts_only_if_it_responds_now_and_has_caught_up() {
        let mut three = cluster(3);
        assert_is(&message("n1", &three, &[]), "Yes", "without n1: n2, n3. n1 leads");
        three.followers[2].match_index = 9;
        assert_is(&message("n2", &three, &[]), "NotNow", "n3 is still catching up");
        for ms in [Some(100), Some(5_000), None] {
            three.followers[2] =
                Follower { match_index: 10, acknowledged_ms_ago: ms, ..three.followers[2].clone() };
            assert_is(&message("n2", &three, &[]), "NotNow", "n3 doesn't respond");
        }
        assert_is(&message("n3", &three, &[]), "Yes", "may be down already");
        let mut five = cluster(5);
        five.followers[4].acknowledged_ms_ago = None;
        assert_is(&message("n2", &five, &[]), "Yes", "n1, n3, n4.");
        five.is_leader = false;
        assert_is(&message("n2", &five, &[]), "NotNow", "no leader");
    }

    #[test]
    fn a_voter_with_a_problem_does_not_count() {
        let three = cluster(3);
        for code in ["replicas_differ", "voter_lagging"] {
            let views = [view("n2", Some((code, "n3")))];
            assert_is(
                &message("n1", &three, &views),
                "NotNow",
                &format!("n3 has the problem `{code}`"),
            );
            assert_is(&message("n3", &three, &views), "Yes", "n1, n2");
        }
        let undecided = [view("n2", Some(("replicas_differ", "")))];
        assert_is(&message("n3", &three, &undecided), "NotNow", "replicas_differ");
        assert_is(
            &message("n3", &three, &[view("n2", Some(("two_clusters", "")))]),
            "NotNow",
            "two clusters",
        );
        let cut_off = [view("n2", Some(("voter_lagging", "n3")))];
        assert_is(&message("n2", &three, &cut_off), "Yes", "n1, n3");
        let replaying = [ServerView { is_ready: false, ..view("n3", None) }];
        assert_is(&message("n1", &three, &replaying), "NotNow", "n3 isn't ready");
    }

    /// The view of `n1`, which has the problem `disk_short` for `n3`, and this report from it.
    fn reported(obstacle: Option<&str>, start_error: Option<&str>) -> [ServerView; 1] {
        let fitness = ServerFitness {
            obstacle: obstacle.map(str::to_owned),
            start_error: start_error.map(str::to_owned),
        };
        let fitness = [("n3".to_owned(), fitness)].into();
        [ServerView { fitness, ..view("n1", Some(("disk_short", "n3"))) }]
    }

    #[test]
    fn the_report_of_a_voter_counts_instead_of_its_problems() {
        let three = cluster(3);
        assert_is(&message("n2", &three, &reported(None, None)), "Yes", "n1, n3");
        let unready = reported(Some("isn't ready"), None);
        assert_is(&message("n2", &three, &unready), "NotNow", "n3 isn't ready");
        assert_is(&message("n3", &three, &unready), "Yes", "n1, n2");
    }

    #[test]
    fn a_server_that_would_not_start_again_cannot_be_stopped() {
        let three = cluster(3);
        let views = reported(None, Some("a file is missing"));
        assert_is(&message("n3", &three, &views), "NotNow", "n3 wouldn't start again");
        assert_is(&message("n2", &three, &views), "Yes", "n1, n3");
    }

    #[test]
    fn a_voter_without_a_report_does_not_count() {
        let mut views = reported(None, None);
        views[0]
            .fitness
            .insert("n1".to_owned(), ServerFitness { obstacle: None, start_error: None });
        let describe = |name| format!("{:?}", decide(name, &cluster(3), REQUIRED, &views));
        assert_is(&describe("n3"), "NotNow", "n2 hasn't reported its health");
        assert_is(&describe("n2"), "Yes", "n1, n3");
    }

    #[test]
    fn a_voter_that_clients_cannot_reach_does_not_count() {
        let (three, views) = (cluster(3), [view("n1", None), view("n2", None)]);
        assert_is(
            &message("n2", &three, &unreachable("n2", &three, &views, 1)),
            "NotNow",
            "n3 isn't ready",
        );
        assert!(unreachable("n2", &three, &views, 0).is_empty(), "n3 isn't in --addr");
        assert!(unreachable("n2", &three, &views[..1], 1).is_empty(), "n2 is down already");
    }

    #[test]
    fn a_learner_can_be_stopped_but_does_not_count_for_a_majority() {
        let mut contact = cluster(3);
        contact.followers[2].is_voter = false;
        assert_is(&message("n3", &contact, &[]), "Yes", "n3 is a learner");
        assert_is(&message("n2", &contact, &[]), "Never", "one of only two voters");
        assert_is(&message("n1", &cluster(1), &[]), "Never", "the only voter");
    }
}
