//! The calls of jobs that resume: steps, checkpoints, waits and signals.

use std::time::Duration;

use hyper::Method;
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    Answer, Client, ClientError,
    calls::json,
    list::encoded,
    queue::{JobId, WaitStatus},
    transport::{PreparedRequest, RetryPolicy},
    wire::{
        SaveRequest, SaveResponse, SavedQuery, SavedResponse, SignalRequest, SignalResponse,
        WaitRequest, WaitResponse,
    },
    worker::resume::{ResumeEvent, note},
};

impl Client {
    /// A job's saved steps, waits and last checkpoint.
    pub async fn saved(
        &self,
        work_id: &JobId,
        query: &SavedQuery,
    ) -> Result<Answer<SavedResponse>, ClientError> {
        let token = query.token.map(|token| format!("token={}", token.0));
        let name = query
            .name
            .as_ref()
            .map(|name| format!("name={}", name.as_str().bytes().map(encoded).collect::<String>()));
        let query: Vec<String> = token.into_iter().chain(name).collect();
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

    /// Returns a signal or its timeout, or else releases the job until one of them comes. After `waiting` without
    /// `keep_lease`, the function of a [`Worker`](crate::Worker) must return, and its result is ignored.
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

    /// Stores a signal in a job, and wakes the job if it waits for that signal.
    pub async fn signal(
        &self,
        request: &SignalRequest,
    ) -> Result<Answer<SignalResponse>, ClientError> {
        self.post("/work/signal", request).await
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
