//! Workers that gossip like `queue worker`, hold long leases, and crash silently. Gossip detects the crash, and the log
//! requeues their jobs (guarantees, rule 7) long before the leases expire.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use membership::{Keyring, TimingProfile};
use quorate::node::{Gossip, MemberEnvironment, MemberOptions};
use rand::RngExt;
use tokio::{sync::watch, time};

use super::{Client, HostClientContext, workload};
use crate::host::{RunPhase, gossip_addresses};

/// How often a worker has crashed.
pub const DEATHS: &str = "agent deaths";
/// How often a job was requeued because its worker was declared down.
pub const HANDED_ON: &str = "handed on by gossip";

/// The port of a host's first worker; each later one has the next.
const FIRST_PORT: u16 = 9_000;
/// Its number among the clients of its host.
const FIRST: u16 = 100;
/// No lease runs out within a run: what is handed on in time was handed on by gossip.
const LEASE: Duration = Duration::from_mins(5);
/// Each has a name of its own, and so a first session.
const SESSION: u64 = 1;

/// Runs one worker after the other, each with its own name, while the phase is [`RunPhase::Run`].
pub async fn run(
    clients: HostClientContext,
    (environment, keyring): (MemberEnvironment, Option<Keyring>),
) {
    for number in 0.. {
        let client = clients.client((FIRST + number).into());
        let (mut rng, mut phase) = (clients.rng((FIRST + number).into()), client.phase.clone());
        let port = FIRST_PORT + number;
        let options = MemberOptions {
            name: client.name.clone(),
            cluster: "sim".to_owned(),
            listen: SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)),
            advertise: format!("{}:{port}", clients.host),
            profile: TimingProfile::Lan,
            keyring: keyring.clone(),
            seeds: gossip_addresses(),
        };
        let environment =
            MemberEnvironment { seed: environment.seed ^ u64::from(port), ..environment.clone() };
        let (_, session) = watch::channel(1);
        let opened = Gossip::for_worker(options, session, BTreeMap::new(), environment).await;
        let gossip = opened.expect("its port is free, and its host's name is known");
        let work = tokio::task::spawn_local(client.work_with_gossip());
        let life = Duration::from_millis(rng.random_range(1_000..8_000));
        let ends = phase.wait_for(|phase| *phase != RunPhase::Run);
        let is_over = time::timeout(life, ends).await.is_ok();
        if is_over {
            gossip.leave().await;
        }
        work.abort();
        gossip.stop().await;
        if is_over {
            return;
        }
        clients.recorder.count(DEATHS);
        time::sleep(Duration::from_millis(rng.random_range(100..3_000))).await;
    }
}

impl Client {
    /// Claims, holds for a while, and completes.
    async fn work_with_gossip(mut self) {
        while self.pause(5, 200).await {
            let profile = self.profile();
            if let Some(held) = workload::claim(&mut self, profile, Some((SESSION, LEASE))).await
                && self.pause(100, 1_500).await
            {
                workload::complete(&mut self, &held, None).await;
            }
        }
    }
}
