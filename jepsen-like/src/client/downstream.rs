//! The store that workers write to when they act on a job: see `jepsen_like::downstream`.

use std::{collections::BTreeMap, sync::Mutex};

use jepsen_like::downstream::StoreWrite;

use crate::recorder::Recorder;

/// By job: the greatest token so far.
#[derive(Default)]
pub(crate) struct DownstreamStore(Mutex<BTreeMap<String, u64>>);

impl DownstreamStore {
    /// Offers a write to the register of a job, and records the result.
    pub(super) fn write(&self, recorder: &Recorder, job: &str, tok: u64, by: &str, req: &str) {
        let mut seen = self.0.lock().expect("nobody panics under this lock");
        let greatest = seen.entry(job.to_owned()).or_default();
        let taken = tok >= *greatest;
        *greatest = tok.max(*greatest);
        // Under the lock, so that the order of the records is that of the writes.
        let (job, by, req) = (job.to_owned(), by.to_owned(), req.to_owned());
        recorder.write(StoreWrite { t: 0, job, tok, by, req, taken });
    }
}
