//! Operations with a precondition (docs/api.md, "Conditional changes"). The model knows no hash: it remembers what each version stood for.

use state::{
    Action, Conditions, JobState, MissedRunPolicy, NewJob, OverlapPolicy, Placement, Precondition,
    QueueSettings, RecordName, RecordVersion, Recurrence, Rejection, RetryPolicy, ShareLimits,
};

use super::{Model, Rule, leased};

/// What a precondition protects of a record.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Contents {
    Job {
        number: u64,
        is_leased: bool,
        end: Option<(JobState, u64)>,
        last_token: Option<u64>,
        edited_at: Vec<u64>,
    },
    Queue(QueueSettings, Option<u64>, Placement, ShareLimits, RetryPolicy),
    Schedule(Recurrence, Box<NewJob>, Conditions, MissedRunPolicy, OverlapPolicy),
}

impl Model {
    /// A caller has just read this version of a record.
    pub(crate) fn record_version(&mut self, record: &RecordName, version: RecordVersion) {
        let contents = self.contents_of(record).expect("only an existing record has a version");
        self.read_versions.insert(version, contents);
    }

    fn contents_of(&self, record: &RecordName) -> Option<Contents> {
        Some(match record {
            RecordName::Job(id) => {
                let job = &self.jobs[self.position_of(id)?];
                let state = job.state_seen();
                let ended_at = job.purge.map_or(job.finished_at, |purge| purge.at);
                Contents::Job {
                    number: job.number,
                    is_leased: leased(state),
                    end: state.is_terminal().then_some((state, ended_at)),
                    last_token: job.attempts.last().map(|attempt| attempt.token),
                    edited_at: job.edits.iter().map(|edit| edit.at.0).collect(),
                }
            }
            RecordName::Queue(name) => {
                let queue = self.existing(name).ok()?;
                let settings = QueueSettings { is_paused: false, ..queue.settings.clone() };
                let policy = queue.retry_policy.clone();
                let period_ms = queue.throttle.period_ms;
                Contents::Queue(settings, period_ms, queue.placement, queue.share_limits, policy)
            }
            RecordName::Schedule(name) => {
                let schedule =
                    self.schedules.iter().find(|schedule| schedule.name == *name)?.clone();
                Contents::Schedule(
                    schedule.recurrence,
                    Box::new(schedule.job),
                    schedule.conditions,
                    schedule.missed,
                    schedule.overlap,
                )
            }
        })
    }

    pub(super) fn check_precondition(
        &mut self,
        action: &Action,
        expected: Precondition,
    ) -> Result<(), Rejection> {
        let record = action.record().expect("only these actions get a precondition");
        let contents = self.contents_of(&record);
        let expected_version = match expected {
            Precondition::Has(version) => Some(&self.read_versions[&version]),
            Precondition::Absent => None,
        };
        if contents.as_ref() == expected_version || self.ignores(Rule::PreconditionsHold) {
            self.encounter("precondition holds");
            return Ok(());
        }

        let (what, rejection) = match (record, contents) {
            (RecordName::Job(job), None) => ("job is gone", Rejection::JobNotFound { job }),
            (RecordName::Queue(queue), None) => {
                ("queue is gone", Rejection::QueueNotFound { queue })
            }
            (RecordName::Schedule(schedule), None) => {
                ("schedule is gone", Rejection::ScheduleNotFound { schedule })
            }
            (record, Some(_)) => {
                let (what, state) = match &record {
                    RecordName::Job(id) => ("job has changed", self.known(id).map(|entry| entry.1)),
                    RecordName::Queue(_) => ("queue has changed", None),
                    RecordName::Schedule(_) => ("schedule has changed", None),
                };
                (what, Rejection::PreconditionFailed { record, expected, state })
            }
        };
        self.encounter(what);
        Err(rejection)
    }
}
