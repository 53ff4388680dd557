//! The rules of the queue: a pure function of (state, entry).
//!
//! No code in this crate reads a clock, a random number, a file, a socket or the environment, and no result depends on the
//! order of a hash map. So all replicas that apply the same entries have the same state (guarantees S16). Time is data: each
//! entry carries the leader's stamp.

#![deny(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::float_arithmetic,
    clippy::iter_over_hash_type
)]

mod access;
mod index;
pub mod invariants;
mod jobs;
mod model;
mod queues;
mod read;
mod snapshot;
mod state;
mod version;
mod workers;

pub use access::{
    audit::{AUDIT_CALLS_MAX, AUDIT_REFUSALS_MAX, Audit, AuditRecord},
    gossip_keys::{GOSSIP_STEP_MS, GossipKeys},
    permission::{Permission, Scope},
    restriction::{QueueRestriction, RestrictedCommand},
    tokens::{ACCESS_TOKENS_MAX, AccessControl, CreateToken, SecretHash, TokenRecord},
};
pub use index::ready::Reservation;
pub use jobs::{
    cancelled_runs::{CancelledParent, CancelledRun},
    changes::{Edit, EditedField},
    dead_letter_moves::dead_letter_of,
    dead_letters::{DeadLetterBounds, DeadLetterRecord, DeadLettersView},
    erase::{ArchivedJob, EraseArchived, ErasedJobs},
    eviction::RetainedResult,
    growth::Growth,
    leaderless_time::LeaderlessTime,
    removed::RemovedJobs,
    retention::{RetentionRecord, RetentionView},
    retry::Dependencies,
    retry_search::RetrySearch,
    transition::*,
    unique::{MergedAdd, MergedId, OnDuplicate, UNIQUE_BYTES_MAX, UNIQUE_TAG},
};
pub use model::{
    attributes::JobMarks,
    children::{
        AddChildren, BATCH_TYPE, CHILD_ERROR_BYTES, CHILDREN_MAX, ChildCounts, ChildRow, Family,
        PARENT_TAG, SET_RESULT_BYTES_MAX, SetId, SetOwner,
    },
    command::*,
    command_view::NewJobs,
    conditions::{
        Capacity, ConditionState, Conditions, NEEDS_A_QUEUE_MAX, Need, Needs, Resource, could_take,
        is_for_any_worker,
    },
    ids::*,
    job::{Job, JobHolds, JobNumber},
    limits::*,
    omitted_result::{notes_changed_result, omission_reason, omitted_result},
    outcome::*,
    path::*,
    payload::*,
    saved::*,
    tags::Tags,
    time::*,
    tombstone::Tombstone,
    worker_id::WorkerId,
    workflow::*,
};
pub use queues::{
    notes::{NOTES_BYTES_MAX, NOTES_MAX, Notes, SetNotes},
    operation::OperationRecord,
    placement::{Placement, SetPlacement, claim_selects},
    precondition::{Precondition, RecordName, RecordVersion},
    queue::{QueueRecord, QueueSettings},
    rate::{
        COST_TAG, RATE_PERIOD_MS_DEFAULT, RATE_PERIOD_MS_MAX, RATE_PERIOD_MS_MIN, Rate, RateUsage,
    },
    retry_policy::{MAX_AGE_MS_MAX, MAX_AGE_MS_MIN, RetryPolicy, SetRetryPolicy},
    schedules::{MissedRunPolicy, OverlapPolicy, Recurrence, SCHEDULES_MAX, Schedule},
    share_limits::*,
    throttle::Throttle,
};
pub use read::{
    children::{ChildrenView, RowView, SetView},
    compensations::{Discarded, HandledOutcome, RetryHazard},
    errors::{ErrorGroup, ErrorGroups, ErrorsPage, without_dependency},
    filter::{Filter, Order},
    inheritance::Inheritance,
    pins::PinnedJobs,
    query::*,
    saved::{SavedView, StepErrorView, StoppedJob, WaitView},
    summary::BulkSummary,
    why::{Caution, UnsuccessfulAttempt, WaitExplanation, WaitReason},
};
pub use snapshot::*;
pub use state::*;
pub use version::*;
pub use workers::worker::WorkerRecord;
