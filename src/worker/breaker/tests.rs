use std::collections::{BTreeSet, VecDeque};

use rand::{SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};
use serde_json::json;
use state::ATTEMPTS_UNLIMITED;

use super::*;
use crate::worker::result::ScanResult;

const TICK: Duration = Duration::from_millis(50);
const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_mins(1);

fn work(id: usize, queue: &str, share: Option<usize>) -> GrantedWork {
    let work = json!({
        "work_id": id.to_string(), "queue": queue, "work_type": "t", "payload": 1, "priority": 50, "attempt": 1,
        "max_attempts": 3, "token": 1, "lease_ms": 1, "lease_expires_in_ms": 1, "added_at_ms": 1, "tags": {},
        "share": share.map(|share| share.to_string()),
    });
    serde_json::from_str(&work.to_string()).unwrap()
}

fn accepted() -> PostOutcome {
    PostOutcome::AboutJob(Settlement::from_result(ScanResult::default()))
}

fn not_found() -> PostOutcome {
    PostOutcome::Rejected { error: String::new(), may_have_run: false, min_delay: Duration::ZERO }
}

fn unavailable() -> PostOutcome {
    PostOutcome::Rejected { error: String::new(), may_have_run: true, min_delay: Duration::ZERO }
}

fn no_response() -> PostOutcome {
    PostOutcome::NoResponse(String::new())
}

/// A queue with `bad` jobs that the receiver always rejects, followed by `good` ones that it rejects only during the outage.
#[derive(Debug, Clone, Copy)]
struct Scenario {
    bad: usize,
    good: usize,
    /// The time between the adds of the good jobs.
    good_every: Duration,
    outage: Duration,
    rejection: fn() -> PostOutcome,
    latency: Duration,
    slots: usize,
    shares: usize,
    groups: Option<usize>,
    max_attempts: u32,
    dead_letters_after: u32,
    /// The queue's rate limit: the number of starts in a fixed window, and the window's length.
    rate: Option<(u32, Duration)>,
    /// Whether the worker learns of a backlog under a rate limit. Its request for that can time out.
    reports_backlog: bool,
    duration: Duration,
}

const PLAIN: Scenario = Scenario {
    bad: 0,
    good: 0,
    good_every: Duration::ZERO,
    outage: Duration::ZERO,
    rejection: not_found,
    latency: TICK,
    slots: 8,
    shares: 0,
    groups: None,
    max_attempts: 3,
    dead_letters_after: u32::MAX,
    rate: None,
    reports_backlog: true,
    duration: Duration::from_hours(1),
};

struct Job {
    work: GrantedWork,
    posts: Vec<Duration>,
    completed_at: Option<Duration>,
    failed_at: Option<Duration>,
}

/// Real breakers, with a model of the servers and the receiver. Times count from `start`.
struct Simulation {
    scenario: Scenario,
    start: Instant,
    jobs: Vec<Job>,
    scheduled: BTreeSet<(Duration, usize)>,
    /// Each share's ready jobs, and the end of its pause.
    shares: Vec<(BTreeSet<usize>, Duration)>,
    turn: usize,
    /// The starts that are left in the rate limit's window, and its end.
    window: (u32, Duration),
    breakers: Vec<CircuitBreaker>,
    /// When each request was sent, by which worker, and for which job.
    requests: VecDeque<(Duration, usize, usize)>,
}

impl Simulation {
    /// Runs for the scenario's duration, or until the jobs from `first_awaited` on have ended. Returns those jobs.
    fn run(scenario: Scenario, workers: usize, first_awaited: usize) -> Vec<Job> {
        let Scenario { bad, good, good_every, shares, groups, max_attempts, slots, .. } = scenario;
        let job = |id: usize| Job {
            work: GrantedWork { max_attempts, ..work(id, "q", id.checked_rem(shares)) },
            posts: vec![],
            completed_at: None,
            failed_at: None,
        };
        let added = |id: usize| (good_every * u32::try_from(id.saturating_sub(bad)).unwrap(), id);
        let mut simulation = Self {
            scenario,
            start: Instant::now(),
            jobs: (0..bad + good).map(job).collect(),
            scheduled: (0..bad + good).take(groups.unwrap_or(usize::MAX)).map(added).collect(),
            shares: vec![(BTreeSet::new(), Duration::ZERO); shares.max(1)],
            turn: 0,
            window: (0, Duration::ZERO),
            breakers: (0..workers).map(|_| CircuitBreaker::new(vec![], slots)).collect(),
            requests: VecDeque::new(),
        };
        let (mut rng, mut order) = (StdRng::seed_from_u64(1), (0..workers).collect::<Vec<_>>());
        let (mut now, mut awaited) = (Duration::ZERO, first_awaited);
        while now < scenario.duration && awaited < simulation.jobs.len() {
            while simulation
                .requests
                .front()
                .is_some_and(|request| request.0 + scenario.latency <= now)
            {
                simulation.respond(now);
            }
            while simulation.scheduled.first().is_some_and(|job| job.0 <= now) {
                let id = simulation.scheduled.pop_first().unwrap().1;
                simulation.shares[id % shares.max(1)].0.insert(id);
            }
            if simulation.shares.iter().any(|share| !share.0.is_empty()) {
                order.shuffle(&mut rng);
                for worker in &order {
                    simulation.claim(*worker, now);
                }
            }
            while simulation
                .jobs
                .get(awaited)
                .and_then(|job| job.completed_at.or(job.failed_at))
                .is_some()
            {
                awaited += 1;
            }
            now += TICK;
        }
        simulation.jobs.split_off(first_awaited)
    }

    fn claim(&mut self, worker: usize, now: Duration) {
        let breaker = &mut self.breakers[worker];
        if breaker.claim_limits(self.start + now).queues.is_none() {
            return;
        }
        let free =
            self.scenario.slots - self.requests.iter().filter(|entry| entry.1 == worker).count();
        let shares = self.shares.len();
        let max = if breaker.is_throttled() { free.min(1) } else { free };
        for _ in 0..max {
            let share = (1..=shares)
                .map(|step| (self.turn + step) % shares)
                .find(|number| !self.shares[*number].0.is_empty() && self.shares[*number].1 <= now);
            let Some(share) = share else { return };
            if self.window.1 <= now {
                let (starts, period) = self.scenario.rate.unwrap_or((1, Duration::ZERO));
                self.window = (starts, now + period);
            }
            let Some(left) = self.window.0.checked_sub(1) else { return };
            (self.turn, self.window.0) = (share, left);
            let id = self.shares[share].0.pop_first().unwrap();
            breaker.on_claimed(&self.jobs[id].work, self.start + now);
            self.jobs[id].posts.push(now);
            self.requests.push_back((now, worker, id));
        }
    }

    fn respond(&mut self, now: Duration) {
        let Scenario { bad, outage, rejection, shares, groups, dead_letters_after, .. } =
            self.scenario;
        let (sent, worker, id) = self.requests.pop_front().unwrap();
        let (job, times) = (&mut self.jobs[id], (self.start + sent, self.start + now));
        let outcome = if id < bad || sent < outage { rejection() } else { accepted() };
        let has_backlog =
            self.scenario.reports_backlog && !self.shares[id % shares.max(1)].0.is_empty();
        let interval =
            self.scenario.rate.filter(|_| has_backlog).map(|(starts, period)| period / starts);
        let settlement = self.breakers[worker].settlement(&job.work, outcome, times, interval);
        let (delay, pause) = match settlement {
            Settlement::Postpone { delay, pause_share, .. } => (Some(delay), pause_share),
            Settlement::Fail(_, delays) => {
                let backoff = SECOND * 2_u32.pow((job.work.attempt - 1).min(8));
                job.work.attempt += 1;
                let retries = job.work.attempt <= job.work.max_attempts.min(dead_letters_after);
                job.failed_at = (!retries).then_some(now);
                let delay = backoff.max(delays.min_backoff.unwrap_or_default());
                (retries.then_some(delay), delays.pause_share)
            }
            _ => {
                job.completed_at = Some(now);
                (None, None)
            }
        };
        let paused_until = &mut self.shares[id % shares.max(1)].1;
        *paused_until = (now + pause.unwrap_or_default()).max(*paused_until);
        let next_of_group =
            groups.map(|groups| id + groups).filter(|number| *number < self.jobs.len());
        self.scheduled.extend(
            delay
                .map(|delay| (now + delay, id))
                .or(next_of_group.map(|next_of_group| (now, next_of_group))),
        );
    }
}

#[test]
#[ignore = "slow"]
fn accepted_jobs_are_delivered_behind_rejected_ones() {
    let few = Scenario { bad: 100, good: 50, ..PLAIN };
    let (some, many) = (Scenario { bad: 200, ..few }, Scenario { bad: 2000, ..few });
    for (scenario, within) in [
        (few, SECOND * 3),
        (many, MINUTE * 5),
        (Scenario { max_attempts: ATTEMPTS_UNLIMITED, shares: 3, ..many }, MINUTE * 5),
        (Scenario { dead_letters_after: 1, ..some }, MINUTE),
        (Scenario { slots: 1, latency: TICK * 8, ..some }, MINUTE * 5),
        (
            Scenario {
                good: 1,
                rate: Some((1, SECOND)),
                reports_backlog: false,
                max_attempts: ATTEMPTS_UNLIMITED,
                ..some
            },
            MINUTE * 30,
        ),
        (Scenario { bad: 20, groups: Some(20), ..few }, MINUTE * 30),
    ] {
        for workers in [1, 4] {
            let good = Simulation::run(scenario, workers, scenario.bad);
            let is_in_time = |job: &Job| job.completed_at.is_some_and(|at| at <= within);
            assert!(good.iter().all(is_in_time), "{workers} workers, {scenario:?}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn an_outage_fails_no_job_is_not_flooded_and_ends_within_seconds() {
    let outage = SECOND * 890;
    let small = Scenario { good: 20, outage, rejection: unavailable, ..PLAIN };
    for scenario in [
        small,
        Scenario { good: 1, ..small },
        Scenario { good: 1000, dead_letters_after: 1, ..small },
        Scenario { good: 1000, shares: 3, max_attempts: ATTEMPTS_UNLIMITED, ..small },
        Scenario { groups: Some(3), ..small },
        Scenario { max_attempts: 1, rejection: not_found, ..small },
        Scenario { slots: 1, rejection: no_response, ..small },
    ] {
        for workers in [1, 4] {
            let jobs = Simulation::run(scenario, workers, 0);
            let case = format!("{workers} workers, {scenario:?}");
            let ends: BTreeSet<_> = jobs.iter().map(|job| job.completed_at.expect(&case)).collect();
            assert!(ends.first().is_some_and(|at| *at <= outage + SECOND * 11), "{case}");
            assert!(ends.last().is_some_and(|at| *at <= outage + MINUTE * 6), "{case}");
            let posts_before = |end: Duration| {
                jobs.iter().flat_map(|job| &job.posts).filter(|at| **at < end).count()
            };
            assert!(posts_before(MINUTE) <= workers * (120 + 60 * 10), "{case}");
            assert!(posts_before(outage) <= workers * 890 * 5, "{case}");
        }
    }
}

/// Scenarios with a rate limit, each with the limit's time per start and a number of workers.
fn rate_limited() -> impl Iterator<Item = (Scenario, Duration, usize)> {
    let rates = [(5, SECOND), (2, SECOND), (1, SECOND), (100, MINUTE), (10, MINUTE), (1, MINUTE)];
    rates.into_iter().flat_map(|rate| {
        let scenario = Scenario { rate: Some(rate), shares: 1, duration: MINUTE * 600, ..PLAIN };
        [1, 4].map(|workers| (scenario, rate.1 / rate.0, workers))
    })
}

#[test]
#[ignore = "slow"]
fn retries_leave_part_of_a_rate_limit_to_the_jobs_behind_them() {
    for (scenario, interval, workers) in rate_limited() {
        let bad = if interval > SECOND { 30 } else { 300 };
        for max_attempts in [3, ATTEMPTS_UNLIMITED] {
            let scenario = Scenario { bad, good: 10, max_attempts, ..scenario };
            let within = interval * 3 * u32::try_from(bad + scenario.good).unwrap();
            let is_in_time = |job: &Job| job.completed_at.is_some_and(|at| at <= within);
            let good = Simulation::run(scenario, workers, bad);
            assert!(good.iter().all(is_in_time), "{workers} workers, {scenario:?}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn an_outage_under_a_rate_limit_fails_no_job_and_ends_promptly() {
    for (scenario, _, workers) in rate_limited() {
        for good in [1, 5, 100] {
            let scenario = Scenario { good, outage: SECOND * 890, ..scenario };
            let case = format!("{workers} workers, {scenario:?}");
            let jobs = Simulation::run(scenario, workers, 0);
            let first = jobs.iter().map(|job| job.completed_at.expect(&case)).min().unwrap();
            assert!(first <= scenario.outage + scenario.rate.unwrap().1.max(SECOND * 11), "{case}");
        }
    }
}

#[test]
fn a_job_that_is_always_rejected_fails_under_a_rate_limit() {
    for (scenario, _, workers) in rate_limited() {
        let jobs = Simulation::run(Scenario { bad: 5, ..scenario }, workers, 0);
        assert!(jobs.iter().all(|job| job.failed_at.is_some()), "{workers} workers, {scenario:?}");
    }
}

#[test]
fn a_job_that_is_always_rejected_fails() {
    for (scenario, from, to) in [
        (Scenario { bad: 5, good: 300, good_every: SECOND, ..PLAIN }, GRACE, MINUTE * 5),
        (Scenario { bad: 1, ..PLAIN }, OUTAGE_MAX, MINUTE * 20),
        (Scenario { bad: 100, good: 50, ..PLAIN }, GRACE, MINUTE * 60),
    ] {
        for workers in [1, 4] {
            let jobs = Simulation::run(scenario, workers, 0);
            let has_failed = |job: &Job| job.failed_at.is_some_and(|at| (from..to).contains(&at));
            assert!(jobs[..scenario.bad].iter().all(has_failed), "{workers} workers, {scenario:?}");
        }
    }
}

#[test]
fn a_single_attempt_job_that_may_have_run_is_posted_once() {
    let single = Scenario { good: 400, max_attempts: 1, outage: MINUTE * 2, ..PLAIN };
    for scenario in [
        Scenario { rejection: unavailable, ..single },
        Scenario { rejection: no_response, ..single },
    ] {
        for workers in [1, 4] {
            let jobs = Simulation::run(scenario, workers, 0);
            assert!(jobs.iter().all(|job| job.posts.len() == 1));
            let failed = jobs.iter().filter(|job| job.completed_at.is_none()).count();
            assert!((1..=workers * 45).contains(&failed), "{failed} with {workers} workers");
        }
    }
}

/// Posts a job that gets its response at once. Returns whether it used an attempt.
fn post(
    breaker: &mut CircuitBreaker,
    job: &GrantedWork,
    outcome: PostOutcome,
    at: Instant,
) -> bool {
    breaker.on_claimed(job, at);
    matches!(breaker.settlement(job, outcome, (at, at), None), Settlement::Fail(..))
}

#[test]
fn a_throttled_worker_claims_only_from_the_other_queues_that_it_names() {
    let [gone, well] = ["gone", "well"].map(|name| QueueName::parse(name).unwrap());
    for (named, others) in [(vec![gone, well.clone()], Some(vec![well])), (vec![], None)] {
        let (mut breaker, now) = (CircuitBreaker::new(named.clone(), 1), Instant::now());
        post(&mut breaker, &work(1000, "gone", None), accepted(), now);
        post(&mut breaker, &work(1001, "well", None), accepted(), now);
        for id in 0..REJECTIONS_MAX {
            assert_eq!(breaker.claim_limits(now).queues.as_ref(), Some(&named));
            post(&mut breaker, &work(id, "gone", None), not_found(), now);
        }
        assert_eq!(breaker.claim_limits(now).queues, others);
        assert_eq!(breaker.claim_limits(now + INTERVAL).queues, Some(named));
    }
}

#[test]
fn many_failing_shares_do_not_throttle_a_healthy_one() {
    let (mut breaker, now) = (CircuitBreaker::new(vec![], 1), Instant::now());
    for is_first_round in [true, false] {
        for share in 0..200 {
            post(&mut breaker, &work(share, "q", Some(share)), not_found(), now);
        }
        assert_eq!(breaker.is_open(), is_first_round);
        post(&mut breaker, &work(200, "q", Some(200)), accepted(), now);
    }
}

#[test]
fn only_a_steady_receiver_of_the_same_share_makes_a_rejection_count() {
    let (job, flaky) = (work(0, "q", Some(0)), work(1, "q", Some(0)));
    for (other, counts) in
        [(work(2, "q", Some(0)), true), (work(2, "q", Some(1)), false), (flaky.clone(), false)]
    {
        let (mut breaker, now) = (CircuitBreaker::new(vec![], 1), Instant::now());
        assert!(!post(&mut breaker, &job, not_found(), now));
        post(&mut breaker, &flaky, not_found(), now);
        post(&mut breaker, &other, accepted(), now + SECOND);
        assert_eq!(post(&mut breaker, &job, not_found(), now + GRACE), counts);
        assert!(!post(&mut breaker, &job, not_found(), now + GRACE + SECOND));
    }
}

#[test]
fn rejections_during_a_recovery_use_no_attempt() {
    let (mut breaker, now) = (CircuitBreaker::new(vec![], 2), Instant::now());
    let (job, recovery) = (work(0, "q", None), now + MINUTE);
    post(&mut breaker, &job, unavailable(), now);
    post(&mut breaker, &work(1, "q", None), accepted(), recovery);
    let late = breaker.settlement(&job, unavailable(), (now + SECOND, recovery + SECOND), None);
    assert!(matches!(late, Settlement::Postpone { .. }));
    assert!(!post(&mut breaker, &job, unavailable(), recovery + SECOND * 2));
    assert!(post(&mut breaker, &job, unavailable(), recovery + GRACE));
}

#[test]
fn timeouts_use_attempts_until_a_second_job_fails_and_other_errors_until_the_circuit_opens() {
    let (mut breaker, now) = (CircuitBreaker::new(vec![], 1), Instant::now());
    let counts =
        [0, 0, 1, 0].map(|id| post(&mut breaker, &work(id, "q", None), no_response(), now));
    assert_eq!(counts, [true, true, false, false]);
    for id in 0..REJECTIONS_MAX {
        let (job, is_open) = (work(id, "q", None), breaker.is_open());
        assert_eq!(post(&mut breaker, &job, PostOutcome::Unclear(String::new()), now), !is_open);
        post(&mut breaker, &job, not_found(), now);
    }
    assert!(breaker.is_open());
}

#[test]
fn an_old_rejection_does_not_count_in_a_later_outage() {
    let (mut breaker, now) = (CircuitBreaker::new(vec![], 1), Instant::now());
    post(&mut breaker, &work(0, "q", Some(0)), not_found(), now);
    post(&mut breaker, &work(1, "q", Some(1)), not_found(), now);
    assert!(!post(&mut breaker, &work(0, "q", Some(0)), not_found(), now + OUTAGE_MAX));
    assert_eq!((breaker.jobs.len(), breaker.shares.len()), (1, 1));
}
