//! Finds the word that a misspelled one stands for.

/// Returns the most similar word of `known`, if any is similar. Ignores case, `-` and `_`. One letter in three
/// may be wrong, missing, extra or swapped with its neighbor. The beginning of a word is similar, too.
pub(super) fn nearest<'a>(given: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let given = bare(given);
    let length = given.chars().count();
    let rated = known.filter_map(|word| {
        let known = bare(word);
        let distance = strsim::osa_distance(&given, &known);
        let is_beginning = length >= 4 && known.starts_with(&given);
        let most = (length.max(known.chars().count()) / 3).min(3);
        (distance <= most || is_beginning).then_some((distance, word))
    });
    rated.min_by_key(|(distance, _)| *distance).map(|(_, word)| word)
}

fn bare(text: &str) -> String {
    text.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelled_word_finds_its_nearest() {
        let known = ["drain_ms", "data_dir", "nodes", "node_id", "hold_ms", "join"];
        for (given, meant) in [
            ("drainms", Some("drain_ms")),
            ("drain", Some("drain_ms")),
            ("Drian-MS", Some("drain_ms")),
            ("dataDir", Some("data_dir")),
            ("nods", Some("nodes")),
            ("nodeid", Some("node_id")),
            ("what", None),
            ("x", None),
            ("", None),
        ] {
            assert_eq!(nearest(given, known.into_iter()), meant, "{given}");
        }
    }
}
