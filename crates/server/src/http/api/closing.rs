//! `POST /cluster/close`, `/cluster/open`.

use std::fmt::Write as _;

use state::{Action, RequestId};
use wire::{AccessResponse, ApiError, CloseRequest, Code, OperationRequest, for_people};

use crate::{
    http::{
        call::OperatorCall,
        reply::{Failure, Reply},
    },
    node::{InsecureAccessReport, InsecureCaller},
};

/// The most clients that an error names.
const NAMED_MAX: usize = 10;

pub(super) async fn close(OperatorCall(mut call): OperatorCall) -> Result<Reply, Failure> {
    let CloseRequest { force, request_id } = CloseRequest::parse(&call.body_alone()?)?;
    if call.server.tls.is_none() {
        let error = "This server has no cluster key, so it would refuse every call: set `cluster_key_file` on all servers.";
        return Err(ApiError::new(Code::WrongState, error).into());
    }
    if !call.server.handle.is_closed() && !force {
        check(&call.server.handle.lockout().await)?;
    }
    respond(&OperatorCall(call), true, request_id).await
}

pub(super) async fn open(mut call: OperatorCall) -> Result<Reply, Failure> {
    let request = OperationRequest::parse(&call.0.body_alone()?)?;
    respond(&call, false, request.request_id).await
}

async fn respond(
    OperatorCall(call): &OperatorCall,
    is_closed: bool,
    request_id: Option<RequestId>,
) -> Result<Reply, Failure> {
    let (done, rev) = call.operate(request_id, Action::CloseCluster { is_closed }).await?;
    Ok(Reply::ok(&AccessResponse { is_closed, duplicate: done.duplicate, rev }).at(rev))
}

/// Refuses to close the cluster if that would lock anybody out.
fn check(lockout: &InsecureAccessReport) -> Result<(), ApiError> {
    if lockout.is_empty() {
        return Ok(());
    }
    let is_certain = !lockout.nodes.is_empty() || !lockout.callers.is_empty();
    let mut error = if is_certain {
        "Closing the cluster now would lock out".to_owned()
    } else {
        "Closing the cluster now may lock out clients.".to_owned()
    };
    let nodes: Vec<_> = lockout.nodes.iter().map(|(node, why)| format!("{node} ({why})")).collect();
    if !nodes.is_empty() {
        _ = write!(
            error,
            " servers: {}. Give them the cluster key and restart them, or remove them with `queue remove-voter`.",
            nodes.join(", ")
        );
    }
    let callers: Vec<_> = lockout.callers.values().map(describe_caller).collect();
    if !callers.is_empty() {
        let and = if nodes.is_empty() { "" } else { " And" };
        let more = callers.len().saturating_sub(NAMED_MAX);
        let more = if more > 0 { format!(" and {more} more") } else { String::new() };
        _ = write!(
            error,
            "{and} clients that called in the last 24 hours: {}{more}. Give them a token from `queue token create`.",
            callers[..callers.len().min(NAMED_MAX)].join(", ")
        );
    }
    if !lockout.restarted.is_empty() {
        let known = lockout.restarted.iter();
        let known = known.map(|(node, ms)| format!("{node} for {}", for_people(*ms)));
        _ = write!(
            error,
            " Servers know their callers only since their last restart: {}. A program that calls once a day may be missing, so wait \
             until they have run for 24 hours.",
            known.collect::<Vec<_>>().join(", ")
        );
    }
    error.push_str(" To close the cluster all the same, use `force`.");
    let nodes: Vec<&str> = lockout.nodes.keys().map(String::as_str).collect();
    let callers: Vec<_> = lockout.callers.keys().map(ToString::to_string).collect();
    let restarted: Vec<&str> = lockout.restarted.keys().map(String::as_str).collect();
    let error = ApiError::new(Code::WrongState, error).with("nodes", nodes);
    Err(error.with("callers", callers).with("restarted", restarted))
}

fn describe_caller(caller: &InsecureCaller) -> String {
    let lacks = match (caller.has_token, caller.is_encrypted) {
        (false, _) => "without an access token",
        (true, _) => "unencrypted",
    };
    format!("{} ({lacks}, {} ago)", caller.address, for_people(caller.ms_ago))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_names_everybody_who_would_be_locked_out() {
        assert_eq!(check(&InsecureAccessReport::default()), Ok(()));
        let caller = |last, has_token| {
            let address = [10, 0, 0, last].into();
            (address, InsecureCaller { address, has_token, is_encrypted: false, ms_ago: 180_000 })
        };
        let lockout = InsecureAccessReport {
            nodes: [("n2".to_owned(), "has no cluster key")].into(),
            callers: [caller(1, false), caller(2, true)].into(),
            restarted: [("n1".to_owned(), 180_000), ("n3".to_owned(), 240_000)].into(),
        };
        let error = check(&lockout).unwrap_err();
        for part in [
            "n2 (has no cluster key)",
            "10.0.0.1 (without an access token, 3 min 0 s ago), 10.0.0.2 (unencrypted, 3 min 0 s ago)",
            "restart: n1 for 3 min 0 s, n3 for 4 min 0 s.",
            "`force`",
        ] {
            assert!(error.error.contains(part), "{}", error.error);
        }
        assert_eq!(error.details["nodes"], serde_json::json!(["n2"]));
        let many = (0..50).map(|last| caller(last, true)).collect();
        let error =
            check(&InsecureAccessReport { callers: many, ..InsecureAccessReport::default() })
                .unwrap_err();
        assert!(error.error.contains(" and 40 more"), "{}", error.error);
    }
}
