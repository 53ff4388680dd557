//! Durations in the form that people write.

use jiff::{Span, SpanRelativeTo};

/// Reads `"30s"`, `"1h 5m"`, `"1.5s"`, `"7d"` or `"PT30S"` as milliseconds, rounded down. A day has 24 hours. `None` if
/// the text isn't a duration, or a negative one. `config::duration` reads flags and files the same way.
pub fn parse_duration_ms(text: &str) -> Option<u64> {
    let span: Span = text.trim().parse().ok()?;
    let duration = span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
    u64::try_from(duration.as_millis()).ok()
}

/// Formats a duration for people: `250 ms`, `2.5 s`, `3 min 20 s`, `2 h 5 min`, `3 d 4 h`.
pub fn for_people(duration_ms: u64) -> String {
    let seconds = duration_ms / 1000;
    match seconds {
        0 => format!("{duration_ms} ms"),
        1..=59 => format!("{}.{} s", seconds, duration_ms % 1000 / 100),
        60..=3599 => format!("{} min {} s", seconds / 60, seconds % 60),
        3600..=86_399 => format!("{} h {} min", seconds / 3600, seconds % 3600 / 60),
        _ => format!("{} d {} h", seconds / 86_400, seconds % 86_400 / 3600),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_as_people_write_them() {
        let cases = [
            ("30s", Some(30_000)),
            ("1h 5m", Some(3_900_000)),
            ("250ms", Some(250)),
            ("1.5s", Some(1500)),
            ("1d", Some(86_400_000)),
            ("PT30S", Some(30_000)),
            ("-1s", None),
            ("30", None),
            ("soon", None),
            ("", None),
        ];
        for (text, expected) in cases {
            assert_eq!(parse_duration_ms(text), expected, "{text}");
        }
    }
}
