//! The expected content of the filler's jobs, and the check of what a node returns.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::texts::{StampedText, shorten};

const FINISHED: [&str; 4] = ["completed", "failed", "cancelled", "expired"];

/// The state in which the filler expects a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ExpectedState {
    /// Its add was acknowledged, and no call has tried to end it. Every node must list it as unfinished.
    Open,
    /// It may never have been added, or may have ended.
    Unsure,
    /// Its end was acknowledged. It is finished, or has left early.
    Ended,
}

/// The expectations for one job.
#[derive(Debug)]
pub(super) struct ExpectedJob {
    pub(super) queue: &'static str,
    pub(super) expected: ExpectedState,
    /// The texts that its payload and its result may be.
    pub(super) payloads: Vec<StampedText>,
    pub(super) results: Vec<StampedText>,
}

/// The jobs by id.
#[derive(Debug, Default)]
pub(super) struct ExpectedJobs(BTreeMap<String, ExpectedJob>);

impl ExpectedJobs {
    /// Notes a job whose add is about to be sent.
    pub(super) fn on_add(&mut self, id: &str, queue: &'static str, payload: StampedText) {
        let entry = ExpectedJob {
            queue,
            expected: ExpectedState::Unsure,
            payloads: vec![payload],
            results: vec![],
        };
        self.0.insert(id.to_owned(), entry);
    }

    /// Changes the entry of a job, if there is one.
    pub(super) fn update(&mut self, id: &str, change: impl FnOnce(&mut ExpectedJob)) {
        self.0.get_mut(id).map(change);
    }

    /// The jobs of a queue that are certainly unfinished.
    pub(super) fn open_in(&self, queue: &str) -> Vec<String> {
        let open = self
            .0
            .iter()
            .filter(|(_, job)| job.queue == queue && job.expected == ExpectedState::Open);
        open.map(|(id, _)| id.clone()).collect()
    }

    /// Checks a job from a list or a claim, as far as it is shown.
    pub(super) fn check(&self, job: &Value) -> Result<(), String> {
        let id = job["work_id"].as_str().unwrap_or_default();
        let entry = self.0.get(id).ok_or_else(|| format!("nobody added the job {id}"))?;
        for (field, sent) in [("payload", &entry.payloads), ("result", &entry.results)] {
            if !job[field].is_null() && !sent.iter().any(|text| text.is(&job[field])) {
                let mut shown = job[field].clone();
                shorten(&mut shown);
                return Err(format!("{id} has a {field} that it shouldn't have: {shown}"));
            }
        }
        match (entry.expected, job["state"].as_str()) {
            (ExpectedState::Open, Some(state)) if FINISHED.contains(&state) => {
                Err(format!("{id} is {state}, although no call ended it"))
            }
            (ExpectedState::Ended, Some(state)) if !FINISHED.contains(&state) => {
                Err(format!("{id} is {state}, although its end was acknowledged"))
            }
            _ => Ok(()),
        }
    }

    /// Checks that the ids of a complete list include every unfinished job.
    pub(super) fn check_all_listed(&self, listed: &BTreeSet<String>) -> Result<(), String> {
        let lost = self
            .0
            .iter()
            .find(|(id, job)| job.expected == ExpectedState::Open && !listed.contains(*id));
        lost.map_or(Ok(()), |(id, _)| Err(format!("the unfinished job {id} is missing")))
    }
}

#[cfg(test)]
mod tests {
    use jepsen_like::random::SeededRng;
    use serde_json::json;

    use super::*;

    fn ledger(expected: ExpectedState) -> (ExpectedJobs, StampedText) {
        let (mut ledger, text) =
            (ExpectedJobs::default(), StampedText::of(500, &mut SeededRng::of(1)));
        ledger.on_add("a", "q", text);
        ledger.update("a", |job| job.expected = expected);
        (ledger, text)
    }

    #[test]
    fn only_a_job_that_may_have_ended_may_be_missing() {
        let check = |expected| ledger(expected).0.check_all_listed(&BTreeSet::new()).is_ok();
        assert_eq!(
            [ExpectedState::Open, ExpectedState::Unsure, ExpectedState::Ended].map(check),
            [false, true, true]
        );
    }

    #[test]
    fn a_wrong_text_state_or_id_is_found() {
        let (open, text) = ledger(ExpectedState::Open);
        let good = json!({"work_id": "a", "state": "pending", "payload": text.json()});
        assert_eq!(open.check(&good), Ok(()));
        assert!(ledger(ExpectedState::Ended).0.check(&good).is_err());
        let other = StampedText::of(500, &mut SeededRng::of(2)).json();
        let wrong = [
            ("payload", other.clone()),
            ("result", other),
            ("state", "failed".into()),
            ("work_id", "b".into()),
        ];
        for (field, value) in wrong {
            let mut job = good.clone();
            job[field] = value;
            assert!(open.check(&job).is_err(), "{field}");
        }
    }
}
