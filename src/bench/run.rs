//! One measurement, from its first request to its results.

use std::{collections::BTreeMap, rc::Rc, time::Duration};

use hyper::{Method, StatusCode, Uri};
use quorate_client::{Client, Coalescing};
use state::QueueName;
use tokio::{
    task::{JoinSet, LocalSet},
    time::{Instant, MissedTickBehavior, interval, sleep, timeout},
};
use tokio_util::sync::CancellationToken;
use ulid::Ulid;
use wire::{ApiError, Code};

use super::{
    ClusterResourceUsage, Latencies, Plan, WorkloadKind,
    callers::{RETRY_PAUSE, RunState, STALL_TIMEOUT, consume, produce, refusal},
    connection::Connection,
    resource_usage::{leader_index, open_claims},
    tasks,
};

/// How long the removal of a run's queue may take.
const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the clock waits for the consumers to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of callers that add the jobs for a [`WorkloadKind::Drain`], and of jobs in each request.
const FILLERS: usize = 8;
const FILL_BATCH: usize = 1_000;

/// The reason why a run has no results.
#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    /// A server gave no response, or an unexpected response.
    #[error("{server}: {why}")]
    Unreachable {
        /// The server's base URL.
        server: Uri,
        /// The cause, as a text for people.
        why: String,
    },
    /// The access token is missing or invalid, or lacks a permission.
    #[error(transparent)]
    Denied(Box<ApiError>),
    /// The queue of a run could not be removed.
    #[error("the queue {queue} may still be there, with its jobs: {why}")]
    Left {
        /// The queue's name.
        queue: QueueName,
        /// The cause, as a text for people.
        why: String,
    },
}

impl BenchError {
    /// Returns [`BenchError::Denied`] if the error is about the access token.
    pub(super) fn if_denied(error: ApiError) -> Option<Self> {
        matches!(error.code, Code::Unauthorized | Code::Forbidden)
            .then(|| Self::Denied(Box::new(error)))
    }

    /// The same for the body of a response.
    pub(super) fn denied_by(body: &[u8]) -> Option<Self> {
        Self::if_denied(serde_json::from_slice(body).ok()?)
    }
}

/// The progress of a run.
#[derive(Debug, Clone, Copy)]
pub struct Progress {
    /// The time since the run began.
    pub elapsed: Duration,
    /// Jobs added so far.
    pub added: u64,
    /// Jobs completed so far.
    pub completed: u64,
}

/// The results of a run.
#[derive(Debug, Clone)]
pub struct RunResults {
    /// The jobs added and completed, from the first request to the last request that counts.
    pub total: Progress,
    /// The time from when an add was due until its acknowledgement. A batch counts once.
    pub adds: Option<Latencies>,
    /// The time from when a job was due to be added until a consumer had it.
    pub deliveries: Option<Latencies>,
    /// The time from a request to complete jobs until its response. A batch counts once.
    pub completes: Option<Latencies>,
    /// The number of claims that got a response, except those in completions.
    pub claims: u64,
    /// The number of requests that were refused or got no response, by the error's code or text.
    pub failures: BTreeMap<String, u64>,
    /// The resources that the plan's servers together used for the run.
    pub spent: ClusterResourceUsage,
}

/// Measures according to the plan. Calls `on_progress` each second with the progress. For a [`WorkloadKind::Drain`], jobs
/// are added first, and the results don't include that. After `stop`, it ends once the adds in flight have completed.
///
/// The clock starts once the consumers wait for jobs. The leader becomes the first server, which a single caller or a
/// shared client uses, so that results don't depend on which server leads.
///
/// # Errors
/// [`BenchError::Denied`]; or [`BenchError::Unreachable`], if a server's metrics can't be read before or after the measurement.
pub async fn run(
    mut plan: Plan,
    stop: CancellationToken,
    mut on_progress: impl FnMut(Progress),
) -> Result<RunResults, BenchError> {
    let all = async {
        if let Some(leader) = leader_index(&plan).await? {
            plan.servers.rotate_left(leader);
        }
        if plan.work == WorkloadKind::Drain {
            let filling = Plan {
                work: WorkloadKind::Add,
                coalesces: false,
                producers: FILLERS,
                batch: FILL_BATCH,
                duration: Duration::MAX / 2,
                rate: None,
                ..plan.clone()
            };
            let filling = Rc::new(RunState::new(filling, stop.clone()));
            run_producers(&filling, None, &mut |_| {}).await;
            filling.check_allowed()?;
        }
        let client = plan
            .coalesces
            .then(|| Coalescing::new(Client::trusting(plan.options(), plan.trust.clone())));
        let other_claims =
            if plan.work == WorkloadKind::Cycle { open_claims(&plan).await } else { None };
        let mut before = ClusterResourceUsage::read(&plan).await?;
        let run_state = Rc::new(RunState::new(plan, stop));
        let consumers = spawn_consumers(&run_state, client.as_ref());
        if let Some(other_claims) = other_claims {
            wait_for_consumers(&run_state, other_claims).await;
            // Jobs that were already in the queue count, and so does their time.
            if run_state.claims.get() == 0 {
                before = ClusterResourceUsage::read(&run_state.plan).await?;
                run_state.begun.set(Instant::now());
                run_state.last.set(run_state.begun.get());
            }
        }
        run_producers(&run_state, client.as_ref(), &mut on_progress).await;
        drop(consumers);
        run_state.check_allowed()?;
        let spent = ClusterResourceUsage::read(&run_state.plan).await?.since(before);
        Ok(run_state.outcome(spent))
    };
    LocalSet::new().run_until(Box::pin(all)).await
}

/// Checks that the access token allows [`clean_up`], by purging a queue that doesn't exist.
///
/// # Errors
/// [`BenchError::Denied`]. Other failures are left for [`run`] to report.
pub async fn check_clean_up(plan: &Plan) -> Result<(), BenchError> {
    let mut connection =
        Connection::to(&plan.servers[0], plan.dialer(), plan.access_token.as_ref());
    let path = format!("/queues/bench-check-{}/purge", Ulid::generate());
    let purge = timeout(CLEAN_UP_TIMEOUT, connection.call(Method::POST, &path, String::new()));
    let Ok(Ok((_, body))) = LocalSet::new().run_until(purge).await else { return Ok(()) };
    BenchError::denied_by(&body).map_or(Ok(()), Err)
}

/// Removes the queue of a run and the jobs that were left in it.
///
/// # Errors
/// [`BenchError::Left`].
pub async fn clean_up(plan: &Plan) -> Result<(), BenchError> {
    let queue = format!("/queues/{}", plan.queue);
    let all = async {
        let token = plan.access_token.as_ref();
        let mut connection = Connection::to(&plan.servers[0], plan.dialer(), token);
        loop {
            let purge = format!("{queue}/purge");
            let (status, body) = connection.call(Method::POST, &purge, String::new()).await?;
            if matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
                return Err(refusal(status, &body).0);
            }
            let (status, _) = connection.call(Method::DELETE, &queue, String::new()).await?;
            if status.is_success() || status == StatusCode::NOT_FOUND {
                return Ok(());
            }
            // An interrupted run added jobs between the two calls.
            sleep(RETRY_PAUSE).await;
        }
    };
    let cleared = timeout(CLEAN_UP_TIMEOUT, LocalSet::new().run_until(all)).await;
    let cleared = cleared.unwrap_or_else(|_| Err("it took too long".to_owned()));
    cleared.map_err(|why| BenchError::Left { queue: plan.queue.clone(), why })
}

/// Starts the consumers, which run until the result is dropped.
fn spawn_consumers(run_state: &Rc<RunState>, client: Option<&Coalescing>) -> JoinSet<()> {
    let mut consumers = JoinSet::new();
    if run_state.plan.work != WorkloadKind::Add {
        for number in 0..run_state.plan.consumers {
            let run_state = Rc::clone(run_state);
            match client.cloned() {
                Some(client) => consumers.spawn_local(tasks::consume(run_state, client)),
                None => consumers.spawn_local(consume(run_state, number)),
            };
        }
    }
    consumers
}

/// Waits until the servers have the claims of all consumers, a claim has returned, or [`CONNECT_TIMEOUT`] has passed.
async fn wait_for_consumers(run_state: &RunState, other_claims: f64) {
    let plan = &run_state.plan;
    // A shared client merges the claims of its tasks.
    let claims = if plan.coalesces { plan.consumers.min(1) } else { plan.consumers };
    let expected = other_claims + f64::from(u32::try_from(claims).unwrap_or(u32::MAX));
    let waiting = async {
        while run_state.claims.get() == 0
            && open_claims(plan).await.is_some_and(|open| open < expected)
        {
            sleep(RETRY_PAUSE).await;
        }
    };
    run_state.stop.run_until_cancelled(timeout(CONNECT_TIMEOUT, waiting)).await;
}

/// Starts the producers, and waits until all planned jobs are done, or nothing happens any more.
async fn run_producers(
    run_state: &Rc<RunState>,
    client: Option<&Coalescing>,
    on_progress: &mut impl FnMut(Progress),
) {
    let mut producers = JoinSet::new();
    if run_state.plan.work != WorkloadKind::Drain {
        for number in 0..run_state.plan.producers {
            let run_state = Rc::clone(run_state);
            match client.cloned() {
                Some(client) => producers.spawn_local(tasks::produce(run_state, client, number)),
                None => producers.spawn_local(produce(run_state, number)),
            };
        }
    }
    let work = async {
        while producers.join_next().await.is_some() {}
        let is_done = || run_state.completed.get() >= run_state.to_complete();
        let completing = async {
            while !is_done() && timeout(STALL_TIMEOUT, run_state.progress.notified()).await.is_ok()
            {
            }
        };
        run_state.stop.run_until_cancelled(completing).await;
    };
    let mut seconds = interval(Duration::from_secs(1));
    seconds.set_missed_tick_behavior(MissedTickBehavior::Skip);
    tokio::pin!(work);
    loop {
        tokio::select! {
            () = &mut work => return,
            _ = seconds.tick() => on_progress(run_state.moment(Instant::now())),
        }
    }
}

impl RunState {
    /// The number of jobs that the consumers have to complete.
    fn to_complete(&self) -> u64 {
        match self.plan.work {
            WorkloadKind::Cycle => self.added.get(),
            WorkloadKind::Add => 0,
            WorkloadKind::Drain => self.plan.jobs.unwrap_or(0),
        }
    }

    fn moment(&self, now: Instant) -> Progress {
        let elapsed = now.duration_since(self.begun.get());
        Progress { elapsed, added: self.added.get(), completed: self.completed.get() }
    }

    fn outcome(&self, spent: ClusterResourceUsage) -> RunResults {
        let measurements = self.measurements.borrow();
        // Only [`WorkloadKind::Cycle`] measures deliveries: other jobs waited in the queue before the run, which says
        // nothing about speed.
        let deliveries =
            Some(&measurements.deliveries).filter(|_| self.plan.work == WorkloadKind::Cycle);
        RunResults {
            total: self.moment(self.last.get()),
            adds: Latencies::from_histogram(&measurements.adds),
            deliveries: deliveries.and_then(Latencies::from_histogram),
            completes: Latencies::from_histogram(&measurements.completes),
            claims: self.claims.get(),
            failures: measurements.failures.clone(),
            spent,
        }
    }
}
