//! The names that released versions gave to types of this crate. `wire` and the client re-export the crate, so programs may
//! use them. Code in this repository uses the current names.

pub use crate::{
    AddToExistingQueue as AddTo, AddWithConditions as AddWith, AddedJob as Added,
    ApplyResult as Applied, BeginTerm as TakeOver, BulkCommand as OnJobs, CallEffect as Once,
    CancelByToken as CancelLate, ClaimWithCapacity as ClaimWith, ClaimedJob as Claimed,
    CommandReply as Answer, CompleteWithConditions as CompleteWith, ConditionState as Conditional,
    EditedField as Edited, EvictFinishedJobs as MakeRoom, FireSchedule as Fire,
    HeartbeatItem as Beat, HeartbeatItemStatus as BeatStatus, HeartbeatResult as Beaten,
    HeldJobs as Held, JobOrTombstone as Found, LeaderlessTime as LostTime, LeaseRef as Holding,
    MergedAdd as Merged, MissedRunPolicy as Missed, OperationRecord as Remembered,
    OverlapPolicy as Overlap, PayloadsToStore as ToStore, QueuePrecondition as Existence,
    QueueRestriction as Reach, Recurrence as Times, RemovedJobs as Departed, Resource as Has,
    RestrictedCommand as Within, RetainedResult as Remains,
    SetDeadLetterLimits as BoundDeadLetters, StateImage as Image,
    TransitionAttempt as WatchedAttempt, WaitExplanation as Waits, WaitReason as Obstacle,
};
