//! The calls for the output of jobs.

use bytes::Bytes;
use hyper::Method;

use crate::{
    Answer, Client, ClientError,
    transport::RetryPolicy,
    wire::queue::JobId,
    wire::{DeleteLogsResponse, LogsQuery, LogsResponse, WriteLogsRequest, WriteLogsResponse},
};

impl Client {
    /// Stores pieces of the output of attempts. Each piece says where it begins, so a repeat is harmless.
    pub async fn write_logs(
        &self,
        request: &WriteLogsRequest,
    ) -> Result<Answer<WriteLogsResponse>, ClientError> {
        self.post("/work/logs", request).await
    }

    /// Up to 1 MiB of a job's output. The response's `next` converts into the query that continues it.
    pub async fn logs(
        &self,
        work_id: &JobId,
        query: LogsQuery,
    ) -> Result<Answer<LogsResponse>, ClientError> {
        let LogsQuery { token, offset, tail_bytes } = query;
        let parameters =
            [("token", token.map(|token| token.0)), ("offset", offset), ("tail_bytes", tail_bytes)];
        let query: Vec<String> = parameters
            .iter()
            .filter_map(|(name, value)| Some(format!("{name}={}", (*value)?)))
            .collect();
        let path = format!("/work/logs/{work_id}?{}", query.join("&"));
        self.read(path.trim_end_matches('?'), RetryPolicy::UntilDeadline).await
    }

    /// Deletes a job's output on all servers that respond.
    pub async fn delete_logs(
        &self,
        work_id: &JobId,
    ) -> Result<Answer<DeleteLogsResponse>, ClientError> {
        self.write(Method::DELETE, &format!("/work/logs/{work_id}"), Bytes::new()).await
    }
}
