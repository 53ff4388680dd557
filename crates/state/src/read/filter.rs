//! Filters for jobs: for lists, and for actions on many jobs.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use crate::{
    AttemptEnd, JobId, JobNumber, JobState, JobView, PayloadBytes, QueueName, QueueRestriction,
    Rev, ShareName, State, StepName, StoredPayload, WallMs, WorkType, WorkerId,
    index::by_number::{JobRef, StoredJob},
    index::{bit_set::SparseBitSet, counts::StateCounts},
    model::job::Job,
    read::{
        errors::{self, without_dependency},
        search::{contains, payload_contains},
    },
    state::FoundJobOrTombstone,
};

/// A filter. A job must match all fields that are set.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter {
    /// The order in which a search goes through the jobs.
    pub order: Order,
    /// The allowed ids; if empty, all ids.
    pub ids: Vec<JobId>,
    /// The queue.
    pub queue: Option<QueueName>,
    /// The queues that the caller may see, if it has only some.
    pub restriction: Option<QueueRestriction>,
    /// The allowed states; if empty, all states.
    pub states: Vec<JobState>,
    /// The type of work.
    pub work_type: Option<WorkType>,
    /// The share.
    pub share: Option<ShareName>,
    /// Whether the job's queue or share is paused.
    pub is_paused: Option<bool>,
    /// Whether the job awaits a retry, or that of a step. Set it with [`Filter::retrying`].
    pub is_retrying: Option<bool>,
    /// The name of the receive in which the job waits for a message, or [`Filter::ANY_RECEIVE`]. Set it with
    /// [`Filter::waiting_for`].
    pub waiting_for: Option<StepName>,
    /// Whether the job is a workflow that has left its path.
    pub is_stopped: Option<bool>,
    /// Whether the job must be a moved dead letter.
    pub only_dead_letters: bool,
    /// Whether a blocked job must be one that a retry has left blocked. Only those can stop waiting for their dependencies.
    pub only_retried_if_blocked: bool,
    /// Tags with their values. The job must have all of them.
    pub tags: Vec<(String, String)>,
    /// The worker that holds the job or held it last.
    pub worker: Option<WorkerId>,
    /// Text that the job's error contains, ignoring case.
    pub error: Option<String>,
    /// The group of the job's error ([`crate::ErrorGroup::id`]).
    pub error_group: Option<u64>,
    /// Text that the payload contains, ignoring case.
    pub text: Option<String>,
    /// Whether the stored payloads contain the text, by their revisions. The caller searches them ([`State::to_search`]), because
    /// the state doesn't have them.
    pub searched: BTreeMap<Rev, bool>,
    /// The job was added before this time.
    pub added_before: Option<WallMs>,
    /// The job was added at this time or later.
    pub added_since: Option<WallMs>,
    /// The job ended at this time or later.
    pub ended_since: Option<WallMs>,
    /// The job ended before this time.
    pub ended_before: Option<WallMs>,
    /// Neither the job's state nor its attributes have changed after this time.
    pub unchanged_since: Option<WallMs>,
}

/// The order of a search, by the time at which the jobs were added.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    /// The search begins with the first job that was added.
    #[default]
    OldestFirst,
    /// The search begins with the last job that was added.
    NewestFirst,
}

/// The states in which a job can await a retry.
const RETRYING_STATES: [JobState; 2] = [JobState::Scheduled, JobState::Pending];
/// The most jobs from an index that one search step sorts. With more, a search checks all jobs instead.
const INDEXED_MAX: usize = 5 * SCAN_MAX;
/// The number of jobs that one search step checks. The limit keeps a filter with few matches from blocking the queue.
const SCAN_MAX: usize = 10_000;
/// The size of the payloads and errors that one search step reads, bytes.
const SCAN_BYTES_MAX: usize = 4 << 20;

impl State {
    /// Runs one search step: calls `on_found` for each matching job after the job `after`, at most `limit` times.
    /// Returns the position from which to continue; `None`: the search is complete.
    pub(crate) fn look_through(
        &self,
        filter: &Filter,
        after: Option<JobNumber>,
        limit: usize,
        mut on_found: impl FnMut(&Arc<Job>),
    ) -> Option<JobNumber> {
        let (mut found, mut bytes, mut next) = (0, 0, None);
        for (looked_at, stored) in self.candidates(filter, after).enumerate() {
            if found >= limit || looked_at >= SCAN_MAX || bytes > SCAN_BYTES_MAX {
                return next;
            }
            if !filter.may_match(stored) {
                next = Some(stored.number());
                continue;
            }

            let job = &*stored.unpack();
            if filter.error.is_some() || filter.error_group.is_some() {
                bytes += errors::failure_of(job).map_or(0, |error| error.len());
            }
            if filter.matches_attributes(job, self) {
                let has_text = match (&filter.text, &job.payload) {
                    (None, _) => true,
                    (Some(text), PayloadBytes::Here(payload)) => {
                        bytes += search_cost(payload.len(), text, payload.contains(&b'\\'));
                        payload_contains(payload, text)
                    }
                    (Some(_), PayloadBytes::Stored(stored)) => {
                        match (filter.searched.get(&stored.rev), next.or(after)) {
                            (Some(has_text), _) => *has_text,
                            // The caller must search this payload first.
                            (None, Some(before)) => return Some(before),
                            // The very first job has just changed.
                            (None, None) => false,
                        }
                    }
                };
                if has_text {
                    found += 1;
                    on_found(job);
                }
            }
            next = Some(job.number);
        }
        None
    }

    /// Returns the stored payloads that the caller must search for the filter's text before the next search step after the job
    /// `after`. Empty if the filter has no text.
    pub fn to_search(&self, filter: &Filter, after: Option<JobNumber>) -> Vec<StoredPayload> {
        let Some(text) = filter.text.as_ref().filter(|_| self.stored_bytes() > 0) else {
            return Vec::new();
        };
        let (mut found, mut bytes) = (Vec::new(), 0);
        for job in self.candidates(filter, after).take(SCAN_MAX) {
            if bytes > SCAN_BYTES_MAX {
                break;
            }
            if let Some(stored) = job.stored_payload()
                && filter.may_match(job)
                && filter.matches_attributes(&job.unpack(), self)
            {
                bytes += search_cost(stored.len as usize, text, false);
                found.push(stored);
            }
        }
        found
    }

    /// Counts the matching jobs of one search step in `counts`, by state. Returns the position from which to continue.
    pub fn count(
        &self,
        filter: &Filter,
        after: Option<JobNumber>,
        counts: &mut BTreeMap<JobState, u64>,
    ) -> Option<JobNumber> {
        if after.is_none()
            && let Some(known) = self.known_counts(filter)
        {
            let is_wanted =
                |state: &JobState| filter.states.is_empty() || filter.states.contains(state);
            counts.extend(known.nonzero().into_iter().filter(|(state, _)| is_wanted(state)));
            return None;
        }
        self.look_through(filter, after, usize::MAX, |job| {
            *counts.entry(self.state_now(job)).or_default() += 1;
        })
    }

    /// Whether a job waits after a failed or lost attempt, or has a step to retry. A retry by an operator and a move to a
    /// dead-letter queue reset the attempts, so they don't count.
    fn is_retrying(&self, job: &Job) -> bool {
        let end = job.attempts.last().and_then(|attempt| attempt.ended.as_ref());
        let has_failed =
            job.attempts_used > 0 && end.is_some_and(|outcome| outcome.end != AttemptEnd::Released);
        RETRYING_STATES.contains(&self.state_now(job))
            && (has_failed || job.workflow().failures().any(|error| error.retry_at.is_some()))
    }

    fn is_stopped(&self, job: &Job) -> bool {
        self.stops.contains_key(&job.number) && !self.state_now(job).is_terminal()
    }

    /// The counts of the jobs that match all of the filter except its states; `None` if they require a search.
    fn known_counts(&self, filter: &Filter) -> Option<StateCounts> {
        let (queue, states) = (filter.queue.clone(), filter.states.clone());
        let restriction = filter
            .restriction
            .clone()
            .filter(|restriction| queue.as_ref().is_some_and(|own| restriction.has(own)));
        let is_paused = filter.is_paused;
        if *filter != (Filter { queue, restriction, states, is_paused, ..Filter::default() }) {
            return None;
        }
        let counts = &self.indexes.counts;
        let Some(name) = &filter.queue else {
            return filter.is_paused.is_none().then_some(counts.by_state);
        };
        let Some(of_queue) = counts.queues.get(name) else { return Some(StateCounts::default()) };
        let Some(wants_paused) = filter.is_paused else { return Some(of_queue.by_state) };
        let is_paused = self.queues.get(name)?.is_paused();
        if !is_paused && self.may_have_paused_share(name, SCAN_MAX) {
            return None;
        }
        Some(if is_paused == wants_paused { of_queue.by_state } else { StateCounts::default() })
    }

    /// The jobs that a search must check after the job `after`, in the filter's order.
    fn candidates(
        &self,
        filter: &Filter,
        after: Option<JobNumber>,
    ) -> Box<dyn Iterator<Item = StoredJob<'_>> + '_> {
        let bound = after.map_or(Bound::Unbounded, Bound::Excluded);
        let Some(mut numbers) = self.indexed(filter) else {
            return match filter.order {
                Order::OldestFirst => Box::new(self.jobs.after(bound)),
                Order::NewestFirst => Box::new(self.jobs.before(bound)),
            };
        };
        numbers.retain(|number| match filter.order {
            Order::OldestFirst => after.is_none_or(|after| *number > after),
            Order::NewestFirst => after.is_none_or(|after| *number < after),
        });
        numbers.sort_unstable();
        numbers.dedup();
        if filter.order == Order::NewestFirst {
            numbers.reverse();
        }
        Box::new(numbers.into_iter().filter_map(|number| self.jobs.stored(number)))
    }

    /// The jobs that may match by the filter's ids, or by its queue and states; unsorted. `None` if those are many.
    fn indexed(&self, filter: &Filter) -> Option<Vec<JobNumber>> {
        if !filter.ids.is_empty() {
            let number = |id| match self.find(id)? {
                FoundJobOrTombstone::Job(job) => Some(job.number),
                FoundJobOrTombstone::Tombstone(..) => None,
            };
            return Some(filter.ids.iter().filter_map(number).collect());
        }
        if filter.is_stopped == Some(true) && self.stops.len() <= INDEXED_MAX {
            return Some(self.stops.keys().copied().collect());
        }
        let is_leased = |state: &JobState| matches!(state, JobState::Claimed | JobState::Running);
        let held = || self.indexes.jobs_by_holder.values();
        let is_enough = !filter.states.is_empty()
            && filter.states.iter().all(is_leased)
            && held().map(BTreeSet::len).sum::<usize>() <= INDEXED_MAX;
        if is_enough {
            return Some(held().flatten().map(|(_, number)| *number).collect());
        }
        let queues = &self.indexes.counts.queues;
        let sets: Vec<&SparseBitSet> = match &filter.queue {
            Some(name) => queues
                .get(name)
                .into_iter()
                .flat_map(|queue| queue.sets_with(&filter.states))
                .collect(),
            None if filter.states.is_empty() => return None,
            None => queues.values().flat_map(|queue| queue.sets_with(&filter.states)).collect(),
        };
        let is_few = sets.iter().map(|set| set.len()).sum::<usize>() <= INDEXED_MAX;
        is_few.then(|| sets.into_iter().flat_map(SparseBitSet::iter).map(JobNumber).collect())
    }
}

impl Filter {
    /// The name that stands for every receive.
    pub const ANY_RECEIVE: &str = "*";

    /// Sets `waiting_for`, and narrows the states like [`Filter::retrying`].
    #[must_use]
    pub fn waiting_for(mut self, name: Option<StepName>) -> Self {
        if name.is_some() && (self.states.is_empty() || self.states.contains(&JobState::Scheduled))
        {
            self.states = vec![JobState::Scheduled];
        }
        Self { waiting_for: name, ..self }
    }

    /// Sets `is_retrying`, and narrows the states to match: a search uses their index, and a bulk action checks them again.
    #[must_use]
    pub fn retrying(mut self, is_retrying: Option<bool>) -> Self {
        let mut states = RETRYING_STATES.to_vec();
        states.retain(|state| self.states.is_empty() || self.states.contains(state));
        if is_retrying == Some(true) && !states.is_empty() {
            self.states = states;
        }
        Self { is_retrying, ..self }
    }

    /// Whether a payload contains the filter's text.
    pub fn is_in(&self, payload: &[u8]) -> bool {
        self.text.as_ref().is_none_or(|text| payload_contains(payload, text))
    }

    fn has_queue(&self, queue: &QueueName) -> bool {
        self.queue.as_ref().is_none_or(|expected| expected == queue)
            && self.restriction.as_ref().is_none_or(|restriction| restriction.has(queue))
    }

    /// Whether the filter can match any job that has left the state. Those are finished, and count as not paused.
    pub fn may_match_archived(&self) -> bool {
        (self.states.is_empty() || self.states.iter().any(|state| state.is_terminal()))
            && self.is_paused != Some(true)
            && self.is_retrying != Some(true)
            && self.is_stopped != Some(true)
            && self.waiting_for.is_none()
    }

    /// Whether a job that has left the state matches.
    pub fn matches_archived(&self, job: &JobView) -> bool {
        let has_tag = |(name, value): &(String, String)| job.tags.get(name) == Some(value);
        let last_worker = job.attempts.last().map(|attempt| attempt.worker.as_str());
        let ended_at = job.finished_at.unwrap_or(job.added_at);
        let has_error =
            |text: &String| job.failure().is_some_and(|error| self.is_in_error(text, error));

        self.may_match_archived()
            && self.has_queue(&job.queue)
            && (self.ids.is_empty() || self.ids.contains(&job.id))
            && (self.states.is_empty() || self.states.contains(&job.state))
            && self.work_type.as_ref().is_none_or(|work_type| *work_type == job.work_type)
            && (self.share.is_none() || self.share == job.conditions.share)
            && (!self.only_dead_letters || job.dead_letter_of.is_some())
            && self.tags.iter().all(has_tag)
            && self.worker.as_ref().is_none_or(|worker| last_worker == Some(worker.as_str()))
            && self.added_before.is_none_or(|before| job.added_at < before)
            && self.added_since.is_none_or(|since| job.added_at >= since)
            && self.ended_before.is_none_or(|before| ended_at < before)
            && self.ended_since.is_none_or(|since| ended_at >= since)
            && self.unchanged_since.is_none_or(|since| ended_at <= since)
            && self.error.as_ref().is_none_or(has_error)
            && self.error_group.is_none_or(|group| job.error_group() == Some(group))
            && job.payload.bytes.inline_bytes().is_some_and(|payload| self.is_in(payload))
    }

    /// `false` if a packed job can't match. Most searches are for other jobs, and needn't unpack these.
    fn may_match(&self, job: StoredJob<'_>) -> bool {
        let StoredJob::Packed(_, job) = job else { return true };
        let attributes = &job.attributes;
        let has_tag = |(name, value): &(String, String)| job.tag(name) == Some(value);

        self.has_queue(&attributes.queue)
            && (self.states.is_empty() || self.states.contains(&JobState::Completed))
            && self.work_type.as_ref().is_none_or(|work_type| *work_type == attributes.work_type)
            && self.added_before.is_none_or(|before| job.added_at() < before)
            && self.added_since.is_none_or(|since| job.added_at() >= since)
            && self.share.is_none()
            && self.error.is_none()
            && self.error_group.is_none()
            && self.waiting_for.is_none()
            && self.is_retrying != Some(true)
            && self.is_stopped != Some(true)
            && self.tags.iter().all(has_tag)
    }

    /// Whether a job matches all of the filter except the ids and the text.
    fn matches_attributes(&self, job: &Arc<Job>, state: &State) -> bool {
        let has_tag = |tag: &(String, String)| {
            job.tags().and_then(|tags| tags.get(&tag.0)).is_some_and(|value| value == tag.1)
        };
        self.has_queue(&job.attributes.queue)
            && (self.states.is_empty() || self.states.contains(&state.state_now(job)))
            && self.share.as_ref().is_none_or(|share| job.share() == Some(share))
            && self.is_paused.is_none_or(|is_paused| state.is_paused(job) == is_paused)
            && self.is_retrying.is_none_or(|is_retrying| state.is_retrying(job) == is_retrying)
            && self.is_stopped.is_none_or(|is_stopped| state.is_stopped(job) == is_stopped)
            && (!self.only_retried_if_blocked
                || job.phase.is_put_back()
                || state.state_now(job) != JobState::Blocked)
            && self.matches_wait(job, state)
            && (!self.only_dead_letters || job.dead_letter_of().is_some())
            && self
                .work_type
                .as_ref()
                .is_none_or(|work_type| *work_type == job.attributes.work_type)
            && self.tags.iter().all(has_tag)
            && self.matches_times(job, state)
            && self.worker.as_ref().is_none_or(|worker| {
                job.attempts
                    .last()
                    .is_some_and(|attempt| attempt.worker.as_str() == worker.as_str())
            })
            && self.matches_error(job, state)
    }

    fn matches_wait(&self, job: &Job, state: &State) -> bool {
        let Some(name) = &self.waiting_for else { return true };
        let Some((wait, saved)) = job.current_wait().zip(job.saved()) else { return false };
        let is_named = name.as_str() == Self::ANY_RECEIVE || *name == wait.name;
        let is_receive = saved.workflow().receive(&wait.name).is_some();
        is_named && is_receive && state.state_now(job) == JobState::Scheduled
    }

    fn matches_times(&self, job: &Arc<Job>, state: &State) -> bool {
        let ended_at = || job.ended_at();
        self.added_before.is_none_or(|before| job.added_at < before)
            && self.added_since.is_none_or(|since| job.added_at >= since)
            && self.ended_since.is_none_or(|since| ended_at().is_some_and(|at| at >= since))
            && self.ended_before.is_none_or(|before| ended_at().is_some_and(|at| at < before))
            && self
                .unchanged_since
                .is_none_or(|since| state.current(JobRef::Borrowed(job)).changed_at() <= since)
    }

    /// Searches an error as the caller may see it. Otherwise, repeated searches could spell out a dependency of another queue.
    fn is_in_error(&self, text: &str, error: &str) -> bool {
        let visible = if self.restriction.is_some() { without_dependency(error) } else { error };
        contains(visible.as_bytes(), text)
    }

    fn matches_error(&self, job: &Arc<Job>, state: &State) -> bool {
        if self.error.is_none() && self.error_group.is_none() {
            return true;
        }
        errors::failure_of(&state.current(JobRef::Borrowed(job))).is_some_and(|error| {
            self.error.as_ref().is_none_or(|text| self.is_in_error(text, &error))
                && self.error_group.is_none_or(|group| errors::group_of(&error) == group)
        })
    }
}

/// The cost of searching a payload of this length, compared to ASCII text, bytes.
fn search_cost(payload_bytes: usize, text: &str, has_escapes: bool) -> usize {
    payload_bytes
        * if text.is_ascii() && !has_escapes && !text.contains(['=', ':']) { 1 } else { 8 }
}
