//! Converts counts and ratios to floating-point numbers.

/// A count, or a time, as a plot or a share needs it.
#[expect(clippy::cast_precision_loss, reason = "a run has fewer than 2^53 of anything")]
pub(crate) const fn as_number(count: u64) -> f64 {
    count as f64
}

/// `part` of `whole` in percent; 0 of nothing.
pub(crate) fn percent(part: u64, whole: u64) -> f64 {
    if whole == 0 { 0.0 } else { as_number(part) * 100.0 / as_number(whole) }
}

/// Nanoseconds as milliseconds.
pub(crate) const fn in_ms(ns: u64) -> f64 {
    as_number(ns) / 1e6
}
