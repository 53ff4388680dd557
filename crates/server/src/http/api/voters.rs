//! `POST /cluster/add`, `/cluster/remove`, `/cluster/replace`, `/election/transfer`, `/election/start`.

use std::time::Duration;

use hyper::StatusCode;
use wire::{
    ApiError, Code, Freshness, TakesAddress, TransferRequest, TransferResponse, VoterRequest,
    VoterResponse,
};

use crate::{
    http::{
        call::OperatorCall,
        reply::{Failure, Reply},
    },
    node::{
        ChangeError, ChangeOutcome, ChangePhase, ChangeState, Handle, LaggingVoter, ProblemCode,
        VoterChange,
    },
};

pub(super) async fn add(mut call: OperatorCall) -> Result<Reply, Failure> {
    let request = VoterRequest::parse(&call.0.body_alone()?, TakesAddress::Required)?;
    let address = request.peer_addr.clone().unwrap_or_default();
    let change = VoterChange::Add { label: request.node_id.clone(), address };
    respond(&call, &request, change, "added").await
}

pub(super) async fn remove(mut call: OperatorCall) -> Result<Reply, Failure> {
    let request = VoterRequest::parse(&call.0.body_alone()?, TakesAddress::No)?;
    let change = VoterChange::Remove { label: request.node_id.clone() };
    respond(&call, &request, change, "removed").await
}

pub(super) async fn replace(mut call: OperatorCall) -> Result<Reply, Failure> {
    let request = VoterRequest::parse(&call.0.body_alone()?, TakesAddress::Optional)?;
    let (label, address) = (request.node_id.clone(), request.peer_addr.clone());
    respond(&call, &request, VoterChange::Replace { label, address }, "replaced").await
}

async fn respond(
    call: &OperatorCall,
    request: &VoterRequest,
    change: VoterChange,
    done: &str,
) -> Result<Reply, Failure> {
    let wait = Duration::from_millis(request.wait_ms());
    let body = VoterResponse {
        status: done.to_owned(),
        node_id: request.node_id.clone(),
        duplicate: false,
        match_index: None,
        target_index: None,
        hint: None,
    };
    let is_removal = matches!(change, VoterChange::Remove { .. });
    let node = &call.0.server.handle;
    // A node that doesn't catch up is removed again, and can't be asked afterwards.
    let earlier = if is_removal { None } else { obstacle(node, &request.node_id).await };
    match node.change_voters(change, wait, call.0.hold).await? {
        ChangeState::Ended(Ok(ChangeOutcome { is_duplicate })) => {
            let hint = match (is_removal, is_duplicate) {
                (true, _) => Some(hint_of_removal(&voters(node), &request.node_id, is_duplicate)),
                (false, true) => Some(hint_of_voter(&node.lagging_voters(), &request.node_id)),
                (false, false) => None,
            };
            Ok(Reply::ok(&VoterResponse { duplicate: is_duplicate, hint, ..body }))
        }
        ChangeState::Ended(Err(refused)) => {
            let is_behind = matches!(refused, ChangeError::Behind { .. });
            let mut error = refusal(&refused);
            if let Some(cause) = damage(node).or(earlier).filter(|_| is_behind) {
                error.error = format!("{} {cause}", error.error);
            }
            Err(error.into())
        }
        ChangeState::Underway(progress) => {
            let is_known = progress.phase == ChangePhase::CatchingUp;
            let body = VoterResponse {
                status: phase(progress.phase).to_owned(),
                match_index: is_known.then_some(progress.matched),
                target_index: is_known.then_some(progress.target),
                hint: if is_known { obstacle(node, &request.node_id).await } else { None },
                ..body
            };
            Ok(Reply::ok(&body).with_status(StatusCode::ACCEPTED))
        }
    }
}

/// Says what keeps a new node from catching up, and how to fix it.
async fn obstacle(node: &Handle, label: &str) -> Option<String> {
    let Some(shortage) = node.disk_shortage_of_learner(label).await else { return damage(node) };
    Some(format!(
        "The disk of {label} has too little space for the queue. {}",
        shortage.local_remedy()
    ))
}

/// Names the damaged payloads that keep a new node from getting its copy, and the fix.
fn damage(node: &Handle) -> Option<String> {
    let problem =
        node.problems().into_iter().find(|problem| problem.code == ProblemCode::PayloadDamaged)?;
    Some(format!("{} {}", problem.text, problem.remedy))
}

/// The names of the voters, as this node knows them.
fn voters(node: &Handle) -> Vec<String> {
    let mut voters: Vec<String> =
        node.status().raft.voters.into_iter().map(|voter| voter.label).collect();
    voters.sort();
    voters
}

/// The hint after a removal: stop the node, and how few voters are left; or that there was no such voter.
fn hint_of_removal(voters: &[String], label: &str, is_duplicate: bool) -> String {
    // This node may learn of the removal a moment after the leader.
    let left: Vec<&str> =
        voters.iter().map(String::as_str).filter(|voter| *voter != label).collect();
    let names = left.join(", ");
    let few = match left.len() {
        _ if is_duplicate => {
            return format!(
                "no voter is named {label}, so nothing changed; the voters are {names}"
            );
        }
        1 => format!("; {names} is the only voter left, and has the only copy of the data"),
        2 => format!("; only two voters are left, {names}: if either fails, writes stop"),
        _ => String::new(),
    };
    format!("stop {label} now, because it no longer gets any data{few}")
}

/// The hint when the node to add is already a voter.
fn hint_of_voter(lagging: &[LaggingVoter], label: &str) -> String {
    match lagging.iter().find(|voter| voter.label == label) {
        Some(LaggingVoter { reason, remedy, .. }) => {
            format!("{label} is already a voter, but doesn't follow the leader: {reason}; {remedy}")
        }
        None => format!("{label} is already a voter at this address, so nothing changed"),
    }
}

fn phase(phase: ChangePhase) -> &'static str {
    match phase {
        ChangePhase::Checking => "checking",
        ChangePhase::CatchingUp => "catching_up",
        ChangePhase::Committing => "committing",
    }
}

pub(super) async fn transfer(mut call: OperatorCall) -> Result<Reply, Failure> {
    let TransferRequest { to } = TransferRequest::parse(&call.0.body_alone()?)?;
    let transferred = call.0.server.handle.transfer(&to, call.0.hold).await?;
    transferred_to(&call, to, transferred)
}

pub(super) async fn start(call: OperatorCall) -> Result<Reply, Failure> {
    call.0.no_query()?;
    let transferred = call.0.server.handle.become_leader(call.0.hold).await?;
    let me = call.0.server.handle.status().raft.me.label;
    transferred_to(&call, me, transferred)
}

fn transferred_to(
    call: &OperatorCall,
    leader_id: String,
    transferred: Result<bool, ChangeError>,
) -> Result<Reply, Failure> {
    let duplicate = transferred.map_err(|refused| refusal(&refused))?;
    let term = call.0.server.handle.leader_term();
    let status = "transferred".to_owned();
    Ok(Reply::ok(&TransferResponse { status, leader_id, term, duplicate }).seen(Freshness::Stale))
}

/// The entry of the error table for a change that failed.
fn refusal(refused: &ChangeError) -> ApiError {
    let code = match refused {
        ChangeError::NotLeader { .. } => Code::NoLeader,
        ChangeError::NoSuchVoter { .. } => Code::NotFound,
        ChangeError::Unknown => Code::OutcomeUnknown,
        ChangeError::Stopped => Code::ShuttingDown,
        ChangeError::InProgress { .. }
        | ChangeError::LastVoter { .. }
        | ChangeError::LabelTaken { .. }
        | ChangeError::NotAutomatic { .. }
        | ChangeError::Unreachable { .. }
        | ChangeError::OtherCluster { .. }
        | ChangeError::StillHeard { .. }
        | ChangeError::NoQuorum { .. }
        | ChangeError::Behind { .. }
        | ChangeError::TooMany { .. }
        | ChangeError::NoSuccessor => Code::WrongState,
    };
    let text = refused.to_string();
    let mut characters = text.chars();
    let sentence = characters.next().map(|first| first.to_uppercase().chain(characters).collect());
    let sentence: String = sentence.unwrap_or_default();
    let error = ApiError::new(code, format!("{sentence}."));
    match refused {
        ChangeError::NoSuchVoter { label } => error.with("node_id", label.as_str()),
        ChangeError::InProgress { change } => error.with("change", change.as_str()),
        _ if code.http_status() == 503 => error.with("retry_after_ms", 500),
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removal_warns_about_unknown_names_and_few_voters() {
        let hint = |voters: &[&str], label, is_duplicate| {
            let voters: Vec<String> = voters.iter().map(|&voter| voter.to_owned()).collect();
            hint_of_removal(&voters, label, is_duplicate)
        };
        let typo = hint(&["n1", "n2", "n3"], "n33", true);
        assert_eq!(typo, "no voter is named n33, so nothing changed; the voters are n1, n2, n3");
        let few = hint(&["n1", "n2", "n3"], "n3", false);
        assert!(few.starts_with("stop n3 now") && few.contains("only two voters are left, n1, n2"));
        assert!(hint(&["n1"], "n3", false).contains("n1 is the only voter left"));
        let enough = hint(&["n1", "n2", "n3", "n4"], "n4", false);
        assert_eq!(enough, "stop n4 now, because it no longer gets any data");
    }

    #[test]
    fn a_stopping_server_says_when_to_retry() {
        assert_eq!(refusal(&ChangeError::Stopped).retry_after_ms(), Some(500));
    }

    #[test]
    fn no_refusal_begins_with_a_name() {
        let label = || "n5".to_owned();
        let last = refusal(&ChangeError::LastVoter { label: label() });
        assert_eq!(last.error, "Can't remove n5, because it is the last voter.");
        let behind = refusal(&ChangeError::Behind { label: label(), reason: "it is slow".into() });
        assert!(behind.error.starts_with("Node n5 did not catch up"), "{}", behind.error);
    }
}
