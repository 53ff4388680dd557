//! The final calls to single nodes after all clients have stopped: a write through each node, and a read of every job.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use hyper::Method;
use jepsen_like::final_read::{FinalEndRecord, FinalJobRecord, JobView};
use serde::Deserialize as _;
use serde_json::Value;
use tokio::{runtime::Runtime, task::LocalSet};

use super::{
    caller::{ClientContext, RecordingClient},
    pool::ClientPool,
};
use crate::{
    background::runtime,
    exit::RunError,
    http::{Connection, HttpResponse, TransportError, failure_of},
    monitor,
    texts::shorten,
};

/// How long a node may take to respond correctly after healing.
const TIMEOUT: Duration = Duration::from_mins(1);
/// Longer than a node holds a request.
const CALL_LIMIT: Duration = Duration::from_secs(8);
/// The pause before a retry.
const PAUSE: Duration = Duration::from_millis(50);
/// How many jobs are read at once.
const PAGE: usize = 500;

/// Makes the final writes and reads at each node.
pub(crate) struct FinalReader {
    context: Arc<ClientContext>,
    runtime: Runtime,
    /// The node that was asked last.
    connection: Option<(usize, Connection)>,
}

impl FinalReader {
    pub(crate) fn new(context: &Arc<ClientContext>) -> Result<Self, RunError> {
        Ok(Self { context: Arc::clone(context), runtime: runtime()?, connection: None })
    }

    /// A write through each node, and through no other.
    pub(crate) fn write_through_each(&self) -> Result<(), RunError> {
        for (index, (label, _)) in self.context.nodes.iter().enumerate() {
            let number = usize::from(ClientPool::SIZE_MAX) + 1 + index;
            let caller = RecordingClient::new(&self.context, number, Duration::ZERO);
            let writing = caller.write_through(index, TIMEOUT);
            if !LocalSet::new().block_on(&self.runtime, writing) {
                let limit = TIMEOUT.as_secs();
                return Err(RunError::Cluster(format!("{label} took no write within {limit} s")));
            }
        }
        Ok(())
    }

    /// Every job of the run as each node has it: the final read.
    pub(crate) fn read_each(&mut self) -> Result<(), RunError> {
        let queues = if self.context.is_alone {
            vec![String::new()]
        } else {
            self.context.queues().map(|queue| format!("&queue={queue}")).collect()
        };
        for (node, (label, _)) in Arc::clone(&self.context).nodes.iter().enumerate() {
            let (mut rev, mut jobs) = (0, 0);
            for queue in &queues {
                let mut after = Some(String::new());
                while let Some(from) = after {
                    let page = self.ask(node, &format!("/work/list?limit={PAGE}{queue}{from}"))?;
                    rev = page["rev"].as_u64().unwrap_or(rev);
                    jobs += self.on_page(label, &page)?;
                    after = page["next"].as_str().map(|next| format!("&after={next}"));
                }
            }
            self.context.recorder.final_end(FinalEndRecord { node: label.clone(), rev, jobs });
        }
        Ok(())
    }

    /// How many jobs are on this page.
    fn on_page(&self, label: &str, page: &Value) -> Result<u64, RunError> {
        let mut count = 0;
        let items = page["items"].as_array().into_iter().flatten();
        // S21, S22, S27, S28, S31 and S32 judge the others.
        let is_clients =
            |item: &&Value| !monitor::QUEUES.iter().any(|queue| item["queue"] == *queue);
        for item in items.filter(is_clients) {
            let mut item = item.clone();
            shorten(&mut item);
            let job = JobView::deserialize(&item).map_err(|error| {
                RunError::Cluster(format!("{label} has a job that is none: {error}: {item}"))
            })?;
            count += 1;
            self.context.recorder.final_job(FinalJobRecord { node: label.to_owned(), job });
        }
        Ok(count)
    }

    /// Repeats a call until the node responds.
    pub(crate) fn ask(&mut self, node: usize, path: &str) -> Result<Value, RunError> {
        Ok(self.ask_until(node, path, HttpResponse::is_ok)?.json())
    }

    /// Like `ask`, but returns `None` if there is no such thing.
    pub(crate) fn find(&mut self, node: usize, path: &str) -> Result<Option<Value>, RunError> {
        let response =
            self.ask_until(node, path, |response| response.is_ok() || response.status == 404)?;
        Ok(response.is_ok().then(|| response.json()))
    }

    fn ask_until(
        &mut self,
        node: usize,
        path: &str,
        is_answer: fn(&HttpResponse) -> bool,
    ) -> Result<HttpResponse, RunError> {
        let begun = Instant::now();
        loop {
            let result = self.call(node, Method::GET, path);
            let failure = failure_of(&result).unwrap_or_default();
            if let Some(response) = result.ok().filter(is_answer) {
                return Ok(response);
            }
            if begun.elapsed() > TIMEOUT {
                let (label, limit) = (&self.context.nodes[node].0, TIMEOUT.as_secs());
                let complaint =
                    format!("{label} did not answer {path} within {limit} s: {failure}");
                return Err(RunError::Cluster(complaint));
            }
            std::thread::sleep(PAUSE);
        }
    }

    /// Makes one call.
    pub(crate) fn call(
        &mut self,
        node: usize,
        method: Method,
        path: &str,
    ) -> Result<HttpResponse, TransportError> {
        let kept = self.connection.take().filter(|(kept, _)| *kept == node);
        let (context, runtime) = (&self.context, &self.runtime);
        let (connection, response) = runtime.block_on(async {
            let mut connection = match kept {
                Some((_, connection)) => connection,
                None => context.connect(node).await?,
            };
            let response = connection.call(method, path, Bytes::new(), CALL_LIMIT).await?;
            Ok((connection, response))
        })?;
        self.connection = Some((node, connection));
        Ok(response)
    }
}
