//! Gives some calls of the workloads long texts: payloads, tags, results, errors and progress.
//!
//! The texts follow from the call, so a repeated call has the same ones. The history gets their hashes.

use jepsen_like::{history::OperationKind, random::SeededRng, workload::Call};
use serde_json::{Map, Value};

use crate::texts::{self, RECORDED_MAX, StampedText, any_length};

/// One of this many texts has up to [`MEDIUM_MAX`] bytes, and one of this many any length up to its limit.
const MEDIUM_EVERY: u64 = 12;
const LONG_EVERY: u64 = 150;
const MEDIUM_MAX: usize = 4 << 10;
/// One of this many jobs has tags.
const TAGS_EVERY: u64 = 16;

/// The call with a long text, if it draws one.
pub(super) fn lengthened(call: &Call, seed: u64) -> Option<Call> {
    let (field, most) = match call.f {
        OperationKind::Add => ("payload", texts::PAYLOAD_MAX),
        OperationKind::Complete => ("result", texts::RESULT_MAX),
        OperationKind::Fail => ("error", texts::ERROR_MAX),
        OperationKind::Heartbeat => ("progress", texts::PROGRESS_MAX),
        _ => return None,
    };
    let mut random = SeededRng::of(seed ^ texts::hash(&call.body.to_string()));
    let text =
        length(most, &mut random).map(|len| (field, StampedText::of(len, &mut random).json()));
    let has_tags = call.f == OperationKind::Add && random.below(TAGS_EVERY) == 0;
    let tags = has_tags.then(|| ("tags", tags(&mut random)));
    let mut longer = None;
    for (field, mut value) in text.into_iter().chain(tags) {
        let longer = longer.get_or_insert_with(|| call.clone());
        longer.body[field] = value.clone();
        texts::shorten(&mut value);
        longer.args[field] = value;
    }
    longer
}

fn length(most: usize, random: &mut SeededRng) -> Option<usize> {
    if random.below(LONG_EVERY) == 0 {
        return Some(any_length(MEDIUM_MAX, most, random));
    }
    (random.below(MEDIUM_EVERY) == 0).then(|| any_length(RECORDED_MAX + 1, MEDIUM_MAX, random))
}

fn tags(random: &mut SeededRng) -> Value {
    let count = any_length(1, texts::TAGS_MAX, random);
    let tag = |number| {
        let len = any_length(1, texts::TAG_MAX, random);
        (format!("tag{number}"), StampedText::of(len, random).json())
    };
    (0..count).map(tag).collect::<Map<_, _>>().into()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_repeat_has_the_same_texts_and_the_history_their_hashes() {
        let mut longest = 0;
        for job in 0..3_000 {
            let add = Call::add("q", &job.to_string(), json!({"payload": 1}));
            let Some(longer) = lengthened(&add, 7) else { continue };
            assert_eq!(lengthened(&add, 7).unwrap().body, longer.body);
            let mut payload = longer.body["payload"].clone();
            longest = longest.max(payload.as_str().map_or(0, str::len));
            texts::shorten(&mut payload);
            assert_eq!(longer.args["payload"], payload);
        }
        assert!((256 << 10..=texts::PAYLOAD_MAX).contains(&longest), "{longest}");
    }
}
