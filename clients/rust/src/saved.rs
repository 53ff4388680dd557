//! The calls of jobs that resume: steps, checkpoints, waits, messages and restarts.

use std::time::Duration;

use hyper::Method;
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    Answer, Client, ClientError,
    calls::{fresh_request_id, json},
    transport::{PreparedRequest, RetryPolicy},
    wire::queue::{JobId, StepName, WaitStatus},
    wire::{
        ProceedRequest, ProceedResponse, ProceedStatus, RestartRequest, SaveRequest, SaveResponse,
        SavedQuery, SavedResponse, SendRequest, SendResponse, SettleResponse, WaitRequest,
        WaitResponse, WakeRequest, WakeResponse, percent_encoded,
    },
    worker::resume::{ResumeEvent, note, record_read},
};

impl Client {
    /// A job's saved steps, waits and last checkpoint.
    pub async fn saved(
        &self,
        work_id: &JobId,
        query: &SavedQuery,
    ) -> Result<Answer<SavedResponse>, ClientError> {
        record_read(work_id);
        let workflow = query.workflow.then(|| "workflow=true".to_owned());
        let messages = query.messages.then(|| "messages=true".to_owned());
        let token = query.token.map(|token| format!("token={}", token.0));
        let name =
            query.name.as_ref().map(|name| format!("name={}", percent_encoded(name.as_str())));
        let query: Vec<String> =
            token.into_iter().chain(name).chain(workflow).chain(messages).collect();
        let path = format!("/work/saved/{work_id}?{}", query.join("&"));
        self.read(path.trim_end_matches('?'), RetryPolicy::UntilDeadline).await
    }

    /// Saves the result of a step, or a checkpoint. Returns a [shortage](ClientError::is_shortage) at once, so that the job
    /// can run on and save later.
    pub async fn save(&self, request: &SaveRequest) -> Result<Answer<SaveResponse>, ClientError> {
        let response = self.post_unless_short("/work/save", request).await;
        note(
            request.token,
            response.as_ref().map_or_else(ResumeEvent::Failed, |_| ResumeEvent::Saved),
        );
        response
    }

    /// Returns a message or the timeout, or else releases the job until one of them comes. After `waiting`
    /// without `keep_lease`, the function of a [`Worker`](crate::Worker) must return, and its result is ignored.
    /// Treats a shortage like [`Client::save`].
    pub async fn wait(&self, request: &WaitRequest) -> Result<Answer<WaitResponse>, ClientError> {
        note(request.token, ResumeEvent::WaitSent);
        let response = self.post_unless_short::<WaitResponse>("/work/wait", request).await;
        let event = match &response {
            Ok(response) if response.value.status == WaitStatus::Waiting && !request.keep_lease => {
                ResumeEvent::Released
            }
            Ok(_) => ResumeEvent::WaitOver,
            Err(error) => ResumeEvent::Failed(error),
        };
        note(request.token, event);
        response
    }

    /// Asks whether a workflow's run may start a step, wait or end. After `stopped`, the function of a [`Worker`](crate::Worker)
    /// must return, and its result is ignored. Treats a shortage like [`Client::save`].
    pub async fn proceed(
        &self,
        request: &ProceedRequest,
    ) -> Result<Answer<ProceedResponse>, ClientError> {
        note(request.token, ResumeEvent::WaitSent);
        let response = self.post_unless_short::<ProceedResponse>("/work/proceed", request).await;
        if response.is_ok() && request.save.is_some() {
            note(request.token, ResumeEvent::Saved);
        }
        let event = match &response {
            Ok(response) if response.value.status == ProceedStatus::Stopped => {
                ResumeEvent::Released
            }
            Ok(_) => ResumeEvent::WaitOver,
            Err(error) => ResumeEvent::Failed(error),
        };
        note(request.token, event);
        response
    }

    /// Ends a sleep that a job has reached.
    pub async fn wake(&self, request: &WakeRequest) -> Result<Answer<WakeResponse>, ClientError> {
        self.post("/work/wake", request).await
    }

    /// Appends a message to a job's mailbox. Generates a missing key, so that the client's own retries add it only once.
    pub async fn send(
        &self,
        mut request: SendRequest,
    ) -> Result<Answer<SendResponse>, ClientError> {
        let has_key = request.key.is_some();
        request.key = request.key.or_else(|| StepName::parse(fresh_request_id().as_str()).ok());
        let mut response = self.post::<SendResponse>("/work/send", &request).await?;
        response.value.duplicate &= has_key;
        Ok(response)
    }

    /// Replaces a job's checkpoint, drops its steps and waits, and releases it. The function of a [`Worker`](crate::Worker) must
    /// then return, and its result is ignored.
    pub async fn restart(
        &self,
        request: &RestartRequest,
    ) -> Result<Answer<SettleResponse>, ClientError> {
        note(request.token, ResumeEvent::WaitSent);
        let response = self.post("/work/restart", request).await;
        note(
            request.token,
            response.as_ref().map_or_else(ResumeEvent::Failed, |_| ResumeEvent::Released),
        );
        response
    }

    async fn post_unless_short<T: DeserializeOwned>(
        &self,
        path: &str,
        request: &(impl Serialize + Sync),
    ) -> Result<Answer<T>, ClientError> {
        let body = json(request);
        let render = |_| PreparedRequest { path: path.into(), body: body.clone() };
        self.once(Method::POST, Duration::ZERO, RetryPolicy::UnlessShort, &render).await
    }
}
