//! Looks for processes that ended by themselves, and for errors in the logs.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{Read as _, Seek as _, SeekFrom},
    path::Path,
    time::Duration,
};

use jepsen_like::watch::{
    AlarmCode, AlarmRecord, DATA_LOST_TEXT, ExitRecord, LogErrorRecord, Record,
};

use crate::{
    cluster::{Cluster, FaultTarget},
    exit::RunError,
    recorder::Recorder,
};

/// How many errors of each node are reported. The rest is in its log.
const ERRORS_REPORTED_MAX: usize = 20;
/// How long the other threads of a process may take to end.
const EXIT_LIMIT: Duration = Duration::from_secs(5);
/// A part of every panic's first line.
const PANIC: &str = "panicked at";
/// A part of every error's line.
const ERROR: &str = " ERROR ";

/// The state of reading the logs.
#[derive(Debug, Default)]
pub(crate) struct ExitAndLogMonitor {
    /// By log: how far it was read, and how many errors were reported.
    read: BTreeMap<String, (u64, usize)>,
}

impl ExitAndLogMonitor {
    /// Records the nodes that have stopped by themselves. Each is
    /// started again, so that the rest of the run shows what it does to the others.
    pub(crate) fn inspect(
        &mut self,
        cluster: &mut Cluster,
        recorder: &Recorder,
    ) -> Result<(), RunError> {
        for (name, log) in cluster.logs() {
            self.read_log(&log, &name, recorder);
        }
        for index in 0..cluster.nodes.len() {
            let node = cluster.nodes[index].label.clone();
            let victim = FaultTarget::Node(index);
            let process = cluster.nodes[index].process.as_mut();
            let stopped = process.filter(|process| process.has_stopped_by_itself());
            let ended = stopped.and_then(|process| process.wait_exit(EXIT_LIMIT));
            if let Some(status) = ended {
                let how = match cluster.process_of(victim)?.killed_for_memory() {
                    Some(bytes) => format!("killed above its memory limit, at {} MiB", bytes >> 20),
                    None => format!("{status}: {}", cluster.last_lines_of(&node, 1)),
                };
                recorder.watch(|t| Some(Record::Ended(ExitRecord { t, node, how })));
                cluster.start_node(index)?;
            }
        }
        Ok(())
    }

    fn read_log(&mut self, path: &Path, node: &str, recorder: &Recorder) {
        let (at, told) = self.read.entry(node.to_owned()).or_default();
        let mut text = vec![];
        let Ok(mut log) = File::open(path) else { return };
        if log.seek(SeekFrom::Start(*at)).is_err() || log.read_to_end(&mut text).is_err() {
            return;
        }
        // A line that is still being written is read the next time.
        let whole = text.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        *at += whole as u64;
        let text = String::from_utf8_lossy(&text[..whole]);
        if text.contains(DATA_LOST_TEXT) {
            let (node, code, subject) = (node.to_owned(), AlarmCode::DataLost, node.to_owned());
            recorder.watch(|t| Some(Record::Alarm(AlarmRecord { t, node, code, subject })));
        }
        for (line, is_panic) in error_lines(&text) {
            *told += 1;
            if is_panic || *told <= ERRORS_REPORTED_MAX {
                let (node, text) = (node.to_owned(), line.to_owned());
                recorder
                    .watch(|t| Some(Record::Complaint(LogErrorRecord { t, node, is_panic, text })));
            }
        }
    }
}

/// The lines that should not be there, and whether each tells of a panic.
fn error_lines(log: &str) -> impl Iterator<Item = (&str, bool)> {
    let is_panic = |line: &str| line.contains(PANIC);
    log.lines()
        .filter(move |line| is_panic(line) || line.contains(ERROR))
        .map(move |line| (line, is_panic(line)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn panics_and_errors_are_complaints_and_warnings_are_none() {
        let log = "2026-01-01T00:00:00Z  WARN raft: a peer is unreachable\n\
                   2026-01-01T00:00:00Z ERROR raft: cannot close the log cleanly\n\
                   thread 'raft' panicked at crates/state/src/state.rs:3:4:\nboom\n";
        let found: Vec<bool> = error_lines(log).map(|(_, is_panic)| is_panic).collect();
        assert_eq!(found, [false, true]);
    }
}
