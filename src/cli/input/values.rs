//! Reads the values of flags: durations, tags, and JSON as text, as `@file`, or as `-` for stdin.

use std::{
    io::{self, IsTerminal as _},
    ops::RangeInclusive,
    path::Path,
    time::Duration,
};

use serde_json::value::RawValue;

use super::decoded::read_short;
use crate::{
    cli::{base::Failure, output::report::print_stderr},
    config,
};

/// Reads `given` and checks that it is JSON of at most `bytes_max` bytes. Keeps the text unchanged. Errors begin with `flag`.
pub(crate) fn json(flag: &str, given: &str, bytes_max: usize) -> Result<Box<RawValue>, Failure> {
    let text = match given.strip_prefix('@') {
        Some(path) => std::fs::File::open(path)
            .and_then(|file| read_short(file, bytes_max))
            .map_err(|error| Failure::usage(format!("{flag}: cannot read {path}: {error}")))?,
        None if given == "-" => {
            if io::stdin().is_terminal() {
                print_stderr(&format!(
                    "{flag}: reading from the terminal; end with Ctrl-D on an empty line\n"
                ));
            }
            read_short(io::stdin(), bytes_max)
                .map_err(|error| Failure::usage(format!("{flag}: cannot read stdin: {error}")))?
        }
        None => given.to_owned(),
    };
    if text.len() > bytes_max {
        return Err(Failure::usage(format!("{flag} is larger than {bytes_max} bytes")));
    }
    RawValue::from_string(text.trim().to_owned()).map_err(|problem| {
        let hint = if Path::new(given).is_file() {
            format!("to read the file, write @{given}")
        } else if given.starts_with(['{', '[']) {
            "put single quotes around it, and double quotes inside: '{\"to\": \"a\"}'".to_owned()
        } else {
            "text needs JSON quotes: '\"text\"'".to_owned()
        };
        Failure::usage(format!("{flag} is not JSON: {problem} ({hint})"))
    })
}

/// Converts a duration to the milliseconds of the API.
pub(crate) fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Reads a duration within `range_ms`.
pub(crate) fn duration_within(
    text: &str,
    range_ms: RangeInclusive<u64>,
) -> Result<Duration, String> {
    let duration = config::duration(text)?;
    if range_ms.contains(&milliseconds(duration)) {
        return Ok(duration);
    }
    Err(format!("must be {} to {}", as_typed(*range_ms.start()), as_typed(*range_ms.end())))
}

/// Formats a duration exactly, as a flag takes it: `100ms`, `90s`, `1d`.
pub(crate) fn as_typed(duration_ms: u64) -> String {
    let units = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000)];
    let fitting = units.into_iter().find(|(_, unit_ms)| duration_ms.is_multiple_of(*unit_ms));
    let (unit, unit_ms) = fitting.unwrap_or(("ms", 1));
    format!("{}{unit}", duration_ms / unit_ms)
}

/// Reads `KEY=VALUE`.
pub(crate) fn tag(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("must be KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}

#[cfg(test)]
mod tests {
    use wire::parse_duration_ms;

    use super::*;

    #[test]
    fn json_is_kept_as_it_came() {
        assert_eq!(
            json("--payload", " {\"b\":1,  \"a\":2.50} ", 99).unwrap().get(),
            "{\"b\":1,  \"a\":2.50}"
        );
    }

    // One duration, whether a flag, a file or a request gives it.
    #[test]
    fn flags_read_durations_as_the_api_does() {
        for text in [
            "30s",
            "1h 5m",
            "250ms",
            "1.5s",
            "1d",
            "30d",
            "1w",
            "1w 2d 3h",
            "2 days",
            "PT30S",
            "P1D",
            "P2W",
            "1mo",
            "1y",
            "1 month",
            "-1s",
            "-1d",
            "soon",
            "",
            " 1d ",
            "1.5d",
            "1d 1.5h",
            "0s",
            "8760h",
            "5 s",
            "99999999999999999999s",
            "1h30",
            "1:30:00",
        ] {
            let of_flags = config::duration(text).ok().map(milliseconds);
            assert_eq!(of_flags, parse_duration_ms(text), "{text}");
        }
        assert_eq!(config::duration("30d").map(milliseconds), Ok(2_592_000_000));
        assert_eq!(config::duration("1w"), config::duration("7d"));
        assert!(config::duration("1mo").unwrap_err().contains("`7d`"));
    }

    #[test]
    fn what_is_not_json_is_refused_with_a_hint() {
        let refused = json("--payload", "hello", 99).unwrap_err().render(false);
        assert!(
            refused.contains("--payload is not JSON") && refused.contains("'\"text\"'"),
            "{refused}"
        );
        assert!(json("--payload", "{} {}", 99).is_err());
        assert!(
            json("--payload", "[1,2,3]", 3).unwrap_err().render(false).contains("larger than 3")
        );
    }

    #[test]
    fn a_file_is_read_and_a_missing_one_is_named() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("p.json");
        std::fs::write(&path, "[1]\n").unwrap();
        let given = format!("@{}", path.display());
        assert_eq!(json("--payload", &given, 99).unwrap().get(), "[1]");
        let refused = json("--payload", "@/nonexistent", 99).unwrap_err().render(false);
        assert!(refused.contains("cannot read /nonexistent"), "{refused}");
        let forgot = json("--payload", &path.display().to_string(), 99).unwrap_err().render(false);
        assert!(forgot.contains(&format!("write {given}")), "{forgot}");
        std::fs::write(&path, "\u{feff}[1]\r\n").unwrap();
        assert_eq!(json("--payload", &given, 99).unwrap().get(), "[1]", "as Windows saves it");
    }
}
