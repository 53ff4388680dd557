//! Tests of child sets, one rule at a time. The parent is the job `a` in the queue `default`, and children are in `kids`.

mod cancelled_runs;
mod erasures;
mod limits;
mod older_features;
mod recovery;

use std::{convert::Infallible, ops::Range};

use bytes::Bytes;

use crate::{
    JobState::{Blocked, Cancelled, Completed, Expired, Failed, Pending, Scheduled},
    state::tests::{
        Fixture, grant_in, held, id_of, job, job_in,
        resuming::{cancel, signal, step, wait, within},
    },
    *,
};

const HOUR_MS: u64 = 3_600_000;

/// A page of the set `name`. Its children are called `{name}0`, `{name}1` and so on.
fn page(parent: &str, owner: SetOwner, name: &str, total: u32, indexes: Range<u32>) -> AddChildren {
    let offset = indexes.start;
    let jobs = indexes.map(|index| job_in(&format!("{name}{index}"), "kids", "t", 50)).collect();
    let add = AddWithConditions { jobs, conditions: Vec::new(), private_queues: [].into() };
    AddChildren {
        parent: id_of(parent),
        owner,
        name: name.parse().unwrap(),
        total,
        digest: None,
        offset,
        add,
    }
}

fn of_holder(grant: &Grant, name: &str, total: u32, indexes: Range<u32>) -> AddChildren {
    page(grant.job.as_str(), SetOwner::Lease(grant.token), name, total, indexes)
}

/// A page of the batch `a`.
fn of_batch(total: u32, indexes: Range<u32>) -> AddChildren {
    page("a", SetOwner::Batch("default".parse().unwrap()), "c", total, indexes)
}

impl From<AddChildren> for Command {
    fn from(page: AddChildren) -> Self {
        Self::AddChildren(Box::new(page))
    }
}

fn empty(steps_max: u32) -> Fixture {
    let mut fixture = Fixture::with_limits(Limits { steps_max, ..Limits::default() });
    fixture.run(Command::SwitchVersion(Version::EIGHTH)).unwrap();
    fixture
}

/// A state in which a worker holds `a`.
fn with_leased_parent() -> (Fixture, Grant) {
    let mut fixture = empty(600);
    fixture.add(job("a")).unwrap();
    let grant = fixture.claim();
    (fixture, grant)
}

/// A state in which `a` waits for the set `c`.
fn waiting(total: u32) -> Fixture {
    let (mut fixture, grant) = with_leased_parent();
    fixture.gather(&grant, "c", total);
    fixture
}

fn batch(total: u32) -> Fixture {
    let mut fixture = empty(600);
    fixture.added(of_batch(total, 0..total));
    fixture
}

fn callback(id: &str, on_dependency_failure: OnDependencyFailure) -> NewJob {
    NewJob { depends_on: vec![id_of("a")], on_dependency_failure, ..job_in(id, "later", "t", 50) }
}

impl Fixture {
    #[track_caller]
    fn added(&mut self, page: impl Into<Command>) -> u32 {
        match self.run(page.into()) {
            Ok(CommandReply::ChildrenAdded { added, .. }) => added,
            other => panic!("unexpected reply to a page: {other:?}"),
        }
    }

    fn gather(&mut self, grant: &Grant, name: &str, total: u32) {
        self.added(of_holder(grant, name, total, 0..total));
        assert_eq!(self.waited(grant, name), WaitStatus::Waiting);
    }

    #[track_caller]
    fn waited(&mut self, grant: &Grant, name: &str) -> WaitStatus {
        match self.run(wait(grant, name, 100 * HOUR_MS)) {
            Ok(CommandReply::Waited { status, .. }) => status,
            other => panic!("unexpected reply to a wait: {other:?}"),
        }
    }

    #[track_caller]
    fn claim_in(&mut self, queue: &str) -> Grant {
        let claim = Claim { queues: vec![queue.parse().unwrap()], ..self.fresh_claim() };
        grant_in(&self.claim_with(claim)[0]).clone()
    }

    /// Completes the next child with this result.
    fn succeed(&mut self, result: impl Into<Bytes>) {
        let lease = held(&self.claim_in("kids"));
        self.run_all([Command::Complete(Complete {
            lease,
            result: Some(result.into()),
            follow_ups: Vec::new(),
        })]);
    }

    /// Fails the next child for good.
    fn fail_child(&mut self) {
        let lease = held(&self.claim_in("kids"));
        self.run_all([Command::Fail(Fail {
            lease,
            error: Some("é".repeat(200).into()),
            retry: Retry::Never,
        })]);
    }

    /// Lets the parent read the set `c`, and fail with these unhandled names.
    fn read_and_fail(&mut self, forget: &[&str]) {
        let grant = self.claim_in("default");
        assert_ne!(self.waited(&grant, "c"), WaitStatus::Waiting);
        let names = forget.iter().map(|name| name.parse().unwrap()).collect();
        self.run_all([Command::MarkAttempt(held(&grant), AttemptMark::Forget(names))]);
        self.fail(&grant, Retry::Never).unwrap();
    }

    fn retry(&mut self, id: &str) -> Result<CommandReply, Rejection> {
        self.act(Action::RetryJob(id_of(id)))
    }

    fn configure(&mut self, queue: &str, edit: impl FnOnce(&mut ConfigureQueue)) {
        let mut configure = ConfigureQueue::from(SetQueue::unchanged(queue.parse().unwrap()));
        edit(&mut configure);
        self.act(Action::ConfigureQueue(Box::new(configure))).unwrap();
    }

    fn states<const N: usize>(&self, ids: [&str; N]) -> [JobState; N] {
        ids.map(|id| self.state_of(id))
    }

    fn set(&self) -> SetView<'_> {
        self.state.children(&id_of("a")).unwrap().set(None).unwrap()
    }

    fn rows(&self) -> Vec<RowView> {
        self.set().rows(0..u32::MAX, |_| true).collect()
    }

    /// The unfinished, completed and unsuccessful children of the newest set.
    fn tally(&self) -> [u32; 3] {
        let counts = self.set().counts;
        [counts.unfinished, counts.completed, counts.unsuccessful()]
    }

    fn catch_up(&mut self, ms: u64) {
        self.pass(ms);
        while self.state.deadlines().is_behind {
            self.pass(0);
        }
    }

    fn has_no_sets(&self) -> bool {
        self.state.families.is_empty() && self.state.rows.is_empty()
    }
}

fn reason(result: Result<CommandReply, Rejection>) -> SavedRefusal {
    match result {
        Err(Rejection::Saved { reason, .. }) => reason,
        other => panic!("expected a refusal, got {other:?}"),
    }
}

#[test]
fn a_child_that_loses_its_last_lease_has_an_error() {
    let mut fixture = waiting(1);
    while fixture.state_of("c0") != Failed {
        fixture.claim_in("kids");
        fixture.pass(60_000);
    }
    let error = fixture.rows().remove(0).error;
    assert_eq!(error.as_deref(), Some("its last attempt timed out or lost its worker"));
}

#[test]
fn rows_follow_their_jobs_and_outlast_them() {
    let mut fixture = waiting(3);
    fixture.succeed("7");
    fixture.fail_child();
    assert_eq!(fixture.tally(), [1, 1, 1]);
    assert_eq!(fixture.rows()[1].error, Some("é".repeat(128)));
    fixture.retry("c1").unwrap();
    assert_eq!((fixture.tally(), fixture.rows()[1].error.clone()), ([2, 1, 0], None));
    fixture.catch_up(HOUR_MS);
    fixture.catch_up(HOUR_MS);
    assert_eq!(
        (fixture.state.job(&id_of("c0")), fixture.rows()[0].result.clone()),
        (None, Some("7".into()))
    );
}

#[test]
fn the_wait_ends_with_the_last_child() {
    let mut fixture = waiting(2);
    fixture.succeed("1");
    assert_eq!(fixture.state_of("a"), Scheduled);
    fixture.fail_child();
    let grant = fixture.claim_in("default");
    assert_eq!(fixture.waited(&grant, "c"), WaitStatus::Signalled);
    fixture.added(of_holder(&grant, "none", 0, 0..0));
    assert_eq!(fixture.waited(&grant, "none"), WaitStatus::Signalled);
}

#[test]
fn pages_skip_known_indexes_and_leave_no_gap() {
    let (mut fixture, grant) = with_leased_parent();
    assert_eq!(fixture.added(of_holder(&grant, "c", 5, 1..2)), 0);
    for (indexes, added) in [(0..2, 2), (0..2, 2), (3..5, 2), (1..4, 4)] {
        assert_eq!(fixture.added(of_holder(&grant, "c", 5, indexes)), added);
    }
    assert_eq!(fixture.refusal(wait(&grant, "c", 1)), SavedRefusal::PartlyAdded);
    assert_eq!(fixture.refusal(of_holder(&grant, "c", 6, 4..5).into()), SavedRefusal::OtherItems);
    assert_eq!(fixture.added(of_holder(&grant, "c", 5, 4..5)), 5);
    // A replay gets the first run's set, whatever it sends.
    assert_eq!((fixture.added(of_holder(&grant, "c", 9, 0..9)), fixture.tally()), (5, [5, 0, 0]));
}

#[test]
fn a_set_and_a_signal_cannot_share_a_name() {
    let (mut fixture, grant) = with_leased_parent();
    fixture.run_all([signal("go", "1"), of_holder(&grant, "c", 1, 0..1).into()]);
    assert_eq!(fixture.refusal(of_holder(&grant, "go", 1, 0..1).into()), SavedRefusal::NotASet);
    assert_eq!(fixture.refusal(signal("c", "1")), SavedRefusal::IsSet);
}

#[test]
fn a_purged_parent_is_not_woken() {
    let mut fixture = empty(1);
    for id in ["x", "y", "z"] {
        fixture.add(NewJob { delay: Delay::For(HOUR_MS), ..job(id) }).unwrap();
    }
    fixture.add(job("a")).unwrap();
    let grant = fixture.claim();
    fixture.gather(&grant, "c", 1);
    let child = fixture.claim_in("kids");
    fixture.act(Action::PurgeQueue("default".parse().unwrap())).unwrap();
    fixture.complete(&child).unwrap();
    assert_eq!(
        fixture.state.job_by_number(JobNumber(3)).state(),
        Scheduled,
        "it isn't cleared yet"
    );
    fixture.catch_up(0);
    assert_eq!(fixture.state_of("a"), Cancelled);
}

#[test]
fn a_cancel_a_purge_and_a_timeout_reach_all_descendants() {
    let ends: [fn(&mut Fixture); 3] = [
        |fixture| fixture.run_all([cancel()]),
        |fixture| _ = fixture.act(Action::PurgeQueue("default".parse().unwrap())).unwrap(),
        |fixture| {
            fixture.pass(100 * HOUR_MS);
            let grant = fixture.claim_in("default");
            assert_eq!(fixture.waited(&grant, "c"), WaitStatus::TimedOut);
        },
    ];
    for end in ends {
        let mut fixture = waiting(3);
        let (waits, fails) = (fixture.claim_in("kids"), fixture.claim_in("kids"));
        fixture.added(of_holder(&waits, "g", 1, 0..1));
        fixture.run_all([
            wait(&waits, "g", WAIT_TIMEOUT_MS_MAX),
            of_holder(&fails, "h", 1, 0..1).into(),
        ]);
        fixture.fail(&fails, Retry::Never).unwrap();
        assert_eq!(fixture.state_of("h0"), Pending, "a failed parent's children continue");
        end(&mut fixture);
        assert_eq!(fixture.states(["c0", "c2", "g0", "h0"]), [Cancelled; 4]);
    }
}

#[test]
fn an_expired_parent_cancels_its_children() {
    let mut fixture = empty(600);
    fixture.configure("default", |configure| configure.retries.max_age_ms = Patch::Set(1000));
    fixture.add(job("a")).unwrap();
    let grant = fixture.claim();
    fixture.added(of_holder(&grant, "c", 1, 0..1));
    fixture.release(&grant).unwrap();
    fixture.pass(1000);
    assert_eq!(fixture.states(["a", "c0"]), [Expired, Cancelled]);
}

#[test]
fn a_retry_reopens_only_the_sets_that_the_parent_has_not_handled() {
    for (forget, child) in [(&["c"][..], Pending), (&[], Failed)] {
        let mut fixture = waiting(2);
        fixture.succeed("1");
        fixture.fail_child();
        fixture.read_and_fail(forget);
        fixture.retry("a").unwrap();
        assert_eq!(fixture.states(["c0", "c1"]), [Completed, child]);
        let grant = fixture.claim_in("default");
        assert_eq!(fixture.waited(&grant, "c") == WaitStatus::Waiting, child == Pending);
    }
}

#[test]
fn a_retry_is_recursive_and_clears_the_deadline() {
    let mut fixture = waiting(1);
    let child = fixture.claim_in("kids");
    fixture.gather(&child, "g", 1);
    fixture.pass(100 * HOUR_MS);
    fixture.read_and_fail(&["c"]);
    assert_eq!(fixture.states(["c0", "g0"]), [Cancelled; 2]);
    fixture.retry("a").unwrap();
    assert_eq!(fixture.states(["c0", "g0"]), [Pending; 2]);
    let grant = fixture.claim_in("default");
    assert_eq!(fixture.waited(&grant, "c"), WaitStatus::Waiting);
}

#[test]
fn a_child_can_be_retried_until_its_parent_has_read_its_outcome() {
    let mut fixture = waiting(2);
    fixture.succeed("1");
    fixture.fail_child();
    assert_eq!(reason(fixture.retry("c0")), SavedRefusal::ChildCompleted);
    fixture.retry("c1").unwrap();
    let grant = fixture.claim_in("default");
    assert_eq!(fixture.waited(&grant, "c"), WaitStatus::Waiting);
    fixture.fail_child();
    fixture.read_and_fail(&[]);
    assert_eq!(reason(fixture.retry("c1")), SavedRefusal::ChildRead);
    let all = RetryJobs { queue: "kids".parse().unwrap(), state: Failed, limit: 9 };
    assert_eq!(fixture.state.retriable(&all), []);
}

#[test]
fn a_dropped_set_cancels_its_unfinished_children_and_frees_the_others() {
    let drops: [fn(&mut Fixture, &Grant); 5] = [
        |fixture, grant| _ = fixture.complete(grant).unwrap(),
        |fixture, grant| {
            fixture.run_all([Command::Restart(Box::new(Restart {
                lease: held(grant),
                value: "1".into(),
            }))]);
        },
        |fixture, grant| {
            _ = fixture
                .fail(grant, Retry::Never)
                .and_then(|_| fixture.act(Action::DiscardJob(id_of("a"))))
                .unwrap();
        },
        |fixture, grant| {
            _ = fixture.fail(grant, Retry::Never).and_then(|_| fixture.retry_from(None)).unwrap();
        },
        |fixture, grant| {
            _ = fixture
                .fail(grant, Retry::Never)
                .and_then(|_| fixture.retry_from(Some("c")))
                .unwrap();
        },
    ];
    for drop in drops {
        let (mut fixture, grant) = with_leased_parent();
        fixture.added(of_holder(&grant, "c", 2, 0..2));
        fixture.succeed("1");
        drop(&mut fixture, &grant);
        assert!(fixture.has_no_sets() && fixture.saved().waits().next().is_none());
        assert_eq!(fixture.state_of("c1"), Cancelled);
        fixture.retry("c0").unwrap();
    }
}

#[test]
fn a_retry_from_a_later_step_keeps_a_read_set() {
    let mut fixture = waiting(1);
    fixture.fail_child();
    let grant = fixture.claim_in("default");
    fixture.run_all([wait(&grant, "c", 1), step(&grant, "refund", "1")]);
    fixture.fail(&grant, Retry::Never).unwrap();
    fixture.retry_from(Some("refund")).unwrap();
    assert_eq!((fixture.tally(), fixture.set().is_read), ([0, 0, 1], true));
}

#[test]
fn a_batch_ends_with_its_counts_and_no_worker_gets_it() {
    let mut fixture = batch(2);
    fixture.succeed("1");
    fixture.fail_child();
    assert_eq!(
        fixture.view().error.as_deref(),
        Some("1 of 2 children were unsuccessful: 1 failed")
    );
    assert_eq!(reason(fixture.retry_from(None)), SavedRefusal::IsBatch);
    fixture.retry("a").unwrap();
    assert_eq!(fixture.claim_ids(|claim| claim.queues = vec!["default".parse().unwrap()]), [""; 0]);
    fixture.succeed("2");
    let counts = r#"{"total":2,"added":2,"unfinished":0,"completed":2,"failed":0,"cancelled":0,"expired":0}"#;
    assert_eq!((fixture.view().result, fixture.tally()), (Some(counts.into()), [0, 2, 0]));
    assert_eq!(reason(fixture.retry("a")), SavedRefusal::IsBatch);
    assert_eq!(batch(0).state_of("a"), Completed);
}

#[test]
fn a_batch_stays_failed_until_it_is_retried() {
    let mut fixture = batch(1);
    fixture.fail_child();
    fixture.retry("c0").unwrap();
    fixture.succeed("1");
    assert_eq!(fixture.state_of("a"), Failed);
    fixture.retry("a").unwrap();
    assert_eq!(fixture.state_of("a"), Completed);
}

#[test]
fn a_repeated_batch_adds_nothing_while_its_id_is_known() {
    let mut fixture = batch(1);
    assert_eq!(fixture.refusal(of_batch(2, 0..2).into()), SavedRefusal::OtherItems);
    assert!(matches!(fixture.add(job("a")), Err(Rejection::JobIdConflict { .. })));
    fixture.succeed("1");
    fixture.catch_up(HOUR_MS);
    assert!(fixture.has_no_sets());
    assert_eq!((fixture.added(of_batch(1, 0..1)), fixture.state.totals().total), (1, 0));
    let (mut fixture, _) = with_leased_parent();
    assert!(matches!(fixture.run(of_batch(1, 0..1).into()), Err(Rejection::JobIdConflict { .. })));
}

#[test]
fn an_abandoned_batch_fails_an_hour_after_its_last_child_and_can_continue() {
    let mut fixture = empty(600);
    fixture.added(of_batch(2, 0..1));
    fixture.pass(2 * HOUR_MS);
    fixture.succeed("1");
    fixture.pass(HOUR_MS - 1);
    assert_eq!(fixture.state_of("a"), Scheduled);
    fixture.pass(1);
    assert_eq!(fixture.refusal(of_batch(2, 1..2).into()), SavedRefusal::BatchEnded);
    fixture.retry("a").unwrap();
    fixture.added(of_batch(2, 0..2));
    fixture.succeed("2");
    assert_eq!(fixture.state_of("a"), Completed);
}

#[test]
fn a_sweep_takes_a_step_per_row_and_survives_a_snapshot() {
    let mut fixture = empty(2);
    fixture.added(of_batch(6, 0..6));
    fixture.add(callback("clean", OnDependencyFailure::Run)).unwrap();
    fixture.run_all([cancel()]);
    for cancelled in [2, 4, 6] {
        assert_eq!((fixture.tally()[2], fixture.state_of("clean")), (cancelled, Blocked));
        let restored = State::restore(fixture.state.freeze().records().map(Ok::<_, Infallible>));
        assert_eq!(restored.unwrap(), fixture.state);
        fixture.pass(0);
    }
    assert_eq!(fixture.state_of("clean"), Pending);
}

#[test]
fn the_results_of_a_set_share_one_budget() {
    let mut fixture = batch(5);
    let large = Bytes::from(vec![b'7'; 100 << 20]);
    for result in ["1".into(), large.clone(), large.clone(), large, "2".into()] {
        fixture.succeed(result);
    }
    let omitted =
        |fixture: &Fixture| fixture.rows().iter().map(|row| row.is_omitted).collect::<Vec<_>>();
    assert_eq!(omitted(&fixture), [false; 5], "the child still has its result");
    fixture.add(callback("report", OnDependencyFailure::Fail)).unwrap();
    fixture.catch_up(HOUR_MS);
    assert_eq!(omitted(&fixture), [false, false, false, true, false]);
}

#[test]
fn a_shortage_postpones_new_parents_while_others_wait_for_children() {
    let mut fixture = empty(600);
    for number in 0..8 {
        fixture.run_all([Command::SetShortage(true)]);
        fixture.add(job(&format!("p{number}"))).unwrap();
        let grant = fixture.claim_in("default");
        assert_eq!(fixture.state.postponement_ms(&grant.job), None);
        fixture.gather(&grant, &format!("c{number}-"), 1);
    }
    fixture.add(job("a")).unwrap();
    fixture.add(job_in("other", "default", "mail", 50)).unwrap();
    let is_postponed = |fixture: &Fixture, id| fixture.state.postponement_ms(&id_of(id)).is_some();
    assert_eq!(["a", "other", "p0"].map(|id| is_postponed(&fixture, id)), [true, false, false]);
    let (mut delay_ms, mut age_ms) = (0, 0);
    for _ in 0..60 {
        let lease = held(&fixture.claim_in("default"));
        delay_ms = delay_ms.max(fixture.state.postponement_ms(&lease.job).unwrap());
        assert!(delay_ms <= 2000 + age_ms / 2, "{delay_ms} after {age_ms}");
        age_ms += delay_ms;
        fixture.run_all([ReleaseWithDetails::undelivered(lease, delay_ms).command()]);
        fixture.pass(delay_ms);
    }
    assert!((300_000..=601_000).contains(&delay_ms), "{delay_ms}");
    fixture.succeed("1");
    assert!(!is_postponed(&fixture, "a"));
}

#[test]
fn a_parent_with_rejected_pages_backs_off_without_ageing() {
    let mut fixture = empty(600);
    fixture.configure("default", |configure| configure.retries.max_age_ms = Patch::Set(10_000));
    fixture.add(job("a")).unwrap();
    let mut grant = fixture.claim();
    fixture.added(of_holder(&grant, "c", 2, 0..1));
    for delay_ms in [5000, 5000, 5000, 7500, 11_250] {
        fixture.run_all([Command::Release(Release { lease: held(&grant), delay_ms: 5000 })]);
        assert_eq!(fixture.view().run_at, Some(fixture.stamp.wall.after(delay_ms)));
        fixture.pass(delay_ms);
        grant = fixture.claim_in("default");
    }
}

#[test]
fn a_row_keeps_a_short_error_in_a_shortage() {
    let mut fixture = batch(1);
    fixture.run_all([Command::SetShortage(true)]);
    fixture.fail_child();
    assert_eq!(fixture.rows()[0].error, Some("é".repeat(32)));
}

#[test]
fn a_damaged_snapshot_of_a_set_is_refused() {
    let mut fixture = waiting(2);
    fixture.succeed("1");
    let records: Vec<_> = fixture.state.freeze().records().collect();
    let is_of_set = |record: &Record| matches!(record, Record::Family(..) | Record::ChildRow(..));
    for lost in (0..records.len()).filter(|position| is_of_set(&records[*position])) {
        let mut records = records.clone();
        records.remove(lost);
        let restored = State::restore(records.into_iter().map(Ok::<_, Infallible>));
        assert!(matches!(restored, Err(RestoreError::Contradiction(_))), "{lost}");
    }
}
