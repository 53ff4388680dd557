//! Changes to a job's attributes (queue, priority, delay, tags, payload) while no worker holds the job.

use std::{collections::BTreeMap, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{
    BulkAction, CallEffect, CommandReply, Delay, JobChange, JobId, JobMarks, JobNumber, JobState,
    NEEDS_A_QUEUE_MAX, PRIORITY_MAX, QueueName, Rejection, SavedRefusal, State, TAGS_MAX, Version,
    WallMs,
    jobs::dead_letter_moves::{MOVED_BY, can_move_back},
    model::{
        attributes::SharedAttributes,
        job::{Job, Phase},
    },
    state::FoundJobOrTombstone,
};

/// The number of changes that a job remembers. The oldest is forgotten first.
const EDITS_KEPT: usize = 8;

/// A past change of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Edit {
    /// The time of the change.
    pub at: WallMs,
    /// The name that the caller gave for the job's history.
    pub by: Option<Arc<str>>,
    /// The changed attributes.
    pub fields: Vec<EditedField>,
}

/// A changed attribute, with its old value if that is short.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EditedField {
    /// The queue; the job was in this one before.
    Queue(QueueName),
    /// The priority; the job had this one before.
    Priority(u8),
    /// The delay.
    Delay,
    /// The tags.
    Tags,
    /// The payload.
    Payload,
}

impl State {
    /// Changes a job that no worker holds. If the job moves, earlier purges of the new queue don't cover it, as after
    /// a retry.
    pub(crate) fn change_job(
        &mut self,
        id: &JobId,
        change: &JobChange,
        by: Option<&Arc<str>>,
    ) -> Result<CommandReply, Rejection> {
        let Some(FoundJobOrTombstone::Job(job)) = self.find(id) else {
            return Err(Rejection::JobNotFound { job: id.clone() });
        };
        self.check_change(&job, change)?;
        let number = job.number;
        drop(job);
        self.edit_job(number, change, by);
        Ok(CommandReply::JobChanged(CallEffect::First))
    }

    /// Makes a change that has passed its checks, and notes it in the job's history.
    pub(crate) fn edit_job(
        &mut self,
        number: JobNumber,
        change: &JobChange,
        by: Option<&Arc<str>>,
    ) {
        let has_marks = self.version >= Version::SEVENTH;
        // A purged job has ended. After it's cleared, it can be changed like any job that has ended.
        self.clear(number);
        // With this name, a user's move would look like that of a dead letter.
        let by = by.filter(|by| !has_marks || &***by != MOVED_BY);
        let Some(edit) = self.edit_of(number, change, by) else { return };
        let job = self.job_by_number(number);
        let moves = matches!(edit.fields[0], EditedField::Queue(_));
        let mut marks = job.marks().clone();
        marks.dead_letter_of = job.dead_letter_of().filter(|_| has_marks).cloned();
        marks.is_moved_out |= moves && marks.dead_letter_of.is_some();
        let restarts = marks.is_moved_out && !job.state().is_terminal();
        let ends_backoff = restarts && change.delay.is_none() && job.state() == JobState::Scheduled;
        let version = self.version;
        self.apply_change(
            number,
            change,
            if restarts { JobMarks::default() } else { marks },
            |job| {
                job.add_edit(edit);
                if restarts {
                    job.reset_attempts(version);
                }
            },
        );
        if ends_backoff {
            self.transition(number, |job| job.phase = Phase::Pending);
        }
        if moves || change.delay.is_some() {
            self.restart_age(number);
        }
        if restarts {
            self.reopen_sets(number);
        }
    }

    /// The entry for a job's history. `None` if the change changes nothing.
    pub(crate) fn edit_of(
        &self,
        number: JobNumber,
        change: &JobChange,
        by: Option<&Arc<str>>,
    ) -> Option<Edit> {
        let fields = changed_attributes(&self.job_by_number(number), change);
        (!fields.is_empty()).then(|| Edit { at: self.wall, by: by.cloned(), fields })
    }

    fn check_change(&self, job: &Job, change: &JobChange) -> Result<(), Rejection> {
        let (state, id) = (job.state(), &job.id);
        let is_held = job.lease().is_some();
        let has_no_delay = state.is_terminal() || job.phase.is_put_back();
        if is_held || change.delay.is_some() && has_no_delay {
            return Err(Rejection::WrongState { job: id.clone(), state });
        }
        if change.delay.is_some() && job.current_wait().is_some() {
            return Err(job.refusal(SavedRefusal::IsWaiting));
        }
        let invalid = |field: &str, reason: String| {
            Err(Rejection::Invalid { index: 0, field: field.into(), reason: reason.into() })
        };
        if change.priority.is_some_and(|priority| priority > PRIORITY_MAX) {
            return invalid("priority", format!("must be 0 to {PRIORITY_MAX}"));
        }
        if !change.tags.is_empty() && tags_after(job, change).len() > TAGS_MAX {
            return invalid("tags", format!("must be at most {TAGS_MAX}"));
        }
        let size = change.payload.as_ref().map_or(job.size(), |payload| payload.bytes.len() as u64);
        let moves_to = change.queue.as_ref().filter(|queue| **queue != job.attributes.queue);
        if let Some(queue) = moves_to {
            self.check_deadlock(job.number, queue, "queue")?;
            self.check_child_move(job.number, queue)?;
        }
        if state.is_terminal() {
            return Ok(());
        }
        match moves_to {
            Some(queue) => {
                self.headroom(queue).take(size)?;
                self.check_needs(job, queue)
            }
            None if size > job.size() => {
                let mut headroom = self.headroom(&job.attributes.queue);
                headroom.check_size(0, size)?;
                headroom.take_all(0, size - job.size())
            }
            None => Ok(()),
        }
    }

    /// Checks that a queue takes the job's `needs` although its jobs already have many different ones.
    pub(crate) fn check_needs(&self, job: &Job, queue: &QueueName) -> Result<(), Rejection> {
        let distinct_needs = &self.indexes.distinct_needs;
        let is_new = job.needs().is_some_and(|needs| !distinct_needs.has(queue, needs));
        if is_new && distinct_needs.get(queue) >= NEEDS_A_QUEUE_MAX {
            let reason =
                format!("the jobs of queue {queue} may have {NEEDS_A_QUEUE_MAX} different `needs`");
            return Err(Rejection::Full { reason: reason.into(), retry_after_ms: 1000 });
        }
        Ok(())
    }

    /// Gives a job a change and these marks. `more` may edit its history, its expiry and, if the job moves, its group and attempts.
    pub(crate) fn apply_change(
        &mut self,
        number: JobNumber,
        change: &JobChange,
        marks: JobMarks,
        more: impl FnOnce(&mut Job),
    ) {
        let job = self.job_by_number(number);
        let before = job.attributes.queue.clone();
        let queue = change.queue.clone().unwrap_or_else(|| before.clone());
        let content_type = change.payload.as_ref().map(|payload| &payload.content_type);
        let attributes = SharedAttributes {
            queue: queue.clone(),
            work_type: job.attributes.work_type.clone(),
            content_type: content_type.unwrap_or(&job.attributes.content_type).clone(),
            priority: change.priority.unwrap_or(job.attributes.priority),
            lease_ms: job.attributes.lease_ms,
            max_attempts: job.attributes.max_attempts,
            backoff: job.attributes.backoff,
            is_local: job.attributes.is_local,
            marks: marks.into_stored(),
        };
        let tags = (!change.tags.is_empty()).then(|| tags_after(&job, change));
        // Version 6 keeps the later deadline. Later versions restart the age after the change.
        let too_old_at = (queue != before && !job.state().is_terminal())
            .then(|| self.too_old_at(self.queues.get(&queue), Delay::None))
            .flatten();
        let former = Arc::clone(&job.attributes);
        let attributes = self.attributes.share(attributes);
        self.attributes.release(&former);
        if queue != before {
            self.ensure_queue(&queue);
            self.exempt(number, &queue);
        }
        let payload = change.payload.as_ref().map(|payload| payload.bytes.clone());
        let payload = payload.map(|payload| self.store_payload(payload));
        self.edit_attributes(number, |job| {
            job.attributes = attributes;
            if let Some(payload) = payload {
                job.payload = payload;
            }
            if let Some(tags) = tags {
                job.set_tags(&tags);
            }
            job.expire_at(too_old_at.max(job.expires_at()));
            if change.delay.is_some() {
                job.edit_holds(|holds| holds.not_before = None);
            }
            more(job);
        });
        // A dead letter is deleted if its queue no longer exists.
        let exists = self.existing_queue(&queue).is_ok();
        self.indexes.timers.dead_letters.record_queue(&queue, exists);
        if queue != before {
            self.drop_if_gone(&before);
            self.follow_child_move(number, &queue);
        }
        self.rev.0 += 1;
        let job = self.job_by_number(number);
        if change.delay.is_none() && !job.state().is_terminal() {
            self.effects.changes.extend(self.indexes.change_of(&job));
        }
        self.restart_delay(number, change);
    }

    /// Restarts the job's delay from now, if the change includes a delay.
    fn restart_delay(&mut self, number: JobNumber, change: &JobChange) {
        let Some(delay) = change.delay else { return };
        if self.job_by_number(number).has_step_to_retry() {
            self.end_step_backoffs(number);
        }
        let phase = self.phase_after(delay);
        if let Phase::Blocked(_) = self.job_by_number(number).phase {
            let wake = match phase {
                Phase::Scheduled(wake) => Some(wake),
                _ => None,
            };
            self.edit_deadline(number, |job| job.phase = Phase::Blocked(wake));
        } else {
            self.transition(number, |job| job.phase = phase);
        }
    }
}

fn tags_after(job: &Job, change: &JobChange) -> BTreeMap<String, String> {
    let mut tags = job.tags_as_map();
    for (name, value) in &change.tags {
        match value {
            Some(value) => _ = tags.insert(name.clone(), value.clone()),
            None => _ = tags.remove(name),
        }
    }
    tags
}

/// Lists the attributes that a change modifies. A delay is always included, because it starts again from now.
fn changed_attributes(job: &Job, change: &JobChange) -> Vec<EditedField> {
    let queue = change.queue.as_ref().filter(|queue| **queue != job.attributes.queue);
    let priority = change.priority.filter(|priority| *priority != job.attributes.priority);
    let old_value = |name| job.tags().and_then(|tags| tags.get(name));
    let has_other_tags =
        change.tags.iter().any(|(name, value)| old_value(name) != value.as_deref());
    let payload = change.payload.as_ref();
    let has_other_payload = payload.is_some_and(|payload| {
        !job.payload.is_same(&payload.bytes) || payload.content_type != job.attributes.content_type
    });
    let what = [
        queue.map(|_| EditedField::Queue(job.attributes.queue.clone())),
        priority.map(|_| EditedField::Priority(job.attributes.priority)),
        change.delay.map(|_| EditedField::Delay),
        has_other_tags.then_some(EditedField::Tags),
        has_other_payload.then_some(EditedField::Payload),
    ];
    what.into_iter().flatten().collect()
}

impl Job {
    pub(crate) fn edits(&self) -> &[Edit] {
        self.optional_fields.as_ref().map_or(&[], |extras| &extras.edits)
    }

    /// Adds a change to the job's history.
    pub(crate) fn add_edit(&mut self, edit: Edit) {
        let edits = &mut self.optional_fields.get_or_insert_default().edits;
        if edits.len() >= EDITS_KEPT {
            edits.remove(0);
        }
        // `push` would reserve memory for four.
        edits.reserve_exact(1);
        edits.push(edit);
    }

    /// Restores the job's history from a snapshot.
    pub(crate) fn remember_edits(&mut self, edits: Vec<Edit>) {
        self.optional_fields.get_or_insert_default().edits = edits.into();
    }
}

/// Whether an action can apply to a job in this state.
pub(crate) fn can_apply(action: &BulkAction, state: JobState, version: Version) -> bool {
    match action {
        BulkAction::Retry => state.is_terminal(),
        BulkAction::RetryIgnoringDependencies => {
            state.is_terminal() || state == JobState::Blocked && version >= Version::EIGHTH
        }
        BulkAction::MoveBack => can_move_back(state),
        BulkAction::Cancel => !state.is_terminal(),
        BulkAction::Discard if version >= Version::TENTH => state.is_terminal(),
        BulkAction::Discard => state == JobState::Failed,
        BulkAction::Change(_) => !matches!(state, JobState::Claimed | JobState::Running),
    }
}
