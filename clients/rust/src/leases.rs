//! Keeps leases while their jobs are processed. A separate thread extends them, so even a function that computes
//! without a pause keeps its job.
//!
//! A lease counts from before the request that extended it, and ends a little early here. So its work can stop before
//! the servers give the job to another worker (guarantees S8).

use std::{
    future::pending,
    sync::{Arc, Mutex, MutexGuard},
    thread,
    time::Duration,
};

use serde_json::value::RawValue;
use tokio::{
    runtime,
    sync::watch,
    time::{sleep, timeout},
};

use crate::{
    Client, ClientError, Options,
    calls::NEWS_WITHIN,
    wire::queue::{JobId, Token, WorkerId},
    wire::{GrantedWork, HeartbeatRequest, HeartbeatResponse, ReleaseRequest},
};

mod clock;
mod table;

use clock::now;
use table::LeaseTable;

/// How long the servers may take to respond to a heartbeat, unless commits are slow.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often to check whether this machine has slept, and how late this check must be to count as sleep.
const SLEEP_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const SLEEP_THRESHOLD: Duration = Duration::from_millis(300);
/// How long to try to report that a cancelled job has stopped, and the pause between two tries.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);
const CONFIRM_PAUSE: Duration = Duration::from_millis(200);

/// The reason why a worker no longer holds a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lost {
    /// The job went to another worker, or ended.
    Taken,
    /// The job was cancelled. Stop its work, and then call [`Lease::confirm_stop`].
    Cancelled,
    /// No heartbeat reached a server in time. The lease is about to end.
    Expired,
}

/// The servers' last response to a worker's heartbeats.
#[derive(Debug, Clone, Default)]
pub struct HeartbeatStatus {
    /// Whether the worker must claim no more jobs.
    pub drain: bool,
    /// The error of the last heartbeat, if it failed. The next heartbeat follows soon.
    pub error: Option<ClientError>,
}

/// Extends the leases of one worker, each after a third of its time. Clones share the leases; cheap to clone.
#[derive(Debug, Clone)]
pub struct Leases {
    held: Arc<LeasesInner>,
    /// The thread ends when all clones of this are dropped.
    _in_use: Arc<watch::Sender<()>>,
}

/// A held job. Its lease is extended until this is dropped or [`Lease::end`] is called.
#[derive(Debug)]
pub struct Lease {
    leases: Leases,
    work_id: JobId,
    token: Token,
    lost: watch::Receiver<Option<Lost>>,
}

#[derive(Debug)]
struct LeasesInner {
    worker: WorkerId,
    client: Mutex<Client>,
    table: Mutex<LeaseTable>,
    /// Notified when a lease may be due earlier than before.
    changed: watch::Sender<()>,
    status: watch::Sender<HeartbeatStatus>,
}

impl Leases {
    /// Starts to keep leases of this worker at the client's servers.
    ///
    /// # Panics
    /// If the system can't start another thread.
    pub fn new(client: &Client, worker: WorkerId) -> Self {
        let held = Arc::new(LeasesInner {
            worker,
            client: Mutex::new(for_heartbeats(client)),
            table: Mutex::default(),
            changed: watch::Sender::default(),
            status: watch::Sender::default(),
        });
        let (in_use, is_used) = watch::channel(());
        let keeps = Arc::clone(&held);
        thread::Builder::new()
            .name("leases".to_owned())
            .spawn(move || keep(&keeps, is_used))
            .expect("the system has a thread left");
        Self { held, _in_use: Arc::new(in_use) }
    }

    /// Keeps the lease of a job that was just claimed.
    pub fn hold(&self, work: &GrantedWork) -> Lease {
        // The claim may have waited for a job for an unknown time, so the lease counts from the response.
        let lost = self.held.change(|table| table.hold(work, now()));
        Lease { leases: self.clone(), work_id: work.work_id.clone(), token: work.token, lost }
    }

    /// Like [`Leases::hold`], for a worker that doesn't call `start`: its job is `running` from the first heartbeat.
    pub(crate) fn hold_running(&self, work: &GrantedWork) -> Lease {
        let lease = self.hold(work);
        self.held.change(|table| table.beat_early(work.token, now()));
        lease
    }

    /// Calls for news before the worker holds a job. Use this before each claim that waits, so that the servers also
    /// notice the death of a worker that was granted a job just before. Returns when the first such call has begun.
    pub async fn expect_jobs(&self) {
        self.held.change(LeaseTable::expect_jobs);
        self.held.until(|table| table.has_called().then_some(Duration::ZERO)).await;
    }

    /// Extends shorter leases to this length, from soon after their start. `None`: extends each lease by the time for
    /// which it was granted.
    pub fn extend_to(&self, length: Option<Duration>) {
        self.held.change(|table| table.extend_to(length.unwrap_or_default(), now()));
    }

    /// Sends all further heartbeats to this client's servers, with its access token.
    pub fn use_client(&self, client: &Client) {
        *self.held.client.lock().expect("no holder of this lock panics") = for_heartbeats(client);
    }

    /// The servers' last response. While the worker holds no job, this only changes if the worker is drained.
    pub fn status(&self) -> watch::Receiver<HeartbeatStatus> {
        self.held.status.subscribe()
    }
}

impl Lease {
    /// How long before its end a lease counts as lost, if no heartbeat could extend it. The job's work must end within
    /// this time. A lease of less than ten seconds counts as lost a tenth of its length before its end.
    pub const MARGIN: Duration = Duration::from_secs(1);

    /// The reason why the job is no longer held; `None` while it is held.
    pub fn is_lost(&self) -> Option<Lost> {
        *self.lost.borrow()
    }

    /// Waits until the job is lost. Waits forever if the job has ended.
    pub async fn lost(&self) -> Lost {
        let mut lost = self.lost.clone();
        let why = lost.wait_for(Option::is_some).await.map_or(None, |why| *why);
        match why {
            Some(why) => why,
            None => pending().await,
        }
    }

    /// Reports the job's progress with a heartbeat at once. Only the newest report is sent.
    pub fn progress(&self, progress: Box<RawValue>) {
        self.leases.held.change(|table| table.report(self.token, progress, now()));
    }

    /// Reports that the work of a cancelled job has stopped, so that the jobs that follow it needn't wait for the lease's end.
    ///
    /// Call it only after a server has rejected the token. After [`Lost::Expired`], it could release the job without counting the attempt.
    pub async fn confirm_stop(&self) {
        self.end();
        let client = self.leases.held.client();
        let request = ReleaseRequest::new(self.work_id.clone(), self.token);
        let release = async {
            while client.release(&request).await.is_err_and(|error| error.may_still_get_response())
            {
                sleep(CONFIRM_PAUSE).await;
            }
        };
        _ = timeout(CONFIRM_TIMEOUT, release).await;
    }

    /// Stops extending the lease.
    pub fn end(&self) {
        self.leases.held.table().end(self.token);
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.end();
    }
}

impl LeasesInner {
    fn table(&self) -> MutexGuard<'_, LeaseTable> {
        self.table.lock().expect("no holder of this lock panics")
    }

    fn change<T>(&self, change: impl FnOnce(&mut LeaseTable) -> T) -> T {
        let changed = change(&mut self.table());
        self.changed.send_replace(());
        changed
    }

    fn client(&self) -> Client {
        let mut client = self.client.lock().expect("no holder of this lock panics").clone();
        client.transport.allow_for_slow_commits();
        client
    }

    /// Waits until a time that depends on the leases. After this machine has slept, all leases are due at once.
    async fn until(&self, time: impl Fn(&LeaseTable) -> Option<Duration>) {
        let mut changed = self.changed.subscribe();
        loop {
            let (at, begun) = (time(&self.table()), now());
            let pause = at.map(|at| at.saturating_sub(begun).min(SLEEP_CHECK_INTERVAL));
            match pause {
                Some(Duration::ZERO) => return,
                Some(pause) => tokio::select! {
                    _ = changed.changed() => {}
                    () = sleep(pause) => if now() > begun + pause + SLEEP_THRESHOLD {
                        self.change(|table| table.wake(now()));
                    }
                },
                None => drop(changed.changed().await),
            }
        }
    }

    /// Extends leases as they fall due.
    async fn extend(&self) {
        loop {
            self.until(LeaseTable::next_beat).await;
            let begun = now();
            let items = self.table().take_due(begun);
            let beats =
                HeartbeatRequest { node_id: Some(self.worker.clone()), items, wait_ms: None };
            match self.client().heartbeat(&beats).await {
                Ok(response) => self.record(&response.value, begun),
                Err(error) => {
                    self.table().miss(beats.items, error.may_still_get_response(), now());
                    self.status.send_modify(|status| status.error = Some(error));
                }
            }
        }
    }

    /// Waits for news of cancelled and lost jobs while the worker holds or expects jobs.
    async fn listen(&self) {
        loop {
            self.until(|table| table.needs_update().then_some(Duration::ZERO)).await;
            let begun = now();
            self.change(LeaseTable::record_call);
            let items = || self.table().all();
            match self.client().try_next_update(&self.worker, items, NEWS_WITHIN).await {
                Ok(news) => self.record(&news, begun),
                Err(error) if error.is_unauthorized() => {
                    self.status.send_modify(|status| status.error = Some(error));
                }
                // Heartbeats that extend leases report all other errors.
                Err(_) => {}
            }
        }
    }

    /// Gives up leases that could not be extended in time.
    async fn expire(&self) {
        loop {
            self.until(LeaseTable::next_end).await;
            self.table().expire(now());
        }
    }

    /// Updates the leases after a response to a request that was sent at `sent_at`.
    fn record(&self, response: &HeartbeatResponse, sent_at: Duration) {
        self.change(|table| table.record(response, sent_at));
        self.status.send_if_modified(|status| {
            let is_new = status.error.is_some() || status.drain != response.drain;
            *status = HeartbeatStatus { drain: response.drain, error: None };
            is_new
        });
    }
}

fn for_heartbeats(client: &Client) -> Client {
    let options = client.transport.options();
    let options = Options { timeout: RESPONSE_TIMEOUT, patience: Duration::ZERO, ..options };
    Client::trusting(options, client.transport.trust.clone())
}

/// Sends heartbeats, in a thread of its own, until these leases are no longer used.
fn keep(held: &LeasesInner, mut is_used: watch::Receiver<()>) {
    let runtime = runtime::Builder::new_current_thread().enable_all().build();
    let Ok(runtime) = runtime.inspect_err(|error| tracing::error!(%error, "can't extend leases"))
    else {
        return;
    };
    runtime.block_on(async {
        tokio::select! {
            // No value is ever sent. This returns when all senders are dropped.
            _ = is_used.changed() => {}
            () = held.extend() => {}
            () = held.listen() => {}
            () = held.expire() => {}
        }
    });
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::time::timeout;

    use super::*;
    use crate::scripted::{Reply, Server, client_of};

    #[tokio::test]
    async fn heartbeats_wait_for_slow_commits() {
        let lost = json!({"items": [{"work_id": "a", "token": 7, "status": "lost"}], "drain": false, "rev": 1});
        let server = Server::start(vec![Reply::Slowly(lost)]).await;
        let client = client_of(&[&server.address, &server.address], 1000);
        let leases = Leases::new(&client, WorkerId::parse("w").unwrap());
        let work = json!({"work_id": "a", "queue": "q", "work_type": "t", "payload": 1, "priority": 50, "attempt": 1,
            "max_attempts": 3, "token": 7, "lease_ms": 60_000, "lease_expires_in_ms": 60_000, "added_at_ms": 1, "tags": {}});
        let lease = leases.hold(&serde_json::from_value(work).unwrap());
        assert_eq!(timeout(Duration::from_secs(30), lease.lost()).await, Ok(Lost::Taken));
    }

    // Situation: all servers are gone. Claim: the worker learns that its lease ends, although no server says so.
    #[tokio::test]
    async fn a_lease_that_no_server_extends_counts_as_lost() {
        let client = client_of(&[&"http://127.0.0.1:1".parse().unwrap()], 1000);
        let leases = Leases::new(&client, WorkerId::parse("w").unwrap());
        // The lease is long enough for a heartbeat to fail before its end, in spite of a stall.
        let work = json!({"work_id": "a", "queue": "q", "work_type": "t", "payload": 1, "priority": 50, "attempt": 1,
            "max_attempts": 3, "token": 7, "lease_ms": 2000, "lease_expires_in_ms": 2000, "added_at_ms": 1, "tags": {}});
        let lease = leases.hold(&serde_json::from_value(work).unwrap());
        assert_eq!(timeout(Duration::from_secs(10), lease.lost()).await, Ok(Lost::Expired));
        assert!(leases.status().borrow().error.is_some());
    }
}
