//! Flips a bit in the log of a node that is down.
//!
//! The node must refuse to start and say why, or work correctly, which the promises check. If it refused, it gets its
//! old file back.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use rustix::process::Signal;

use super::{ActiveFault, FaultEvidence, FaultParams, StartedFault};
use crate::{
    cluster::{Cluster, FaultTarget},
    exit::RunError,
};
use jepsen_like::random::SeededRng;

/// How long a process may take to end.
const SIGNAL_LIMIT: Duration = Duration::from_secs(5);
/// The size of a file's header.
const HEADER: usize = 64;

pub(super) fn begin(cluster: &mut Cluster, params: &FaultParams) -> Result<StartedFault, RunError> {
    let node = params.victim(cluster);
    let process = cluster.process_of(FaultTarget::Node(node))?;
    process.signal(Signal::KILL)?;
    process.wait_exit(SIGNAL_LIMIT);
    let log = cluster.data_dir(node).join("log");
    let flipped = flip(&log, &mut SeededRng::of(params.number));
    let flipped = flipped.map_err(RunError::harness(log.display().to_string()))?;
    Ok(StartedFault::new(cluster, &[node], BitFlipFault { node, file: flipped }))
}

struct BitFlipFault {
    node: usize,
    /// The file, and what it held; `None`: there was nothing to flip.
    file: Option<(PathBuf, Vec<u8>)>,
}

impl ActiveFault for BitFlipFault {
    fn end(self: Box<Self>, cluster: &mut Cluster) -> Result<FaultEvidence, RunError> {
        let node = FaultTarget::Node(self.node);
        cluster.restart(node)?;
        let Some((file, held)) = self.file else {
            return Ok(FaultEvidence::None("its log was empty".to_owned()));
        };
        cluster.process_of(node)?.may_stop();
        let address = cluster.nodes[self.node].http;
        let mut ended = None;
        cluster.eventually("a node refuses a damaged log, or is ready", || {
            let state = cluster.nodes[self.node].process.as_ref()?.state();
            ended = Some(!matches!(state, Some('R' | 'S' | 'D')));
            (ended == Some(true) || cluster.control.get(address, "/ready").is_some()).then_some(())
        })?;
        if ended != Some(true) {
            cluster.process_of(node)?.must_stay_up();
            return Ok(FaultEvidence::InForce);
        }
        let said = cluster.last_lines_of(&cluster.nodes[self.node].label, 3);
        fs::write(&file, held).map_err(RunError::harness(file.display().to_string()))?;
        cluster.restart(node)?;
        Ok(if said.contains("corrupt") {
            FaultEvidence::InForce
        } else {
            FaultEvidence::Misbehaved(format!("with a bit flipped it ended saying: {said}"))
        })
    }
}

/// Flips one bit of what a log has held for a while: in the first half of one of its files.
fn flip(log: &Path, random: &mut SeededRng) -> io::Result<Option<(PathBuf, Vec<u8>)>> {
    let files = fs::read_dir(log)?.map(|file| file.map(|file| file.path()));
    let mut files = files.collect::<io::Result<Vec<_>>>()?;
    files.retain(|file| file.extension().is_some_and(|end| end == "log"));
    files.sort();
    if files.is_empty() {
        return Ok(None);
    }
    let file = random.one_of(&files).clone();
    let held = fs::read(&file)?;
    let used = held.iter().rposition(|byte| *byte != 0).unwrap_or(0);
    if used < 4 * HEADER {
        return Ok(None);
    }
    let place = HEADER as u64 + random.below((used / 2 - HEADER) as u64);
    let mut flipped = held.clone();
    flipped[usize::try_from(place).expect("below a length")] ^= 1 << random.below(8);
    fs::write(&file, flipped)?;
    Ok(Some((file, held)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_bit_of_what_is_held_flips_and_none_of_what_is_free() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("0000000001.log");
        let held: Vec<u8> = [vec![7; 1_000], vec![0; 4_000]].concat();
        fs::write(&file, &held).unwrap();
        let (found, before) = flip(folder.path(), &mut SeededRng::of(3)).unwrap().unwrap();
        assert_eq!((&found, &before), (&file, &held));
        let flipped = fs::read(&file).unwrap();
        let bits = held.iter().zip(&flipped).map(|(one, other)| (one ^ other).count_ones());
        assert_eq!(bits.sum::<u32>(), 1);
        assert_eq!(held[500..], flipped[500..]);
    }

    #[test]
    fn a_log_that_holds_nothing_yet_is_left_alone() {
        let folder = tempfile::tempdir().unwrap();
        assert!(flip(folder.path(), &mut SeededRng::of(3)).unwrap().is_none());
    }
}
