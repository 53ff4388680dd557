//! The leader's ticks: log entries without commands that only advance the clock, so that leases end
//! and delayed jobs become ready even when no client calls.

use std::{sync::Arc, time::Duration};

use raft::Replica;
use state::{ClockMs, Deadlines, Stamp};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use crate::node::{
    local_state::Machine,
    request::{EncodedCommands, RequestExecutor},
    shared::Shared,
};

/// While a deadline is outstanding, the leader writes the clock to the log at least this often, ms.
/// A change of leader can then lose at most this much time (guarantees, rule 4).
const TICK_MS_MAX: u64 = 1_000;
/// How long a tick may take until it is applied.
const TICK_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a tick that failed.
const PAUSE: Duration = Duration::from_millis(20);

/// Writes the leader's ticks.
#[derive(Debug)]
pub(in crate::node) struct TickProposer {
    replica: Replica<Machine>,
    requests: Arc<RequestExecutor>,
    deadlines: watch::Receiver<Deadlines>,
}

impl TickProposer {
    pub(in crate::node) fn new(shared: &Shared, requests: &Arc<RequestExecutor>) -> Self {
        let (replica, deadlines) = (shared.replica.clone(), shared.observers.deadlines());
        Self { replica, requests: Arc::clone(requests), deadlines }
    }

    /// Writes the ticks of one term until the future is dropped.
    pub(super) async fn run(self: Arc<Self>, term: u64) {
        let mut deadlines = self.deadlines.clone();
        loop {
            let outstanding = *deadlines.borrow_and_update();
            let replicated = self.replica.read_machine(|machine| machine.state().clock());
            let now = self.requests.cluster_clock().stamp(term);
            match now.and_then(|now| until_tick(outstanding, replicated, now)) {
                None => {
                    let _ = deadlines.changed().await;
                }
                Some(0) => self.tick().await,
                Some(wait_ms) => {
                    tokio::select! {
                        biased;
                        _ = deadlines.changed() => {}
                        () = sleep(Duration::from_millis(wait_ms)) => {}
                    }
                }
            }
        }
    }

    async fn tick(&self) {
        let deadline = Instant::now() + TICK_TIMEOUT;
        if self.requests.propose(EncodedCommands::tick(), deadline).await.is_err() {
            sleep(PAUSE).await;
        }
    }
}

/// The time until the next tick, ms; `None` if no deadline is outstanding.
fn until_tick(outstanding: Deadlines, replicated: ClockMs, now: Stamp) -> Option<u64> {
    if outstanding.is_behind {
        return Some(0);
    }
    let by_clock = outstanding.clock.map(|due| due.0.saturating_sub(now.clock.0));
    let by_wall = outstanding.wall.map(|due| due.0.saturating_sub(now.wall.0));
    let due = by_clock.into_iter().chain(by_wall).min()?;
    let stale = replicated.0.saturating_add(TICK_MS_MAX).saturating_sub(now.clock.0);
    Some(due.min(stale))
}

#[cfg(test)]
mod tests {
    use state::{Action, Command, Limits, Operation, Patch, RequestId, SetQueue, State, WallMs};

    use super::*;
    use crate::node::samples::{add, claim, complete, entry, queue};

    fn now(clock: u64, wall: u64) -> Stamp {
        Stamp { clock: ClockMs(clock), wall: WallMs(wall) }
    }

    fn lease(due: u64) -> Deadlines {
        Deadlines { clock: Some(ClockMs(due)), ..Deadlines::default() }
    }

    #[test]
    fn without_deadlines_nothing_ticks() {
        assert_eq!(until_tick(Deadlines::default(), ClockMs(0), now(60_000, 0)), None);
    }

    #[test]
    fn a_tick_comes_when_the_first_deadline_is_due() {
        assert_eq!(until_tick(lease(130), ClockMs(100), now(100, 0)), Some(30));
        assert_eq!(until_tick(lease(130), ClockMs(100), now(131, 0)), Some(0));
        let both = Deadlines { wall: Some(WallMs(7_010)), ..lease(130) };
        assert_eq!(until_tick(both, ClockMs(100), now(100, 7_000)), Some(10));
    }

    #[test]
    fn a_deadline_keeps_the_replicated_clock_within_a_second() {
        assert_eq!(until_tick(lease(90_000), ClockMs(100), now(100, 0)), Some(1_000));
        assert_eq!(until_tick(lease(90_000), ClockMs(100), now(700, 0)), Some(400));
        assert_eq!(until_tick(lease(90_000), ClockMs(100), now(1_100, 0)), Some(0));
    }

    #[test]
    fn work_left_over_ticks_at_once() {
        let behind = Deadlines { is_behind: true, ..Deadlines::default() };
        assert_eq!(until_tick(behind, ClockMs(100), now(100, 0)), Some(0));
    }

    /// Writes ticks like the leader of an idle cluster, until no deadline is outstanding or `for_ms`
    /// has passed. Returns the number of entries, and the clock of the last entry.
    fn idle(state: &mut State, for_ms: u64) -> (u64, u64) {
        let started = state.clock().0;
        let (mut clock, mut entries) = (started, 0);
        while let Some(wait) =
            until_tick(state.deadlines(), state.clock(), now(clock, state.wall().0))
        {
            clock += wait;
            if clock > started + for_ms {
                break;
            }
            state.apply(entry(clock, Vec::new()));
            entries += 1;
        }
        (entries, state.clock().0)
    }

    fn operate(request: &str, action: Action) -> Command {
        let request_id = RequestId::parse(request).unwrap();
        Command::Operate(Operation { request_id, action })
    }

    /// Limits of a day each, so that only the deadlines that a test sets fall due.
    fn limits() -> Limits {
        let day = 86_400_000;
        Limits {
            retention_ms: day,
            operation_retention_ms: day,
            worker_retention_ms: day,
            ..Limits::default()
        }
    }

    fn rate_of_one() -> Command {
        operate(
            "set",
            Action::SetQueue(SetQueue {
                rate_per_second: Patch::Set(1),
                ..SetQueue::unchanged(queue("default"))
            }),
        )
    }

    /// An idle cluster writes one tick per second while a deadline is outstanding, and one when it
    /// falls due. No more ticks follow, because the entry that reaches a deadline also does the work
    /// that is due.
    #[test]
    fn an_idle_cluster_writes_only_what_its_deadlines_need() {
        let granted = || vec![add("a"), Command::Claim(claim("w", "r"))];
        let cases: [(&str, Limits, Vec<Command>, u64, u64); 6] = [
            ("a lease and nothing after it", limits(), granted(), 30_000, 30),
            (
                "an operation that is remembered",
                Limits { operation_retention_ms: 5_500, ..limits() },
                vec![rate_of_one()],
                5_500,
                6,
            ),
            (
                "a worker that holds nothing",
                Limits {
                    worker_retention_ms: 3_500,
                    retention_ms: 2_000,
                    tombstone_floor_ms: 0,
                    ..limits()
                },
                [granted(), vec![complete("a", 2)]].concat(),
                3_500,
                4,
            ),
            (
                "a worker that holds a job is looked at once in a while",
                Limits { worker_retention_ms: 1, ..limits() },
                granted(),
                50,
                50,
            ),
            ("a full window", limits(), [vec![rate_of_one()], granted()].concat(), 1_000, 1),
            ("nothing but a ready job", limits(), vec![add("a")], 60_000, 0),
        ];
        for (what, limits, commands, for_ms, expected) in cases {
            let mut state = State::with_limits(limits);
            state.apply(entry(1_000, commands));
            let (entries, clock) = idle(&mut state, for_ms);
            assert_eq!(entries, expected, "{what}");
            assert!(!state.deadlines().is_behind, "{what}");
            assert!(expected == 0 || clock == 1_000 + for_ms, "{what} ended at {clock}");
        }
    }

    #[test]
    fn a_lack_of_tombstones_makes_nothing_tick_faster() {
        let limits =
            Limits { retention_ms: 100, tombstone_floor_ms: 5_000, tombstones_max: 1, ..limits() };
        let mut state = State::with_limits(limits);
        let cancel = |name| Command::Cancel(state::Cancel { job: crate::node::samples::id(name) });
        state.apply(entry(1_000, vec![add("a"), add("b"), cancel("a"), cancel("b")]));
        let (entries, clock) = idle(&mut state, 60_000);
        assert_eq!(
            (entries, clock),
            (6, 6_100),
            "at 1.1 s, and by the second until the room is free"
        );
    }

    #[test]
    fn the_rest_of_a_purge_is_ticked_away_at_once() {
        let mut state = State::with_limits(Limits { steps_max: 1, ..limits() });
        let names: Vec<String> = (0..20).map(|number| format!("j{number}")).collect();
        state.apply(entry(1_000, names.iter().map(|name| add(name)).collect()));
        state.apply(entry(1_000, vec![operate("p", Action::PurgeQueue(queue("default")))]));
        let (entries, clock) = idle(&mut state, 0);
        assert!((18..=20).contains(&entries), "{entries} entries for 20 jobs, a job each");
        assert_eq!(clock, 1_000);
        assert!(!state.deadlines().is_behind);
    }
}
