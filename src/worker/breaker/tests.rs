use serde_json::json;

use super::*;

fn work(id: usize, share: Option<usize>, attempt: u32) -> GrantedWork {
    let work = json!({
        "work_id": id.to_string(), "queue": "q", "work_type": "t", "payload": 1, "priority": 50, "attempt": attempt,
        "max_attempts": 3, "token": 1, "lease_ms": 1, "lease_expires_in_ms": 1, "added_at_ms": 1, "tags": {},
        "share": share.map(|it| it.to_string()),
    });
    serde_json::from_str(&work.to_string()).unwrap()
}

fn fail(breaker: &mut CircuitBreaker, work: &GrantedWork, now: Instant) -> Option<FailureDelays> {
    let request = breaker.admit(work, now).ok()?;
    Some(breaker.on_failure(work, request, "HTTP 502", now))
}

#[test]
fn four_minutes_of_failures_leave_each_job_of_a_backlog_an_attempt() {
    for (jobs, shares, workers) in [
        (1, 0, 1),
        (2, 0, 1),
        (20, 0, 1),
        (20, 0, 16),
        (2, 1, 1),
        (20, 1, 4),
        (20, 3, 1),
        (100, 100, 1),
    ] {
        let mut breakers: Vec<_> = (0..workers).map(|_| CircuitBreaker::default()).collect();
        let (start, mut turns) = (Instant::now(), (0..workers).cycle());
        let mut backlog = vec![(0, start); jobs];
        for now in (0..960).map(|step| start + Duration::from_millis(step * 250)) {
            for (id, (attempts, due)) in backlog.iter_mut().enumerate().filter(|it| it.1.1 <= now) {
                if let Some(delays) = fail(
                    &mut breakers[turns.next().unwrap()],
                    &work(id, id.checked_rem(shares), *attempts + 1),
                    now,
                ) {
                    *attempts += 1;
                    *due = now + delays.min_backoff.unwrap_or(Duration::from_secs(1));
                    assert!(*attempts < 3, "{jobs} jobs of {shares} shares");
                }
            }
        }
    }
}

#[test]
fn one_job_opens_no_circuit_and_one_share_only_its_own() {
    let (mut breaker, now) = (CircuitBreaker::default(), Instant::now());
    for attempt in 3..20 {
        assert_eq!(
            fail(&mut breaker, &work(0, Some(0), attempt), now),
            Some(FailureDelays::default())
        );
    }
    assert_eq!((1..20).filter_map(|id| fail(&mut breaker, &work(id, Some(0), 1), now)).count(), 4);
    assert!(!breaker.is_open());
    assert!(!breaker.admit(&work(30, Some(1), 1), now).unwrap().is_probe);
}

#[test]
fn only_a_response_to_a_request_since_the_failures_closes_the_circuit() {
    let (mut breaker, start, job) = (CircuitBreaker::default(), Instant::now(), work(9, None, 1));
    let early = breaker.admit(&job, start).unwrap();
    for id in 0..5 {
        fail(&mut breaker, &work(id, None, 1), start + FIRST_PAUSE).unwrap();
    }
    breaker.on_response(&job, early);
    let now = breaker.claim_limits(start).until.unwrap();
    let probe = breaker.admit(&job, now).unwrap();
    assert!(probe.is_probe && breaker.admit(&job, now).is_err());
    breaker.on_response(&job, probe);
    assert!(!breaker.is_open());
}

#[test]
fn many_failing_shares_do_not_hold_back_another_until_it_looks_like_an_outage() {
    let (mut breaker, now) = (CircuitBreaker::default(), Instant::now());
    for share in 0..OUTAGE_SHARES {
        assert!(breaker.claim_limits(now).queues.is_some());
        assert!(!breaker.admit(&work(0, Some(1000), 1), now).unwrap().is_probe);
        fail(&mut breaker, &work(share, Some(share), 1), now).unwrap();
    }
    assert!(breaker.claim_limits(now).queues.is_none());
}

#[test]
fn a_last_attempt_is_delayed_unless_only_its_job_fails() {
    for (failed_before, waits) in [(0, false), (1, true)] {
        let (mut breaker, now, other) =
            (CircuitBreaker::default(), Instant::now(), work(9, Some(1), 1));
        fail(&mut breaker, &work(failed_before, Some(0), 1), now).unwrap();
        let request = breaker.admit(&other, now).unwrap();
        breaker.on_response(&other, request);
        let delays = fail(&mut breaker, &work(0, Some(0), 2), now).unwrap();
        assert_eq!(delays.min_backoff.is_some(), waits);
    }
}
