//! Starts gossip: looks up this node's own name, binds the socket, and starts the task.

use std::{
    io,
    net::SocketAddr,
    num::NonZeroU64,
    sync::{Arc, Weak},
    time::Duration,
};

use membership::{Environment, Membership, Options};
use tokio::time::{sleep, timeout};

use super::{MemberEnvironment, MemberOptions, gossip::GossipState, watcher};

/// How long a start waits for the look-up of the node's own name. Raft already runs meanwhile, but the node serves nothing.
const START_TIMEOUT: Duration = Duration::from_millis(250);
/// The pause between two look-ups.
const LOOK_UP_PAUSE: Duration = Duration::from_secs(1);

/// Starts gossip. If the advertised name can't be resolved yet, keeps trying in the background.
/// Everything ends with the runtime, or with the membership.
pub(super) async fn begin(
    inner: Arc<GossipState>,
    options: MemberOptions,
    environment: MemberEnvironment,
) -> Result<(), membership::OpenError> {
    let start = StartParams { options, environment };
    let resolved = timeout(START_TIMEOUT, start.resolve()).await;
    match resolved.unwrap_or_else(|_| Err(io::Error::other("the look-up is slow"))) {
        Ok(address) => start.run(&inner, address).await,
        Err(error) => {
            let name = &start.options.advertise;
            tracing::warn!(name, %error, "gossip hasn't started, because the advertised name isn't resolved yet");
            tokio::spawn(start.run_when_resolved(Arc::downgrade(&inner)));
            Ok(())
        }
    }
}

/// The data needed to start.
struct StartParams {
    options: MemberOptions,
    environment: MemberEnvironment,
}

impl StartParams {
    async fn run_when_resolved(self, inner: Weak<GossipState>) {
        let address = loop {
            sleep(LOOK_UP_PAUSE).await;
            if inner.strong_count() == 0 {
                return;
            }
            if let Ok(address) = self.resolve().await {
                break address;
            }
        };
        let Some(inner) = inner.upgrade() else { return };
        tracing::info!(name = self.options.advertise, %address, "the advertised name is resolved");
        if let Err(error) = self.run(&inner, address).await {
            tracing::error!(%error, "gossip failed to start");
        }
    }

    /// The address to which other members should send.
    async fn resolve(&self) -> io::Result<SocketAddr> {
        if let Ok(address) = self.options.advertise.parse() {
            return Ok(address);
        }
        let found = self.environment.datagrams.resolve(self.options.advertise.clone()).await?;
        reachable(&found, self.options.listen).ok_or_else(|| {
            io::Error::other(
                "it has no address of the same family (IPv4 or IPv6) as the listening address",
            )
        })
    }

    async fn run(
        self,
        inner: &Arc<GossipState>,
        address: SocketAddr,
    ) -> Result<(), membership::OpenError> {
        let Self { options, environment } = self;
        let MemberEnvironment { datagrams, clock, seed, .. } = environment;
        if address.ip().is_loopback() && !options.listen.ip().is_loopback() {
            let name = &options.advertise;
            tracing::warn!(name, %address, "other machines can't reach this node, because its advertised name is a \
                                            loopback address");
        }
        let advertised = options.advertise;
        let options = Options {
            name: options.name,
            cluster: options.cluster,
            cluster_id: NonZeroU64::new(inner.delegate.metadata().cluster_id),
            listen: options.listen,
            advertise: address,
            profile: options.profile,
            keyring: options.keyring,
            seeds: options.seeds,
            incarnation: clock.wall_ms(),
        };
        let environment =
            Environment { net: datagrams, clock: Arc::new(move || clock.wall_ms()), seed };
        let membership = Membership::open(options, environment).await?;
        if advertised.parse::<SocketAddr>().is_err() {
            membership.set_advertised_name(advertised);
        }
        let events = membership.events();
        let _ = inner.membership.set(membership.clone());
        tokio::spawn(watcher::follow(Arc::downgrade(inner), membership, events));
        Ok(())
    }
}

/// The first address of the family of `listen`. A socket on `[::]` also receives IPv4, so it accepts any address otherwise.
fn reachable(addresses: &[SocketAddr], listen: SocketAddr) -> Option<SocketAddr> {
    let is_dual_stack = listen.is_ipv6() && listen.ip().is_unspecified();
    let of_family = addresses.iter().find(|address| address.is_ipv4() == listen.is_ipv4());
    of_family.or(addresses.first().filter(|_| is_dual_stack)).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_on_every_ipv6_address_may_advertise_ipv4() {
        let at = |text: &str| text.parse::<SocketAddr>().unwrap();
        let (v4, v6) = (at("127.0.0.1:1"), at("[::1]:1"));
        assert_eq!(reachable(&[v4], at("[::]:1")), Some(v4));
        assert_eq!(reachable(&[v4, v6], at("[::]:1")), Some(v6));
        assert_eq!(reachable(&[v4], v6), None);
        assert_eq!(reachable(&[v6], at("0.0.0.0:1")), None);
    }
}
