//! Holders of a scarce resource that can be told to give it up: unfinished bodies, and connections without a known caller.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

/// How long an evicted holder may take to end.
const EVICTION_TIMEOUT: Duration = Duration::from_millis(250);

/// The holders by number, oldest first. `T` describes what each holds.
#[derive(Debug)]
pub(crate) struct EvictionList<T>(Mutex<(u64, BTreeMap<u64, Candidate<T>>)>);

/// A holder in the list.
#[derive(Debug)]
pub(crate) struct Candidate<T> {
    pub(crate) since: Instant,
    pub(crate) holds: T,
    is_evicted: watch::Sender<bool>,
}

/// A holder's place in the list. Drop it after the resource.
#[derive(Debug)]
pub(crate) struct Evictable<T> {
    list: Arc<EvictionList<T>>,
    number: u64,
    is_evicted: watch::Receiver<bool>,
}

impl<T> EvictionList<T> {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self(Mutex::default()))
    }

    pub(crate) fn enter(self: &Arc<Self>, holds: T) -> Evictable<T> {
        let (sender, is_evicted) = watch::channel(false);
        let (number, candidates) = &mut *self.lock();
        *number += 1;
        candidates.insert(*number, Candidate { since: Instant::now(), holds, is_evicted: sender });
        Evictable { list: Arc::clone(self), number: *number, is_evicted }
    }

    /// Evicts the chosen holder, and waits for its end. Returns whether one was chosen.
    pub(crate) async fn evict(
        &self,
        choose: impl FnOnce(&BTreeMap<u64, Candidate<T>>) -> Option<u64>,
    ) -> bool {
        let chosen = {
            let (_, candidates) = &mut *self.lock();
            choose(candidates).and_then(|number| candidates.remove(&number))
        };
        let Some(Candidate { is_evicted, .. }) = chosen else { return false };
        is_evicted.send_replace(true);
        _ = timeout(EVICTION_TIMEOUT, is_evicted.closed()).await;
        true
    }

    fn lock(&self) -> MutexGuard<'_, (u64, BTreeMap<u64, Candidate<T>>)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T> Evictable<T> {
    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    pub(crate) fn update(&self, holds: T) {
        if let Some(candidate) = self.list.lock().1.get_mut(&self.number) {
            candidate.holds = holds;
        }
    }

    /// Leaves the list for good.
    pub(crate) fn exempt(&self) {
        self.list.lock().1.remove(&self.number);
    }

    /// Waits until the holder must end.
    pub(crate) async fn evicted(&self) {
        if self.is_evicted.clone().wait_for(|is_evicted| *is_evicted).await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

impl<T> Drop for Evictable<T> {
    fn drop(&mut self) {
        self.exempt();
    }
}
