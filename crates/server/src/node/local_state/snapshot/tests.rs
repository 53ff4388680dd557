use state::Command;

use super::*;
use crate::node::{
    common::codec::tests::assert_golden,
    samples::{self, claim, entry},
};

/// A queue with a leased job, a waiting job and a cancelled job.
fn lived_in() -> State {
    let mut state = State::default();
    let cancel = Command::Cancel(state::Cancel { job: samples::id("c") });
    let adds = ["a", "b", "c"].map(samples::add).into();
    state.apply(entry(5, adds));
    state.apply(entry(9, vec![Command::Claim(claim("w", "r")), cancel]));
    state
}

fn written(state: &State) -> Vec<u8> {
    let mut bytes = Vec::new();
    write(&state.freeze(), &Statistics::default(), PayloadSource::Listed(&[]), &mut bytes).unwrap();
    bytes
}

#[test]
fn snapshots_keep_the_bytes_of_their_format() {
    let bytes = written(&lived_in());
    assert_golden("local_state/snapshot/golden.txt", &[("snapshot".to_owned(), bytes.into())]);
}

#[test]
fn a_state_comes_back_equal() {
    let state = lived_in();
    assert_eq!(read(&mut &written(&state)[..], None).unwrap().0, state);
    let empty = State::default();
    assert_eq!(read(&mut &written(&empty)[..], None).unwrap().0, empty);
}

#[test]
fn a_large_snapshot_comes_back_equal_or_is_refused() {
    let mut state = State::default();
    let jobs = 2 * BATCH_RECORDS + 1;
    for number in 0..jobs {
        state.apply(entry(5, vec![samples::add(&format!("j{number}"))]));
    }
    let bytes = written(&state);
    assert_eq!(read(&mut &bytes[..], None).unwrap().0, state);
    assert!(read(&mut &bytes[..bytes.len() / 2], None).is_err());
}

#[test]
fn a_snapshot_that_is_cut_anywhere_is_refused() {
    let bytes = written(&lived_in());
    for cut in 0..bytes.len() {
        assert!(read(&mut &bytes[..cut], None).is_err(), "cut at {cut}");
    }
}

#[test]
fn another_format_group_or_record_length_is_refused() {
    let bytes = written(&lived_in());
    for (at, value) in [(0, 9), (2, 1), (9, 0xff)] {
        let mut spoilt = bytes.clone();
        spoilt[at] = value;
        assert!(read(&mut &spoilt[..], None).is_err(), "byte {at}");
    }
}
