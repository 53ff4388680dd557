//! Reads a time in the past or the future, in the time zone of this machine.

use jiff::{
    Timestamp, ZonedDateTime,
    civil::{Date, DateTime, Time},
};

use super::values::milliseconds;
use crate::{cli::output::times::now_ms, config};

/// Reads a time in the past: how long ago (`2h`), or `03:00`, `2026-12-21`, `2026-12-21 03:00`, with `Z` or an
/// offset for another time zone. Returns ms since the Unix epoch.
pub(crate) fn moment(text: &str) -> Result<u64, String> {
    let now = ZonedDateTime::now();
    let at = match config::duration(text) {
        Ok(ago) => return Ok(now_ms().saturating_sub(milliseconds(ago))),
        Err(_) => time_in(text, &now, Direction::Past),
    };
    let at = at.and_then(|at| u64::try_from(at.as_millisecond()).ok());
    at.ok_or_else(|| {
        "must be a time, such as `2026-12-21 03:00`, or how long ago, such as `2h`".into()
    })
}

/// Like [`moment`], without durations. A time of day is the next one.
pub(crate) fn future(text: &str) -> Result<u64, &'static str> {
    let at = time_in(text, &ZonedDateTime::now(), Direction::Future);
    let at = at.and_then(|at| u64::try_from(at.as_millisecond()).ok());
    at.ok_or("must be a time, such as `2027-01-06 03:00` or `03:00`; for a duration, use --delay")
}

/// Which day a time without a date is on.
#[derive(Clone, Copy)]
enum Direction {
    Past,
    Future,
}

fn time_in(text: &str, now: &ZonedDateTime, direction: Direction) -> Option<Timestamp> {
    if let Ok(at) = text.parse::<Timestamp>() {
        return Some(at);
    }
    let here = |at: DateTime| at.to_zoned_datetime(now.time_zone().clone()).ok();
    if let Ok(date) = text.parse::<Date>() {
        // A date with a time also parses as a date.
        let at = text.parse::<DateTime>().unwrap_or_else(|_| date.into());
        return here(at).map(|at| at.timestamp());
    }
    let time = text.parse::<Time>().ok()?;
    let today = here(now.date().to_datetime(time))?;
    let day = match direction {
        Direction::Past if today > *now => now.date().yesterday().ok()?,
        Direction::Future if today < *now => now.date().tomorrow().ok()?,
        _ => now.date(),
    };
    here(day.to_datetime(time)).map(|at| at.timestamp())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_is_a_time_or_how_long_ago_it_was() {
        let now: ZonedDateTime = "2026-12-21T12:00:00[Europe/Berlin]".parse().unwrap();
        let read = |text| time_in(text, &now, Direction::Past).map(|at| at.to_string());
        for (text, expected) in [
            ("2026-12-21T03:00:00Z", Some("2026-12-21T03:00:00Z")),
            ("2026-12-21T03:00:00+05:00", Some("2026-12-20T22:00:00Z")),
            ("2026-12-21 03:00", Some("2026-12-21T02:00:00Z")),
            ("2026-12-21", Some("2026-12-20T23:00:00Z")),
            ("03:00", Some("2026-12-21T02:00:00Z")),
            ("13:00", Some("2026-12-20T12:00:00Z")),
            ("soon", None),
        ] {
            assert_eq!(read(text).as_deref(), expected, "{text}");
        }
        let then = moment("2h").unwrap();
        let hours_ago = now_ms() - then;
        assert!((7_200_000..7_260_000).contains(&hours_ago), "{hours_ago}");
        assert!(moment("soon").unwrap_err().contains("`2h`"));
    }

    #[test]
    fn a_future_time_of_day_is_the_next_one() {
        let now: ZonedDateTime = "2026-12-21T12:00:00[Europe/Berlin]".parse().unwrap();
        let read = |text| time_in(text, &now, Direction::Future).unwrap().to_string();

        assert_eq!(read("03:00"), "2026-12-22T02:00:00Z");
        assert_eq!(read("13:00"), "2026-12-21T12:00:00Z");
        assert!(future("2h").unwrap_err().contains("--delay"));
    }
}
