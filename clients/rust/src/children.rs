//! The calls for child jobs and batches.

use std::time::Duration;

use hyper::Method;
use serde::Serialize;

use crate::{
    Answer, Client, ClientError,
    calls::json,
    transport::{PreparedRequest, RetryPolicy},
    wire::queue::JobId,
    wire::{
        AddChildrenRequest, AddChildrenResponse, ChildrenQuery, ChildrenResponse, percent_encoded,
    },
};

impl Client {
    /// Adds one page of a job's children, or of a batch. Continue at the response's `added`. With a `token`, it returns
    /// `queue_full` and a [shortage](ClientError::is_shortage) at once, so that the parent can free its slot.
    pub async fn add_children(
        &self,
        page: &AddChildrenRequest<impl Serialize + Sync>,
    ) -> Result<Answer<AddChildrenResponse>, ClientError> {
        let policy = page.token.map_or(RetryPolicy::UntilDeadline, |_| RetryPolicy::UnlessFull);
        let body = json(page);
        let render = |_| PreparedRequest { path: "/work/children".into(), body: body.clone() };
        self.once(Method::POST, Duration::ZERO, policy, &render).await
    }

    /// A page of the children of a job or a batch, with their outcomes.
    pub async fn children(
        &self,
        work_id: &JobId,
        query: &ChildrenQuery,
    ) -> Result<Answer<ChildrenResponse>, ClientError> {
        let ChildrenQuery { name, states, after, limit, token } = query;
        let name = name.as_ref().map(|name| percent_encoded(name.as_str()));
        let parameters = [
            name.map(|name| format!("name={name}")),
            after.map(|after| format!("after={after}")),
            limit.map(|limit| format!("limit={limit}")),
            token.map(|token| format!("token={}", token.0)),
        ];
        let states = states.iter().map(|state| format!("state={}", state.as_str()));
        let query: Vec<String> = parameters.into_iter().flatten().chain(states).collect();
        let path = format!("/work/children/{work_id}?{}", query.join("&"));
        self.read(path.trim_end_matches('?'), RetryPolicy::UntilDeadline).await
    }
}
