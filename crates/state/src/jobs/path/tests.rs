//! The rules of log version 10, one at a time. The workflow is the job `a`.

mod compensations;
mod signals;

use crate::{
    CallEffect::Duplicate,
    JobState::{Failed, Pending, Scheduled},
    state::tests::{Fixture, grant_in, held, id_of, job_in, resuming::*},
    *,
};

const HOUR_MS: u64 = 3_600_000;
const CAUGHT_UP: Verdict = Verdict::Allowed { is_caught_up: true };
const BEHIND: Verdict = Verdict::Allowed { is_caught_up: false };

fn name(text: &str) -> StepName {
    text.parse().unwrap()
}

fn next_step(text: &str) -> NextCall {
    NextCall::Step { name: name(text), max_attempts: None }
}

fn only_attempt(text: &str) -> NextCall {
    NextCall::Step { name: name(text), max_attempts: Some(1) }
}

/// A run that has called these steps asks for its next call, and lets the server end its attempt.
fn asking(grant: &Grant, steps: &[&str], next: NextCall) -> Proceed {
    let called = steps.iter().map(|step| (OutcomeKind::Step, name(step))).collect();
    let report = Some(RunReport { called, changed: Vec::new() });
    Proceed { lease: held(grant), next, report, keeps_lease: false }
}

impl From<Proceed> for Command {
    fn from(proceed: Proceed) -> Self {
        Self::Proceed(Box::new(proceed))
    }
}

fn stopped_at(missed: &str) -> Verdict {
    Verdict::Stopped(PathObstacle::Missed(name(missed)))
}

fn outcome(grant: &Grant, step: &str) -> Command {
    let target = SaveTarget::WorkflowStep(name(step));
    Command::Save(Box::new(Save { lease: held(grant), target, value: "1".into() }))
}

fn error(grant: &Grant, step: &str, is_final: bool) -> Command {
    let failure = StepFailure {
        name: name(step),
        kind: "Down".into(),
        attempt: 1,
        is_final,
        retry_in_ms: None,
    };
    let target = SaveTarget::StepError(failure);
    Command::Save(Box::new(Save { lease: held(grant), target, value: "no".into() }))
}

fn unhandled(grant: &Grant, step: &str) -> Command {
    Command::MarkAttempt(held(grant), AttemptMark::Forget(vec![name(step)]))
}

/// Without topics, it is a sleep, or a wait for a signal.
fn receive(grant: &Grant, wait: &str, topics: &[&str], timeout_ms: u64) -> WorkflowWait {
    let (lease, name, topics) = (held(grant), name(wait), topics.iter().map(|topic| name(topic)));
    let wait = Wait { lease, name, timeout_ms, is_sleep: false, keeps_lease: false };
    WorkflowWait { wait, topics: topics.collect(), closes: false, wake_in_ms: None }
}

fn sleep(grant: &Grant, wait: &str, timeout_ms: u64) -> WorkflowWait {
    let mut sleep = receive(grant, wait, &[], timeout_ms);
    sleep.wait.is_sleep = true;
    sleep
}

impl From<WorkflowWait> for Command {
    fn from(wait: WorkflowWait) -> Self {
        Self::WorkflowWait(Box::new(wait))
    }
}

/// The value is the message's key, too.
fn send(topic: &str, value: &str) -> Command {
    let (job, topic) = (id_of("a"), name(topic));
    Command::SendMessage(Box::new(SendMessage {
        job,
        topic,
        value: value.into(),
        key: value.into(),
    }))
}

/// Creates a set with one child, in a queue that nobody serves.
fn child_set(grant: &Grant, set: &str) -> Command {
    let jobs = vec![job_in("child", "kids", "t", 0)];
    Command::AddChildren(Box::new(AddChildren {
        parent: grant.job.clone(),
        owner: SetOwner::Lease(grant.token),
        name: name(set),
        total: 1,
        digest: None,
        offset: 0,
        add: AddWithConditions { jobs, conditions: Vec::new(), private_queues: [].into() },
    }))
}

fn running_on(version: Version, edit: impl FnOnce(&mut ConfigureQueue)) -> (Fixture, Grant) {
    let mut fixture = Fixture::resuming(|queue, _, _| edit(queue));
    fixture.run_all([Command::SwitchVersion(version)]);
    let grant = fixture.claim();
    (fixture, grant)
}

fn running() -> (Fixture, Grant) {
    running_on(Version::TENTH, |_| ())
}

/// A state in which the job has saved `charge`, and was stopped once for missing it.
fn stopped(edit: impl FnOnce(&mut ConfigureQueue)) -> Fixture {
    let (mut fixture, grant) = running_on(Version::TENTH, edit);
    fixture.run_all([outcome(&grant, "charge")]);
    assert_eq!(fixture.verdict(asking(&grant, &[], next_step("ship"))), stopped_at("charge"));
    fixture
}

fn with_dead_letters(queue: &mut ConfigureQueue) {
    queue.retries.dead_letters_to = Patch::Set("dead".parse().unwrap());
}

impl Fixture {
    #[track_caller]
    fn verdict(&mut self, proceed: Proceed) -> Verdict {
        match self.run(proceed.into()) {
            Ok(CommandReply::Proceeded(verdict)) => verdict,
            other => panic!("unexpected reply to a proceed: {other:?}"),
        }
    }

    fn next_run(&mut self, grant: &Grant) -> Grant {
        self.release(grant).unwrap();
        self.claim()
    }

    fn retry_and_claim(&mut self) -> Grant {
        self.act(Action::RetryJob(id_of("a"))).unwrap();
        self.claim()
    }

    fn started_steps(&self) -> Vec<String> {
        self.saved().started().map(ToString::to_string).collect()
    }

    /// The time until the scheduled job is due.
    fn delay_ms(&self) -> u64 {
        self.view().run_at.unwrap().0 - self.stamp.wall.0
    }

    /// Continues with the state that a snapshot restores.
    #[track_caller]
    fn reload(&mut self) {
        let copy = |record| bincode::deserialize(&bincode::serialize(&record)?);
        let restored = State::restore(self.state.freeze().records().map(copy)).unwrap();
        assert_eq!((&restored, restored.weight()), (&self.state, self.state.weight()));
        self.state = restored;
    }
}

#[test]
fn a_run_that_misses_anything_with_an_effect_is_stopped() {
    let effects: [fn(&Grant) -> Vec<Command>; 7] = [
        |grant| vec![outcome(grant, "x")],
        |grant| vec![error(grant, "x", true)],
        |grant| vec![error(grant, "x", false)],
        |grant| vec![asking(grant, &[], next_step("x")).into()],
        |grant| vec![child_set(grant, "x")],
        |grant| vec![send("t", "1"), receive(grant, "x", &["t"], 0).into()],
        |grant| vec![send("x", "1"), receive(grant, "x", &[], 0).into()],
    ];
    for effect in effects {
        for next in [next_step("new"), NextCall::Wait(name("new")), NextCall::End] {
            let (mut fixture, grant) = running();
            fixture.run_all(effect(&grant));
            let grant = fixture.next_run(&grant);
            assert_eq!(fixture.verdict(asking(&grant, &[], next)), stopped_at("x"));
            assert!(!fixture.started_steps().contains(&"new".into()));
        }
    }
}

#[test]
fn a_run_may_miss_sleeps_timeouts_and_open_waits() {
    let (mut fixture, grant) = running();
    fixture.run_all([sleep(&grant, "woken", HOUR_MS).into(), signal("woken", "null")]);
    let grant = fixture.claim();
    let mut open = receive(&grant, "open", &["t"], HOUR_MS);
    open.wait.keeps_lease = true;
    let ended =
        [sleep(&grant, "woken", 0), sleep(&grant, "over", 0), receive(&grant, "late", &["t"], 0)];
    fixture.run_all(ended.into_iter().chain([open]).map(Command::from));
    assert_eq!(fixture.verdict(asking(&grant, &[], NextCall::End)), CAUGHT_UP);
}

#[test]
fn the_oldest_missed_call_is_named_and_kinds_have_their_own_names() {
    let (mut fixture, grant) = running();
    fixture.run_all([outcome(&grant, "c"), child_set(&grant, "b"), outcome(&grant, "a")]);
    let rev = fixture.rev();
    for (called, missed) in [(&[][..], "c"), (&["c"], "b"), (&["a", "b", "c"], "b")] {
        let proceed = Proceed { keeps_lease: true, ..asking(&grant, called, next_step("new")) };
        assert_eq!(fixture.verdict(proceed), Verdict::Held(PathObstacle::Missed(name(missed))));
    }
    assert_eq!((fixture.rev(), fixture.saved().stop), (rev, None), "a held call changes nothing");
}

#[test]
fn a_run_that_is_behind_may_make_begun_and_changed_calls() {
    let (mut fixture, grant) = running();
    fixture.run_all([
        outcome(&grant, "charge"),
        asking(&grant, &["charge"], next_step("ship")).into(),
    ]);
    let grant = fixture.next_run(&grant);
    assert_eq!(fixture.verdict(asking(&grant, &[], next_step("ship"))), BEHIND);

    let held = Verdict::Held(PathObstacle::Missed(name("charge")));
    for (pattern, verdict) in [
        ("audit", held),
        ("audit-1", BEHIND),
        ("au*", BEHIND),
        ("charge", CAUGHT_UP),
        ("*", CAUGHT_UP),
    ] {
        let mut proceed = asking(&grant, &[], NextCall::Wait(name("audit-1")));
        proceed.keeps_lease = true;
        proceed.report.as_mut().unwrap().changed.push(name(pattern));
        assert_eq!(fixture.verdict(proceed), verdict, "{pattern}");
    }
}

#[test]
fn a_run_doesnt_miss_the_steps_that_its_other_branches_start() {
    let (mut fixture, grant) = running();
    for step in ["left", "right"] {
        assert_eq!(fixture.verdict(asking(&grant, &[], next_step(step))), CAUGHT_UP);
    }
    let grant = fixture.next_run(&grant);
    fixture.run_all([asking(&grant, &[], next_step("left")).into()]);
    assert_eq!(fixture.started_steps(), ["right", "left"]);
}

#[test]
fn an_outcome_replaces_a_start_and_a_start_keeps_an_error() {
    let (mut fixture, grant) = running();
    let start = |step| Proceed { report: None, ..asking(&grant, &[], next_step(step)) }.into();
    fixture.run_all([start("x"), start("y"), outcome(&grant, "x"), error(&grant, "y", false)]);
    let rev = fixture.rev();
    fixture.run_all([start("x"), start("y")]);
    assert_eq!((fixture.rev(), fixture.started_steps().len()), (rev, 0));
    assert_eq!(fixture.saved().errors().count(), 1);
}

#[test]
fn a_start_is_no_progress_but_the_job_is_no_longer_blank() {
    let (mut fixture, grant) = running();
    assert!(grant.is_blank.0);
    fixture.run_all([asking(&grant, &[], next_step("ship")).into()]);
    fixture.pass(LEASE_MS_DEFAULT);
    assert_eq!(fixture.view().attempts_used, 1);
    fixture.pass(HOUR_MS);
    assert!(!fixture.claim().is_blank.0);
    assert!(!running_on(Version::NINTH, |_| ()).1.is_blank.0);
}

#[test]
fn a_grant_is_still_blank_after_another_server_has_sent_it() {
    let claimed = ClaimedJob::Granted(running().1);
    let sent = bincode::serialize(&claimed).unwrap();
    assert_eq!(bincode::deserialize::<ClaimedJob>(&sent).unwrap(), claimed);
}

#[test]
fn an_interrupted_step_with_one_attempt_fails_its_job_until_a_retry() {
    let (mut fixture, grant) = running();
    for _ in ["the call", "its repeat"] {
        assert_eq!(fixture.verdict(asking(&grant, &[], only_attempt("ship"))), CAUGHT_UP);
    }
    fixture.run_all([unhandled(&grant, "ship")]);
    let grant = fixture.next_run(&grant);
    fixture.reload();

    let proceed = asking(&grant, &[], only_attempt("ship"));
    let obstacle = PathObstacle::Interrupted(name("ship"));
    let patient = Proceed { keeps_lease: true, ..proceed.clone() };
    assert_eq!(fixture.verdict(patient), Verdict::Held(obstacle.clone()));
    assert_eq!(fixture.verdict(proceed.clone()), Verdict::Stopped(obstacle));
    assert_eq!(fixture.run(proceed.into()), Ok(CommandReply::Failed(Duplicate)));
    assert_eq!(fixture.state_of("a"), Failed);
    assert!(fixture.view().error.unwrap().starts_with("step ship was interrupted"));

    let grant = fixture.retry_and_claim();
    assert_eq!(fixture.verdict(asking(&grant, &[], only_attempt("ship"))), BEHIND);
}

#[test]
fn a_step_without_its_own_limit_has_the_attempts_of_its_job() {
    for (attempts, is_allowed) in [(1, false), (2, true)] {
        let (mut fixture, grant) =
            running_on(Version::TENTH, |queue| queue.set.max_attempts = Patch::Set(attempts));
        fixture.run_all([asking(&grant, &[], next_step("ship")).into()]);
        let grant = fixture.next_run(&grant);
        assert_eq!(fixture.verdict(asking(&grant, &[], next_step("ship"))) == BEHIND, is_allowed);
    }
}

#[test]
fn a_stopped_job_backs_off_and_neither_ages_nor_uses_attempts() {
    let mut fixture = stopped(|queue| {
        with_dead_letters(queue);
        queue.retries.max_age_ms = Patch::Set(100);
    });
    let since = fixture.stamp.wall;
    for runs in 1..12 {
        let expected_ms = (1_000_u64 << (runs - 1)).min(300_000);
        assert!(fixture.delay_ms().abs_diff(expected_ms) <= expected_ms / 5, "run {runs}");
        fixture.pass(fixture.delay_ms());
        let grant = fixture.claim();
        let proceed = asking(&grant, &[], NextCall::End);
        assert_eq!((grant.attempt, fixture.verdict(proceed.clone())), (1, stopped_at("charge")));
        assert_eq!(fixture.run(proceed.into()), Ok(CommandReply::Released(Duplicate)));
        fixture.reload();
    }
    let stop = Stop { missed: name("charge"), call: None, since, runs: 12 };
    let listed = StoppedJob { job: id_of("a"), queue: NAME_DEFAULT.parse().unwrap(), stop };
    assert_eq!(fixture.state.stopped_jobs(5), (1, vec![listed]));
}

#[test]
fn a_stop_lasts_until_the_job_goes_on_or_ends() {
    let ends: [fn(&Grant) -> Command; 5] = [
        |grant| asking(grant, &["charge"], NextCall::End).into(),
        |grant| outcome(grant, "other"),
        |grant| sleep(grant, "nap", HOUR_MS).into(),
        |grant| Command::Fail(Fail { lease: held(grant), error: None, retry: Retry::Never }),
        |_| cancel(),
    ];
    for end in ends {
        let mut fixture = stopped(with_dead_letters);
        let grant = fixture.retry_and_claim();
        let grant = fixture.next_run(&grant);
        assert!(fixture.saved().stop.is_some());
        fixture.run_all([end(&grant)]);
        assert_eq!(fixture.state.stopped_jobs(1), (0, Vec::new()));
        fixture.reload();
    }
}

#[test]
fn a_plain_retry_only_wakes_a_stopped_job() {
    let mut fixture = stopped(|_| ());
    assert!(matches!(fixture.retry_from(None), Err(Rejection::WrongState { .. })));
    assert_eq!(fixture.state.can_retry(&id_of("a"), Dependencies::Await), Ok(()));
    let grant = fixture.retry_and_claim();
    fixture.act(Action::RetryJob(id_of("a"))).unwrap();
    assert_eq!(fixture.state.check_lease(&held(&grant)), Ok(()));
}

#[test]
fn a_cancelled_job_keeps_a_users_delay_but_not_the_backoff_of_its_stop() {
    for (delay, state) in [(None, Pending), (Some(Delay::For(HOUR_MS)), Scheduled)] {
        let mut fixture = stopped(|_| ());
        fixture.change(JobChange { delay, ..JobChange::default() }).unwrap();
        fixture.run_all([cancel()]);
        fixture.retry_from(None).unwrap();
        assert_eq!(fixture.state_of("a"), state);
        fixture.reload();
    }
}

#[test]
fn a_step_whose_error_a_retry_forgets_stays_on_the_path_from_version_10_on() {
    for (version, verdict) in [(Version::NINTH, CAUGHT_UP), (Version::TENTH, stopped_at("ship"))] {
        let (mut fixture, grant) = running_on(version, |_| ());
        fixture.run_all([error(&grant, "ship", true), unhandled(&grant, "ship")]);
        fixture.fail(&grant, Retry::Never).unwrap();
        let grant = fixture.retry_and_claim();
        fixture.run_all([Command::SwitchVersion(Version::TENTH)]);
        assert_eq!(fixture.verdict(asking(&grant, &[], next_step("refund"))), verdict);
    }
}

#[test]
fn the_calls_after_a_retried_failure_are_neither_required_nor_begun() {
    let (mut fixture, grant) = running();
    fixture.run_all([error(&grant, "ship", true), error(&grant, "refund", false)]);
    fixture.fail(&grant, Retry::Never).unwrap();
    let (job, names) = (id_of("a"), vec![name("ship")]);
    fixture.act(Action::RetryOnly { job, names, dependencies: Dependencies::Await }).unwrap();
    let grant = fixture.claim();
    assert_eq!(fixture.verdict(asking(&grant, &["ship"], NextCall::End)), BEHIND);
    assert_eq!(fixture.verdict(asking(&grant, &[], next_step("refund"))), stopped_at("ship"));
}

#[test]
fn an_optional_step_is_required_again_once_a_run_has_replayed_it() {
    let (mut fixture, grant) = running();
    fixture.run_all([
        error(&grant, "mail", true),
        outcome(&grant, "alert"),
        outcome(&grant, "ship"),
    ]);
    fixture.fail(&grant, Retry::Never).unwrap();
    let (job, names) = (id_of("a"), vec![name("mail")]);
    fixture.act(Action::RetryOnly { job, names, dependencies: Dependencies::Await }).unwrap();
    let grant = fixture.claim();
    assert_eq!(fixture.verdict(asking(&grant, &["mail", "ship"], next_step("bill"))), BEHIND);

    let grant = fixture.next_run(&grant);
    fixture.reload();
    let refund = asking(&grant, &["mail", "bill"], next_step("refund"));
    assert_eq!(fixture.verdict(refund), stopped_at("ship"));
}

#[test]
fn no_branch_goes_on_beside_an_interrupted_step_with_one_attempt() {
    for next in [next_step("refund"), NextCall::Wait(name("pause")), NextCall::End] {
        let (mut fixture, grant) = running();
        fixture.run_all([asking(&grant, &[], only_attempt("ship")).into()]);
        let grant = fixture.next_run(&grant);
        let interrupted = Verdict::Stopped(PathObstacle::Interrupted(name("ship")));
        assert_eq!(fixture.verdict(asking(&grant, &["ship"], next)), interrupted);
    }
}

#[test]
fn a_step_with_one_attempt_may_snooze() {
    let (mut fixture, grant) = running();
    let snooze = Command::Release(Release { lease: held(&grant), delay_ms: 1 });
    fixture.run_all([asking(&grant, &[], only_attempt("poll")).into(), snooze]);
    fixture.pass(1);
    let grant = fixture.claim();
    assert_eq!(fixture.verdict(asking(&grant, &["poll"], only_attempt("poll"))), CAUGHT_UP);
}

#[test]
fn a_sleep_can_be_woken_in_every_round() {
    let (mut fixture, mut grant) = running();
    for _ in 0..2 {
        let wake = Signal { job: id_of("a"), name: name("tick"), value: "null".into() };
        fixture.run_all([sleep(&grant, "tick", HOUR_MS).into(), Command::Signal(Box::new(wake))]);
        assert_eq!(fixture.state_of("a"), Pending);

        grant = fixture.claim();
        let restart = Restart { lease: held(&grant), value: "1".into() };
        fixture
            .run_all([sleep(&grant, "tick", HOUR_MS).into(), Command::Restart(Box::new(restart))]);
        grant = fixture.claim();
    }
}

#[test]
fn a_dead_letter_may_wait_and_end_but_starts_no_step() {
    let (mut fixture, grant) = running_on(Version::TENTH, with_dead_letters);
    fixture.run_all([outcome(&grant, "charge")]);
    fixture.fail(&grant, Retry::Never).unwrap();
    let claim = Claim { queues: vec!["dead".parse().unwrap()], ..fixture.fresh_claim() };
    let grant = grant_in(&fixture.claim_with(claim)[0]).clone();
    for next in [NextCall::Wait(name("x")), NextCall::End] {
        assert_eq!(fixture.verdict(asking(&grant, &[], next)), CAUGHT_UP);
    }
    let step = asking(&grant, &["charge"], next_step("ship"));
    assert_eq!(fixture.refusal(step.into()), SavedRefusal::ReadOnly);
}

#[test]
fn only_the_holder_proceeds_and_even_in_a_shortage() {
    let (mut fixture, grant) = running();
    let proceed = Command::from(asking(&grant, &[], next_step("ship")));
    fixture.run_all([Command::SetShortage(true), within(NAME_DEFAULT, proceed.clone())]);
    let foreign = fixture.run(within("other", proceed.clone()));
    assert!(matches!(foreign, Err(Rejection::JobNotFound { .. })));
    fixture.pass(LEASE_MS_DEFAULT);
    assert!(matches!(fixture.run(proceed), Err(Rejection::StaleToken { .. })));
}
