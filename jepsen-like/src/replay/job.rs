//! The facts of the history about one job.

use serde_json::Value;

use super::{
    groups::Added,
    life::{Mark, Span, What, spans},
    names::Names,
    queue::Traits,
    ready::Needs,
    states::{States, Untold},
};
use crate::{
    bounds::may_make_anew,
    final_read::{Attempt, AttemptOutcome, JobView},
    history::{Event, EventKind, Operation, OperationKind},
};

/// The content of a job, as far as the model needs it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Content {
    pub(super) traits: Traits,
    /// Its first state.
    made: States,
    is_dependent: bool,
    does_expire: bool,
}

/// The interned names that jobs are added with.
#[derive(Debug, Default)]
pub(super) struct Labels {
    pub(super) queues: Names,
    pub(super) work_types: Names,
    pub(super) zones: Names,
    pub(super) shares: Names,
    pub(super) workers: Names,
    groups: Names,
}

/// What the history says about one job.
#[derive(Debug)]
pub(super) struct JobNotes {
    content: Content,
    /// Whether this is the final content, and not just the first requested one.
    is_settled: bool,
    /// Whether adds had different contents.
    is_mixed: bool,
    /// The greatest revision that had been answered when it was first asked for, and when that was, ns.
    asked_after: u64,
    asked_t: u64,
    /// Whether the id may have been forgotten and the job created again.
    is_made_anew: bool,
    /// How many calls may have created it.
    makers: u64,
    /// Adds, cancels and retries without a response that says at which revision they took effect.
    untold_cancels: u64,
    untold_retries: u64,
    marks: Vec<Mark>,
}

impl Content {
    /// Reads the content from a request.
    pub(super) fn of(queue: Option<&str>, content: &Value, labels: &mut Labels) -> Self {
        let text = |field: &str| content.get(field).and_then(Value::as_str);
        let number = |field: &str| content.get(field).and_then(Value::as_u64);
        let queue = queue.or_else(|| text("queue"));
        let depends_on = content.get("depends_on").and_then(Value::as_array);
        let is_dependent = depends_on.is_some_and(|jobs| !jobs.is_empty());
        let delayed = match (number("delay_ms").unwrap_or(0), content.get("run_at_ms")) {
            (0, None) => States::PENDING,
            (0, Some(_)) => States::PENDING.or(States::SCHEDULED),
            _ => States::SCHEDULED,
        };
        Self {
            traits: Traits {
                queue: queue.map(|name| labels.queues.number(name)),
                work_type: labels.work_types.number(text("work_type").unwrap_or("default")),
                priority: number("priority").unwrap_or(50),
                group: text("group").map(|name| labels.groups.number(name)),
                needs: Needs {
                    zone: content["needs"]["zone"].as_str().map(|name| labels.zones.number(name)),
                    cores: content["needs"]["cores"].as_u64().unwrap_or(0),
                },
                share: text("share").map(|name| labels.shares.number(name)),
            },
            made: if is_dependent {
                States::BLOCKED.or(States::FAILED).or(delayed)
            } else {
                delayed
            },
            is_dependent,
            does_expire: number("expires_in_ms").is_some(),
        }
    }
}

impl JobNotes {
    pub(super) fn new(content: Content, invoke: &Event, latest: u64) -> Self {
        Self {
            content,
            is_settled: false,
            is_mixed: false,
            asked_after: latest,
            asked_t: invoke.t,
            is_made_anew: false,
            makers: 1,
            untold_cancels: 0,
            untold_retries: 0,
            marks: Vec::new(),
        }
    }

    pub(super) fn traits(&self) -> Traits {
        self.content.traits
    }

    /// Adds another request for the job.
    pub(super) fn ask_again(&mut self, content: Content, invoke: &Event) {
        self.makers += 1;
        self.is_mixed |= content != self.content;
        self.is_made_anew |= may_make_anew(invoke.t, self.asked_t);
    }

    /// A call that would have made it was refused.
    pub(super) fn on_refused(&mut self) {
        self.makers -= 1;
    }

    /// An add of it was acknowledged, by a call with that many other effects.
    pub(super) fn on_added(&mut self, content: Content, operation: &Operation, is_alone: bool) {
        (self.content, self.is_settled) = (content, true);
        let completion = &operation.completion;
        if is_alone && !completion.is_duplicate() {
            let to = state_in(&completion.res).unwrap_or(content.made);
            self.mark(completion, What::Went { from: States::ABSENT, to });
        } else {
            self.mark(completion, What::Seen(States::THERE));
        }
    }

    pub(super) fn on_invoke(&mut self, f: OperationKind) {
        match f {
            OperationKind::Cancel => self.untold_cancels += 1,
            OperationKind::Retry => self.untold_retries += 1,
            _ => {}
        }
    }

    /// A call about this job was answered: `Ok` or `Fail`.
    pub(super) fn on_response(&mut self, operation: &Operation) {
        let (invoke, completion) = (&operation.invoke, &operation.completion);
        let is_refused = completion.kind == EventKind::Fail;
        if is_refused || !completion.is_duplicate() {
            match invoke.f {
                OperationKind::Cancel => self.untold_cancels -= 1,
                OperationKind::Retry => self.untold_retries -= 1,
                _ => {}
            }
        }
        if is_refused || completion.is_duplicate() {
            return;
        }
        let asked = |field: &str| invoke.args.get(field).and_then(Value::as_u64).unwrap_or(0);
        let ended = |to| What::Went { from: States::LEASED, to };
        let what = match invoke.f {
            OperationKind::Start | OperationKind::Heartbeat => What::Seen(States::RUNNING),
            OperationKind::Complete if invoke.added_jobs().is_empty() => ended(States::COMPLETED),
            OperationKind::Complete => What::Seen(States::COMPLETED),
            OperationKind::Fail => {
                ended(match completion.res.get("status").and_then(Value::as_str) {
                    Some("retrying") => States::SCHEDULED.or(States::PENDING),
                    Some("failed") => States::FAILED,
                    _ => after_end(AttemptOutcome::Failed),
                })
            }
            OperationKind::Release if asked("delay_ms") > 0 => ended(States::SCHEDULED),
            OperationKind::Release => ended(States::PENDING),
            OperationKind::Cancel => What::Went { from: States::UNFINISHED, to: States::CANCELLED },
            OperationKind::Retry if is_dry(invoke) => return,
            OperationKind::Retry => What::Went { from: States::ENDED, to: self.put_back() },
            OperationKind::Get => match state_in(&completion.res) {
                Some(states) => What::Seen(states),
                None => return,
            },
            _ => return,
        };
        self.mark(completion, what);
    }

    /// Notes that a repeated claim got the same grant again.
    pub(super) fn on_held(&mut self, completion: &Event) {
        self.mark(completion, What::Seen(States::LEASED));
    }

    fn mark(&mut self, completion: &Event, what: What) {
        self.marks.extend(completion.rev.map(|rev| Mark { rev, what }));
    }

    /// The state after a retry.
    fn put_back(&self) -> States {
        if self.content.is_dependent {
            States::PENDING.or(States::BLOCKED)
        } else {
            States::PENDING
        }
    }

    /// When it was added, as far as is known.
    pub(super) fn added(&self) -> Added {
        let is_made = |mark: &&Mark| matches!(mark.what, What::Went { from: States::ABSENT, .. });
        let made = self.marks.iter().find(is_made).map(|mark| mark.rev);
        let seen = || self.marks.iter().map(|mark| mark.rev).min();
        Added {
            after: made.map_or(self.asked_after, |rev| rev.saturating_sub(1)),
            by: made.or_else(seen).unwrap_or(u64::MAX),
        }
    }

    /// The result.
    ///
    /// `log` is its final read, `purges` are the revisions at which its queue was purged.
    pub(super) fn life(mut self, log: Option<&JobView>, purges: &Purges<'_>) -> Life {
        if log.is_none() && self.makers == 0 {
            return Life::Known(vec![]);
        }
        let Some(log) = log.filter(|log| !log.is_truncated()) else { return Life::Unclear };
        if self.is_made_anew || self.is_mixed && !self.is_settled {
            return Life::Unclear;
        }
        self.marks.extend(log.attempts.iter().map(|attempt| Mark {
            rev: attempt.token,
            what: What::Granted { unleased: unleased(attempt) },
        }));
        self.marks.sort_unstable();
        let is_told = self
            .marks
            .iter()
            .any(|mark| matches!(mark.what, What::Went { from: States::ABSENT, .. }));
        let untold = Untold {
            made: if is_told { States::NONE } else { self.content.made },
            put_back: if self.untold_retries > 0 { self.put_back() } else { States::NONE },
            is_called_off: self.untold_cancels > 0 || purges.is_untold,
            does_expire: self.content.does_expire,
            unleased: States::NONE,
        };
        let earlier = purges.told.partition_point(|purge| *purge <= self.asked_after);
        let mut marks = with_purges(&self.marks, &purges.told[earlier..], untold);
        let last = States::named(&log.state).unwrap_or(States::THERE);
        marks.push(Mark { rev: u64::MAX, what: What::Seen(last) });
        // A cancel that is missing from the history still appears in the log.
        let called_off = Untold { is_called_off: true, ..untold };
        match spans(&marks, untold).or_else(|| spans(&marks, called_off)) {
            Some(spans) => Life::Known(spans),
            None => Life::Impossible,
        }
    }
}

/// The revisions at which a queue was purged.
#[derive(Debug, Clone, Copy)]
pub(super) struct Purges<'a> {
    /// The revisions, in order.
    pub(super) told: &'a [u64],
    /// Whether it may have happened at other revisions too.
    pub(super) is_untold: bool,
}

/// The timeline of a job, as far as it can be derived.
#[derive(Debug)]
pub(super) enum Life {
    Known(Vec<Span>),
    /// Too little is known of it.
    Unclear,
    /// Its responses fit no order of their revisions.
    Impossible,
}

/// The marks, and between them the purges that may have found the job unfinished. `purges` are those since it was first asked for.
fn with_purges(marks: &[Mark], mut purges: &[u64], untold: Untold) -> Vec<Mark> {
    let mut all: Vec<Mark> = Vec::with_capacity(marks.len() + 2);
    for next in marks.iter().map(Some).chain([None]) {
        // An observation at the revision of a purge was made after it, because a revision belongs to one change.
        let until = next.map_or(u64::MAX, |next| next.rev);
        let (between, later) = purges.split_at(purges.partition_point(|purge| *purge <= until));
        purges = later;
        // After an add or a retry at an unknown revision, each of them may be the one that finds the job.
        let count = match all.last().map(|mark| mark.what) {
            None if untold.made == States::NONE => 0,
            None => usize::MAX,
            Some(_) if untold.put_back != States::NONE => usize::MAX,
            Some(What::Went { to, .. }) if to.is(States::ENDED) => 0,
            Some(_) => 1,
        };
        all.extend(between.iter().take(count).map(|rev| Mark { rev: *rev, what: What::Purged }));
        all.extend(next);
    }
    all
}

/// Whether a retry is only a dry run.
fn is_dry(invoke: &Event) -> bool {
    invoke.args.get("dry_run").and_then(Value::as_bool).unwrap_or(false)
}

fn state_in(res: &Value) -> Option<States> {
    let is_archived = res.get("archived").and_then(Value::as_bool).unwrap_or(false);
    States::named(res.get("state").and_then(Value::as_str).filter(|_| !is_archived)?)
}

fn unleased(attempt: &Attempt) -> States {
    attempt.end.map_or(States::NONE, after_end)
}

/// The possible states after an attempt with this end.
fn after_end(end: AttemptOutcome) -> States {
    match end {
        AttemptOutcome::Completed => States::COMPLETED,
        AttemptOutcome::Failed => States::SCHEDULED.or(States::PENDING).or(States::FAILED),
        AttemptOutcome::Released => States::SCHEDULED.or(States::PENDING),
        AttemptOutcome::Expired | AttemptOutcome::WorkerDown => States::PENDING.or(States::FAILED),
        AttemptOutcome::Cancelled => States::CANCELLED,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_seen_at_the_revision_of_a_purge_comes_after_it() {
        let added = Mark { rev: 2, what: What::Went { from: States::ABSENT, to: States::PENDING } };
        let seen = Mark { rev: 5, what: What::Seen(States::THERE) };
        let all = with_purges(&[added, seen], &[5], Untold::NOTHING);
        let order: Vec<bool> = all.iter().map(|mark| matches!(mark.what, What::Purged)).collect();
        assert_eq!(order, [false, true, false]);
    }
}
