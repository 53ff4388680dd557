//! Formats sizes, times and names for people.

use std::time::Duration;

/// Formats a size, such as `250 MB`. Rounds down.
pub(super) fn bytes(bytes: u64) -> String {
    let units = [("TB", 40), ("GB", 30), ("MB", 20), ("kB", 10)];
    match units.into_iter().find(|(_, bits)| bytes >= 1 << bits) {
        None => format!("{bytes} bytes"),
        Some((unit, bits)) => {
            let tenths = (u128::from(bytes) * 10) >> bits;
            if tenths >= 100 {
                format!("{} {unit}", tenths / 10)
            } else {
                format!("{}.{} {unit}", tenths / 10, tenths % 10)
            }
        }
    }
}

/// Formats two sizes that a sentence compares. If they would look equal although they differ, both are exact.
pub(super) fn compared_bytes(one: u64, other: u64) -> (String, String) {
    let rounded = (bytes(one), bytes(other));
    if one == other || rounded.0 != rounded.1 {
        return rounded;
    }
    (format!("{one} bytes"), format!("{other} bytes"))
}

/// Formats a duration, such as `119 s`, `2 min` or `47 h`. Rounds down.
pub(super) fn span(span: Duration) -> String {
    let seconds = span.as_secs();
    let units = [("days", 86_400), ("h", 3_600), ("min", 60)];
    match units.into_iter().find(|(_, size)| seconds >= 2 * size) {
        None => format!("{seconds} s"),
        Some((unit, size)) => format!("{} {unit}", seconds / size),
    }
}

/// Joins names: `n1`, `n1 and n2`, `n1, n2 and n3`.
pub(super) fn names<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let names: Vec<_> = names.into_iter().collect();
    match names.split_last() {
        None => String::new(),
        Some((only, [])) => (*only).to_owned(),
        Some((last, others)) => format!("{} and {last}", others.join(", ")),
    }
}

/// Formats a number with its noun: `1 job`, `2 jobs`.
pub(in crate::node::report) fn count(number: u64, what: &str) -> String {
    if number == 1 { format!("1 {what}") } else { format!("{number} {what}s") }
}

/// A worker's error message, shortened to one line and without control characters.
pub(super) fn quoted(text: &str) -> String {
    line(text, 120)
}

/// A name of a queue, node or schedule, shortened to 32 characters so that it fits into a headline.
pub(super) fn short(name: &str) -> String {
    truncate_line(name, 32)
}

/// A text in one line of at most `chars_max` characters, including the mark that it was cut.
pub(super) fn truncate_line(text: &str, chars_max: usize) -> String {
    let fits = text.chars().count() <= chars_max;
    line(text, if fits { chars_max } else { chars_max - 1 })
}

/// The first `chars_max` characters of a text without control characters, and a mark if there are more.
fn line(text: &str, chars_max: usize) -> String {
    let plain = |character: char| if character.is_control() { ' ' } else { character };
    let mut characters = text.trim().chars().map(plain);
    let mut line: String = characters.by_ref().take(chars_max).collect();
    if characters.next().is_some() {
        line.push('…');
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_that_differ_look_different() {
        let compared = |one, other| <[String; 2]>::from(compared_bytes(one, other));
        assert_eq!(compared(20 << 20, 21 << 20), ["20 MB", "21 MB"]);
        assert_eq!(compared(20 << 20, 20 << 20), ["20 MB", "20 MB"]);
        assert_eq!(compared(20 << 20, (20 << 20) + 1), ["20971520 bytes", "20971521 bytes"]);
    }

    #[test]
    fn sizes_and_times_are_short_and_never_far_off() {
        let sizes = [0, 999, 1 << 10, 250 << 20, (3 << 30) / 2, u64::MAX].map(bytes);
        let expected = ["0 bytes", "999 bytes", "1.0 kB", "250 MB", "1.5 GB", "16777215 TB"];
        assert_eq!(sizes, expected);
        let spans =
            [3, 119, 120, 7_199, 7_200, 900_000].map(|secs| span(Duration::from_secs(secs)));
        assert_eq!(spans, ["3 s", "119 s", "2 min", "119 min", "2 h", "10 days"]);
    }

    #[test]
    fn lists_read_as_sentences() {
        assert_eq!(names(["n1"]), "n1");
        assert_eq!(names(["n1", "n2", "n3"]), "n1, n2 and n3");
        assert_eq!([count(1, "job"), count(2, "job")], ["1 job", "2 jobs"]);
    }

    #[test]
    fn what_a_worker_said_is_one_line() {
        assert_eq!(quoted("\u{1b}[31mno\nway\n"), " [31mno way");
        assert_eq!(quoted(&"a".repeat(200)).chars().count(), 121);
    }
}
