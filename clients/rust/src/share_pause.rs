//! Sends `fail` and `release` again without `pause_share_ms` if the cluster can't pause shares yet.
//!
//! Otherwise the job would stay claimed until its lease expires. Each call tries with the field first, so pauses work as
//! soon as the cluster is upgraded.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use crate::{
    Client, ClientError,
    queue::SHARE_PAUSE_MS_MAX,
    wire::{ApiError, Code, FailRequest, ReleaseRequest},
};

/// A request that ends an attempt, and can pause the job's share.
pub(super) trait SharePauseRequest: Clone {
    fn pause_share_ms(&mut self) -> &mut Option<u64>;
}

impl SharePauseRequest for FailRequest {
    fn pause_share_ms(&mut self) -> &mut Option<u64> {
        &mut self.pause_share_ms
    }
}

impl SharePauseRequest for ReleaseRequest {
    fn pause_share_ms(&mut self) -> &mut Option<u64> {
        &mut self.pause_share_ms
    }
}

/// Where a client's warning goes, and whether it was given. Clones share both.
#[derive(Clone)]
pub(super) struct WarnOnce {
    warn: Arc<dyn Fn(&str) + Send + Sync>,
    is_given: Arc<AtomicBool>,
}

impl Default for WarnOnce {
    fn default() -> Self {
        Self { warn: Arc::new(|text: &str| tracing::warn!("{text}")), is_given: Arc::default() }
    }
}

impl fmt::Debug for WarnOnce {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Warning").finish_non_exhaustive()
    }
}

impl Client {
    /// Passes the client's warnings to `warn` instead of `tracing`. A client and its clones warn once when a cluster that isn't
    /// upgraded yet refuses `pause_share_ms`, and [`Client::get`] warns when it waits for a dead letter. `warn` runs inside the call,
    /// so it shouldn't block.
    #[must_use]
    pub fn on_warning(mut self, warn: impl Fn(&str) + Send + Sync + 'static) -> Self {
        self.warning.warn = Arc::new(warn);
        self
    }

    pub(super) fn warn(&self, text: &str) {
        (self.warning.warn)(text);
    }

    /// Sends a request. If the cluster can't pause shares, sends it again without the pause.
    pub(super) async fn pausing_if_possible<Request, Answer, Sending>(
        &self,
        request: &Request,
        send: impl Fn(Request) -> Sending,
    ) -> Result<Answer, ClientError>
    where
        Request: SharePauseRequest,
        Sending: Future<Output = Result<Answer, ClientError>>,
    {
        let response = send(request.clone()).await;
        let Err(ClientError::Api(refusal)) = &response else { return response };
        let mut plain = request.clone();
        // A server of this release names the same field for a pause that is out of range.
        let is_valid = |ms: u64| (1..=SHARE_PAUSE_MS_MAX).contains(&ms);
        if !(plain.pause_share_ms().take().is_some_and(is_valid) && is_too_new(refusal)) {
            return response;
        }
        let response = send(plain).await?;
        if !self.warning.is_given.swap(true, Ordering::Relaxed) {
            self.warn(
                "the share wasn't paused, because that requires release 0.4 on all servers (log version 6; see `queue \
                 status`). Until then, jobs are failed and released without the pause",
            );
        }
        Ok(response)
    }
}

/// Whether the server doesn't know the field, or the cluster hasn't switched to the log version that has it.
fn is_too_new(refusal: &ApiError) -> bool {
    match refusal.code {
        Code::InvalidArgument => refusal.details.get("field") == Some(&"pause_share_ms".into()),
        Code::WrongState => refusal.details.contains_key("log_version"),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use serde_json::{Value, json};

    use super::*;
    use crate::{
        queue::{JobId, Token, WorkerId},
        scripted::{Reply, Server, client_of, refuse},
        wire::ClaimRequest,
    };

    fn failure(pause_share_ms: Option<u64>) -> FailRequest {
        let (work_id, error) = (JobId::parse("a").unwrap(), Some("429".to_owned()));
        FailRequest {
            min_backoff_ms: None,
            work_id,
            token: Token(7),
            error,
            retry: None,
            retry_in_ms: None,
            pause_share_ms,
        }
    }

    fn unknown_field() -> Reply {
        Reply::Refuse(Box::new(ApiError::invalid("pause_share_ms", "is not a field of this call")))
    }

    #[tokio::test]
    async fn an_older_cluster_gets_each_call_again_with_one_warning() {
        let older_log = ApiError::new(Code::WrongState, "No.").with("log_version", 5);
        let done = Reply::Json(json!({"status": "retrying", "work_id": "a", "rev": 8}));
        for refusal in [unknown_field(), Reply::Refuse(Box::new(older_log))] {
            let script = [&refusal, &done, &refusal, &done, &refusal, &done].map(Reply::clone);
            let server = Server::start(script.into()).await;
            let warnings = Arc::new(Mutex::new(Vec::new()));
            let heard = Arc::clone(&warnings);
            let client = client_of(&[&server.address], 30_000)
                .on_warning(move |text| heard.lock().unwrap().push(text.to_owned()));
            let (failure, claim) =
                (failure(Some(9)), ClaimRequest::new(WorkerId::parse("w").unwrap()));
            let release = br#"{"work_id": "a", "token": 7, "delay_ms": 5, "pause_share_ms": 9}"#;
            client.fail(&failure).await.unwrap();
            client.clone().release(&ReleaseRequest::parse(release).unwrap()).await.unwrap();
            client.fail_and_claim(&failure, claim).await.unwrap();
            let mut bodies: Vec<Value> = server.calls().into_iter().map(|(_, body)| body).collect();
            assert_eq!(bodies.len(), 6);
            assert!(bodies[5]["next"]["request_id"].is_string());
            for pair in bodies.chunks_mut(2) {
                let pause = pair[0].as_object_mut().unwrap().remove("pause_share_ms");
                assert_eq!((pause, &pair[0]), (Some(json!(9)), &pair[1]));
            }
            assert_eq!(warnings.lock().unwrap().len(), 1);
        }
    }

    #[tokio::test]
    async fn other_refusals_and_a_pause_out_of_range_are_errors() {
        for (refusal, pause_share_ms) in [
            (refuse(Code::StaleToken), Some(9)),
            (refuse(Code::WrongState), Some(9)),
            (unknown_field(), Some(0)),
            (unknown_field(), Some(SHARE_PAUSE_MS_MAX + 1)),
            (unknown_field(), None),
        ] {
            let server = Server::start(vec![refusal]).await;
            let client = client_of(&[&server.address], 30_000);
            client.fail(&failure(pause_share_ms)).await.unwrap_err();
            assert_eq!(server.calls().len(), 1, "{pause_share_ms:?}");
        }
    }
}
