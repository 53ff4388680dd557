//! Remembers the machines whose calls a closed cluster would refuse: without an access token, or without TLS.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio::time::{Instant, sleep};

use crate::node::{
    common::whole_ms,
    peers::{InsecureAccess, InsecureCaller},
};

/// How long a machine is remembered after its last call.
const REMEMBERED_FOR: Duration = Duration::from_hours(24);
/// The most machines that are remembered. Further ones replace that of the oldest call.
const CALLERS_MAX: usize = 256;
/// How often to look whether the cluster is closed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The machines whose last calls a closed cluster would refuse.
#[derive(Debug)]
pub(crate) struct InsecureCallers {
    /// Whether this node has the cluster key.
    has_cluster_key: bool,
    machines: Mutex<BTreeMap<IpAddr, LastCall>>,
    /// When this node began to note calls.
    since: Instant,
    /// Whether the calls before that don't matter: there were none, or their machines were locked out since.
    is_complete: AtomicBool,
}

#[derive(Debug, Clone, Copy)]
struct LastCall {
    at: Instant,
    has_token: bool,
    is_encrypted: bool,
}

impl InsecureCallers {
    /// `is_fresh` says whether this node starts without a cluster, and so has served no call before.
    pub(crate) fn new(has_cluster_key: bool, is_fresh: bool) -> Self {
        let (machines, since) = (Mutex::default(), Instant::now());
        Self { has_cluster_key, machines, since, is_complete: is_fresh.into() }
    }

    /// Waits until the cluster is closed. Machines that called before this node's start are locked out from then on, so they
    /// don't keep a cluster that was opened again from being closed.
    pub(crate) async fn watch(self: Arc<Self>, is_closed: impl Fn() -> bool) {
        while self.has_cluster_key && self.known_for_ms().is_some() {
            self.is_complete.store(is_closed(), Ordering::Relaxed);
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// How far back this node knows its callers, ms, if it may have forgotten some in a restart.
    pub(crate) fn known_for_ms(&self) -> Option<u64> {
        let known_for = self.since.elapsed();
        let is_complete = self.is_complete.load(Ordering::Relaxed) || known_for >= REMEMBERED_FOR;
        (!is_complete).then(|| whole_ms(known_for))
    }

    /// Whether this node has the cluster key.
    pub(crate) fn has_cluster_key(&self) -> bool {
        self.has_cluster_key
    }

    /// Notes a call from a machine.
    pub(crate) fn record(&self, address: IpAddr, has_token: bool, is_encrypted: bool) {
        if has_token && is_encrypted {
            return;
        }
        let mut callers = self.lock();
        if callers.len() >= CALLERS_MAX && !callers.contains_key(&address) {
            let oldest = callers.iter().min_by_key(|(_, last)| last.at);
            let oldest = oldest.map(|(address, _)| *address);
            callers.retain(|address, _| Some(*address) != oldest);
        }
        callers.insert(address, LastCall { at: Instant::now(), has_token, is_encrypted });
    }

    /// The response to other nodes.
    pub(crate) fn open_to(&self) -> InsecureAccess {
        InsecureAccess { has_cluster_key: self.has_cluster_key, callers: self.recent() }
    }

    fn recent(&self) -> Vec<InsecureCaller> {
        let recent = |(address, last): (&IpAddr, &LastCall)| {
            let LastCall { at, has_token, is_encrypted } = *last;
            let (address, ago) = (*address, at.elapsed());
            let ms_ago = whole_ms(ago);
            (ago < REMEMBERED_FOR).then_some(InsecureCaller {
                address,
                has_token,
                is_encrypted,
                ms_ago,
            })
        };
        self.lock().iter().filter_map(recent).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<IpAddr, LastCall>> {
        self.machines.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(last: u16) -> IpAddr {
        IpAddr::from([10, 0, last.to_be_bytes()[0], last.to_be_bytes()[1]])
    }

    #[tokio::test(start_paused = true)]
    async fn a_machine_is_listed_for_a_day_after_its_last_open_call() {
        let callers = InsecureCallers::new(true, true);
        callers.record(address(1), false, true);
        callers.record(address(2), true, false);
        callers.record(address(3), true, true);
        let listed = || {
            callers
                .recent()
                .iter()
                .map(|insecure_caller| insecure_caller.address)
                .collect::<Vec<_>>()
        };
        assert_eq!(listed(), [address(1), address(2)]);
        tokio::time::advance(REMEMBERED_FOR / 2).await;
        callers.record(address(1), true, true);
        callers.record(address(2), true, false);
        tokio::time::advance(REMEMBERED_FOR / 2).await;
        assert_eq!(listed(), [address(2)]);
        tokio::time::advance(REMEMBERED_FOR).await;
        assert!(listed().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_restart_leaves_a_gap_for_a_day_unless_the_cluster_is_closed() {
        assert_eq!(InsecureCallers::new(true, true).known_for_ms(), None);
        let [open, closed] = [(); 2].map(|()| Arc::new(InsecureCallers::new(true, false)));
        Arc::clone(&closed).watch(|| true).await;
        assert_eq!((open.known_for_ms(), closed.known_for_ms()), (Some(1_000), None));
        tokio::time::advance(REMEMBERED_FOR).await;
        assert_eq!(open.known_for_ms(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn strangers_use_up_no_memory() {
        let callers = InsecureCallers::new(true, true);
        for number in 0..1_000 {
            callers.record(address(number), false, false);
            tokio::time::advance(Duration::from_millis(1)).await;
        }
        let listed = callers.recent();
        assert_eq!((listed.len(), listed[0].address), (CALLERS_MAX, address(744)));
    }
}
