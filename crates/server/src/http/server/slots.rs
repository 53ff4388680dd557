//! Limits the number of open connections, and keeps a reserve so that probes get a response at the limit.
//!
//! A connection in the reserve serves one request. The dispatcher refuses that request unless it is a probe. While the
//! reserve is full and another connection waits, connections in the reserve are closed early. So the listener's backlog
//! keeps moving, whatever the clients in it do.
//!
//! A regular connection counts for the caller of its last request, who must leave slots for others. Until it has a caller, it can be
//! evicted for a new connection.

use std::{
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use hyper::{Method, Request, body::Body};
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, Semaphore, watch},
    time::{Instant, sleep_until, timeout},
};

use crate::{
    http::{
        connection::Limits,
        shared::{Evictable, EvictionList},
    },
    node::{Allowance, CallerId, SharedLimit},
};

/// The probes that are answered at once.
const HEALTH_CHECKS: [&str; 2] = ["/health", "/ready"];
/// The probes whose responses take longer to compute and to send. `queue status` and `queue can-stop` need the last two.
const REPORTS: [&str; 3] = ["/metrics", "/status", "/lease/status"];

/// The longest life of a connection in the reserve. Prometheus's default timeout for a scrape is the same.
const LIFETIME: Duration = Duration::from_secs(10);
/// The same while another connection waits. A backlog of 1024 idle connections is cleared in 3.2 s, which is within the
/// timeout of the liveness probe in the Kubernetes manifest.
const CROWDED_LIFETIME: Duration = Duration::from_millis(50);
/// The same for a connection that has requested one of [`REPORTS`].
const CROWDED_REPORT_LIFETIME: Duration = Duration::from_secs(1);

/// How long a connection has for its handshake and its first request before it can be evicted.
const IDENTIFY_WITHIN: Duration = Duration::from_millis(250);

/// Whether a connection in the reserve may make this request.
pub(super) fn is_probe(request: &Request<impl Body>) -> bool {
    let path = request.uri().path();
    matches!(*request.method(), Method::GET | Method::HEAD)
        && request.body().is_end_stream()
        && (HEALTH_CHECKS.contains(&path) || REPORTS.contains(&path))
}

/// The slots for connections.
#[derive(Debug)]
pub(super) struct Slots {
    regular: Arc<Semaphore>,
    reserve: Arc<Semaphore>,
    by_caller: Arc<SharedLimit>,
    unidentified: Arc<EvictionList<()>>,
    /// Whether a connection waits for a slot.
    is_crowded: watch::Sender<bool>,
}

/// The right to keep one connection open.
#[derive(Debug)]
pub(super) struct Slot {
    _permit: OwnedSemaphorePermit,
    pub(super) kind: Arc<SlotKind>,
}

/// The state of a connection, which depends on its slot.
#[derive(Debug)]
pub(super) enum SlotKind {
    Regular(RegularConnection),
    Reserved(ReservedConnection),
}

impl SlotKind {
    pub(super) fn reserved(&self) -> Option<&ReservedConnection> {
        match self {
            Self::Regular(_) => None,
            Self::Reserved(reserved) => Some(reserved),
        }
    }

    /// Counts the connection for this caller. `false` if the caller has too many.
    pub(super) fn identify(&self, caller: CallerId) -> bool {
        let Self::Regular(RegularConnection { by_caller, counted, unidentified }) = self else {
            return true;
        };
        let mut counted = counted.lock().unwrap_or_else(PoisonError::into_inner);
        if caller == CallerId::UNVERIFIED {
            return true;
        }
        // A proxy uses one connection for many callers. That takes no further slot.
        if let Some(counted) = &mut *counted {
            counted.transfer(caller);
            return true;
        }
        *counted = by_caller.take(caller, 1);
        counted.as_ref().inspect(|_| unidentified.exempt()).is_some()
    }

    /// Waits until the connection must be closed.
    pub(super) async fn lost(&self) {
        match self {
            Self::Regular(regular) => regular.unidentified.evicted().await,
            Self::Reserved(reserved) => reserved.expired().await,
        }
    }
}

/// The state of a connection in a regular slot.
#[derive(Debug)]
pub(super) struct RegularConnection {
    by_caller: Arc<SharedLimit>,
    counted: Mutex<Option<Allowance>>,
    unidentified: Evictable<()>,
}

impl Slots {
    pub(super) fn new(connections_max: usize) -> Self {
        Self {
            regular: Arc::new(Semaphore::new(connections_max)),
            reserve: Arc::new(Semaphore::new(Limits::RESERVED_CONNECTIONS)),
            by_caller: SharedLimit::new(connections_max),
            unidentified: EvictionList::new(),
            is_crowded: watch::Sender::new(false),
        }
    }

    /// Takes a free slot, from the reserve if no regular slot is free.
    pub(super) fn try_take(&self) -> Option<Slot> {
        if let Ok(permit) = Arc::clone(&self.regular).try_acquire_owned() {
            return Some(self.regular_slot(permit));
        }
        Arc::clone(&self.reserve).try_acquire_owned().ok().map(|permit| self.reserved_slot(permit))
    }

    /// Takes a slot, and frees one in the reserve if necessary. If the future is dropped, call this again.
    pub(super) async fn take(&self) -> Slot {
        let slot = if let Some(slot) = self.try_take() {
            slot
        } else {
            self.is_crowded.send_replace(true);
            tokio::select! {
                biased;
                permit = Arc::clone(&self.regular).acquire_owned() => {
                    self.regular_slot(permit.expect("it is never closed"))
                }
                permit = Arc::clone(&self.reserve).acquire_owned() => {
                    self.reserved_slot(permit.expect("it is never closed"))
                }
            }
        };
        self.is_crowded.send_if_modified(std::mem::take);
        slot
    }

    /// Whether all regular slots are taken.
    pub(super) fn are_full(&self) -> bool {
        self.regular.available_permits() == 0
    }

    /// Closes the oldest connection without a caller, if there are several.
    pub(super) async fn evict_unidentified(&self) {
        let evicted = self.unidentified.evict(|all| {
            let (number, oldest) = all.first_key_value()?;
            (all.len() > 1 && oldest.since.elapsed() >= IDENTIFY_WITHIN).then_some(*number)
        });
        evicted.await;
    }

    fn regular_slot(&self, permit: OwnedSemaphorePermit) -> Slot {
        let regular = RegularConnection {
            by_caller: Arc::clone(&self.by_caller),
            counted: Mutex::default(),
            unidentified: self.unidentified.enter(()),
        };
        Slot { _permit: permit, kind: Arc::new(SlotKind::Regular(regular)) }
    }

    fn reserved_slot(&self, permit: OwnedSemaphorePermit) -> Slot {
        let reserved = ReservedConnection {
            opened_at: Instant::now(),
            is_crowded: self.is_crowded.subscribe(),
            wants_report: AtomicBool::new(false),
            requested: Notify::new(),
        };
        Slot { _permit: permit, kind: Arc::new(SlotKind::Reserved(reserved)) }
    }
}

/// The state of a connection in the reserve.
#[derive(Debug)]
pub(super) struct ReservedConnection {
    opened_at: Instant,
    is_crowded: watch::Receiver<bool>,
    wants_report: AtomicBool,
    requested: Notify,
}

impl ReservedConnection {
    /// Notes that the head of a request has arrived.
    pub(super) fn on_request(&self, request: &Request<impl Body>) {
        if is_probe(request) && REPORTS.contains(&request.uri().path()) {
            self.wants_report.store(true, Ordering::Relaxed);
        }
        self.requested.notify_one();
    }

    /// Waits for the first request.
    pub(super) async fn requested(&self) {
        self.requested.notified().await;
    }

    /// Waits until the connection must be closed.
    async fn expired(&self) {
        let evicted = async {
            self.crowded_after(CROWDED_LIFETIME).await;
            if self.wants_report.load(Ordering::Relaxed) {
                self.crowded_after(CROWDED_REPORT_LIFETIME).await;
            }
        };
        _ = timeout(LIFETIME, evicted).await;
    }

    /// Waits until the connection has this age, and then until another connection waits for a slot.
    async fn crowded_after(&self, age: Duration) {
        sleep_until(self.opened_at + age).await;
        // An error means that the server has ended.
        _ = self.is_crowded.clone().wait_for(|is_crowded| *is_crowded).await;
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::Empty;

    use super::*;

    /// Keeps a slot of the reserve for as long as it may. Returns how long that was.
    fn occupy(slot: Slot) -> tokio::task::JoinHandle<Duration> {
        tokio::spawn(async move {
            let reserved = slot.kind.reserved().unwrap();
            reserved.expired().await;
            let lifetime = reserved.opened_at.elapsed();
            drop(slot);
            lifetime
        })
    }

    #[tokio::test(start_paused = true)]
    async fn a_backlog_of_idle_connections_is_cleared_within_seconds_and_spares_a_scrape() {
        let (slots, start) = (Slots::new(1), Instant::now());
        let regular = slots.take().await;
        assert!(regular.kind.reserved().is_none());
        let scrape = slots.take().await;
        let request = Request::get("/metrics").body(Empty::<bytes::Bytes>::new()).unwrap();
        scrape.kind.reserved().unwrap().on_request(&request);
        let scrape = occupy(scrape);
        for _ in 0..1024 {
            occupy(slots.take().await);
        }
        let last = occupy(slots.take().await);
        assert!(start.elapsed() < Duration::from_secs(4), "{:?}", start.elapsed());
        assert!((CROWDED_REPORT_LIFETIME..LIFETIME).contains(&scrape.await.unwrap()));
        assert!(last.await.unwrap() >= LIFETIME, "no other connection waits");
        drop(regular);
        assert!(slots.take().await.kind.reserved().is_none());
    }
}
