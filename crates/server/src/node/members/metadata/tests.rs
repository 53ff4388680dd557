use super::*;
use crate::node::common::codec::tests::assert_golden;

fn voter() -> MemberMetadata {
    MemberMetadata {
        kind: MemberRole::Voter,
        session: 0,
        cluster_id: 0x0a0b,
        raft_id: 0x0102_0304,
        raft_address: "10.0.0.1:8771".to_owned(),
        http_address: "10.0.0.1:8770".to_owned(),
        version: "1.2.3".to_owned(),
        labels: [("rack".to_owned(), "a".to_owned())].into(),
    }
}

fn label(number: usize, bytes: usize) -> (String, String) {
    (format!("label-{number:02}"), "x".repeat(bytes))
}

#[test]
fn metadata_keeps_the_bytes_of_its_format() {
    let worker =
        MemberMetadata { version: "1.2.3".to_owned(), ..MemberMetadata::for_worker(77, [].into()) };
    let others =
        [MemberRole::Learner, MemberRole::Fresh].map(|kind| MemberMetadata { kind, ..voter() });
    let cards: Vec<MemberMetadata> = [voter(), worker].into_iter().chain(others).collect();
    let encoded: Vec<_> =
        cards.iter().map(|metadata| (metadata.kind.to_string(), metadata.encode())).collect();
    assert_golden("members/metadata/golden.txt", &encoded);
    for (metadata, (_, bytes)) in cards.into_iter().zip(&encoded) {
        assert_eq!(MemberMetadata::decode(bytes), Ok(metadata));
    }
}

#[test]
fn what_a_later_version_adds_is_passed_over() {
    let mut bytes = voter().encode().to_vec();
    bytes.extend_from_slice(b"a later field");
    assert_eq!(MemberMetadata::decode(&bytes), Ok(voter()));
}

#[test]
fn unknown_or_truncated_metadata_is_an_error() {
    let good = voter().encode();
    let mut unknown_kind = good.to_vec();
    unknown_kind[2] = 200;
    assert!(matches!(MemberMetadata::decode(&unknown_kind), Err(CodecError::Malformed(_))));
    let mut unknown_format = good.to_vec();
    unknown_format[0] = 2;
    let expected = CodecError::UnknownFormat { found: 2, expected: 1 };
    assert_eq!(MemberMetadata::decode(&unknown_format), Err(expected));
    for end in 0..good.len() {
        assert!(MemberMetadata::decode(&good[..end]).is_err(), "cut at {end}");
    }
}

#[test]
fn the_last_labels_are_left_out_if_they_do_not_fit() {
    let labels: BTreeMap<_, _> = (0..20).map(|number| label(number, 100)).collect();
    let bytes = MemberMetadata { labels: labels.clone(), ..voter() }.fitted().encode();
    assert!(bytes.len() <= METADATA_BYTES_MAX);
    let read = MemberMetadata::decode(&bytes).unwrap().labels;
    assert!(!read.is_empty());
    assert!(read.iter().eq(labels.iter().take(read.len())), "the first by name stay");
}

#[test]
fn unreadable_labels_are_left_out() {
    let bad = [("a", "line\nbreak".to_owned()), ("b", "x".repeat(300)), ("rack", "a".to_owned())];
    let labels = bad.map(|(key, value)| (key.to_owned(), value)).into();
    let fitted = MemberMetadata { labels, ..voter() }.fitted();
    assert_eq!(fitted, voter());
}

#[test]
fn a_text_that_would_disturb_a_terminal_is_refused() {
    for bad in ["\u{1b}[2J".to_owned(), "a\nb".to_owned(), "x".repeat(256)] {
        for metadata in [
            MemberMetadata { http_address: bad.clone(), ..voter() },
            MemberMetadata { raft_address: bad.clone(), ..voter() },
            MemberMetadata { version: bad.clone(), ..voter() },
            MemberMetadata { labels: [("k".to_owned(), bad.clone())].into(), ..voter() },
            MemberMetadata { labels: [(bad.clone(), "v".to_owned())].into(), ..voter() },
        ] {
            assert!(MemberMetadata::decode(&metadata.encode()).is_err(), "{bad:?}");
        }
    }
}
