//! The list of waiting claims. A job that becomes ready wakes one claim that it fits: the claim
//! with the highest rank, and among equal ranks the oldest. If a claim ends without a job, the
//! worker's next claim inherits its position. So workers take turns at a rate limit, however often
//! they renew their claims.
//!
//! No wake-up is lost, because `claims` follows five rules:
//! 1. A claim first joins the list and then searches the queue, so that a job that comes in between
//!    wakes it.
//! 2. A woken claim goes back to its old position and searches again. If it then finds nothing, the
//!    wake-up is used up.
//! 3. A woken claim that took another job, or left, passes the wake-up on.
//! 4. So does a claim that may take no jobs because its worker drains. It also leaves the list.
//! 5. So does a claim that finds nothing although there is a job, because its worker has no free
//!    capacity for it now or is reserved for another job. When the worker ends a job that used its
//!    resources, or is no longer reserved, its own claims search again.
//!
//! A claim that has found nothing is on standby: the proposer may take it from the list for a job
//! that is about to be added.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
};

use state::{
    self, Capacity, Change, Needs, QueueName, RankedClaim, WorkType, WorkerId, could_take,
    is_for_any_worker,
};
use tokio::sync::Notify;

use super::Caller;
use crate::node::{
    common::NotAppliedReason,
    local_state::WaitingClaimNotifier,
    request::{JobKind, StandbyClaim, StandbyClaims},
};

/// The most pairs of a queue and a type that one claim may wait for.
const CLAIM_KEYS_MAX: usize = 10_000;
/// The most pairs of a queue and a type that all waiting claims together may wait for: about 200 MB
/// of index.
const LIST_KEYS_MAX: usize = 1_000_000;
/// The most workers whose turns are kept between two claims.
const KEPT_TURNS_MAX: usize = 10_000;
/// How long clients should wait when the wait list is full, ms.
const RETRY_AFTER_MS: u64 = 1_000;

/// Describes a job that became ready.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ReadyJob {
    /// The job's queue.
    queue: QueueName,
    /// The job's type.
    work_type: WorkType,
    /// The resources that the job needs.
    needs: Arc<Needs>,
    /// Whether only claims that name the queue get the job.
    is_private: bool,
}

impl ReadyJob {
    fn without_needs((queue, work_type): JobKind, is_private: bool) -> Self {
        Self { queue, work_type, needs: Arc::default(), is_private }
    }
}

/// A queue and a type that a claim waits for; `None`: any.
type QueueAndTypeFilter = (Option<QueueName>, Option<WorkType>);
/// A claim's position in the wait list, which the claim keeps while it waits. The high bits say how
/// far its rank is below the highest, and the low bits when it first joined the list.
type WaitOrder = u64;

/// The number of low bits in a turn, below the rank.
const TURN_BITS: u32 = 56;
/// The highest rank of a claim.
const RANK_MAX: u8 = 100;

/// The list of waiting claims on this node.
#[derive(Debug, Default)]
pub(crate) struct WaitingClaims {
    wait_list: Mutex<WaitList>,
}

impl WaitingClaimNotifier for WaitingClaims {
    fn on_changes(&self, changes: Vec<Change>) {
        let mut list = self.lock();
        for change in changes {
            // On a follower nobody ever waits.
            if list.waiting.is_empty() {
                break;
            }
            match change {
                Change::Ready { queue, work_type } => {
                    list.wake(&ReadyJob::without_needs((queue, work_type), false));
                }
                Change::ReadyFor { queue, work_type, needs, is_private } => {
                    list.wake(&ReadyJob { queue, work_type, needs, is_private });
                }
                Change::Freed { worker } => list.wake_claims_of(&worker),
                Change::Opened { queue } => list.wake_all_of(&queue),
                Change::Ended { .. } | Change::Purged { .. } => {}
            }
        }
    }
}

impl StandbyClaims for WaitingClaims {
    fn is_awaited(&self, kind: &JobKind) -> bool {
        self.lock().first_for(&ReadyJob::without_needs(kind.clone(), false), 0).is_some()
    }

    fn take(&self, kind: &JobKind, is_private: bool) -> Option<StandbyClaim> {
        let mut list = self.lock();
        let turn = list.first_for(&ReadyJob::without_needs(kind.clone(), is_private), 0)?;
        let (_, caller) = list.waiting.get(&turn)?.standby.as_deref()?;

        // Don't take the claim if a claim of a higher rank waits, or is about to return to the
        // list. This claim could get a job that an entry in flight adds for that claim.
        let first = list.away.first().into_iter().chain(list.waiting.keys().next()).min();
        let is_outranked = first.is_some_and(|first| first >> TURN_BITS < turn >> TURN_BITS);
        if is_outranked || caller.is_gone() {
            return None;
        }
        Some(list.leave(turn)?.standby?.0)
    }
}

impl WaitingClaims {
    /// Wakes every claim that takes jobs of this queue, because it is unknown how many of them will
    /// find a job.
    pub(crate) fn wake_all_of(&self, queue: &QueueName) {
        self.lock().wake_all_of(queue);
    }

    /// Reserves a position at the end of the wait list. The claim isn't waiting yet.
    pub(crate) fn join(
        self: &Arc<Self>,
        requested: &RankedClaim,
    ) -> Result<WaiterHandle, NotAppliedReason> {
        let claim = &requested.with.claim;
        let is_too_wide =
            claim.queues.len().max(1) * claim.work_types.len().max(1) > CLAIM_KEYS_MAX;
        let mut list = self.lock();
        if is_too_wide || list.keys >= LIST_KEYS_MAX {
            return Err(NotAppliedReason::TooManyWaiters { retry_after_ms: RETRY_AFTER_MS });
        }

        let turn = list.turn_for(&claim.worker);
        Ok(WaiterHandle {
            waiting_claims: Arc::clone(self),
            turn: u64::from(RANK_MAX.saturating_sub(requested.rank)) << TURN_BITS | turn,
            keys: keys_of(claim),
            capacity: Arc::new((claim.worker.clone(), requested.with.capacity.clone())),
            notify: Arc::new(Notify::new()),
            woken_by: None,
            is_served: false,
        })
    }

    /// The number of waiting claims.
    pub(crate) fn count(&self) -> usize {
        self.lock().waiting.len()
    }

    /// The number of claims on standby.
    #[cfg(test)]
    pub(crate) fn on_standby(&self) -> usize {
        self.lock().waiting.values().filter(|waiter| waiter.standby.is_some()).count()
    }

    fn lock(&self) -> MutexGuard<'_, WaitList> {
        self.wait_list.lock().expect("nothing panics while the wait list is locked")
    }
}

/// One claim's entry in the wait list. Dropping it removes the entry and passes an unused wake-up
/// on.
#[derive(Debug)]
pub(crate) struct WaiterHandle {
    waiting_claims: Arc<WaitingClaims>,
    turn: WaitOrder,
    keys: Arc<[QueueAndTypeFilter]>,
    capacity: WorkerCapacity,
    notify: Arc<Notify>,
    /// The job that woke the claim before it entered the wait list again, until the result of its
    /// search is known.
    woken_by: Option<ReadyJob>,
    /// Whether the claim has taken a job.
    is_served: bool,
}

impl WaiterHandle {
    /// Joins the wait list, at its old position if it was there before. The caller must then search
    /// the queue and report the result.
    pub(crate) fn start_waiting(&mut self) {
        let mut list = self.waiting_claims.lock();
        if let Some(ready) = list.woken.remove(&self.turn)
            && let Some(earlier) = self.woken_by.replace(ready)
        {
            list.wake(&earlier);
        }

        let waiter = Waiter {
            keys: Arc::clone(&self.keys),
            capacity: Arc::clone(&self.capacity),
            notify: Arc::clone(&self.notify),
            standby: None,
        };
        list.enter(self.turn, waiter);
    }

    /// Keeps waiting after a search that found nothing. That uses up the earlier wake-up, unless it
    /// was for a job that this worker has no free capacity for now, or the worker is reserved for
    /// another job.
    pub(crate) fn keep_waiting(&mut self, is_reserved: bool) {
        let must_pass_on = |ready: &ReadyJob| is_reserved || !ready.needs.is_empty();
        if let Some(ready) = self.woken_by.take().filter(must_pass_on) {
            self.waiting_claims.lock().wake_after(&ready, self.turn + 1);
        }
    }

    /// Leaves the wait list, and passes on the wake-ups that were meant for this claim: the earlier
    /// wake-up, and any that came since.
    pub(crate) fn leave_and_pass_wake_ups(&mut self) {
        self.leave(|_| false);
    }

    /// Leaves the wait list while the claim is proposed. New jobs then wake other claims.
    pub(super) fn leave_while_proposing(&self) {
        self.waiting_claims.lock().leave(self.turn);
    }

    /// Puts the claim on standby, or withdraws it. Leaving the wait list withdraws it, too.
    pub(super) fn set_standby(&self, standby: Option<(StandbyClaim, Caller)>) {
        if let Some(waiter) = self.waiting_claims.lock().waiting.get_mut(&self.turn) {
            waiter.standby = standby.map(Box::new);
        }
    }

    /// Waits to be woken.
    pub(crate) async fn woken(&self) {
        self.notify.notified().await;
    }

    /// Leaves the wait list with the jobs in `taken`. A job of the same queue and type as the
    /// wake-up uses the wake-up up; else it is passed on.
    pub(super) fn leave_with<'a>(
        mut self,
        taken: impl Iterator<Item = (&'a QueueName, &'a WorkType)>,
    ) {
        let mut taken: Vec<_> = taken.collect();
        self.is_served = !taken.is_empty();
        self.leave(|ready| {
            let is_same_kind = |(queue, work_type): &(&QueueName, &WorkType)| {
                **queue == ready.queue && **work_type == ready.work_type
            };
            let Some(index) = taken.iter().position(is_same_kind) else { return false };
            taken.swap_remove(index);
            true
        });
    }

    /// Leaves the wait list, and passes on each wake-up that isn't used up.
    fn leave(&mut self, mut is_spent: impl FnMut(&ReadyJob) -> bool) {
        let mut list = self.waiting_claims.lock();
        list.leave(self.turn);
        list.away.remove(&self.turn);

        let latest = list.woken.remove(&self.turn);
        for ready in self.woken_by.take().into_iter().chain(latest) {
            if !is_spent(&ready) {
                list.wake(&ready);
            }
        }
    }
}

impl Drop for WaiterHandle {
    fn drop(&mut self) {
        self.leave(|_| false);
        if !self.is_served {
            self.waiting_claims.lock().keep_position(&self.capacity.0, self.turn);
        }
    }
}

/// Every pair of a queue and a type that a claim takes.
fn keys_of(claim: &state::Claim) -> Arc<[QueueAndTypeFilter]> {
    let queues = any_or(&claim.queues);
    let work_types = any_or(&claim.work_types);
    let keys: BTreeSet<QueueAndTypeFilter> = queues
        .iter()
        .flat_map(|queue| work_types.iter().map(|work_type| (queue.clone(), work_type.clone())))
        .collect();
    keys.into_iter().collect()
}

fn any_or<T: Clone>(listed: &[T]) -> Vec<Option<T>> {
    if listed.is_empty() { vec![None] } else { listed.iter().cloned().map(Some).collect() }
}

/// The waiting claims, by the jobs that they wait for.
#[derive(Debug, Default)]
struct WaitList {
    next_turn: WaitOrder,
    /// The turns of claims that have ended without a job, without their ranks.
    kept_turns: BTreeMap<WorkerId, WaitOrder>,
    /// The number of keys of all waiting claims.
    keys: usize,
    waiting: BTreeMap<WaitOrder, Waiter>,
    by_key: BTreeMap<QueueAndTypeFilter, BTreeSet<WaitOrder>>,
    /// The waiting claims whose workers have named their resources, by the jobs that they wait for.
    with_capacity_by_key: BTreeMap<QueueAndTypeFilter, BTreeSet<WaitOrder>>,
    by_worker: BTreeMap<WorkerId, BTreeSet<WaitOrder>>,
    /// The claims that were woken, and so left the wait list, but haven't reported the result of
    /// their search yet.
    woken: BTreeMap<WaitOrder, ReadyJob>,
    /// All claims that have left the wait list and may return.
    away: BTreeSet<WaitOrder>,
}

/// The worker, and the resources that it has named.
type WorkerCapacity = Arc<(WorkerId, Capacity)>;

#[derive(Debug)]
struct Waiter {
    keys: Arc<[QueueAndTypeFilter]>,
    capacity: WorkerCapacity,
    notify: Arc<Notify>,
    standby: Option<Box<(StandbyClaim, Caller)>>,
}

impl WaitList {
    /// The turn that the worker's last claim has left, or else a new turn at the end of the list.
    fn turn_for(&mut self, worker: &WorkerId) -> WaitOrder {
        self.kept_turns.remove(worker).unwrap_or_else(|| {
            self.next_turn += 1;
            self.next_turn
        })
    }

    fn keep_position(&mut self, worker: &WorkerId, turn: WaitOrder) {
        // A worker that is gone never takes its turn back, so the map needs a limit.
        if self.kept_turns.len() >= KEPT_TURNS_MAX {
            self.kept_turns.clear();
        }
        self.kept_turns.insert(worker.clone(), turn & ((1 << TURN_BITS) - 1));
    }

    fn enter(&mut self, turn: WaitOrder, waiter: Waiter) {
        // After an outdated wake-up, the claim is still in the list.
        self.leave(turn);
        self.away.remove(&turn);

        self.keys += waiter.keys.len();
        for key in &*waiter.keys {
            self.by_key.entry(key.clone()).or_default().insert(turn);
            if !waiter.capacity.1.is_empty() {
                self.with_capacity_by_key.entry(key.clone()).or_default().insert(turn);
            }
        }
        self.by_worker.entry(waiter.capacity.0.clone()).or_default().insert(turn);
        self.waiting.insert(turn, waiter);
    }

    fn leave(&mut self, turn: WaitOrder) -> Option<Waiter> {
        let waiter = self.waiting.remove(&turn)?;
        self.away.insert(turn);

        self.keys -= waiter.keys.len();
        for key in &*waiter.keys {
            remove_from(&mut self.by_key, key, turn);
            if !waiter.capacity.1.is_empty() {
                remove_from(&mut self.with_capacity_by_key, key, turn);
            }
        }
        remove_from(&mut self.by_worker, &waiter.capacity.0, turn);
        Some(waiter)
    }

    /// Wakes the first waiting claim that this job fits, if there is one.
    fn wake(&mut self, ready: &ReadyJob) {
        self.wake_after(ready, 0);
    }

    /// Wakes the first claim that this job fits, beginning with the turn `from`.
    fn wake_after(&mut self, ready: &ReadyJob, from: WaitOrder) {
        if self.waiting.is_empty() {
            return;
        }
        if let Some(turn) = self.first_for(ready, from)
            && let Some(waiter) = self.leave(turn)
        {
            self.woken.insert(turn, ready.clone());
            waiter.notify.notify_one();
        }
    }

    fn first_for(&self, ready: &ReadyJob, from: WaitOrder) -> Option<WaitOrder> {
        let ReadyJob { queue, work_type, .. } = ready;
        let keys: [QueueAndTypeFilter; 4] = [
            (Some(queue.clone()), Some(work_type.clone())),
            (Some(queue.clone()), None),
            (None, Some(work_type.clone())),
            (None, None),
        ];
        let keys = if ready.is_private { &keys[..2] } else { &keys[..] };

        if is_for_any_worker(&ready.needs) {
            let firsts = keys.iter().filter_map(|key| self.by_key.get(key)?.range(from..).next());
            return firsts.min().copied();
        }

        let has_capacity = |turn: &&WaitOrder| {
            self.waiting
                .get(turn)
                .is_some_and(|waiter| could_take(&waiter.capacity.1, &ready.needs))
        };
        let firsts = keys
            .iter()
            .filter_map(|key| self.with_capacity_by_key.get(key)?.range(from..).find(has_capacity));
        firsts.min().copied()
    }

    /// Wakes the claims of a worker that has more free capacity than before.
    fn wake_claims_of(&mut self, worker: &WorkerId) {
        for turn in self.by_worker.get(worker).cloned().unwrap_or_default() {
            if let Some(waiter) = self.leave(turn) {
                waiter.notify.notify_one();
            }
        }
    }

    /// These claims pass no wake-up on, because all of them are woken.
    fn wake_all_of(&mut self, queue: &QueueName) {
        let first_key = (Some(queue.clone()), None);
        let for_queue =
            self.by_key.range(first_key..).take_while(|(key, _)| key.0.as_ref() == Some(queue));
        let for_any_queue = self.by_key.iter().take_while(|(key, _)| key.0.is_none());
        let turns: BTreeSet<WaitOrder> =
            for_any_queue.chain(for_queue).flat_map(|(_, turns)| turns).copied().collect();

        for turn in turns {
            if let Some(waiter) = self.leave(turn) {
                waiter.notify.notify_one();
            }
        }
    }
}

fn remove_from<K: Ord>(index: &mut BTreeMap<K, BTreeSet<WaitOrder>>, key: &K, turn: WaitOrder) {
    if let Some(turns) = index.get_mut(key) {
        turns.remove(&turn);
        if turns.is_empty() {
            index.remove(key);
        }
    }
}

#[cfg(test)]
mod tests;
