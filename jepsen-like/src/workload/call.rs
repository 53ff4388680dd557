//! One call, for sending and for the history.

use serde_json::{Value, json};

use crate::history::OperationKind;

/// A call to the API.
#[derive(Debug, Clone)]
pub struct Call {
    /// The operation.
    pub f: OperationKind,
    /// The queue.
    pub queue: Option<String>,
    /// The job.
    pub job: Option<String>,
    /// Under this token.
    pub token: Option<u64>,
    /// The identity of a call without a job.
    pub request: Option<String>,
    /// The part of the body for the history.
    pub args: Value,
    /// The path of the request.
    pub path: String,
    /// The body of the request; null for a GET.
    pub body: Value,
}

impl Call {
    fn new(f: OperationKind, path: String, body: Value) -> Self {
        let (queue, job, token, request) = (None, None, None, None);
        Self { f, queue, job, token, request, args: Value::Null, path, body }
    }

    /// Adds `job` with what `args` say.
    pub fn add(queue: &str, job: &str, args: Value) -> Self {
        let mut body = args.clone();
        (body["work_id"], body["queue"]) = (job.into(), queue.into());
        Self {
            queue: Some(queue.to_owned()),
            job: Some(job.to_owned()),
            args,
            ..Self::new(OperationKind::Add, "/work/add".to_owned(), body)
        }
    }

    /// `args` has the worker and the queues to claim from. Without queues it claims from all.
    pub fn claim(request: String, args: Value) -> Self {
        let mut body = args.clone();
        body["request_id"] = request.as_str().into();
        let path = "/work/claim".to_owned();
        Self { request: Some(request), args, ..Self::new(OperationKind::Claim, path, body) }
    }

    /// A call of the holder of a job.
    pub fn of_holder(f: OperationKind, worker: &str, job: &str, token: u64, args: Value) -> Self {
        let mut body = args.clone();
        (body["work_id"], body["token"]) = (job.into(), token.into());
        if f == OperationKind::Heartbeat {
            body["node_id"] = worker.into();
        }
        Self {
            job: Some(job.to_owned()),
            token: Some(token),
            args,
            ..Self::new(f, format!("/work/{f}"), body)
        }
    }

    /// Reads a job.
    pub fn get(job: &str) -> Self {
        let path = format!("/work/get/{job}");
        let call = Self::new(OperationKind::Get, path, Value::Null);
        Self { job: Some(job.to_owned()), ..call }
    }

    /// Cancels a job.
    pub fn cancel(job: &str) -> Self {
        let body = json!({"work_id": job});
        let call = Self::new(OperationKind::Cancel, "/work/cancel".to_owned(), body);
        Self { job: Some(job.to_owned()), ..call }
    }

    /// Retries a job. With `"force": false` in `args`, the checker requires that this repeats no completed job.
    pub fn retry(job: &str, request: &str, args: Value) -> Self {
        let mut body = args.clone();
        body["work_id"] = job.into();
        body["request_id"] = request.into();
        let call = Self::new(OperationKind::Retry, "/work/retry".to_owned(), body);
        Self { job: Some(job.to_owned()), request: Some(request.to_owned()), args, ..call }
    }

    /// The history keeps whose jobs are counted, when those of others are left out.
    pub fn status(prefix: &str) -> Self {
        let path = "/work/status".to_owned();
        let args = if prefix.is_empty() { Value::Null } else { json!({"prefix": prefix}) };
        Self { args, ..Self::new(OperationKind::Status, path, Value::Null) }
    }

    /// Pauses, resumes or purges a queue.
    pub fn on_queue(f: OperationKind, queue: &str, request: String) -> Self {
        let body = json!({"request_id": request});
        let path = format!("/queues/{queue}/{f}");
        Self { queue: Some(queue.to_owned()), request: Some(request), ..Self::new(f, path, body) }
    }
}
