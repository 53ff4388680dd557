//! Limits how many requests may wait. Overload is refused here, before anything is proposed, so the
//! refusal is always certain (guarantees, rule 8). Calls of workers that hold leases are refused
//! last: a node that is flooded with adds must not lose the leases of running jobs.

use std::{
    array,
    sync::{Arc, Mutex, MutexGuard},
};

use state::{Claim, Command};
use tokio::sync::Notify;

use super::work::{BULK_BYTES, BULK_STEPS};
use crate::node::common::{Allowance, CallerId, NotAppliedReason, SharedLimit};

/// How long a client should wait when a lane is full, ms: about the time in which a full
/// lane drains.
pub(crate) const RETRY_AFTER_MS: u64 = 500;

/// The minimum cost of a waiting claim, in units. A claim costs more if it names more pairs of a
/// queue and a type, or is very large. With the default limits, the units of all claims then match
/// both the limit of pairs in the wait list and [`Limits::lane_bytes`].
const CLAIM_UNITS_MIN: usize = 50;
const CLAIM_UNIT_BYTES: usize = 64;

/// Limits of the requests that may wait on one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Commands in progress in one lane. There are three lanes: calls of lease holders, claims and
    /// cancels, and adds.
    pub lane_commands: usize,
    /// The total size of a lane's commands, bytes. A larger request is admitted only when its lane
    /// is empty.
    pub lane_bytes: usize,
    /// Claims in progress: long polls that wait on this node or, through this node, on the leader.
    /// Their total size is limited by [`Limits::lane_bytes`] too.
    pub claims: usize,
    /// Calls that wait for a job to end.
    pub ended: usize,
    /// Heartbeats that wait for news of their worker's jobs.
    pub heartbeats: usize,
    /// Linearizable reads in progress.
    pub reads: usize,
    /// Open event streams of this node.
    pub listeners: usize,
    /// Past events that are kept for the event streams, at least 1.
    pub events: usize,
    /// Open files of the log, of snapshots and of payloads. A node with this many refuses new jobs.
    pub open_files: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            lane_commands: 50_000,
            lane_bytes: 64 << 20,
            claims: 20_000,
            ended: 20_000,
            heartbeats: 20_000,
            reads: 50_000,
            listeners: 64,
            events: 4096,
            open_files: u64::MAX,
        }
    }
}

/// The priority of a request. Requests in the same lane are executed in the order of their arrival,
/// except for bulk work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PriorityLane {
    /// Start, heartbeat, complete, fail, release, and ticks: they keep leases or free them.
    Holder,
    /// Claims, cancels, saves, signals and operations: they help to empty the queue, or are rare. A
    /// client may send any number of them, so they must not take the space of heartbeats.
    Claim,
    /// Adds: they fill the queue.
    Add,
}

impl PriorityLane {
    /// The number of lanes.
    pub(super) const COUNT: usize = 3;

    /// The lane's name in metrics.
    const fn as_str(self) -> &'static str {
        match self {
            Self::Holder => "holder",
            Self::Claim => "claim",
            Self::Add => "add",
        }
    }

    /// The lane of a command.
    pub(crate) fn from_command(command: &Command) -> Self {
        match command {
            Command::Restricted(within) => Self::from_command(&within.command),
            Command::Add(_)
            | Command::AddWithConditions(_)
            | Command::AddUnique(_)
            | Command::AddToExistingQueue(_)
            | Command::AddChildren(_)
            | Command::FireSchedule(_) => Self::Add,
            Command::Claim(_)
            | Command::ClaimWithCapacity(_)
            | Command::Cancel(_)
            | Command::Operate(_)
            | Command::OperateIf(..)
            | Command::Signal(_)
            | Command::SignalWithDigest { .. }
            | Command::SendMessage(_)
            | Command::Announce(_)
            | Command::Restart(_)
            | Command::Save(_) => Self::Claim,
            // `WorkerDown` is rare, and the jobs of a dead worker can't run elsewhere before it is
            // applied.
            Command::Start(_)
            | Command::Heartbeat(_)
            | Command::Complete(_)
            | Command::CompleteWithConditions(_)
            | Command::CompleteUnique(_)
            | Command::PauseShare(_)
            | Command::PauseQueue(_)
            | Command::SetLease(_)
            | Command::CancelByToken(_)
            | Command::Fail(_)
            | Command::Release(_)
            | Command::ReleaseWithDetails(_)
            | Command::SetShortage(_)
            | Command::Wait(_)
            | Command::WorkflowWait(_)
            | Command::MarkAttempt(..)
            | Command::Proceed(_)
            | Command::WorkerDown(_)
            | Command::SwitchVersion(_)
            | Command::BeginTerm(_)
            | Command::EvictRows(_)
            | Command::EvictFinishedJobs(_) => Self::Holder,
        }
    }
}

/// The number of requests in progress on a node, each counted from its arrival to its response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct InFlightRequestCounts {
    /// The commands of each lane.
    pub(crate) lanes: [LaneLoad; PriorityLane::COUNT],
    /// The claims, including those that wait for jobs.
    pub(crate) claims: usize,
    /// The linearizable reads.
    pub(crate) reads: usize,
}

/// The load of one lane, which [`Limits::lane_commands`] limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LaneLoad {
    /// `holder`, `claim` or `add`.
    pub lane: &'static str,
    /// The number of commands.
    pub commands: usize,
    /// The total size of the commands.
    pub bytes: usize,
}

/// Counts the requests in progress, from their arrival to their response, and refuses those beyond
/// the limits.
#[derive(Debug)]
pub(crate) struct Admission {
    limits: Limits,
    in_flight: Mutex<InFlight>,
    emptied: Notify,
    waiting_claims: Arc<SharedLimit>,
}

#[derive(Debug, Default)]
struct InFlight {
    lanes: [Load; PriorityLane::COUNT],
    claims: Load,
    reads: usize,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Load {
    commands: usize,
    bytes: usize,
}

impl Load {
    fn add(&mut self, commands: usize, bytes: usize) {
        self.commands += commands;
        self.bytes += bytes;
    }

    fn remove(&mut self, commands: usize, bytes: usize) {
        self.commands -= commands;
        self.bytes -= bytes;
    }
}

impl InFlight {
    fn is_empty(&self) -> bool {
        let idle = Load::default();
        self.lanes == array::from_fn(|_| idle) && self.claims == idle && self.reads == 0
    }
}

impl Admission {
    pub(crate) fn new(limits: Limits) -> Arc<Self> {
        Arc::new(Self {
            limits,
            in_flight: Mutex::default(),
            emptied: Notify::new(),
            waiting_claims: SharedLimit::new(limits.claims.saturating_mul(CLAIM_UNITS_MIN)),
        })
    }

    /// The limits of this node.
    pub(crate) fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Admits commands until the permit is dropped. Refused commands aren't counted.
    pub(crate) fn admit(
        self: &Arc<Self>,
        lane: PriorityLane,
        commands: usize,
        bytes: usize,
    ) -> Result<Permit, NotAppliedReason> {
        let mut in_flight = self.lock();
        let load = &mut in_flight.lanes[lane as usize];

        // Large requests leave a part of their lane to small ones.
        let is_large = bytes > BULK_BYTES || commands > BULK_STEPS;
        let limit = |whole: usize| if is_large { whole - whole / 16 } else { whole };
        let is_full = load.commands + commands > limit(self.limits.lane_commands)
            || load.bytes + bytes > limit(self.limits.lane_bytes);
        if is_full && *load != Load::default() {
            return Err(NotAppliedReason::Overloaded { retry_after_ms: RETRY_AFTER_MS });
        }

        load.add(commands, bytes);
        Ok(self.permit(PermitKind::Lane { lane, commands, bytes }))
    }

    /// Admits a claim until the permit is dropped, which includes the time that the claim waits.
    pub(crate) fn admit_claim(self: &Arc<Self>, bytes: usize) -> Result<Permit, NotAppliedReason> {
        let mut in_flight = self.lock();
        let load = &mut in_flight.claims;
        let is_over_bytes = load.bytes + bytes > self.limits.lane_bytes && *load != Load::default();
        if load.commands >= self.limits.claims || is_over_bytes {
            return Err(NotAppliedReason::TooManyWaiters { retry_after_ms: RETRY_AFTER_MS });
        }
        load.add(1, bytes);
        Ok(self.permit(PermitKind::Claim { bytes }))
    }

    /// Counts a claim of this size for its caller. A claim that may wait must leave headroom for
    /// the claims of other callers.
    pub(crate) fn admit_waiter(
        &self,
        caller: CallerId,
        claim: &Claim,
        bytes: usize,
        may_wait: bool,
    ) -> Result<Option<Allowance>, NotAppliedReason> {
        if !may_wait {
            return Ok(None);
        }

        let pairs = claim.queues.len().max(1) * claim.work_types.len().max(1);
        let units = pairs.max(bytes / CLAIM_UNIT_BYTES).max(CLAIM_UNITS_MIN);
        self.waiting_claims
            .take(caller, units)
            .map(Some)
            .ok_or(NotAppliedReason::TooManyWaiters { retry_after_ms: RETRY_AFTER_MS })
    }

    /// Admits a linearizable read until the permit is dropped.
    pub(crate) fn admit_read(self: &Arc<Self>) -> Result<Permit, NotAppliedReason> {
        let mut in_flight = self.lock();
        if in_flight.reads >= self.limits.reads {
            return Err(NotAppliedReason::Overloaded { retry_after_ms: RETRY_AFTER_MS });
        }
        in_flight.reads += 1;
        Ok(self.permit(PermitKind::Read))
    }

    /// The current load: the commands and bytes of each lane, the claims, the reads.
    pub(crate) fn in_flight(&self) -> InFlightRequestCounts {
        let in_flight = self.lock();
        let lane = |lane: PriorityLane| {
            let Load { commands, bytes } = in_flight.lanes[lane as usize];
            LaneLoad { lane: lane.as_str(), commands, bytes }
        };
        InFlightRequestCounts {
            lanes: [PriorityLane::Holder, PriorityLane::Claim, PriorityLane::Add].map(lane),
            claims: in_flight.claims.commands,
            reads: in_flight.reads,
        }
    }

    /// Waits until no request is in progress. The caller sets the deadline.
    pub(crate) async fn drained(&self) {
        loop {
            let emptied = self.emptied.notified();
            if self.lock().is_empty() {
                return;
            }
            emptied.await;
        }
    }

    fn permit(self: &Arc<Self>, kind: PermitKind) -> Permit {
        Permit { admission: Arc::clone(self), kind }
    }

    fn lock(&self) -> MutexGuard<'_, InFlight> {
        self.in_flight.lock().expect("nothing panics while the loads are locked")
    }
}

/// Permission for a request. The request counts as in progress until the permit is dropped.
#[derive(Debug)]
pub(crate) struct Permit {
    admission: Arc<Admission>,
    kind: PermitKind,
}

#[derive(Debug, Clone, Copy)]
enum PermitKind {
    Lane { lane: PriorityLane, commands: usize, bytes: usize },
    Claim { bytes: usize },
    Read,
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut in_flight = self.admission.lock();
        match self.kind {
            PermitKind::Lane { lane, commands, bytes } => {
                in_flight.lanes[lane as usize].remove(commands, bytes);
            }
            PermitKind::Claim { bytes } => in_flight.claims.remove(1, bytes),
            PermitKind::Read => in_flight.reads -= 1,
        }

        if in_flight.is_empty() {
            self.admission.emptied.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::samples;

    fn small() -> Arc<Admission> {
        Admission::new(Limits { lane_commands: 2, lane_bytes: 100, claims: 1, ..Limits::default() })
    }

    #[test]
    fn a_full_lane_refuses_and_the_others_go_on() {
        let admission = small();
        let adds = admission.admit(PriorityLane::Add, 2, 10).unwrap();
        assert!(matches!(
            admission.admit(PriorityLane::Add, 1, 1),
            Err(NotAppliedReason::Overloaded { .. })
        ));
        admission.admit(PriorityLane::Holder, 1, 1).unwrap();
        drop(adds);
        admission.admit(PriorityLane::Add, 1, 1).unwrap();
    }

    #[test]
    fn a_flood_of_cancels_leaves_capacity_for_heartbeats() {
        let admission = small();
        let lane_of = |expected: &str| {
            let commands = samples::one_of_each();
            let found = commands.iter().find(|(name, _)| *name == expected);
            PriorityLane::from_command(&found.expect("there is one of each").1)
        };
        let _cancels = admission.admit(lane_of("cancel"), 2, 10).unwrap();
        assert!(admission.admit(lane_of("cancel"), 1, 1).is_err());
        admission.admit(lane_of("heartbeat"), 1, 1).unwrap();
    }

    #[test]
    fn bytes_are_bounded_and_one_larger_request_still_passes_alone() {
        let admission = small();
        let large = admission.admit(PriorityLane::Add, 1, 5_000).unwrap();
        assert!(admission.admit(PriorityLane::Add, 1, 1).is_err());
        drop(large);
        let _half = admission.admit(PriorityLane::Add, 1, 60).unwrap();
        assert!(admission.admit(PriorityLane::Add, 1, 60).is_err());
    }

    #[test]
    fn claims_are_bounded_apart() {
        let admission = small();
        let claim = admission.admit_claim(1).unwrap();
        assert!(matches!(admission.admit_claim(1), Err(NotAppliedReason::TooManyWaiters { .. })));
        drop(claim);
        admission.admit_claim(1).unwrap();
    }

    #[test]
    fn claims_that_wait_are_bounded_by_their_bytes_too() {
        let admission =
            Admission::new(Limits { lane_bytes: 100, claims: 1_000, ..Limits::default() });
        let wide = admission.admit_claim(60).unwrap();
        assert!(matches!(admission.admit_claim(60), Err(NotAppliedReason::TooManyWaiters { .. })));
        let _narrow = admission.admit_claim(40).unwrap();
        drop(wide);
        admission.admit_claim(60).unwrap();
    }

    #[tokio::test]
    async fn drained_waits_for_the_last_permit() {
        let admission = small();
        let permit = admission.admit(PriorityLane::Add, 1, 1).unwrap();
        let waiter = tokio::spawn({
            let admission = Arc::clone(&admission);
            async move { admission.drained().await }
        });
        tokio::task::yield_now().await;
        assert!(!waiter.is_finished());
        drop(permit);
        waiter.await.unwrap();
    }
}
