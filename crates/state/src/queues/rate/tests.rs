use super::*;

const RATE: Rate = Rate { amount: 100, period_ms: 3_200 };

fn after(starts: &[(u64, u32)]) -> RateUsage {
    let mut usage = RateUsage::default();
    for (token, (at, cost)) in (1..).zip(starts) {
        usage.count(RATE, ClockMs(*at), *cost, Token(token));
    }
    usage
}

#[test]
fn each_slice_is_freed_one_period_after_its_last_start() {
    let mut usage = after(&[(0, 10), (99, 10), (3_000, 80)]);
    assert_eq!(usage.full_until(RATE), Some(ClockMs(3_299)));

    usage.expire(RATE, ClockMs(3_299));
    assert_eq!((usage.full_until(RATE), usage.remaining(RATE)), (None, 20));
}

#[test]
fn nothing_starts_until_the_awaited_cost_fits() {
    let mut usage = after(&[(0, 30), (1_000, 30), (2_000, 30)]);
    assert!(usage.admit(RATE, ClockMs(2_000), 10));
    assert!(!usage.admit(RATE, ClockMs(2_000), 70));
    assert_eq!(usage.full_until(RATE), Some(ClockMs(4_200)));

    usage.stop_awaiting();
    assert_eq!(usage.full_until(RATE), None);
}

#[test]
fn a_cost_above_a_lowered_rate_starts_alone() {
    let mut usage = after(&[(0, 1)]);
    assert!(!usage.admit(RATE, ClockMs(0), 500));
    assert!(usage.admit(RATE, ClockMs(3_200), 500));
}

#[test]
fn a_refund_goes_to_the_slice_of_its_grant() {
    let mut usage = after(&[(0, 60), (1_000, 40)]);
    usage.refund(40, Token(2));
    assert_eq!((usage.remaining(RATE), usage.ends_at(RATE)), (40, Some(ClockMs(3_200))));

    let mut usage = after(&[(0, 60), (3_200, 40)]);
    usage.refund(60, Token(1));
    assert_eq!(usage.remaining(RATE), 60, "the first grant no longer counts");
}

#[test]
fn no_period_exceeds_the_rate_and_a_steady_flow_gets_nearly_all_of_it() {
    let mut usage = RateUsage::default();
    let mut starts = Vec::new();
    for now in (0..320_000).step_by(31) {
        if usage.admit(RATE, ClockMs(now), 1) {
            usage.count(RATE, ClockMs(now), 1, Token(now));
            starts.push(now);
        }
        assert!(usage.len() as u64 <= SLICES + 2);
    }

    assert!(starts.windows(101).all(|window| window[100] - window[0] >= RATE.period_ms));
    assert!(starts.len() >= 9_600, "{} of 10,000", starts.len());
}
