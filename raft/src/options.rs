//! The options of a replica, and the environment that it runs in.

use std::{collections::BTreeSet, net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use crate::{Disk, Net, OpenError, log::BACKLOG_BYTES_MAX};

/// The way in which a fresh data directory becomes part of a cluster (see the module `bootstrap`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BootstrapMode {
    /// Founds a cluster with this replica as the only voter, at once.
    Alone,
    /// Founds no cluster. The replica waits until the leader of a cluster adds it.
    Join {
        /// The addresses of nodes of that cluster, as `host:port`. They are only checked for mistakes.
        seeds: Vec<String>,
    },
    /// Finds `voters` fresh nodes through the addresses in `seeds`, which may include this node's own. All of them
    /// promise themselves to one set, and the node with the lowest id initialises the cluster.
    Expect {
        /// The number of voters, including this one.
        voters: usize,
        /// The addresses of nodes to ask, as `host:port`.
        seeds: Vec<String>,
        /// If set, only nodes with these labels may be voters.
        only: Option<BTreeSet<String>>,
    },
}

/// The timers of one replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// The time between a leader's heartbeats, ms.
    pub heartbeat_ms: u64,
    /// The minimum election timeout, ms.
    pub election_min_ms: u64,
    /// The maximum election timeout, ms. A voter also waits this long before it gives up a silent leader.
    pub election_max_ms: u64,
}

/// The timers of the lifeline, the failure detector between voters (see `DESIGN.md`, "The lifeline").
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LifelineTiming {
    /// The time between two pings to each other voter, ms.
    pub ping_ms: u64,
    /// The time without a sign of life after which a peer counts as silent, ms.
    pub silence_ms: u64,
}

/// The options of a replica.
#[derive(Debug, Clone)]
pub struct Options {
    /// The cluster's name. Peers with another cluster name are refused.
    pub cluster: String,
    /// This replica's label (`node_id`).
    pub label: String,
    /// The data directory. It is created if it doesn't exist, and is bound to one id forever.
    pub data_dir: PathBuf,
    /// The address to listen on for peers.
    pub listen: SocketAddr,
    /// The address that peers should dial: `host:port`.
    pub advertise: String,
    /// The way in which a fresh directory becomes part of a cluster. It has no effect on a directory that isn't fresh.
    pub bootstrap: BootstrapMode,
    /// How long a fresh directory waits before it founds a cluster, once it knows all founding voters. If a cluster calls it by its
    /// label before the founding, it is a voter that has lost its data, and founds none.
    pub listen_before_founding: Duration,
    /// Makes a fresh directory ask for a vote once it has found a leader for this long, if the seeds of `bootstrap` include
    /// `advertise`. It asks until it has had a vote, also after a restart.
    pub auto_join: Option<Duration>,
    /// The timers for heartbeats and elections.
    pub timing: Timing,
    /// The lifeline, which makes a failover faster than the election timers. `None` switches it off. It only works
    /// between voters that all have it.
    pub lifeline: Option<LifelineTiming>,
    /// The size of a log segment, bytes.
    pub segment_bytes: u64,
    /// A snapshot is written when the log since the last snapshot is larger than both this value and that snapshot.
    pub snapshot_log_bytes: u64,
    /// The number of entries that stay in the log after a snapshot, for followers that lag. Fewer stay if they would
    /// take more bytes than the log may grow before the next snapshot.
    pub kept_entries: u64,
    /// How many bytes of proposed entries may be unanswered at a time, and how many bytes of the newest entries stay in memory.
    /// A machine with little memory needs less than [`IN_FLIGHT_BYTES`].
    pub in_flight_bytes: usize,
    /// Whether a leader sends entries again that a follower has lost after acknowledging them. Otherwise it panics, which suits
    /// simulations in which no disk loses synced data.
    pub allows_log_reversion: bool,
}

/// The usual [`Options::in_flight_bytes`]: several times the amount in flight to a follower.
pub const IN_FLIGHT_BYTES: usize = 64 << 20;
const _: () = assert!((IN_FLIGHT_BYTES as u64) * 2 < BACKLOG_BYTES_MAX);

/// The disk, network and randomness that a replica uses. Simulations provide their own.
#[derive(Debug, Clone)]
pub struct Environment {
    /// The file system for the data directory.
    pub disk: Arc<dyn Disk>,
    /// The network for connections to peers.
    pub net: Arc<dyn Net>,
    /// The seed for all random choices of this replica, including its fresh id.
    pub seed: u64,
}

impl Timing {
    /// Returns the timers for voters on one LAN without a lifeline. A leader that fails or hangs is replaced after 250
    /// to 300 ms: its lease, which lasts `election_max_ms`, and the voters' own wait.
    pub const fn lan() -> Self {
        Self { heartbeat_ms: 25, election_min_ms: 100, election_max_ms: 150 }
    }

    /// Returns the timers for the same voters with a lifeline ([`LifelineTiming::lan`]), which usually replaces a leader much
    /// earlier. If it doesn't, the timers do so after 450 to 500 ms, so shorter pauses of a busy machine cause no
    /// election. A leader that lost its quorum notices after 4 × 250 ms, that is, within a second.
    pub const fn lan_beside_lifeline() -> Self {
        Self { heartbeat_ms: 50, election_min_ms: 200, election_max_ms: 250 }
    }

    /// Returns the timers for voters up to about 50 ms apart, or for machines that pause. A heartbeat's round trip fits
    /// into the minimum timeout four times. A failed leader is replaced after 1.5 to 2 s, or sooner with a lifeline
    /// ([`LifelineTiming::wide`]).
    pub const fn wide() -> Self {
        Self { heartbeat_ms: 100, election_min_ms: 500, election_max_ms: 1000 }
    }

    /// Returns how long a leader keeps sending without a quorum's acknowledgement, ms. Then it stops sending, so that
    /// the cluster can elect another leader, or continue with this one after the network has recovered.
    pub(crate) const fn quorum_loss_ms(self) -> u64 {
        // openraft requires at least twice the maximum election timeout. Four times allows for two rounds.
        4 * self.election_max_ms
    }
}

impl LifelineTiming {
    /// Returns the lifeline's timers for [`Timing::lan_beside_lifeline`].
    pub const fn lan() -> Self {
        Self { ping_ms: 15, silence_ms: 120 }
    }

    /// Returns the lifeline's timers for [`Timing::wide`]. The silence limit allows for a round trip of 100 ms and
    /// three times as much jitter.
    pub const fn wide() -> Self {
        Self { ping_ms: 50, silence_ms: 400 }
    }

    fn problem(self) -> Option<String> {
        let Self { ping_ms, silence_ms } = self;
        let is_sound = ping_ms > 0 && silence_ms >= 2 * ping_ms && silence_ms <= SILENCE_MS_MAX;
        (!is_sound).then(|| {
            format!(
                "a lifeline's silence, {silence_ms} ms, must be two pings ({ping_ms} ms) at least \
                 and {SILENCE_MS_MAX} ms at most"
            )
        })
    }
}

impl Options {
    /// Checks the values of all options.
    ///
    /// # Errors
    /// [`OpenError::Options`] with the first invalid option.
    pub(crate) fn validate(&self) -> Result<(), OpenError> {
        let Timing { heartbeat_ms, election_min_ms, election_max_ms } = self.timing;
        let problem = if self.cluster.is_empty() || self.cluster.len() > 255 {
            Some("the cluster's name must have 1 to 255 bytes".to_owned())
        } else if self.label.is_empty() || self.label.len() > 255 {
            Some("the label must have 1 to 255 bytes".to_owned())
        } else if self.advertise.is_empty() || self.advertise.len() > 255 {
            Some("the advertised address must have 1 to 255 bytes".to_owned())
        } else if heartbeat_ms == 0
            || heartbeat_ms >= election_min_ms
            || election_min_ms >= election_max_ms
        {
            Some(format!(
                "the timers must rise: 0 < heartbeat {heartbeat_ms} ms < least election timeout \
                 {election_min_ms} ms < greatest election timeout {election_max_ms} ms"
            ))
        } else {
            self.lifeline.and_then(LifelineTiming::problem).or_else(|| self.bootstrap.problem())
        };
        problem.map_or(Ok(()), |problem| Err(OpenError::Options(problem)))
    }
}

impl BootstrapMode {
    /// The addresses of other nodes.
    pub(crate) fn seeds(&self) -> &[String] {
        match self {
            Self::Alone => &[],
            Self::Join { seeds } | Self::Expect { seeds, .. } => seeds,
        }
    }

    fn problem(&self) -> Option<String> {
        let Self::Expect { voters, only, .. } = self else { return None };
        let only = only.as_ref().map_or(usize::MAX, BTreeSet::len);
        if !(1..=VOTERS_MAX).contains(voters) {
            Some(format!("a cluster has 1 to {VOTERS_MAX} voters, not {voters}"))
        } else if only < *voters {
            Some(format!("{only} labels are not enough for {voters} voters"))
        } else {
            None
        }
    }
}

/// The maximum silence limit, ms. The election timers act long before that.
const SILENCE_MS_MAX: u64 = 60_000;
/// The maximum number of voters. More voters would make every write slower without making the data safer.
pub(crate) const VOTERS_MAX: usize = 15;

#[cfg(test)]
mod tests {
    use super::*;

    const PRESETS: [Timing; 3] = [Timing::lan(), Timing::lan_beside_lifeline(), Timing::wide()];
    const BESIDE_LIFELINES: [(Timing, LifelineTiming); 2] = [
        (Timing::lan_beside_lifeline(), LifelineTiming::lan()),
        (Timing::wide(), LifelineTiming::wide()),
    ];

    #[test]
    fn every_preset_beats_often_enough_to_keep_its_followers_quiet() {
        for timing in PRESETS {
            assert!(timing.heartbeat_ms * 4 <= timing.election_min_ms, "{timing:?}");
            assert!(timing.election_min_ms < timing.election_max_ms, "{timing:?}");
        }
    }

    // L6: writes resume within a second after the network has recovered. Claim: on one LAN, the timers alone guarantee
    // that, both for a follower (the lease and its own wait) and for a leader that lost its quorum.
    #[test]
    fn in_one_building_the_timers_are_done_within_a_second() {
        for timing in [Timing::lan(), Timing::lan_beside_lifeline()] {
            assert!(2 * timing.election_max_ms < 1_000, "{timing:?}");
            assert!(timing.quorum_loss_ms() <= 1_000, "{timing:?}");
        }
    }

    #[test]
    fn a_lifeline_is_sound_and_faster_than_the_timers_beside_it() {
        for (timing, lifeline) in BESIDE_LIFELINES {
            assert_eq!(lifeline.problem(), None);
            assert!(2 * lifeline.silence_ms < timing.election_max_ms + timing.election_min_ms);
            assert!(lifeline.ping_ms <= timing.heartbeat_ms, "{lifeline:?}");
        }
    }
}
