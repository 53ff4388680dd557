//! Ends a job and claims the worker's next job in one request.

use serde::{Serialize, de::DeserializeOwned};

use crate::{
    Client, ClientError,
    calls::fresh_request_id,
    unique::with_payloads,
    wire::{AndClaim, AndNext, ClaimRequest, CompleteRequest, FailRequest, SettleResponse, Work},
};

impl Client {
    /// Finishes a job, and claims the worker's next job in the same step. `None` if there was no job: then
    /// [`Client::claim`] can wait for one. `wait_ms` of the claim has no effect.
    ///
    /// # Errors
    /// As [`Client::complete`]. The worker then has no further job.
    pub async fn complete_and_claim(
        &self,
        request: &CompleteRequest,
        claim: ClaimRequest,
    ) -> Result<(SettleResponse, Option<Work>), ClientError> {
        self.end_and_claim("/work/complete", &with_payloads(request), claim).await
    }

    /// Reports that an attempt has failed, and claims the worker's next job like [`Client::complete_and_claim`].
    ///
    /// # Errors
    /// As [`Client::fail`]. The worker then has no further job.
    pub async fn fail_and_claim(
        &self,
        request: &FailRequest,
        claim: ClaimRequest,
    ) -> Result<(SettleResponse, Option<Work>), ClientError> {
        self.end_and_claim("/work/fail", request, claim).await
    }

    /// Sends a request that ends jobs, with a claim.
    pub(super) async fn end_and_claim<Answer, Jobs>(
        &self,
        path: &str,
        request: &(impl Serialize + Sync),
        mut claim: ClaimRequest,
    ) -> Result<(Answer, Jobs), ClientError>
    where
        Answer: DeserializeOwned,
        Jobs: DeserializeOwned + Default,
    {
        claim.wait_ms = None;
        claim.request_id.get_or_insert_with(fresh_request_id);
        let both = AndClaim { request, next: Some(Box::new(claim)) };
        let response = self.post::<AndNext<Answer, Jobs>>(path, &both).await?;
        Ok((response.value.answer, response.value.next))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::{
        scripted::{Reply, Server, client_of},
        wire::queue::{JobId, Token, WorkerId},
    };

    fn completion() -> CompleteRequest {
        let work_id = JobId::parse("a").unwrap();
        CompleteRequest::new(work_id, Token(7))
    }

    fn claim() -> ClaimRequest {
        ClaimRequest { wait_ms: Some(9), ..ClaimRequest::new(WorkerId::parse("w").unwrap()) }
    }

    fn completed(next: &Value) -> Reply {
        Reply::Json(json!({"status": "completed", "work_id": "a", "rev": 7, "next": next}))
    }

    #[tokio::test]
    async fn a_repeated_call_names_the_same_claim_and_the_next_call_another() {
        let work = json!({"work_id": "b", "queue": "default", "work_type": "default", "payload": 1,
            "priority": 50, "attempt": 1, "max_attempts": 3, "token": 8, "lease_ms": 30000,
            "lease_expires_in_ms": 30000, "added_at_ms": 1, "tags": {}});
        let server =
            Server::start(vec![Reply::Drop, completed(&work), completed(&Value::Null)]).await;
        let client = client_of(&[&server.address], 5000);
        let (_, next) = client.complete_and_claim(&completion(), claim()).await.unwrap();
        assert!(matches!(next, Some(Work::Granted(work)) if work.token == Token(8)));
        let (_, next) = client.complete_and_claim(&completion(), claim()).await.unwrap();
        assert!(next.is_none());
        let requests = server.received();
        let claims: Vec<_> = requests.iter().map(|(_, body)| &body["next"]).collect();
        assert_eq!((claims.len(), claims[0]), (3, claims[1]));
        assert_ne!(claims[1]["request_id"], claims[2]["request_id"]);
        assert_eq!(claims[0].get("wait_ms"), None);
    }
}
