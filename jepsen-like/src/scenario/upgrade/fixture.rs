//! The fixture: jobs in every state from before an upgrade. Clients don't touch them until the upgrade is over.

use serde_json::{Value, json};

/// The prefix of the fixture's queues, jobs and workers.
pub(super) const PREFIX: &str = "stock-";
/// A lease and a delay that outlast any run: the longest lease that there is.
pub(super) const LONG_MS: u64 = 43_200_000;
/// When jobs of the fixture end by themselves: while nodes change.
pub(super) const SOON_MS: u64 = 15_000;
const TYPES: [&str; 3] = ["mail", "bill", "scan"];
/// One of this many jobs has a payload that is this much larger, in bytes.
const LARGE: (u32, usize) = (487, 20_000);

/// The final state of a job of the fixture. Each has a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FixtureJobState {
    Pending,
    Scheduled,
    Blocked,
    Claimed,
    Running,
    Completed,
    Failed,
    Cancelled,
    Expired,
    /// Scheduled, and soon due.
    Due,
    /// Claimed, under a lease that soon runs out.
    Lost,
}

/// The states of jobs in a row. The first job is scheduled, and the blocked jobs of the row depend on it.
const ROW: [FixtureJobState; 20] = [
    FixtureJobState::Scheduled,
    FixtureJobState::Pending,
    FixtureJobState::Completed,
    FixtureJobState::Claimed,
    FixtureJobState::Blocked,
    FixtureJobState::Pending,
    FixtureJobState::Failed,
    FixtureJobState::Running,
    FixtureJobState::Completed,
    FixtureJobState::Pending,
    FixtureJobState::Cancelled,
    FixtureJobState::Scheduled,
    FixtureJobState::Blocked,
    FixtureJobState::Pending,
    FixtureJobState::Expired,
    FixtureJobState::Completed,
    FixtureJobState::Due,
    FixtureJobState::Pending,
    FixtureJobState::Lost,
    FixtureJobState::Scheduled,
];

impl FixtureJobState {
    pub(super) const ALL: [Self; 11] = [
        Self::Pending,
        Self::Scheduled,
        Self::Blocked,
        Self::Claimed,
        Self::Running,
        Self::Completed,
        Self::Failed,
        Self::Cancelled,
        Self::Expired,
        Self::Due,
        Self::Lost,
    ];

    /// The state for the job with this number.
    pub(super) const fn of(number: u32) -> Self {
        ROW[number as usize % ROW.len()]
    }

    /// The queue for this state.
    pub(super) const fn queue(self) -> &'static str {
        match self {
            Self::Pending => "stock-pending",
            Self::Scheduled => "stock-scheduled",
            Self::Blocked => "stock-blocked",
            Self::Claimed => "stock-claimed",
            Self::Running => "stock-running",
            Self::Completed => "stock-completed",
            Self::Failed => "stock-failed",
            Self::Cancelled => "stock-cancelled",
            Self::Expired => "stock-expired",
            Self::Due => "stock-due",
            Self::Lost => "stock-lost",
        }
    }

    /// How many of this many jobs have this state.
    pub(super) fn count(self, jobs: u32) -> u64 {
        (0..jobs).filter(|number| Self::of(*number) == self).count() as u64
    }
}

/// The limits of the fixture's queues. Its jobs never reach them.
pub(super) fn settings() -> Value {
    json!({
        "max_jobs": 2_000_000, "max_bytes": 1_u64 << 40, "default_lease_ms": 45_000, "max_attempts": 7,
        "max_leased": 1_500_000, "rate_per_second": 900_000,
    })
}

/// The name of a job.
pub(super) fn id(number: u32) -> String {
    format!("{PREFIX}{number}")
}

/// The content of a job.
pub(super) fn job(number: u32) -> Value {
    let fixture_state = FixtureJobState::of(number);
    let (every, bytes) = LARGE;
    let text = if number % every == every - 1 {
        "x".repeat(bytes)
    } else {
        "Größe 7 \u{1f4e6} \"".to_owned()
    };
    let mut job = json!({
        "work_id": id(number),
        "queue": fixture_state.queue(),
        "work_type": TYPES[number as usize % TYPES.len()],
        "priority": number % 101,
        "payload": {"number": number, "text": text, "list": [0.5, null, true, -9_007_199_254_740_991_i64]},
        "tags": {"number": number.to_string(), "of": "stock"},
    });
    match fixture_state {
        FixtureJobState::Pending if number.is_multiple_of(3) => {
            job["group"] = format!("{PREFIX}{}", number % 50).into();
        }
        // A job with its own settings doesn't need those of the queue.
        FixtureJobState::Pending => {
            (job["max_attempts"], job["lease_ms"]) = (3.into(), 60_000.into());
        }
        FixtureJobState::Scheduled => job["delay_ms"] = LONG_MS.into(),
        FixtureJobState::Blocked => job["depends_on"] = json!([id(number - number % 20)]),
        FixtureJobState::Failed => job["max_attempts"] = 1.into(),
        FixtureJobState::Expired => job["expires_in_ms"] = 1.into(),
        FixtureJobState::Due => job["delay_ms"] = SOON_MS.into(),
        _ => {}
    }
    job
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn twenty_jobs_have_every_state_and_a_blocked_one_waits_for_an_earlier_one() {
        let queues: BTreeSet<&str> =
            (0..20).map(|number| FixtureJobState::of(number).queue()).collect();
        assert_eq!(queues.len(), FixtureJobState::ALL.len());
        assert!(queues.iter().all(|queue| queue.starts_with(PREFIX)));
        for number in
            (0..1_000).filter(|number| FixtureJobState::of(*number) == FixtureJobState::Blocked)
        {
            let first = number - number % 20;
            assert_eq!(job(number)["depends_on"], json!([id(first)]));
            assert_eq!(FixtureJobState::of(first), FixtureJobState::Scheduled);
        }
    }

    #[test]
    fn every_job_stands_somewhere() {
        let counts = FixtureJobState::ALL.map(|fixture_state| fixture_state.count(2_000));
        assert_eq!(counts.iter().sum::<u64>(), 2_000);
        assert!(counts.iter().all(|count| *count >= 100));
    }
}
