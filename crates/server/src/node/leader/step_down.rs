//! Hands the leadership over when this node shouldn't lead, because its disk is nearly full, its wall clock is wrong or it is stalled.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{
    sync::Mutex as AsyncMutex,
    time::{Instant, sleep},
};

use super::hand_over::{LeaderTransfer, TRY_TIMEOUT};
use crate::node::health::{HealthMonitor, Pressure};

/// How often a leader checks its disk.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a leader with little space waits between two attempts to hand over. Nothing is written during an attempt, and
/// disks that fill up in turn must not cost an election each second.
const HAND_OVER_EVERY: Duration = Duration::from_secs(10);

/// The pause after a stalled leader's first resignation. It doubles up to the second, in case every leader stalls.
const RESIGN_PAUSES: (Duration, Duration) = (Duration::from_mins(1), Duration::from_mins(10));

/// Hands over while this node leads but shouldn't. Remembers its attempts beyond a term, because a failed attempt also
/// ends the term.
#[derive(Debug)]
pub(in crate::node) struct StepDown {
    health: Arc<HealthMonitor>,
    hand_over: LeaderTransfer,
    /// The last time that a full disk was the reason.
    tried_at: Mutex<Option<Instant>>,
    /// The voters that were to take over from this node since its wall clock is wrong.
    tried: AsyncMutex<BTreeSet<String>>,
    /// The last time that a stall was the reason, and the pause until the next.
    resigned: Mutex<Option<(Instant, Duration)>>,
}

impl StepDown {
    pub(in crate::node) fn new(health: &Arc<HealthMonitor>, hand_over: &LeaderTransfer) -> Self {
        Self {
            health: Arc::clone(health),
            hand_over: hand_over.clone(),
            tried_at: Mutex::default(),
            tried: AsyncMutex::default(),
            resigned: Mutex::default(),
        }
    }

    /// Hands over to a voter with enough disk space while this node has too little, or refuses adds if there is no such
    /// voter. Runs until the future is dropped.
    pub(super) async fn watch_disk(self: Arc<Self>) {
        let disk = self.health.disk();
        loop {
            self.health.update_budget();
            if self.health.own_disk_pressure() >= Pressure::NoAdds {
                self.find_disk_space().await;
            } else {
                disk.refuse(false);
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    async fn find_disk_space(&self) {
        let disk = self.health.disk();
        self.health.request_from_voters().await;
        let may_try = self.may_try() && self.hand_over.knows_voter_with_disk_space();
        disk.refuse(!may_try);
        if may_try {
            self.record_try();
            tracing::warn!("the disk is nearly full: handing over to a voter with enough space");
            disk.refuse(!self.hand_over.to_voter_with_disk_space().await);
        }
    }

    fn may_try(&self) -> bool {
        let tried_at = *self.tried_at.lock().expect("nothing panics while the time is locked");
        tried_at.is_none_or(|at| at.elapsed() >= HAND_OVER_EVERY)
    }

    fn record_try(&self) {
        *self.tried_at.lock().expect("nothing panics while the time is locked") =
            Some(Instant::now());
    }

    /// Resigns while this node is stalled and the others can go on without it, until the future is dropped.
    pub(super) async fn watch_stall(&self) {
        let mut was_stalled = false;
        loop {
            sleep(CHECK_INTERVAL).await;
            // The other nodes learn of the stall during the pause.
            let is_stalled = self.health.replicas().own_stall().is_some();
            let lasts = std::mem::replace(&mut was_stalled, is_stalled) && is_stalled;
            if lasts && self.health.has_majority_without_me() && self.may_resign() {
                tracing::warn!("this server is stalled: letting the other voters elect a leader");
                self.hand_over.resign().await;
            }
        }
    }

    /// Whether the pause since the last resignation is over. If so, the next pause begins.
    fn may_resign(&self) -> bool {
        let (first, longest) = RESIGN_PAUSES;
        let mut resigned = self.resigned.lock().expect("nothing panics while the time is locked");
        let pause = match resigned.map(|(at, pause)| (at.elapsed(), pause)) {
            Some((elapsed, pause)) if elapsed < pause => return false,
            Some((elapsed, pause)) if elapsed < 2 * longest => (2 * pause).min(longest),
            _ => first,
        };
        *resigned = Some((Instant::now(), pause));
        true
    }

    /// Hands over to any other voter while this node's wall clock is wrong, until the future is dropped.
    pub(super) async fn watch_clock(self: Arc<Self>) {
        let mut clocks = self.health.wall_clocks();
        loop {
            let is_wrong = clocks.borrow_and_update().is_aside;
            let mut tried = self.tried.lock().await;
            if is_wrong {
                self.hand_over.to_best_voter(TRY_TIMEOUT, &mut tried).await;
            } else {
                tried.clear();
            }
            drop(tried);
            if clocks.changed().await.is_err() {
                return;
            }
        }
    }
}
