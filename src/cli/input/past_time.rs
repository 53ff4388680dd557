//! Reads a time in the past, in the time zone of this machine.

use jiff::{
    Timestamp, ToSpan as _, ZonedDateTime,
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
        Err(_) => time_in(text, &now),
    };
    let at = at.and_then(|at| u64::try_from(at.as_millisecond()).ok());
    at.ok_or_else(|| {
        "must be a time, such as `2026-12-21 03:00`, or how long ago, such as `2h`".into()
    })
}

fn time_in(text: &str, now: &ZonedDateTime) -> Option<Timestamp> {
    if let Ok(at) = text.parse::<Timestamp>() {
        return Some(at);
    }
    let here = |at: DateTime| at.to_zoned_datetime(now.time_zone().clone()).ok();
    if let Ok(date) = text.parse::<Date>() {
        // A date with a time also parses as a date.
        let at = text.parse::<DateTime>().unwrap_or_else(|_| date.into());
        return here(at).map(|at| at.timestamp());
    }
    let today = here(now.date().to_datetime(text.parse::<Time>().ok()?))?;
    let last = if today > *now { today.checked_sub(1.day()).ok()? } else { today };
    Some(last.timestamp())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_is_a_time_or_how_long_ago_it_was() {
        let now: ZonedDateTime = "2026-12-21T12:00:00[Europe/Berlin]".parse().unwrap();
        let read = |text| time_in(text, &now).map(|at| at.to_string());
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
}
