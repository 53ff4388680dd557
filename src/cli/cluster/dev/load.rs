//! The load of `queue dev`: adds, claims and completes jobs, and counts what the callers notice of failures.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use quorate_client::{Answer, Client, ClientError, fresh_job_id, fresh_request_id};
use state::{QueueName, WorkerId};
use tokio::time::{Instant, sleep};
use tokio_util::sync::{CancellationToken, DropGuard};
use wire::{self, AddRequest, ClaimRequest, CompleteRequest};

use crate::cli::{
    base::Failure,
    session::{Credentials, client},
};

/// How many jobs run at once.
const TASKS: usize = 6;
/// The pause between two jobs of a task: finished jobs stay in memory for an hour, and a user may leave this
/// on.
const PAUSE: Duration = Duration::from_millis(50);
/// Time limit of a call. Within it a call waits for a majority, or for any server to respond.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The running load. Dropping it stops each task after its current job.
pub(super) struct LoadGenerator {
    addresses: Vec<String>,
    counters: Arc<Mutex<LoadCounters>>,
    running: Option<DropGuard>,
    /// The last count of jobs: when, how many, and how many per second.
    counted: (Instant, u64, u64),
}

/// The results so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct LoadStats {
    pub(super) is_on: bool,
    /// Completed jobs.
    pub(super) jobs: u64,
    pub(super) jobs_a_second: u64,
    /// Finished calls.
    pub(super) calls: u64,
    /// Calls that failed.
    pub(super) failed: u64,
    /// The longest duration of a call since the last key, including calls that still wait.
    pub(super) slowest: Duration,
}

#[derive(Debug, Default)]
struct LoadCounters {
    done: LoadStats,
    /// The start times of unfinished calls, by number.
    under_way: BTreeMap<u64, Instant>,
    begun: u64,
}

impl LoadGenerator {
    pub(super) fn new(addresses: &[String]) -> Self {
        let (addresses, counters) = (addresses.to_vec(), Arc::default());
        Self { addresses, counters, running: None, counted: (Instant::now(), 0, 0) }
    }

    pub(super) fn begin_or_end(&mut self) -> Result<(), Failure> {
        if self.running.take().is_some() {
            return Ok(());
        }
        self.reset_slowest();
        self.begin()
    }

    /// Spreads the calls over all servers again: after a failure, a client stays with the server that responded.
    pub(super) fn spread(&mut self) -> Result<(), Failure> {
        if self.running.is_some() { self.begin() } else { Ok(()) }
    }

    fn begin(&mut self) -> Result<(), Failure> {
        let token = CancellationToken::new();
        for number in 0..TASKS {
            let mut addresses = self.addresses.clone();
            addresses.rotate_left(number % self.addresses.len());
            let client = client(&addresses, TIMEOUT, TIMEOUT, &Credentials::default())?;
            let caller =
                LoadTask { client, counters: Arc::clone(&self.counters), stop: token.clone() };
            tokio::spawn(caller.work());
        }
        self.running = Some(token.drop_guard());
        Ok(())
    }

    /// Resets the slowest call.
    pub(super) fn reset_slowest(&self) {
        lock(&self.counters).done.slowest = Duration::ZERO;
    }

    /// Returns the results so far.
    pub(super) fn done(&mut self) -> LoadStats {
        let counters = lock(&self.counters);
        let under_way = counters.under_way.values().map(Instant::elapsed).max().unwrap_or_default();
        let (at, before, _) = self.counted;
        if at.elapsed() >= Duration::from_secs(1) {
            let since = u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX);
            self.counted =
                (Instant::now(), counters.done.jobs, (counters.done.jobs - before) * 1000 / since);
        }
        LoadStats {
            is_on: self.running.is_some(),
            jobs_a_second: self.counted.2,
            slowest: counters.done.slowest.max(under_way),
            ..counters.done
        }
    }
}

/// One task that adds, claims and completes jobs.
struct LoadTask {
    client: Client,
    counters: Arc<Mutex<LoadCounters>>,
    stop: CancellationToken,
}

impl LoadTask {
    async fn work(self) {
        while !self.stop.is_cancelled() {
            if self.one_job().await.is_some() {
                lock(&self.counters).done.jobs += 1;
            }
            sleep(PAUSE).await;
        }
    }

    /// Adds a job, then claims and completes one: this one, or another task's older one.
    async fn one_job(&self) -> Option<()> {
        let queue = QueueName::parse("dev").expect("it is a name");
        let job = AddRequest {
            queue: Some(queue.clone()),
            work_id: Some(fresh_job_id()),
            ..AddRequest::default()
        };
        self.request(|| self.client.add(job.clone())).await?;
        let claim = ClaimRequest {
            queues: vec![queue],
            request_id: Some(fresh_request_id()),
            ..ClaimRequest::new(WorkerId::parse("dev").expect("it is a name"))
        };
        let Some(wire::Work::Granted(work)) =
            self.request(|| self.client.claim(claim.clone())).await?.work
        else {
            return None;
        };
        let (work_id, token) = (work.work_id, work.token);
        let complete = CompleteRequest::new(work_id, token);
        self.request(|| self.client.complete(&complete)).await.map(|_| ())
    }

    /// Returns the response to a call. Counts failed calls, and retries them unchanged, which is safe; returns
    /// `None` if a retry can't help.
    async fn request<T, F: Future<Output = Result<Answer<T>, ClientError>>>(
        &self,
        call: impl Fn() -> F,
    ) -> Option<T> {
        loop {
            let number = lock(&self.counters).begin();
            let response = call().await;
            lock(&self.counters).end(number, response.is_ok());
            match response {
                Ok(response) => return Some(response.value),
                Err(error) if !error.may_still_get_response() => return None,
                Err(_) if self.stop.is_cancelled() => return None,
                Err(_) => {}
            }
        }
    }
}

impl LoadCounters {
    fn begin(&mut self) -> u64 {
        self.begun += 1;
        self.under_way.insert(self.begun, Instant::now());
        self.begun
    }

    fn end(&mut self, number: u64, is_answered: bool) {
        let took = self.under_way.remove(&number).map_or(Duration::ZERO, |begun| begun.elapsed());
        self.done.slowest = self.done.slowest.max(took);
        self.done.calls += 1;
        self.done.failed += u64::from(!is_answered);
    }
}

fn lock(counters: &Mutex<LoadCounters>) -> MutexGuard<'_, LoadCounters> {
    counters.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    // Situation: a call waits for a majority. Claim: it is the slowest before it has ended, and fails only then.
    #[tokio::test(start_paused = true)]
    async fn a_call_that_still_waits_is_slow_already() {
        let mut work = LoadGenerator::new(&[]);
        let number = lock(&work.counters).begin();
        advance(Duration::from_secs(3)).await;
        let waits = work.done();
        assert_eq!((waits.slowest, waits.calls), (Duration::from_secs(3), 0));
        lock(&work.counters).end(number, false);
        work.reset_slowest();
        let ended = work.done();
        assert_eq!((ended.slowest, ended.calls, ended.failed), (Duration::ZERO, 1, 1));
    }
}
