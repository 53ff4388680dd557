//! The fuzz targets of this crate. `fuzz/README.md` says how to run them.

pub use crate::{
    http::sqs::fuzzing::sqs,
    node::fuzzing::{calls, entries, snapshots},
};

#[cfg(test)]
#[path = "../../../fuzz/replay.rs"]
mod replay;

#[cfg(test)]
mod tests {
    use super::{replay::replay, *};

    #[test]
    fn the_corpora_find_nothing() {
        replay("calls", calls);
        replay("entries", entries);
        replay("snapshots", snapshots);
        replay("sqs", sqs);
    }
}
