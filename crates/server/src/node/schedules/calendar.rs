//! Computes the times of a schedule, from a cron expression in a time zone or from a fixed interval.
//!
//! Time zones come from this machine's database, or from the copy in the program if the machine doesn't know them. When the clock goes
//! forward, a job whose time is skipped runs right after the gap. When the clock goes back, a job at a fixed time runs
//! only once. Jobs that repeat every few minutes or hours follow the clock as it is.

use std::iter::successors;

use croner::{
    Cron, JobType,
    parser::{CronParser, FixedTimeRule},
};
use jiff::{
    SignedDuration, Timestamp, ZonedDateTime,
    civil::DateTime,
    tz::{self, AmbiguousOffset, TimeZone, TimeZoneDatabase},
};
use state::{JobId, Recurrence, ScheduleName, WallMs};
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    task::block_in_place,
};

/// The times of one schedule.
#[derive(Debug, Clone)]
pub struct Calendar(CalendarRule);

#[derive(Debug, Clone)]
enum CalendarRule {
    /// An expression that names its times of day. croner searches only local times here, because with a zone it drops a
    /// skipped time if the gap ends on another day.
    FixedTimes(Box<Cron>, TimeZone),
    /// An expression that repeats within a day.
    Cron(Box<Cron>, TimeZone),
    Every(u64),
}

/// The reason why the times of a schedule are invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field} {reason}")]
pub struct InvalidRecurrence {
    /// The name of the invalid field.
    pub field: &'static str,
    /// The problem, as the end of a sentence that starts with the field's name.
    pub reason: String,
}

impl Calendar {
    /// Reads the times of a schedule.
    ///
    /// # Errors
    /// [`InvalidRecurrence`]: the cron expression can't be parsed, or the time zone is unknown.
    pub fn from_recurrence(times: &Recurrence) -> Result<Self, InvalidRecurrence> {
        let (expression, time_zone) = match times {
            Recurrence::Every(period_ms) => {
                return Ok(Self(CalendarRule::Every((*period_ms).max(1))));
            }
            Recurrence::Cron { expression, time_zone } => (expression, time_zone),
        };
        let invalid = |field, reason| InvalidRecurrence { field, reason };
        let parser = CronParser::builder().fixed_time_rule(FixedTimeRule::NoWildcard).build();
        let cron = parser.parse(expression).map_err(|fault| {
            let fault = fault.to_string();
            let reason = format!(
                "must be `minute hour day month weekday`, such as `30 3 * * mon-fri`: {}",
                fault.trim_end_matches('.')
            );
            invalid("cron", reason)
        })?;
        let zone = zone_of_machine(time_zone).ok_or_else(|| {
            let reason = "must be the name of a time zone, such as `Europe/Berlin` or `UTC`";
            invalid("time_zone", reason.to_owned())
        })?;
        Ok(Self(match cron.determine_job_type() {
            JobType::FixedTime => CalendarRule::FixedTimes(Box::new(cron), zone),
            JobType::IntervalWildcard => CalendarRule::Cron(Box::new(cron), zone),
        }))
    }

    /// The first time after `at`; `None` if there is none.
    pub fn next_after(&self, at: WallMs) -> Option<WallMs> {
        match &self.0 {
            CalendarRule::Every(period_ms) => Some(WallMs((at.0 / period_ms + 1) * period_ms)),
            CalendarRule::FixedTimes(cron, zone) => {
                let after = |local: &DateTime| cron.find_next_occurrence(local, false).ok();
                successors(after(&zoned(at, zone)?.datetime()), after)
                    .map_while(|local| first_reached(local, zone))
                    .find(|next| *next > at)
            }
            CalendarRule::Cron(cron, zone) => {
                let next = cron.find_next_occurrence(&zoned(at, zone)?, false).ok()?;
                in_ms(next.timestamp()).filter(|next| *next > at)
            }
        }
    }

    /// The last time up to and including `at`.
    pub fn last_until(&self, at: WallMs) -> Option<WallMs> {
        match &self.0 {
            CalendarRule::Every(period_ms) => Some(WallMs(at.0 / period_ms * period_ms)),
            CalendarRule::FixedTimes(cron, zone) => {
                // If the clock went back recently, it has already shown later times than now.
                let now = zoned(at, zone)?.timestamp();
                let yesterday = now.checked_sub(SignedDuration::from_hours(24)).ok()?;
                let latest = zone.to_offset(now).max(zone.to_offset(yesterday)).to_datetime(now);

                let before = |local: &DateTime| cron.find_previous_occurrence(local, false).ok();
                successors(cron.find_previous_occurrence(&latest, true).ok(), before)
                    .map_while(|local| first_reached(local, zone))
                    .find(|last| *last <= at)
            }
            CalendarRule::Cron(cron, zone) => {
                let last = cron.find_previous_occurrence(&zoned(at, zone)?, true).ok()?;
                in_ms(last.timestamp()).filter(|last| *last <= at)
            }
        }
    }
}

/// Finds a time zone. Many machines lack older names such as `US/Eastern`: Debian has them in the package
/// `tzdata-legacy`.
fn zone(of_machine: &TimeZoneDatabase, name: &str) -> Option<TimeZone> {
    of_machine.get(name).or_else(|_| TimeZoneDatabase::bundled().get(name)).ok()
}

/// Reads a zone's file, which may be on a hung mount. The runtime's other tasks continue on another thread meanwhile.
fn zone_of_machine(name: &str) -> Option<TimeZone> {
    let read = || zone(tz::db(), name);
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => block_in_place(read),
        _ => read(),
    }
}

fn zoned(at: WallMs, zone: &TimeZone) -> Option<ZonedDateTime> {
    let at = Timestamp::from_millisecond(i64::try_from(at.0).ok()?).ok()?;
    Some(at.to_zoned_datetime(zone.clone()))
}

/// When a zone's clock first shows this local time, or jumps over it.
fn first_reached(local: DateTime, zone: &TimeZone) -> Option<WallMs> {
    let candidates = zone.to_ambiguous_timestamp(local);
    let is_skipped = matches!(candidates.offset(), AmbiguousOffset::Gap { .. });
    let earlier = candidates.earlier().ok()?;
    in_ms(if is_skipped { zone.following(earlier).next()?.timestamp() } else { earlier })
}

fn in_ms(at: Timestamp) -> Option<WallMs> {
    u64::try_from(at.as_millisecond()).ok().map(WallMs)
}

/// The id of the job that a schedule adds for a time: `nightly:2026-12-21T03:00:00Z`.
pub(super) fn job_at(schedule: &ScheduleName, at: WallMs) -> JobId {
    let time = i64::try_from(at.0).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    let time = time.map_or_else(|| at.0.to_string(), |time| time.to_string());
    JobId::parse(&format!("{schedule}:{time}")).expect("a time has letters of an id, and is short")
}

#[cfg(test)]
mod tests {
    use std::str::FromStr as _;

    use super::*;

    fn of_cron(expression: &str, time_zone: &str) -> Result<Calendar, InvalidRecurrence> {
        let (expression, time_zone) = (expression.into(), time_zone.into());
        Calendar::from_recurrence(&Recurrence::Cron { expression, time_zone })
    }

    fn at(text: &str) -> WallMs {
        let at = Timestamp::from_str(text).unwrap().as_millisecond();
        WallMs(at.try_into().unwrap())
    }

    fn next(expression: &str, zone: &str, after: &str, count: usize) -> Vec<String> {
        let calendar = of_cron(expression, zone).unwrap();
        let mut times = Vec::new();
        let mut after = at(after);
        for _ in 0..count {
            after = calendar.next_after(after).unwrap();
            assert_eq!(calendar.last_until(WallMs(after.0 + 1)), Some(after), "{expression}");
            times.push(
                Timestamp::from_millisecond(after.0.try_into().unwrap()).unwrap().to_string(),
            );
        }
        times
    }

    // If a cron expression has both a day and a weekday, either is enough, as the manual says. Some cron programs
    // require both.
    #[test]
    fn of_a_day_and_a_weekday_either_is_enough() {
        let days = next("0 0 */2 * mon", "UTC", "2026-12-22T12:00:00Z", 4);
        let days: Vec<_> = days.iter().map(|time| &time[8..10]).collect();
        assert_eq!(days, ["23", "25", "27", "28"]);
    }

    #[test]
    fn a_plus_before_the_weekday_requires_both() {
        let days = next("0 0 */2 * +mon", "UTC", "2026-12-22T12:00:00Z", 2);
        assert_eq!(days, ["2027-01-11T00:00:00Z", "2027-01-25T00:00:00Z"]);
    }

    #[test]
    fn a_time_zone_that_the_machine_lacks_is_taken_from_the_program() {
        let lacks_all = TimeZoneDatabase::none();
        assert!(zone(&lacks_all, "US/Eastern").is_some());
        assert!(zone(&lacks_all, "Mars").is_none());
    }

    // In Berlin, 2:30 is skipped on 29 March 2026, and comes twice on 25 October.
    #[test]
    fn a_daily_job_comes_once_on_days_on_which_the_clock_changes() {
        let spring = next("30 2 * * *", "Europe/Berlin", "2026-03-28T12:00:00Z", 2);
        assert_eq!(spring, ["2026-03-29T01:00:00Z", "2026-03-30T00:30:00Z"]);
        let autumn = next("30 2 * * *", "Europe/Berlin", "2026-10-24T12:00:00Z", 2);
        assert_eq!(autumn, ["2026-10-25T00:30:00Z", "2026-10-26T01:30:00Z"]);
        let hourly = next("0 * * * *", "Europe/Berlin", "2026-10-24T23:30:00Z", 3);
        assert_eq!(
            hourly,
            ["2026-10-25T00:00:00Z", "2026-10-25T01:00:00Z", "2026-10-25T02:00:00Z"]
        );
    }

    // In Nuuk, the clock jumps from Saturday 23:00 to Sunday 00:00 on 27 March 2027.
    #[test]
    fn a_skipped_time_runs_even_if_the_gap_ends_on_the_next_day() {
        for expression in ["30 23 * * sat", "0,30 23 * * sat"] {
            let times = next(expression, "America/Nuuk", "2027-03-22T12:00:00Z", 2);
            assert_eq!(times[0], "2027-03-28T01:00:00Z");
            assert!(times[1].starts_with("2027-04-04T00:"), "{times:?}");
        }
    }

    #[test]
    fn a_fixed_time_has_passed_when_its_hour_repeats() {
        let calendar = of_cron("30 2 * * *", "Europe/Berlin").unwrap();
        let repeated = at("2026-10-25T01:10:00Z");
        assert_eq!(calendar.last_until(repeated), Some(at("2026-10-25T00:30:00Z")));
        assert_eq!(calendar.next_after(repeated), Some(at("2026-10-26T01:30:00Z")));
    }

    // Each line has an expression, a zone, the number of its times in 2027, and a checksum of these times, as computed
    // by cronsim 2.9, a Python library. The results differ only on days on which the clock changes: this module lets
    // hours with a step follow the clock as it is, even without a `*`, and also hours in zones that change the clock by
    // half an hour.
    fn compare_a_year(is_skipped: fn(&str, &str) -> bool) {
        let (begin, end) = (at("2027-01-01T00:00:00Z"), at("2028-01-01T00:00:00Z"));
        let mut different: Vec<(&str, &str)> = Vec::new();
        for line in include_str!("calendar/year.tsv").lines() {
            let [expression, zone, count, checksum] = line.split('\t').collect::<Vec<_>>()[..]
            else {
                panic!("{line}")
            };
            if is_skipped(expression, zone) {
                continue;
            }
            let calendar = of_cron(expression, zone).unwrap();
            let next = |at: &WallMs| calendar.next_after(*at);
            let first = next(&WallMs(begin.0 - 1));
            let times = successors(first, next).take_while(|at| *at < end);
            let minutes: Vec<u64> = times.map(|at| at.0 / 60_000).collect();
            let sum = |sum: u64, minute: &u64| {
                let sum = u128::from(sum) * 1_000_003 + u128::from(*minute);
                u64::try_from(sum % (1 << 61)).unwrap()
            };
            let made = (minutes.len().to_string(), minutes.iter().fold(0, sum).to_string());
            if made != (count.to_owned(), checksum.to_owned()) {
                different.push((expression, zone));
            }
        }
        let by_half = |hours| (hours, "Australia/Lord_Howe");
        let steps = "23 0-20/2 * * *";
        let changes = [
            "Europe/Berlin",
            "America/New_York",
            "America/Santiago",
            "Australia/Lord_Howe",
            "Pacific/Auckland",
            "Africa/Cairo",
            "America/Havana",
        ];
        let mut expected = ["30 * * * *", "0 */2 * * *", "0 */5 * * *"].map(by_half).to_vec();
        expected.extend(changes.map(|zone| (steps, zone)));
        assert_eq!(different, expected);
    }

    // Two expressions produce most of the times, so the sample checks them in one zone only.
    #[test]
    #[ignore = "slow"]
    fn a_sample_of_a_year_is_the_same_in_another_implementation() {
        compare_a_year(|expression, zone| {
            matches!(expression, "*/7 * * * *" | "*/15 * * * *") && zone != "Europe/Berlin"
        });
    }

    #[test]
    #[ignore = "nightly"]
    fn a_year_in_ten_time_zones_is_the_same_in_another_implementation() {
        compare_a_year(|_, _| false);
    }

    #[test]
    fn expressions_are_read_as_people_write_them() {
        for (expression, expected) in [
            ("@daily", "2026-12-22T00:00:00Z"),
            ("0 9 * * MON-FRI", "2026-12-22T09:00:00Z"),
            ("*/15 * * * *", "2026-12-21T12:15:00Z"),
            ("0 0 1 1 *", "2027-01-01T00:00:00Z"),
            ("0 0 * * 7", "2026-12-27T00:00:00Z"),
        ] {
            assert_eq!(next(expression, "UTC", "2026-12-21T12:00:00Z", 1), [expected]);
        }
        for (expression, zone, field) in [
            ("every day", "UTC", "cron"),
            ("61 * * * *", "UTC", "cron"),
            ("@daily", "Mars", "time_zone"),
        ] {
            let fault = of_cron(expression, zone).unwrap_err();
            assert_eq!(fault.field, field, "{fault}");
        }
    }

    #[test]
    fn every_so_long_is_counted_from_the_epoch() {
        let calendar = Calendar::from_recurrence(&Recurrence::Every(90_000)).unwrap();
        assert_eq!(calendar.next_after(WallMs(90_000)), Some(WallMs(180_000)));
        assert_eq!(calendar.last_until(WallMs(179_999)), Some(WallMs(90_000)));
    }

    #[test]
    fn a_job_has_its_time_in_its_id() {
        let name = ScheduleName::parse("nightly").unwrap();
        let id = job_at(&name, at("2026-12-21T03:00:00Z"));
        assert_eq!(id.as_str(), "nightly:2026-12-21T03:00:00Z");
        assert_eq!(job_at(&name, WallMs(1_500)).as_str(), "nightly:1970-01-01T00:00:01.5Z");
    }
}
