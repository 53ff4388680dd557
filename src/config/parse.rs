//! Parses the text of settings. Every error is a sentence fragment that follows the key.

use std::{fmt::Display, net::SocketAddr, ops::RangeInclusive, str::FromStr, time::Duration};

use clap::builder::PossibleValue;
use jiff::{Span, SpanRelativeTo};

/// Parses a duration like the API: `30s`, `1h 5m`, `250ms`, `7d`; a day has 24 hours. Rejects a number without
/// a unit.
///
/// # Errors
/// A sentence fragment that quotes the text.
pub fn duration(text: &str) -> Result<Duration, String> {
    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(format!("`{text}` has no unit: write `{text}s` or `{text}ms`"));
    }
    let span = text.trim().parse::<Span>();
    span.and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()))
        .ok()
        .and_then(|signed| Duration::try_from(signed).ok())
        .ok_or_else(|| format!("`{text}` is not a duration such as `30s`, `1h 5m` or `7d`"))
}

/// Parses a whole number of milliseconds, or a duration with units.
pub(super) fn milliseconds(text: &str, range: RangeInclusive<u64>) -> Result<u64, String> {
    let is_bare = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    if is_bare {
        return number_in_range(text, range);
    }
    let value = u64::try_from(duration(text)?.as_millis()).unwrap_or(u64::MAX);
    in_range(value, text, range)
}

/// Parses a number within a range.
pub(super) fn number_in_range<T>(text: &str, range: RangeInclusive<T>) -> Result<T, String>
where
    T: FromStr + PartialOrd + Display,
{
    let value = text.parse().map_err(|_| {
        format!("`{text}` is not a whole number from {} to {}", range.start(), range.end())
    })?;
    in_range(value, text, range)
}

fn in_range<T: PartialOrd + Display>(
    value: T,
    text: &str,
    range: RangeInclusive<T>,
) -> Result<T, String> {
    if range.contains(&value) {
        Ok(value)
    } else {
        Err(format!("`{text}` is out of range: {} to {}", range.start(), range.end()))
    }
}

/// Parses `true` or `false`, or a synonym such as `yes` or `off`.
pub(super) fn boolean(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        _ => Err(format!("`{text}` is neither `true` nor `false`")),
    }
}

/// Accepts any text.
#[expect(
    clippy::unnecessary_wraps,
    reason = "all parsers have this signature, and the others can fail"
)]
pub(super) fn text(text: &str) -> Result<String, String> {
    Ok(text.to_owned())
}

/// Parses the name of a file with a secret. Refuses the secret itself, without showing it.
///
/// # Errors
/// A sentence fragment.
pub fn secret_file(text: &str) -> Result<String, String> {
    // Keys and tokens have at least 32 letters and digits in a row. Folders may have such names, too.
    let has_long_word =
        text.split(|text: char| !text.is_ascii_alphanumeric()).any(|word| word.len() >= 32);
    // The second is `-----BEGIN` in Base64.
    let is_pem = text.contains("-----BEGIN") || text.starts_with("LS0tLS1CRUdJT");
    let is_path = !text.starts_with('#') && text.contains(['/', '.']);
    if is_pem || text.contains('\n') || (has_long_word && !is_path) {
        let reason = "must be the name of a file, but looks like its contents, which aren't shown here: save them in a file, and \
                      name that file";
        return Err(reason.to_owned());
    }
    Ok(text.to_owned())
}

/// Parses one of a few words, in upper or lower case.
pub(super) fn word(text: &str, words: &[PossibleValue]) -> Result<String, String> {
    let word = words.iter().find(|word| word.matches(text, true));
    word.map(|word| word.get_name().to_owned()).ok_or_else(|| {
        let names: Vec<&str> = words.iter().map(PossibleValue::get_name).collect();
        format!("`{text}` isn't one of {}", names.join(", "))
    })
}

/// Parses an address to listen on: `127.0.0.1:8770`, `[::1]:8770`, `localhost:8770`, or only a port, which
/// means 127.0.0.1.
pub(super) fn listen_address(text: &str) -> Result<SocketAddr, String> {
    let spelled = match text.strip_prefix("localhost:") {
        Some(port) => format!("127.0.0.1:{port}"),
        None if text.parse::<u16>().is_ok() => format!("127.0.0.1:{text}"),
        None => text.to_owned(),
    };
    let address: SocketAddr = spelled
        .parse()
        .map_err(|_| format!("`{text}` is not an address such as `127.0.0.1:8770`"))?;
    if address.port() == 0 {
        return Err(format!("`{text}`: the port must be 1 to 65535"));
    }
    Ok(address)
}

/// Returns the trimmed items of a comma-separated list, without empty ones.
pub(super) fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// Parses a node's name: 1 to 128 characters of `A-Z a-z 0-9 . _ -`, without a dot at the start, so that it can
/// be a folder's name.
pub(super) fn node_id(text: &str) -> Result<String, String> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    let is_good =
        (1..=128).contains(&text.len()) && text.bytes().all(is_plain) && !text.starts_with('.');
    if is_good {
        Ok(text.to_owned())
    } else {
        Err(format!(
            "`{text}` is not 1 to 128 characters of A-Z a-z 0-9 . _ - (without a dot at the start)"
        ))
    }
}
