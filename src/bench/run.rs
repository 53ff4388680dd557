//! One measurement, from its first request to its results.

use std::{collections::BTreeMap, rc::Rc, time::Duration};

use hyper::{Method, StatusCode, Uri};
use tokio::{
    task::{JoinSet, LocalSet},
    time::{Instant, MissedTickBehavior, interval, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    ClusterResourceUsage, Latencies, Plan, WorkloadKind,
    callers::{RETRY_PAUSE, RunState, STALL_TIMEOUT, consume, produce, refusal},
    connection::Connection,
    tasks,
};
use crate::{
    client::{Client, Coalescing},
    queue::QueueName,
};

/// How long the removal of a run's queue may take.
const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(5);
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
    /// The queue of a run could not be removed.
    #[error("the queue {queue} may still be there, with its jobs: {why}")]
    Left {
        /// The queue's name.
        queue: QueueName,
        /// The cause, as a text for people.
        why: String,
    },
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
    /// The resources that all servers together used for the run.
    pub spent: ClusterResourceUsage,
}

/// Measures according to the plan. Calls `on_progress` each second with the progress. For a [`WorkloadKind::Drain`], jobs
/// are added first, and the results don't include that. After `stop`, it ends once the adds in flight have completed.
///
/// # Errors
/// [`BenchError::Unreachable`], if a server's metrics can't be read before or after the measurement.
pub async fn run(
    plan: Plan,
    stop: CancellationToken,
    mut on_progress: impl FnMut(Progress),
) -> Result<RunResults, BenchError> {
    let all = async {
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
            run_callers(&Rc::new(RunState::new(filling, stop.clone())), &mut |_| {}).await;
        }
        let before = ClusterResourceUsage::by(&plan).await?;
        let run_state = Rc::new(RunState::new(plan, stop));
        run_callers(&run_state, &mut on_progress).await;
        let spent = ClusterResourceUsage::by(&run_state.plan).await?.since(before);
        Ok(run_state.outcome(spent))
    };
    LocalSet::new().run_until(all).await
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
            let (status, said) = connection.call(Method::POST, &purge, String::new()).await?;
            if matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
                return Err(refusal(status, &said).0);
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

/// Lets the callers work until all planned jobs are done, or nothing happens any more.
async fn run_callers(run_state: &Rc<RunState>, on_progress: &mut impl FnMut(Progress)) {
    let plan = &run_state.plan;
    let (mut producers, mut consumers) = (JoinSet::new(), JoinSet::new());
    let client = plan
        .coalesces
        .then(|| Coalescing::new(Client::trusting(plan.options(), plan.trust.clone())));
    if plan.work != WorkloadKind::Drain {
        for number in 0..plan.producers {
            let run_state = Rc::clone(run_state);
            match client.clone() {
                Some(client) => producers.spawn_local(tasks::produce(run_state, client, number)),
                None => producers.spawn_local(produce(run_state, number)),
            };
        }
    }
    if plan.work != WorkloadKind::Add {
        for number in 0..plan.consumers {
            let run_state = Rc::clone(run_state);
            match client.clone() {
                Some(client) => consumers.spawn_local(tasks::consume(run_state, client)),
                None => consumers.spawn_local(consume(run_state, number)),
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
        let elapsed = now.duration_since(self.begun);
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
            adds: Latencies::of(&measurements.adds),
            deliveries: deliveries.and_then(Latencies::of),
            completes: Latencies::of(&measurements.completes),
            claims: self.claims.get(),
            failures: measurements.failures.clone(),
            spent,
        }
    }
}
