//! The classes of faults that `--faults` names.

use clap::ValueEnum;

use super::{
    FaultParams, NodeOrWorkerFault, StartedFault, auto_join, bit_flip, clock, disk, dns, full_disk,
    gossip, impaired, load, loss, lost_data, nodes, partitions, stale, stall, voters, worker,
    wrong_clock,
};
use crate::{cluster::Cluster, doctor::Capability, exit::RunError, network::DnsHealth};

/// A class of faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum FaultClass {
    /// `kill -9` of the leader or another node.
    Kill,
    /// `kill -9` of a majority, or of all, at once.
    KillMany,
    /// SIGSTOP.
    Pause,
    /// SIGTERM.
    Term,

    /// A node and the others are cut off from each other.
    Partition,
    /// The packets that a node sends to the others are dropped.
    OnewayOut,
    /// The packets that the others send to a node are dropped.
    OnewayIn,
    /// A node loses its TCP, but no datagrams.
    TcpCut,
    /// One node or all nodes lose datagrams, but no TCP.
    GossipCut,
    /// The cluster splits into two halves.
    Split,
    /// The cluster splits into two halves, and one node reaches both.
    Bridge,
    /// Every node reaches a majority, and no two the same one.
    Ring,
    /// A node is cut off and reconnected in quick turns.
    Flap,
    /// A follower is cut off, and the leader is killed when the follower is back. It is behind and must not win.
    Stale,

    /// 60 % of all datagrams are lost.
    Loss,
    /// Packets are 50 ± 20 ms late: on all links, or to or from one node.
    Delay,
    /// Packets are reordered, duplicated or damaged.
    Jumble,
    /// Links carry only 1 Mbit/s.
    Slow,
    /// DNS responds after 5 s, and the leader is killed meanwhile.
    DnsSlow,
    /// DNS responds with errors, and the leader is killed meanwhile.
    DnsDown,

    /// Voters are added, removed or replaced, the leader too.
    Membership,
    /// Nodes get forged and old datagrams.
    Gossip,
    /// A command worker (`queue worker`) is killed or hangs while it holds a job.
    Worker,
    /// A wall clock jumps by up to an hour, or a monotonic clock runs at half to double speed.
    Clock,
    /// The leader's wall clock steps by hours. No deadline may pass early.
    ClockStep,
    /// A minority boots with a wall clock that is hours off, mostly after all nodes were killed. No deadline may pass early.
    ClockBoot,
    /// Each fsync takes up to a second longer.
    DiskSlow,
    /// An fsync fails, and the node must stop by itself.
    DiskError,
    /// Another program fills all disks. Adds are refused, but held jobs can be completed.
    DiskFull,
    /// One node, a majority or all lose power. Unsynced data is lost, partly kept, or torn.
    Power,
    /// A bit changes in the log of a node that is down.
    BitFlip,

    /// A node loses the end of its log while others are down. Only when named.
    LostLogTail,
    /// A node loses log files while others are down. Only when named.
    DeletedLog,
    /// A node returns with an older copy of its data directory while others are down. Only when named.
    Rollback,
    /// The leader's fsyncs don't return. Only when named.
    HungFsync,
    /// One disk, all but the leader's, or all are slow, and then the leader is killed. Only when named.
    UnequalDisks,
    /// The leader's packets over 1400 bytes are lost. Only when named.
    LargePacketLoss,
    /// A node loses its directory, and joins by itself despite a partition. Only when named.
    AutoJoin,
    /// A node gets a burst of new connections while workers reconnect to it. Only when named.
    Burst,
    /// The same, while the node runs only a tenth of the time. Only when named.
    CpuShort,
}

impl FaultClass {
    /// The name on the command line.
    pub(crate) fn name(self) -> String {
        self.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
    }

    /// Whether the fault follows a script and checks its own outcome. These take long, so a run has them only when named.
    pub(crate) const fn is_scripted(self) -> bool {
        self.loses_data()
            || matches!(self, Self::HungFsync | Self::LargePacketLoss | Self::AutoJoin)
            || matches!(self, Self::UnequalDisks | Self::Burst | Self::CpuShort)
    }

    /// Whether the fault changes a node's clock.
    pub(crate) const fn changes_clock(self) -> bool {
        matches!(self, Self::Clock | Self::ClockStep | Self::ClockBoot)
    }

    /// Whether a node returns with less than it had synced.
    pub(crate) const fn loses_data(self) -> bool {
        matches!(self, Self::LostLogTail | Self::DeletedLog | Self::Rollback)
    }

    /// Whether the fault leaves a majority of this many voters that runs at normal speed and is connected.
    pub(crate) const fn leaves_majority(self, nodes: usize) -> bool {
        match self {
            Self::KillMany
            | Self::Ring
            | Self::DiskSlow
            | Self::DiskFull
            | Self::Power
            | Self::ClockBoot => false,
            Self::Split => nodes % 2 == 1,
            _ => !self.is_scripted(),
        }
    }

    /// The capability that the fault requires.
    pub(crate) const fn capability(self) -> Capability {
        match self {
            Self::Kill
            | Self::KillMany
            | Self::Pause
            | Self::Term
            | Self::Membership
            | Self::Worker
            | Self::BitFlip
            | Self::LostLogTail
            | Self::DeletedLog
            | Self::Rollback
            | Self::Burst
            | Self::CpuShort => Capability::Signals,
            Self::HungFsync | Self::UnequalDisks => Capability::Preload,
            Self::Clock
            | Self::ClockStep
            | Self::ClockBoot
            | Self::DiskSlow
            | Self::DiskError
            | Self::Power => Capability::TestBuild,
            Self::DiskFull => Capability::Mounts,
            Self::Partition
            | Self::OnewayOut
            | Self::OnewayIn
            | Self::TcpCut
            | Self::GossipCut
            | Self::Split
            | Self::Bridge
            | Self::Ring
            | Self::Flap
            | Self::AutoJoin
            | Self::Stale => Capability::Rules,
            Self::Loss => Capability::PacketLoss,
            Self::DnsSlow | Self::DnsDown => Capability::Dns,
            Self::Delay | Self::Jumble | Self::Slow | Self::Gossip | Self::LargePacketLoss => {
                Capability::Switch
            }
        }
    }

    /// The number of nodes that the fault needs.
    pub(crate) const fn nodes_min(self) -> u8 {
        match self {
            Self::Kill
            | Self::KillMany
            | Self::Pause
            | Self::Term
            | Self::DiskSlow
            | Self::DiskError
            | Self::DiskFull
            | Self::Power
            | Self::BitFlip
            | Self::HungFsync
            | Self::Burst
            | Self::CpuShort => 1,
            Self::Bridge
            | Self::ClockStep
            | Self::ClockBoot
            | Self::DnsSlow
            | Self::DnsDown
            | Self::Membership
            | Self::Stale
            | Self::LostLogTail
            | Self::DeletedLog
            | Self::Rollback
            | Self::AutoJoin
            | Self::UnequalDisks
            | Self::LargePacketLoss => 3,
            // With three nodes, one would have to reach all.
            Self::Ring => 4,
            _ => 2,
        }
    }

    /// Injects the fault.
    pub(crate) fn begin(
        self,
        cluster: &mut Cluster,
        params: &FaultParams,
    ) -> Result<StartedFault, RunError> {
        match self {
            Self::Kill => nodes::one(cluster, params, NodeOrWorkerFault::Kill),
            Self::KillMany => nodes::kill_many(cluster, params),
            Self::Pause => nodes::one(cluster, params, NodeOrWorkerFault::Stop),
            Self::Term => nodes::term(cluster, params),
            Self::Partition => nodes::one(cluster, params, NodeOrWorkerFault::Partition),
            Self::OnewayOut => nodes::one(cluster, params, NodeOrWorkerFault::OneWayOut),
            Self::OnewayIn => nodes::one(cluster, params, NodeOrWorkerFault::OneWayIn),
            Self::TcpCut => nodes::one(cluster, params, NodeOrWorkerFault::TcpCut),
            Self::GossipCut => partitions::gossip(cluster, params),
            Self::Split => partitions::split(cluster, params),
            Self::Bridge => partitions::bridge(cluster, params),
            Self::Ring => partitions::ring(cluster, params),
            Self::Flap => Ok(partitions::flap(cluster, params)),
            Self::Stale => stale::begin(cluster, params),
            Self::Loss => loss::begin(cluster),
            Self::Delay => impaired::delay(cluster, params),
            Self::Jumble => impaired::jumble(cluster, params),
            Self::Slow => impaired::slow(cluster, params),
            Self::DnsSlow => dns::begin(cluster, params, DnsHealth::Slow),
            Self::DnsDown => dns::begin(cluster, params, DnsHealth::Down),
            Self::Membership => voters::begin(cluster, params),
            Self::Gossip => gossip::begin(cluster, params),
            Self::Worker => worker::begin(cluster, params),
            Self::Clock => clock::begin(cluster, params),
            Self::ClockStep => wrong_clock::step(cluster, params),
            Self::ClockBoot => wrong_clock::boot(cluster, params),
            Self::DiskSlow => disk::slow(cluster, params),
            Self::DiskError => disk::error(cluster, params),
            Self::DiskFull => full_disk::begin(cluster, params),
            Self::Power => nodes::cut_power(cluster, params),
            Self::BitFlip => bit_flip::begin(cluster, params),
            Self::LostLogTail => lost_data::lose_tail(cluster, params),
            Self::DeletedLog => lost_data::delete_log(cluster, params),
            Self::Rollback => lost_data::roll_back(cluster, params),
            Self::HungFsync => stall::hang_fsync(cluster, params),
            Self::UnequalDisks => stall::slow_disks(cluster, params),
            Self::LargePacketLoss => stall::lose_large_packets(cluster, params),
            Self::AutoJoin => auto_join::begin(cluster, params),
            Self::Burst => load::begin(cluster, params, false),
            Self::CpuShort => load::begin(cluster, params, true),
        }
    }
}
