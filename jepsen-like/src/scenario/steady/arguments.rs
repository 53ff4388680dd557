//! The command lines of `soak`, `loss`, `refuse-pair` and `garbage`.

use std::time::Duration;

use clap::{Args, ValueEnum};

use crate::arguments::ClusterArgs;

#[derive(Debug, Clone, Args)]
pub(crate) struct SoakArgs {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// Length of the run in minutes, such as 10 or 0.5
    #[arg(long, default_value = "10", value_parser = minutes)]
    pub(crate) minutes: Duration,
    /// Number of clients that keep the cluster busy; 0: nothing is written, and there is a read now and then
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u16).range(0..=1000))]
    pub(crate) load: u16,
    /// Round trip between the nodes in ms, with up to a fifth of jitter. With `2,80`, only the last node is 80 ms away
    #[arg(long, value_name = "MS[,MS]")]
    pub(crate) round_trip: Option<crate::network::InjectedRoundTrips>,
    /// Number of extra processes that keep a core busy each
    #[arg(long, default_value_t = 0, value_name = "N", value_parser = clap::value_parser!(u16).range(0..=256))]
    pub(crate) burn: u16,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct PacketLossArgs {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// Percentage of datagrams to drop
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u8).range(1..=100))]
    pub(crate) udp: u8,
    /// Length of the run in minutes, such as 10 or 0.5
    #[arg(long, default_value = "10", value_parser = minutes)]
    pub(crate) minutes: Duration,
    /// Number of clients that keep the cluster busy, besides the writer and the command workers
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u16).range(0..=1000))]
    pub(crate) load: u16,
    /// Number of command workers that hold leases all the time
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=40))]
    pub(crate) agents: u16,
    /// Number of leases that each of these command workers holds
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=64))]
    pub(crate) slots: u16,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct RefusePairArgs {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// Voters that refuse each other's TCP
    #[arg(long, value_enum, default_value_t = VoterPairKind::Followers)]
    pub(crate) pair: VoterPairKind,
    /// Length of the run in minutes, such as 10 or 0.5
    #[arg(long, default_value = "10", value_parser = minutes)]
    pub(crate) minutes: Duration,
    /// Number of clients that keep the cluster busy, besides the writers
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u16).range(0..=1000))]
    pub(crate) load: u16,
}

/// Two voters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum VoterPairKind {
    /// The leader and a follower.
    Leader,
    /// Two followers.
    Followers,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct GarbageDatagramArgs {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// Datagrams per second to each node
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(crate) rate: u32,
    /// Length of the run in seconds
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u16).range(1..=36_000))]
    pub(crate) seconds: u16,
}

/// Reads minutes, also with a fraction.
fn minutes(text: &str) -> Result<Duration, String> {
    let minutes: f64 = text.parse().map_err(|_| "a number of minutes, such as 10 or 0.5")?;
    if minutes > 0.0 && minutes <= 10_000.0 {
        Ok(Duration::from_secs_f64(minutes * 60.0))
    } else {
        Err("more than 0 and at most 10000 minutes".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn minutes_may_have_a_fraction_and_an_end() {
        assert_eq!(minutes("0.5"), Ok(Duration::from_secs(30)));
        for text in ["0", "-1", "NaN", "inf", "ten", "10001"] {
            assert!(minutes(text).is_err(), "{text}");
        }
    }
}
