//! Reads the fixture from a node.

use std::collections::BTreeSet;

use jepsen_like::watch::{FixtureEntityKind, Record, UpgradeFixtureRecord};
use serde_json::Value;

use super::{
    carry_over,
    fill::{LOSER, WORKER},
    fixture::FixtureJobState,
};
use crate::{client::FinalReader, exit::RunError, recorder::Recorder};

/// How many jobs are read at once.
const PAGE: usize = 1_000;
const WORKERS: [&str; 4] = [WORKER, LOSER, carry_over::WORKER, carry_over::DRAINED];

/// The names of all jobs of the fixture.
pub(super) type JobIds = BTreeSet<String>;

/// Reads everything from a node and adds it to the history. After an upgrade, `known` has the jobs from before. A job
/// that is in no list is read by its name.
pub(super) fn take(
    reader: &mut FinalReader,
    recorder: &Recorder,
    (node, label): (usize, &str),
    known: Option<&JobIds>,
) -> Result<JobIds, RunError> {
    let keep = |kind: FixtureEntityKind, name: &str, value: Option<Value>| {
        let (node, name, is_after) = (label.to_owned(), name.to_owned(), known.is_some());
        recorder.watch(|t| {
            Some(Record::Stock(UpgradeFixtureRecord { t, node, is_after, kind, name, value }))
        });
    };
    let mut names = JobIds::new();
    let queues = FixtureJobState::ALL.map(FixtureJobState::queue);
    for queue in queues.iter().chain(&carry_over::QUEUES) {
        let mut after = Some(String::new());
        while let Some(from) = after {
            let mut page =
                reader.ask(node, &format!("/work/list?limit={PAGE}&queue={queue}{from}"))?;
            after = page["next"].as_str().map(|next| format!("&after={next}"));
            for job in page["items"].as_array_mut().into_iter().flatten() {
                let name = job["work_id"].as_str().unwrap_or_default().to_owned();
                keep(FixtureEntityKind::Job, &name, Some(job.take()));
                names.insert(name);
            }
        }
        keep(FixtureEntityKind::Queue, queue, reader.find(node, &format!("/queues/{queue}"))?);
    }
    for name in known.into_iter().flat_map(|known| known.difference(&names)) {
        keep(FixtureEntityKind::Job, name, reader.find(node, &format!("/work/get/{name}"))?);
    }
    for worker in WORKERS {
        keep(FixtureEntityKind::Worker, worker, reader.find(node, &format!("/workers/{worker}"))?);
    }
    Ok(names)
}
