//! Formats times for people: in a time zone, or as the distance from now.

use std::time::SystemTime;

use jiff::{Timestamp, ZonedDateTime, tz::TimeZone};

use super::report::for_people;

/// Returns the current time, in ms since the Unix epoch.
pub(crate) fn now_ms() -> u64 {
    let now_ms = SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis());
    u64::try_from(now_ms).unwrap_or(u64::MAX)
}

/// Formats a time relative to now: `5 min 3 s ago`, or `in 2 h 5 min`.
pub(crate) fn from_now(at_ms: u64, now_ms: u64) -> String {
    if at_ms > now_ms {
        return format!("in {}", for_people(at_ms - now_ms));
    }
    format!("{} ago", for_people(now_ms - at_ms))
}

/// Formats a time with its distance from now: `2026-12-21 03:00:05 (5 min 3 s ago)`.
pub(crate) fn dated(at_ms: u64, now_ms: u64) -> String {
    let at = in_zone(at_ms, TimeZone::system());
    let at = at.map_or_else(|| at_ms.to_string(), |at| at.strftime("%F %T").to_string());
    format!("{at} ({})", from_now(at_ms, now_ms))
}

/// Converts a time to a zone; `None` if it is out of range.
pub(crate) fn in_zone(at_ms: u64, zone: TimeZone) -> Option<ZonedDateTime> {
    let at = Timestamp::from_millisecond(i64::try_from(at_ms).ok()?).ok()?;
    Some(at.to_zoned_datetime(zone))
}

/// Formats a time as UTC, to the millisecond.
pub(crate) fn in_utc(at_ms: u64) -> String {
    let at = i64::try_from(at_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    at.map_or_else(|| at_ms.to_string(), |at| format!("{at:.3}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_shown_relative_to_now() {
        assert_eq!(from_now(1_000, 64_000), "1 min 3 s ago");
        assert_eq!(from_now(64_000, 1_000), "in 1 min 3 s");
    }
}
