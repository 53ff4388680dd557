//! The fuzz target of this crate. `fuzz/README.md` says how to run it.

use state::QueueName;

use super::*;

/// The maximum number of bytes that a request may take as JSON, for each byte of the body that it was read from: an
/// escaped control character takes six.
const GROWTH_MAX: usize = 6;
/// The bytes that defaults may add to a request.
const DEFAULTS_BYTES_MAX: usize = 4096;

/// Reads `bytes` as the body of each call, and as the query of each list. A request must be the same when it is sent as
/// the Rust client sends it.
pub fn bodies(bytes: &[u8]) {
    use ClaimKind::{Batch, One};
    for kind in [One, Batch] {
        sent_again(bytes, |body| ClaimRequest::parse(kind, body, None));
    }
    for takes in [TakesAddress::Required, TakesAddress::Optional, TakesAddress::No] {
        sent_again(bytes, |body| VoterRequest::parse(body, takes));
    }
    sent_again(bytes, AddRequest::parse);
    sent_again(bytes, AnnounceRequest::parse);
    sent_again(bytes, AndClaim::<CompleteRequest>::parse);
    sent_again(bytes, AndClaim::<FailRequest>::parse);
    sent_again(bytes, BulkSelection::parse);
    sent_again(bytes, CancelRequest::parse);
    sent_again(bytes, ChangeRequest::parse);
    sent_again(bytes, ConfigChange::parse);
    sent_again(bytes, CreateTokenRequest::parse);
    sent_again(bytes, DiscardRequest::parse);
    sent_again(bytes, HeartbeatRequest::parse);
    sent_again(bytes, OperationRequest::parse);
    sent_again(bytes, PauseQueueRequest::parse);
    sent_again(bytes, ReleaseRequest::parse);
    sent_again(bytes, ResumeQueueRequest::parse);
    sent_again(bytes, RetryRequest::parse);
    sent_again(bytes, RestartRequest::parse);
    sent_again(bytes, SendRequest::parse);
    sent_again(bytes, SaveRequest::parse);
    sent_again(bytes, SetDeadLettersRequest::parse);
    sent_again(bytes, SetRetentionRequest::parse);
    sent_again(bytes, SetQueueRequest::parse);
    sent_again(bytes, SetScheduleRequest::parse);
    sent_again(bytes, ProceedRequest::parse);
    sent_again(bytes, WakeRequest::parse);
    sent_again(bytes, StartRequest::parse);
    sent_again(bytes, TransferRequest::parse);
    sent_again(bytes, WaitRequest::parse);
    sent_again(bytes, WriteLogsRequest::parse);
    _ = AddBatchRequest::parse(bytes);
    _ = AndClaim::<CompleteBatchRequest<_>>::parse(bytes);
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    _ = ClaimRequest::parse(One, b"", Some(text));
    _ = EventsQuery::parse(Some(text));
    _ = HistoryQuery::parse(Some(text));
    _ = CountQuery::parse(Some(text));
    _ = LeaseQuery::parse(Some(text));
    _ = PageQuery::parse(Some(text));
    _ = StatusQuery::parse(Some(text));
    _ = NamesQuery::parse(Some(text), QueueName::parse);
    _ = SchedulesQuery::parse(Some(text));
    _ = GetQuery::parse(Some(text));
    _ = SavedQuery::parse(Some(text));
    _ = LogsQuery::parse(Some(text));
    _ = RatesQuery::parse(Some(text));
    _ = UsageQuery::parse(Some(text));
    _ = AuditQuery::parse(Some(text));
    _ = GetScheduleQuery::parse(Some(text));
    if let Some(token) = AccessToken::from_authorization_header(text) {
        assert_eq!(AccessToken::from_authorization_header(&token.credentials()), Some(token));
    }
}

fn sent_again<T: serde::Serialize>(body: &[u8], parse: impl Fn(&[u8]) -> Result<T, ApiError>) {
    let json = |request: &T| serde_json::to_string(request).expect("plain data serializes");
    let Ok(request) = parse(body) else { return };
    let sent = json(&request);
    assert!(sent.len() <= GROWTH_MAX * body.len() + DEFAULTS_BYTES_MAX, "{sent}");
    match parse(sent.as_bytes()) {
        Ok(again) => assert_eq!(json(&again), sent),
        Err(error) => panic!("{sent} is refused: {}", error.error),
    }
}

#[cfg(test)]
#[path = "../../../fuzz/replay.rs"]
mod replay;

#[cfg(test)]
mod tests {
    #[test]
    fn the_corpus_finds_nothing() {
        super::replay::replay("bodies", super::bodies);
    }
}
