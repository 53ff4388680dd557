//! The state of a node: `GET /health`, `/ready`, `/status`, `/election/status`.

use std::{cmp::Reverse, collections::BTreeMap};

use state::{JobState, QueueName, Scope};
use wire::{
    self, ApiError, Check, Code, ElectionStatus, Freshness, Health, NodeStatus, QueueStatus, Ready,
    StatusQuery,
};

use super::read;
use crate::{
    http::{
        call::{AdmittedRequest, Call, FromRequest, check_local},
        connection::Exposure,
        reply::{Failure, Reply},
        shared::AllowedAdminOrigin,
    },
    node::{
        self, Consistency, GossipMetrics, MemberState, NotAppliedReason, ProblemCode, Severity,
        Unavailable,
    },
};

const VERSION: &str = env!("CARGO_PKG_VERSION");

pub(super) async fn health(call: Call) -> Result<Reply, Failure> {
    call.no_query()?;
    Ok(Reply::ok(&Health {
        status: "ok".to_owned(),
        node_id: call.server.handle.status().raft.me.label,
        version: VERSION.to_owned(),
        insecure: call.server.exposure == Exposure::Insecure && !call.server.handle.is_closed(),
    }))
}

pub(super) async fn ready(call: Call) -> Result<Reply, Failure> {
    call.no_query()?;
    // A node that is shutting down stays in the cluster to the end, but clients should send it no more
    // requests.
    if call.server.handle.is_leaving() {
        return Err(Unavailable::NotApplied(NotAppliedReason::ShuttingDown).into());
    }
    let status = call.server.handle.status();
    let checks: Vec<Check> = status.checks.into_iter().map(check).collect();
    if status.is_ready {
        return Ok(Reply::ok(&Ready { status: "ready".to_owned(), checks }));
    }
    let failing = checks.iter().filter(|check| !check.ok);
    let failing: Vec<_> = failing.map(|check| check.detail.as_str()).collect();
    let error = format!("This node is not ready: {}.", failing.join("; "));
    let checks = serde_json::to_value(&checks).expect("checks serialize");
    let error = ApiError::new(Code::NotReady, error).with("checks", checks);
    Err(error.with("retry_after_ms", 1000).into())
}

fn check(check: node::ReadinessCheck) -> Check {
    Check { name: check.name.to_owned(), ok: check.is_ok, detail: check.detail }
}

/// A queue needs attention when its oldest job has waited this long, ms.
const LONG_WAIT_MS: u64 = 60_000;

/// A call, and the scopes that its caller has at this server.
#[derive(Debug)]
pub(super) struct CallWithScopes {
    call: Call,
    scopes: Vec<Scope>,
}

impl FromRequest for CallWithScopes {
    async fn from_request(arrival: AdmittedRequest) -> Result<Self, Failure> {
        use Scope::{Add, Admin, Backup, Claim, Manage, Metrics, Read, Work};
        let caller = &arrival.caller;
        let has = |scope: &Scope| match scope {
            Add | Claim => caller.require_scope(&[*scope, Work]).is_ok(),
            Read | Manage | Work | Metrics => caller.require_scope(&[*scope]).is_ok(),
            Backup => caller.may_back_up(),
            Admin => {
                let is_in_reach = caller.admin_origin == AllowedAdminOrigin::Everywhere
                    || check_local(&arrival).is_ok();
                is_in_reach && caller.require_scope(&[Admin]).is_ok()
            }
        };
        let scopes =
            [Read, Add, Claim, Manage, Work, Admin, Backup].into_iter().filter(has).collect();
        Ok(Self { call: Call::from_request(arrival).await?, scopes })
    }
}

pub(super) async fn status(
    CallWithScopes { call, scopes }: CallWithScopes,
) -> Result<Reply, Failure> {
    let query = StatusQuery::parse(call.query.as_deref())?;
    let (mut work, rev) = read::totals(&call, Consistency::Stale, read::QUEUES_A_READ).await?;
    let mut overview = call.server.overview();
    if call.limits().is_some() {
        keep_visible_problems(&call, &mut overview, work.leader_id.is_some());
    }
    work.queue_count = Some(work.queues.len());
    if let Some(most) = query.queues {
        work.queues = neediest(work.queues, most, &overview.problems);
    }
    let status = call.server.handle.status();
    let raft = status.raft;
    let configured = raft.voters.len() + raft.learners.len();
    // Without gossip the number of living nodes is unknown. While there is a leader, a majority lives, so
    // assume all.
    let assumed = if raft.leader.is_some() { configured } else { 1 };
    let gossip = call.server.handle.gossip().map(|gossip| gossip.metrics());
    let mut body = NodeStatus {
        node_id: raft.me.label,
        role: role(raft.role, raft.leader.is_some()),
        alive_peers: gossip.as_ref().map_or(assumed, GossipMetrics::alive_peers),
        leader_id: raft.leader.map(|leader| leader.label),
        term: raft.term,
        voters: raft.voters.into_iter().map(|peer| peer.label).collect(),
        learners: raft.learners.into_iter().map(|peer| peer.label).collect(),
        commit_index: raft.commit_index,
        applied_index: raft.applied_index,
        rev: status.rev,
        state_hash: format!("{:032x}", status.state_hash),
        uptime_ms: status.uptime_ms,
        version: VERSION.to_owned(),
        swim: gossip.as_ref().map(swim),
        archive: archive(call.server.handle.archive_status()),
        log_version: log_version(call.server.handle.log_version()),
        open_to: open_to(&call),
        headline: overview.headline,
        summary: overview.summary,
        scopes: scopes.into_iter().map(|scope| scope.as_str().to_owned()).collect(),
        token_queues: Vec::new(),
        troubles: overview.problems.into_iter().map(problem_to_wire).collect(),
        work,
    };

    if let Some(limits) = call.limits() {
        body.token_queues = limits.queues.iter().cloned().collect();
        body.swim = None;
        body.archive = wire::ArchiveStatus {
            available: body.archive.available,
            jobs: 0,
            bytes: 0,
            written: 0,
            dropped: 0,
            unreadable: 0,
            detail: String::new(),
        };
    }
    Ok(Reply::ok(&body).at(rev).seen(Freshness::Stale))
}

/// Keeps only the problems that are about one of the caller's queues. The texts of the others may name any queue or token.
fn keep_visible_problems(call: &Call, overview: &mut node::Overview, has_leader: bool) {
    use ProblemCode::{DeadLetters, JobsFailing, QueueOverfull, QueueUnattended};

    let is_critical =
        overview.problems.iter().any(|problem| problem.severity == Severity::Critical);
    overview.problems =
        call.server.handle.problems_of_queues(|queue| call.may_see_queue(Some(queue)));
    overview.problems.retain(|problem| {
        matches!(problem.code, DeadLetters | JobsFailing | QueueOverfull | QueueUnattended)
            && call.may_see_queue(QueueName::parse(&problem.subject).ok().as_ref())
    });

    let headline = match overview.problems.first() {
        _ if !has_leader => "No leader",
        _ if is_critical => "Some requests fail; ask the cluster's operator",
        Some(first) => first.headline.as_str(),
        None => "All is well",
    };
    headline.clone_into(&mut overview.headline);
}

/// The queues that most need attention: those with a problem, with failed jobs, with a long wait, and paused queues with
/// pending jobs. Among equals, the queues with more such jobs come first.
fn neediest(
    queues: BTreeMap<QueueName, QueueStatus>,
    most: usize,
    problems: &[node::Problem],
) -> BTreeMap<QueueName, QueueStatus> {
    use ProblemCode::{DeadLetters, JobsFailing, QueueUnattended};
    let of_queues = problems
        .iter()
        .filter(|problem| matches!(problem.code, DeadLetters | JobsFailing | QueueUnattended));
    let subjects: Vec<&str> = of_queues.map(|problem| problem.subject.as_str()).collect();
    let mut queues: Vec<_> = queues.into_iter().collect();
    queues.sort_by_cached_key(|(name, queue)| {
        let count = |state| queue.by_state.get(&state).copied().unwrap_or(0);
        let (failed, pending) = (count(JobState::Failed), count(JobState::Pending));
        let waits = !queue.paused && queue.oldest_pending_ms.is_some_and(|ms| ms > LONG_WAIT_MS);
        let reasons =
            [subjects.contains(&name.as_str()), failed > 0, waits, queue.paused && pending > 0];
        Reverse((reasons, failed, pending, queue.by_state.values().sum::<u64>()))
    });
    queues.into_iter().take(most).collect()
}

fn open_to(call: &Call) -> Option<String> {
    let server = &call.server;
    let is_open = server.exposure == Exposure::Insecure && server.access.is_none();
    (is_open && !server.bound.ip().is_loopback() && !server.handle.is_closed())
        .then(|| format!("everyone who reaches {}", server.bound))
}

fn swim(gossip: &GossipMetrics) -> wire::Swim {
    wire::Swim {
        members: gossip.count(|_, _| true),
        suspect: gossip.count(|state, _| state == MemberState::Suspect),
        down: gossip.count(|state, _| state == MemberState::Down),
    }
}

fn log_version(version: node::LogUpgradeStatus) -> wire::LogVersion {
    let node::LogUpgradeStatus { in_force, known, waits_for } = version;
    wire::LogVersion { in_force, known, waits_for }
}

fn archive(status: node::ArchiveStatus) -> wire::ArchiveStatus {
    wire::ArchiveStatus {
        available: status.is_available,
        jobs: status.jobs,
        bytes: status.bytes,
        written: status.written,
        dropped: status.dropped,
        unreadable: status.unreadable,
        detail: status.detail,
    }
}

fn problem_to_wire(problem: node::Problem) -> wire::Problem {
    wire::Problem {
        code: problem.code.as_str().to_owned(),
        severity: problem.severity.as_str().to_owned(),
        subject: problem.subject,
        headline: problem.headline,
        since_at_ms: problem.since.map(|since| since.0),
        text: problem.text,
        mend: problem.remedy,
    }
}

pub(super) async fn election(call: Call) -> Result<Reply, Failure> {
    call.no_query()?;
    let status = call.server.handle.status();
    let (me, leader) = (status.raft.me, status.raft.leader);
    let change = |change: node::LeaderChange| wire::LeaderChange {
        term: change.term,
        leader_id: change.leader,
        at_ms: change.at_ms,
        gap_ms: change.gap_ms,
        cause: change.cause.as_str().to_owned(),
    };
    let changes: Vec<_> = status.changes.into_iter().map(change).collect();
    let body = ElectionStatus {
        role: role(status.raft.role, leader.is_some()),
        is_leader: leader.as_ref().is_some_and(|leader| leader.id == me.id),
        leader_id: leader.map(|leader| leader.label),
        node_id: me.label,
        term: status.raft.term,
        last_change: changes.first().cloned(),
        changes,
    };
    Ok(Reply::ok(&body).seen(Freshness::Stale))
}

/// The role's name in lower case: `Role::Follower` is `follower`. The type belongs to the consensus crate,
/// which `crates/server/src/http` doesn't import. A leader without an acknowledging quorum is shown as a candidate: it leads
/// nobody until the quorum responds again or another leader is elected.
fn role(role: impl std::fmt::Debug, is_led: bool) -> String {
    let role = format!("{role:?}").to_lowercase();
    if role == "leader" && !is_led { "candidate".to_owned() } else { role }
}

#[cfg(test)]
mod tests {
    use raft::Role;

    #[test]
    fn roles_have_the_contracts_names() {
        let roles = [Role::Fresh, Role::Learner, Role::Follower, Role::Candidate, Role::Leader];
        let names = ["fresh", "learner", "follower", "candidate", "leader"];
        assert_eq!(roles.map(|role| super::role(role, true)), names);
        assert_eq!(super::role(Role::Leader, false), "candidate", "nobody follows it");
    }
}
