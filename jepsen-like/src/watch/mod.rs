//! Checks the records that a history has besides the calls of its clients.
//!
//! ```text
//!   GET /status of every node ──▶ samples ──▶ S16 replicas agree, S17 one leader a term
//!   processes and their logs ───▶ exits, errors ──▶ S18 no node panics or exits by itself
//!   statuses and logs ──────────▶ alarms ──▶ A1 every alarm has a cause
//!   the faults ─────────────────▶ faults ┐
//!   the clients' acknowledged writes ────┼──▶ gaps ──▶ L1 to L3, L6, L7; a table by fault
//!   their requests that failed ──────────┴──▶ L4 slow and not failed, U3 none fails in an upgrade
//!   the jobs of a schedule ─────▶ times ──▶ S21 each time has one job
//!   a worker that is never empty ▶ waits ──▶ S22 a large job gets its worker, a job held too long is taken back
//!   revoked access tokens ──────▶ responses ──▶ S23 no node accepts them
//!   the audit before and after ▶ calls ───▶ S24 no node loses one
//!   a client that fills the cluster ─▶ expected, ends ──▶ S25 the servers stay up
//!   callers that add the same keys ─▶ keys ──▶ S27 an add merges when it must
//!   workers that press against limits ─▶ shares ──▶ S28 no grant exceeds them
//!   clients of the SQS API ────▶ messages ──▶ S31 each arrives until it is deleted, groups in order
//!   jobs that resume ──────────▶ resumed ──▶ S32 saves and messages stay
//!   data from before an upgrade ─▶ fixture, carry-over ──▶ U1 it is preserved, U2 it can be used
//! ```
//! All these records are lines of the history, so that `check` can check them again. A history without such lines is
//! checked without these promises.

mod a1_no_false_alarm;
mod checkers;
mod gaps;
mod l4_failover_errors;
mod liveness;
mod record;
mod s16_replicas_agree;
mod s17_one_leader;
mod s18_no_panic;
mod s21_schedule_runs;
mod s22_time_limits;
mod s23_revocation;
mod s24_audit_log;
mod s25_stays_up;
mod s27_unique_keys;
mod s28_within_share_limits;
mod s31_messages_arrive;
mod s32_saves_stay;
mod u1_data_preserved;
mod u2_carry_over;
mod u3_no_failed_requests;

pub use a1_no_false_alarm::{AlarmCode, AlarmRecord, DATA_LOST_TEXT};
pub(crate) use checkers::RecordCheckers;
pub use gaps::{TimeSpan, WriteGaps, WriteGapsByFaultRow};
pub use record::{
    AuditRetentionRecord, ExitRecord, Fault, FixtureEntityKind, LeaseDrainRecord, LogErrorRecord,
    Record, RevokedTokenRecord, ScheduleRecord, StatusSample, StaysUpExpectation, StaysUpRecord,
    TimeLimitRecord, UpgradeCarryOverRecord, UpgradeFixtureRecord, is_change,
};
pub use s27_unique_keys::{DuplicateMode, KeyAdd, KeyJob, UniqueKeyRecord};
pub use s28_within_share_limits::{ShareGrant, ShareRecord};
pub use s31_messages_arrive::{Message, ReceiveOrDeleteCall, SqsSenderRecord};
pub use s32_saves_stay::{ResumeCall, ResumingJobRecord, SavedValueChecker};
