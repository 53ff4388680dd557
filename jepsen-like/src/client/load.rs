//! A closed-loop load generator: each client adds a job, claims one and completes it, as fast as the cluster responds.
//! These calls aren't recorded, because they would swamp the history. No id is repeated, so a job that two calls
//! complete is a violation.

use std::{
    collections::HashSet,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use jepsen_like::{history::OperationKind, workload::Call};
use serde_json::{Value, json};

use super::{
    PAYLOAD_BYTES, RequestCounts,
    caller::{ClientContext, RecordingClient},
    pool::ClientPool,
};
use crate::{exit::RunError, http::failure_of, recorder::Recorder};

/// The jobs that all loads of a cluster have completed.
#[derive(Debug, Default)]
pub(crate) struct CompletedJobs {
    /// The number of the next job.
    next: AtomicU64,
    jobs: Mutex<HashSet<String>>,
    /// How many acknowledged completions were of a job that was already completed.
    twice: AtomicU64,
}

impl CompletedJobs {
    /// Records a completion that wasn't reported as a duplicate.
    fn on_completed(&self, job: &str) {
        let is_first =
            self.jobs.lock().expect("nobody panics under this lock").insert(job.to_owned());
        self.twice.fetch_add(u64::from(!is_first), Ordering::Relaxed);
    }

    /// How many jobs were completed, and how many twice.
    pub(crate) fn counts(&self) -> (u64, u64) {
        let jobs = self.jobs.lock().expect("nobody panics under this lock").len();
        (jobs as u64, self.twice.load(Ordering::Relaxed))
    }
}

/// A running load.
pub(crate) struct LoadGenerator {
    begun: Instant,
    requests: Arc<Mutex<RequestCounts>>,
    pool: ClientPool,
}

impl LoadGenerator {
    /// Starts this many clients, spread over these nodes.
    pub(crate) fn start(
        recorder: &Arc<Recorder>,
        nodes: Vec<(String, SocketAddr)>,
        clients: u16,
        completed: &Arc<CompletedJobs>,
    ) -> Result<Option<Self>, RunError> {
        if clients == 0 {
            return Ok(None);
        }
        let context = Arc::new(ClientContext {
            prefix: "load-".to_owned(),
            ..ClientContext::new(recorder, nodes, 0)
        });
        let requests = Arc::<Mutex<RequestCounts>>::default();
        let (completed, counted) = (Arc::clone(completed), Arc::clone(&requests));
        let pool = ClientPool::of(&context, move |context| {
            let client = |number| {
                let caller = RecordingClient::new(context, number, Duration::ZERO);
                tokio::task::spawn_local(caller.load(Arc::clone(&completed), Arc::clone(&counted)))
            };
            (0..clients.into()).map(client).collect()
        })?;
        Ok(Some(Self { begun: Instant::now(), requests, pool }))
    }

    /// The successful requests per second so far.
    pub(crate) fn rate(&self) -> f64 {
        let ok = self.requests.lock().expect("nobody panics under this lock").ok;
        let seconds = self.begun.elapsed().as_secs_f64();
        f64::from(u32::try_from(ok).unwrap_or(u32::MAX)) / seconds.max(0.001)
    }

    /// Stops sending, waits for the responses, and returns the results of all requests.
    pub(crate) fn finish(self) -> RequestCounts {
        drop(self.pool);
        std::mem::take(&mut self.requests.lock().expect("nobody panics under this lock"))
    }
}

impl RecordingClient {
    async fn load(mut self, completed: Arc<CompletedJobs>, requests: Arc<Mutex<RequestCounts>>) {
        while !self.is_over() {
            let number = completed.next.fetch_add(1, Ordering::Relaxed);
            let payload = json!({"payload": "x".repeat(PAYLOAD_BYTES)});
            let add = Call::add("load", &format!("load-{number}"), payload);
            self.request(&add, &requests).await;
            let args = json!({"node_id": self.name, "queues": ["load"], "lease_ms": 60_000});
            let claim = Call::claim(format!("{}-{number}", self.name), args);
            let Some(claimed) = self.request(&claim, &requests).await else { continue };
            let work = &claimed["work"];
            let (Some(job), Some(token)) = (work["work_id"].as_str(), work["token"].as_u64())
            else {
                continue;
            };
            let args = json!({"result": number});
            let complete = Call::of_holder(OperationKind::Complete, &self.name, job, token, args);
            let response = self.request(&complete, &requests).await;
            if response.is_some_and(|response| response["duplicate"] != true) {
                completed.on_completed(job);
            }
        }
    }

    /// Makes one counted try. Returns the body of a success.
    async fn request(&mut self, call: &Call, requests: &Mutex<RequestCounts>) -> Option<Value> {
        let result = self.send(call).await;
        let failure = failure_of(&result);
        let has_failed = failure.is_some();
        requests.lock().expect("nobody panics under this lock").count(failure);
        result.ok().filter(|_| !has_failed).map(|response| response.json())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_that_two_calls_completed_is_noticed() {
        let completed = CompletedJobs::default();
        for job in ["load-1", "load-2"] {
            completed.on_completed(job);
        }
        assert_eq!(completed.counts(), (2, 0));
        completed.on_completed("load-1");
        assert_eq!(completed.counts(), (2, 1));
    }
}
