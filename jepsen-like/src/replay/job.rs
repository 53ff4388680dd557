//! The facts of the history about one job.

use serde_json::Value;

use super::{
    groups::AddRevisionRange,
    holds::may_be_lost_again,
    names::NameInterner,
    queue::JobAttributes,
    ready::PlacementNeeds,
    states::{PossibleJobStates, UnobservedChanges},
    timeline::{Observation, ObservationKind, StateSpan, spans},
};
use crate::{
    bounds::may_make_anew,
    final_read::{Attempt, AttemptOutcome, JobView},
    history::{Event, EventKind, Operation, OperationKind},
};

/// The content of a job, as far as the model needs it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct JobSpec {
    pub(super) traits: JobAttributes,
    /// Its first state.
    made: PossibleJobStates,
    is_dependent: bool,
    does_expire: bool,
}

/// The interned names that jobs are added with.
#[derive(Debug, Default)]
pub(super) struct NameTables {
    pub(super) queues: NameInterner,
    pub(super) work_types: NameInterner,
    pub(super) zones: NameInterner,
    pub(super) shares: NameInterner,
    pub(super) workers: NameInterner,
    groups: NameInterner,
}

/// What the history says about one job.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is learnt independently of the others")]
pub(super) struct JobFacts {
    content: JobSpec,
    /// Whether this is the final content, and not just the first requested one.
    is_settled: bool,
    /// Whether adds had different contents.
    is_mixed: bool,
    /// The greatest revision that had been returned when it was first requested, and when that was, ns.
    asked_after: u64,
    asked_t: u64,
    /// Whether the id may have been forgotten and the job created again.
    is_made_anew: bool,
    /// Whether a release asked for a delay.
    is_snoozed: bool,
    /// How many calls may have created it.
    makers: u64,
    /// Adds, cancels and retries without a response that says at which revision they took effect.
    unobserved_cancels: u64,
    unobserved_retries: u64,
    marks: Vec<Observation>,
}

impl JobSpec {
    /// Reads the content from a request.
    pub(super) fn of(queue: Option<&str>, content: &Value, labels: &mut NameTables) -> Self {
        let text = |field: &str| content.get(field).and_then(Value::as_str);
        let number = |field: &str| content.get(field).and_then(Value::as_u64);
        let queue = queue.or_else(|| text("queue"));
        let depends_on = content.get("depends_on").and_then(Value::as_array);
        let is_dependent = depends_on.is_some_and(|jobs| !jobs.is_empty());
        let delayed = match (number("delay_ms").unwrap_or(0), content.get("run_at_ms")) {
            (0, None) => PossibleJobStates::PENDING,
            (0, Some(_)) => PossibleJobStates::PENDING.or(PossibleJobStates::SCHEDULED),
            _ => PossibleJobStates::SCHEDULED,
        };
        Self {
            traits: JobAttributes {
                queue: queue.map(|name| labels.queues.number(name)),
                work_type: labels.work_types.number(text("work_type").unwrap_or("default")),
                priority: number("priority").unwrap_or(50),
                group: text("group").map(|name| labels.groups.number(name)),
                needs: PlacementNeeds {
                    zone: content["needs"]["zone"].as_str().map(|name| labels.zones.number(name)),
                    cores: content["needs"]["cores"].as_u64().unwrap_or(0),
                },
                share: text("share").map(|name| labels.shares.number(name)),
            },
            made: if is_dependent {
                PossibleJobStates::BLOCKED.or(PossibleJobStates::FAILED).or(delayed)
            } else {
                delayed
            },
            is_dependent,
            does_expire: number("expires_in_ms").is_some(),
        }
    }
}

impl JobFacts {
    pub(super) fn new(content: JobSpec, invoke: &Event, latest: u64) -> Self {
        Self {
            content,
            is_settled: false,
            is_mixed: false,
            asked_after: latest,
            asked_t: invoke.t,
            is_made_anew: false,
            is_snoozed: false,
            makers: 1,
            unobserved_cancels: 0,
            unobserved_retries: 0,
            marks: Vec::new(),
        }
    }

    pub(super) fn traits(&self) -> JobAttributes {
        self.content.traits
    }

    /// Adds another request for the job.
    pub(super) fn ask_again(&mut self, content: JobSpec, invoke: &Event) {
        self.makers += 1;
        self.is_mixed |= content != self.content;
        self.is_made_anew |= may_make_anew(invoke.t, self.asked_t);
    }

    /// A call that would have made it was refused.
    pub(super) fn on_refused(&mut self) {
        self.makers -= 1;
    }

    /// An add of it was acknowledged, by a call with that many other effects.
    pub(super) fn on_added(&mut self, content: JobSpec, operation: &Operation, is_alone: bool) {
        (self.content, self.is_settled) = (content, true);
        let completion = &operation.completion;
        if is_alone && !completion.is_duplicate() {
            let to = state_in(&completion.res).unwrap_or(content.made);
            self.mark(completion, ObservationKind::Went { from: PossibleJobStates::ABSENT, to });
        } else {
            self.mark(completion, ObservationKind::Seen(PossibleJobStates::THERE));
        }
    }

    pub(super) fn on_invoke(&mut self, f: OperationKind) {
        match f {
            OperationKind::Cancel => self.unobserved_cancels += 1,
            OperationKind::Retry => self.unobserved_retries += 1,
            _ => {}
        }
    }

    /// Notes a release with a delay, whatever its outcome.
    pub(super) fn on_snooze(&mut self) {
        self.is_snoozed = true;
    }

    /// A call about this job returned: `Ok` or `Fail`.
    pub(super) fn on_response(&mut self, operation: &Operation) {
        let (invoke, completion) = (&operation.invoke, &operation.completion);
        let is_refused = completion.kind == EventKind::Fail;
        if is_refused || !completion.is_duplicate() {
            match invoke.f {
                OperationKind::Cancel => self.unobserved_cancels -= 1,
                OperationKind::Retry => self.unobserved_retries -= 1,
                _ => {}
            }
        }
        if is_refused || completion.is_duplicate() {
            return;
        }
        let asked = |field: &str| invoke.args.get(field).and_then(Value::as_u64).unwrap_or(0);
        let ended = |to| ObservationKind::Went { from: PossibleJobStates::LEASED, to };
        let what = match invoke.f {
            OperationKind::Start | OperationKind::Heartbeat => {
                ObservationKind::Seen(PossibleJobStates::RUNNING)
            }
            OperationKind::Complete if invoke.added_jobs().is_empty() => {
                ended(PossibleJobStates::COMPLETED)
            }
            OperationKind::Complete => ObservationKind::Seen(PossibleJobStates::COMPLETED),
            OperationKind::Fail => {
                ended(match completion.res.get("status").and_then(Value::as_str) {
                    Some("retrying") => PossibleJobStates::SCHEDULED.or(PossibleJobStates::PENDING),
                    Some("failed") => PossibleJobStates::FAILED,
                    _ => after_end(AttemptOutcome::Failed),
                })
            }
            OperationKind::Release if asked("delay_ms") > 0 => ended(PossibleJobStates::SCHEDULED),
            OperationKind::Release => ended(PossibleJobStates::PENDING),
            OperationKind::Cancel => ObservationKind::Went {
                from: PossibleJobStates::UNFINISHED,
                to: PossibleJobStates::CANCELLED,
            },
            OperationKind::Retry if is_dry(invoke) => return,
            OperationKind::Retry => {
                ObservationKind::Went { from: PossibleJobStates::ENDED, to: self.put_back() }
            }
            OperationKind::Get => match state_in(&completion.res) {
                Some(states) => ObservationKind::Seen(states),
                None => return,
            },
            _ => return,
        };
        self.mark(completion, what);
    }

    /// Notes that a repeated claim got the same grant again.
    pub(super) fn on_held(&mut self, completion: &Event) {
        self.mark(completion, ObservationKind::Seen(PossibleJobStates::LEASED));
    }

    fn mark(&mut self, completion: &Event, what: ObservationKind) {
        self.marks.extend(completion.rev.map(|rev| Observation { rev, what }));
    }

    /// The state after a retry. Since log version 8, a job that ended during a delay waits for the rest.
    fn put_back(&self) -> PossibleJobStates {
        let mut states = PossibleJobStates::PENDING;
        if self.content.is_dependent {
            states = states.or(PossibleJobStates::BLOCKED);
        }
        if self.is_snoozed || self.content.made.may_be(PossibleJobStates::SCHEDULED) {
            states = states.or(PossibleJobStates::SCHEDULED);
        }
        states
    }

    /// When it was added, as far as is known.
    pub(super) fn added(&self) -> AddRevisionRange {
        let is_made = |mark: &&Observation| {
            matches!(mark.what, ObservationKind::Went { from: PossibleJobStates::ABSENT, .. })
        };
        let made = self.marks.iter().find(is_made).map(|mark| mark.rev);
        let seen = || self.marks.iter().map(|mark| mark.rev).min();
        AddRevisionRange {
            after: made.map_or(self.asked_after, |rev| rev.saturating_sub(1)),
            by: made.or_else(seen).unwrap_or(u64::MAX),
        }
    }

    /// The result.
    ///
    /// `log` is its final read, `purges` are the revisions at which its queue was purged.
    pub(super) fn life(
        mut self,
        log: Option<&JobView>,
        purges: &PurgeRevisions<'_>,
    ) -> JobTimeline {
        if log.is_none() && self.makers == 0 {
            return JobTimeline::Known(vec![]);
        }
        let Some(log) = log.filter(|log| !log.is_truncated()) else { return JobTimeline::Unclear };
        if self.is_made_anew || self.is_mixed && !self.is_settled {
            return JobTimeline::Unclear;
        }
        self.marks.extend(log.attempts.iter().enumerate().map(|(place, attempt)| Observation {
            rev: attempt.token,
            what: ObservationKind::Granted { unleased: unleased(&log.attempts[..=place]) },
        }));
        self.marks.sort_unstable();
        let is_told = self.marks.iter().any(|mark| {
            matches!(mark.what, ObservationKind::Went { from: PossibleJobStates::ABSENT, .. })
        });
        let unobserved = UnobservedChanges {
            made: if is_told { PossibleJobStates::NONE } else { self.content.made },
            put_back: if self.unobserved_retries > 0 {
                self.put_back()
            } else {
                PossibleJobStates::NONE
            },
            is_called_off: self.unobserved_cancels > 0 || purges.is_unobserved,
            does_expire: self.content.does_expire,
            unleased: PossibleJobStates::NONE,
        };
        let earlier = purges.told.partition_point(|purge| *purge <= self.asked_after);
        let mut marks = with_purges(&self.marks, &purges.told[earlier..], unobserved);
        let last = PossibleJobStates::named(&log.state).unwrap_or(PossibleJobStates::THERE);
        marks.push(Observation { rev: u64::MAX, what: ObservationKind::Seen(last) });
        // A cancel that is missing from the history still appears in the log.
        let called_off = UnobservedChanges { is_called_off: true, ..unobserved };
        match spans(&marks, unobserved).or_else(|| spans(&marks, called_off)) {
            Some(spans) => JobTimeline::Known(spans),
            None => JobTimeline::Impossible,
        }
    }
}

/// The revisions at which a queue was purged.
#[derive(Debug, Clone, Copy)]
pub(super) struct PurgeRevisions<'a> {
    /// The revisions, in order.
    pub(super) told: &'a [u64],
    /// Whether it may have happened at other revisions too.
    pub(super) is_unobserved: bool,
}

/// The timeline of a job, as far as it can be derived.
#[derive(Debug)]
pub(super) enum JobTimeline {
    Known(Vec<StateSpan>),
    /// Too little is known of it.
    Unclear,
    /// Its responses fit no order of their revisions.
    Impossible,
}

/// The marks, and between them the purges that may have found the job unfinished. `purges` are those since it was first asked for.
fn with_purges(
    marks: &[Observation],
    mut purges: &[u64],
    unobserved: UnobservedChanges,
) -> Vec<Observation> {
    let mut all: Vec<Observation> = Vec::with_capacity(marks.len() + 2);
    for next in marks.iter().map(Some).chain([None]) {
        // An observation at the revision of a purge was made after it, because a revision belongs to one change.
        let until = next.map_or(u64::MAX, |next| next.rev);
        let (between, later) = purges.split_at(purges.partition_point(|purge| *purge <= until));
        purges = later;
        // After an add or a retry at an unknown revision, each of them may be the one that finds the job.
        let count = match all.last().map(|mark| mark.what) {
            None if unobserved.made == PossibleJobStates::NONE => 0,
            None => usize::MAX,
            Some(_) if unobserved.put_back != PossibleJobStates::NONE => usize::MAX,
            Some(ObservationKind::Went { to, .. }) if to.is(PossibleJobStates::ENDED) => 0,
            Some(_) => 1,
        };
        all.extend(
            between
                .iter()
                .take(count)
                .map(|rev| Observation { rev: *rev, what: ObservationKind::Purged }),
        );
        all.extend(next);
    }
    all
}

/// Whether a retry is only a dry run.
fn is_dry(invoke: &Event) -> bool {
    invoke.args.get("dry_run").and_then(Value::as_bool).unwrap_or(false)
}

fn state_in(res: &Value) -> Option<PossibleJobStates> {
    let is_archived = res.get("archived").and_then(Value::as_bool).unwrap_or(false);
    PossibleJobStates::named(res.get("state").and_then(Value::as_str).filter(|_| !is_archived)?)
}

/// The possible states after the last of these attempts.
fn unleased(attempts: &[Attempt]) -> PossibleJobStates {
    let end = attempts.last().and_then(|attempt| attempt.end);
    let states = end.map_or(PossibleJobStates::NONE, after_end);
    if may_be_lost_again(attempts) { states.or(PossibleJobStates::SCHEDULED) } else { states }
}

/// The possible states after an attempt with this end.
fn after_end(end: AttemptOutcome) -> PossibleJobStates {
    match end {
        AttemptOutcome::Completed => PossibleJobStates::COMPLETED,
        AttemptOutcome::Failed => PossibleJobStates::SCHEDULED
            .or(PossibleJobStates::PENDING)
            .or(PossibleJobStates::FAILED),
        AttemptOutcome::Released => PossibleJobStates::SCHEDULED.or(PossibleJobStates::PENDING),
        AttemptOutcome::Expired | AttemptOutcome::WorkerDown => {
            PossibleJobStates::PENDING.or(PossibleJobStates::FAILED)
        }
        AttemptOutcome::Cancelled => PossibleJobStates::CANCELLED,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_seen_at_the_revision_of_a_purge_comes_after_it() {
        let added = Observation {
            rev: 2,
            what: ObservationKind::Went {
                from: PossibleJobStates::ABSENT,
                to: PossibleJobStates::PENDING,
            },
        };
        let seen = Observation { rev: 5, what: ObservationKind::Seen(PossibleJobStates::THERE) };
        let all = with_purges(&[added, seen], &[5], UnobservedChanges::NOTHING);
        let order: Vec<bool> =
            all.iter().map(|mark| matches!(mark.what, ObservationKind::Purged)).collect();
        assert_eq!(order, [false, true, false]);
    }
}
