//! Lets adds and TLS handshakes use only the CPU time that other requests leave.
//!
//! tokio runs tasks in the order in which they became ready, so after a burst a heartbeat would wait behind all of it. Here only a
//! few adds and handshakes may start in each round of the scheduler. On an idle server a round takes microseconds.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    ops::Bound,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use prometheus_client::metrics::histogram::Histogram;
use tokio::{
    sync::{Notify, oneshot},
    task::yield_now,
    time::{Instant, timeout},
};

use super::http_metrics::HttpMetrics;
use crate::node::{CallerId, NotAppliedReason, SharedLimit};

/// A wait of this length shows that the server is short of CPU time.
pub(super) const LONG_WAIT: Duration = Duration::from_millis(150);
/// How many adds start in a round, beside one handshake, for every two threads.
const ADDS_PER_ROUND: usize = 16;
/// For each worker that finds no next job, a round starts one more add, up to this many times the usual number. Otherwise busy
/// workers would always run out of jobs, and each job would cost a third request, a claim that waits.
const EXTRA_FACTOR_MAX: usize = 3;
/// The extra shrinks by this part in each round, so workers go first again once there is a backlog.
const EXTRA_DECAY: usize = 16;
/// A request counts as one more add for each of so many bytes.
const BYTES_PER_ADD: u64 = 2 << 10;
/// The most adds that wait, and the longest time. The limits of connections and of their first request bound the handshakes.
const ADDS_MAX: usize = 16_384;
const ADD_TIMEOUT: Duration = Duration::from_secs(2);
/// The least time between two handshakes of one source while adds wait long. More connections can't help it then.
const HANDSHAKE_PAUSE: Duration = Duration::from_millis(50);

/// An address, and a number that tells the callers behind it apart. Sources take turns.
type Source = (IpAddr, u64);

/// The adds and handshakes that wait. [`Turns::run`] starts them.
#[derive(Debug)]
pub(crate) struct Turns {
    adds: Mutex<Line>,
    handshakes: Mutex<Line>,
    waiting_adds: Arc<SharedLimit>,
    needs_round: Notify,
}

#[derive(Debug)]
struct Line {
    per_round: usize,
    /// What a round may start beyond that, because workers found no job.
    extra: usize,
    /// What the last round has left. It is 0 while anybody waits.
    free: usize,
    is_newest_first: bool,
    /// The cost of each waiter and its signal, by source and rank.
    waiting: BTreeMap<(Source, u64), (usize, oneshot::Sender<()>)>,
    /// When each waiter arrived, by ticket.
    arrivals: BTreeMap<u64, Instant>,
    tickets: u64,
    /// The source that had the last turn, and when the first source had its turn.
    cursor: Option<(Source, Instant)>,
    waits: Histogram,
}

/// A waiter's entries in a line, until it is dropped.
struct Place<'line> {
    line: &'line Mutex<Line>,
    key: (Source, u64),
    ticket: u64,
}

impl Turns {
    /// For a runtime with this many threads.
    pub(crate) fn new(threads: usize, metrics: &HttpMetrics) -> Self {
        let lanes = threads.div_ceil(2);
        Self {
            adds: Line::new(lanes * ADDS_PER_ROUND, false, metrics.turn_waits("add")),
            // The caller of the newest handshake is the most likely to be still there.
            handshakes: Line::new(lanes, true, metrics.turn_waits("handshake")),
            waiting_adds: SharedLimit::new(ADDS_MAX),
            needs_round: Notify::new(),
        }
    }

    /// Waits until an add with a body of this size may start.
    pub(crate) async fn add(
        &self,
        from: IpAddr,
        caller: CallerId,
        bytes: u64,
    ) -> Result<(), NotAppliedReason> {
        let cost = usize::try_from(1 + bytes / BYTES_PER_ADD).unwrap_or(usize::MAX);
        let cost = cost.min(ADDS_PER_ROUND);
        if self.take_free(&self.adds, cost) {
            return Ok(());
        }
        let overloaded = || NotAppliedReason::Overloaded { retry_after_ms: 500 };
        let _counted = self.waiting_adds.take(caller, 1).ok_or_else(overloaded)?;
        // Boxed, so that other calls don't carry its state.
        let turn = Box::pin(timeout(ADD_TIMEOUT, self.wait(&self.adds, (from, caller.0), cost)));
        turn.await.map_err(|_| overloaded())
    }

    /// Notes that a worker has ended its job, and has found no other.
    pub(crate) fn record_idle_worker(&self) {
        let mut line = lock(&self.adds);
        line.extra = (line.extra + 1).min(EXTRA_FACTOR_MAX * line.per_round);
    }

    /// Waits until a handshake may start. Our own clients get separate turns, because they reuse their connections: behind a proxy,
    /// workers share their address with callers that don't.
    pub(crate) async fn handshake(&self, from: IpAddr, is_own_client: bool) {
        if !self.take_free(&self.handshakes, 1) {
            self.wait(&self.handshakes, (from, is_own_client.into()), 1).await;
        }
    }

    /// Starts the waiters, round by round. Calls back in each round in which one has waited for [`LONG_WAIT`].
    pub(crate) async fn run(&self, on_long_wait: impl Fn()) {
        loop {
            self.needs_round.notified().await;
            loop {
                yield_now().await;
                let adds = lock(&self.adds).round(Duration::ZERO);
                let pause = if adds >= Some(LONG_WAIT) { HANDSHAKE_PAUSE } else { Duration::ZERO };
                match adds.max(lock(&self.handshakes).round(pause)) {
                    None => break,
                    Some(wait) if wait >= LONG_WAIT => on_long_wait(),
                    Some(_) => {}
                }
            }
        }
    }

    fn take_free(&self, line: &Mutex<Line>, cost: usize) -> bool {
        let mut line = lock(line);
        let free = line.free;
        line.free = free.saturating_sub(cost);
        drop(line);
        if (1..=cost).contains(&free) {
            self.needs_round.notify_one();
        }
        free > 0
    }

    async fn wait(&self, line: &Mutex<Line>, source: Source, cost: usize) {
        let (signal, turn) = oneshot::channel();
        let _place = {
            let mut locked = lock(line);
            (locked.free, locked.tickets) = (0, locked.tickets + 1);
            let ticket = locked.tickets;
            let key = (source, if locked.is_newest_first { !ticket } else { ticket });
            locked.waiting.insert(key, (cost, signal));
            locked.arrivals.insert(ticket, Instant::now());
            Place { line, key, ticket }
        };
        self.needs_round.notify_one();
        _ = turn.await;
    }
}

impl Line {
    fn new(per_round: usize, is_newest_first: bool, waits: Histogram) -> Mutex<Self> {
        let (waiting, arrivals, free) = (BTreeMap::new(), BTreeMap::new(), per_round);
        let (tickets, cursor) = (0, None);
        Mutex::new(Self {
            per_round,
            extra: 0,
            free,
            is_newest_first,
            waiting,
            arrivals,
            tickets,
            cursor,
            waits,
        })
    }

    /// Starts the next waiters, and those of one source at least `pause` apart. Returns the longest wait; `None` if nobody waited.
    fn round(&mut self, pause: Duration) -> Option<Duration> {
        let longest = self.waiting.first_key_value().and(self.arrivals.first_key_value());
        let longest = longest.map(|(_, arrived)| arrived.elapsed());
        self.free = self.per_round + self.extra;
        self.extra -= self.extra.div_ceil(EXTRA_DECAY);
        while self.free > 0
            && let Some((cost, signal)) = self.next(pause)
        {
            self.free = self.free.saturating_sub(cost);
            _ = signal.send(());
        }
        if !pause.is_zero() {
            self.free = 0;
        }
        longest
    }

    fn next(&mut self, pause: Duration) -> Option<(usize, oneshot::Sender<()>)> {
        let following = self.cursor.and_then(|(last, began)| {
            let mut after =
                self.waiting.range((Bound::Excluded((last, u64::MAX)), Bound::Unbounded));
            Some((*after.next()?.0, began))
        });
        let (key, began) = following.or_else(|| {
            let is_due = self.cursor.is_none_or(|(_, began)| began.elapsed() >= pause);
            self.waiting.keys().next().filter(|_| is_due).map(|key| (*key, Instant::now()))
        })?;
        self.cursor = Some((key.0, began));
        self.waiting.remove(&key)
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut line = lock(self.line);
        line.waiting.remove(&self.key);
        if let Some(arrived) = line.arrivals.remove(&self.ticket) {
            line.waits.observe(arrived.elapsed().as_secs_f64());
        }
    }
}

fn lock(line: &Mutex<Line>) -> MutexGuard<'_, Line> {
    line.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
