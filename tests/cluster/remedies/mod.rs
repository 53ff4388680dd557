//! Causes each problem on a closed cluster, runs the commands that `queue status` prints for it, and requires that it clears.
//!
//! The matches below are exhaustive, so a new problem doesn't compile without a scenario, or a reason why its remedy isn't a command.

mod auto_join;
mod data;
mod jobs;
mod operator;
mod voters;

use quorate::node::ProblemCode;
use raft::{LagReason, Obstacle};

/// Defines a test for each scenario, and checks that the patterns cover the type.
macro_rules! remedies {
    ($type:ty { $($tested:pat => $($module:ident::$scenario:ident),+;)* } others { $($other:pat => $reason:literal;)* }) => {
        const _: fn(&$type) -> &str = |problem| match problem {
            $($tested => stringify!($($scenario)+),)*
            $($other => $reason,)*
        };
        $($(#[test]
        #[ignore = "slow"]
        fn $scenario() {
            $module::$scenario();
        })+)*
    };
}

remedies!(ProblemCode {
    ProblemCode::ReplicasDiffer => data::a_fenced_server_is_saved_and_replaced;
    ProblemCode::TwoClusters => data::a_second_cluster_is_saved_and_stopped;
    ProblemCode::NoLeader => data::the_last_server_is_restored_despite_a_damaged_payload;
    ProblemCode::PayloadDamaged => data::damaged_payloads_are_replaced_or_discarded;
    ProblemCode::DiskShort => data::a_full_disk_is_purged;
    ProblemCode::MemoryShort => data::a_voter_without_memory_is_purged_or_removed;
    ProblemCode::MemoryFilling => data::a_rate_beyond_the_memory_gets_a_shorter_retention;
    ProblemCode::AloneByMistake => voters::a_server_that_is_alone_adds_the_others;
    ProblemCode::NoVote => voters::a_removed_voter_is_added_again;
    ProblemCode::TokenExpiring => jobs::an_expiring_token_is_revoked;
    ProblemCode::JobsFailing => jobs::a_failing_queue_is_paused_and_resumed;
    ProblemCode::DeadLetters => jobs::dead_letters_are_retried_or_discarded;
    ProblemCode::QueueMisconfigured => jobs::a_dead_letter_queue_is_restored;
    ProblemCode::QueueOverfull => jobs::an_overfull_queue_gets_a_higher_limit;
    ProblemCode::QueueUnattended | ProblemCode::ScheduleLate => jobs::a_full_queue_gets_a_worker;
} others {
    ProblemCode::VoterLagging => "see LagReason";
    ProblemCode::NoCluster => "see Obstacle";
    ProblemCode::LogFailed | ProblemCode::DiskSlow | ProblemCode::ArchiveOff => "the disk needs a repair";
    ProblemCode::Stalled | ProblemCode::LeadersLost => "the disk, the network or the machine needs a repair";
    ProblemCode::LogOutdated => "the servers must be upgraded, or the settings edited; tests/released does that";
    ProblemCode::LogUnverified => "the disk must be checked, and the server restarted";
    ProblemCode::WorkflowsStopped => "the code must be rolled back, or list its changes; crates/server/tests/http does that";
    ProblemCode::DiskFilling => "the queue needs more workers, or the disk more space";
    ProblemCode::Overloaded => "the machine needs more CPU, or the producers a change";
    ProblemCode::ClockOff => "the machine's clock must be set";
    ProblemCode::DnsFailing => "the DNS server needs a repair";
    ProblemCode::GossipBlocked => "the firewall must be opened";
    ProblemCode::ConnectionsFull | ProblemCode::GossipUnreadable | ProblemCode::SettingsUnusable => "the settings must be edited";
    ProblemCode::CertificateUnusable | ProblemCode::CertificateExpiring => "a CA must issue another certificate";
    ProblemCode::KeyChanging => "key files and each client's token must be edited; tests/manual does that";
});

remedies!(LagReason {
    LagReason::Unreached { .. } =>
        voters::a_lost_voter_is_replaced_as_advised_while_it_was_down,
        voters::a_lost_voter_is_replaced_at_another_address_or_under_another_name;
    LagReason::Replaced { .. } => voters::a_lost_voter_is_replaced_at_its_address;
    LagReason::Moved { .. } => voters::a_voter_that_moved_gets_its_new_address;
    LagReason::Voteless => voters::an_interrupted_addition_is_undone_or_finished;
} others {
    LagReason::OtherCluster { .. } => "it is reported as two_clusters";
    LagReason::Distrusted(_) => "the key file must be copied";
    LagReason::Behind { .. } => "it needs time, or its disk or the network needs a repair";
});

remedies!(Obstacle {
    Obstacle::NotAdded | Obstacle::ClusterExists(_) => voters::a_fresh_server_prints_how_to_add_it_or_to_replace_a_voter;
} others {
    Obstacle::HttpPort(_) | Obstacle::OtherName(..) | Obstacle::Disagrees(_) => "the settings must be edited";
    Obstacle::Distrusted(..) => "the key file must be copied";
    Obstacle::TooFew { .. } | Obstacle::Unconfirmed(_) | Obstacle::ClusterGone => "other servers must be started";
    Obstacle::Listening => "it ends by itself";
    Obstacle::AutoJoin(_) => "`auto_join.rs` tests its cases";
    Obstacle::NotFree(_) => "the other servers report their own obstacles";
});
