//! Gossip of a worker. It learns from a server how the cluster gossips.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    future::pending,
    net::{IpAddr, SocketAddr, UdpSocket},
    path::PathBuf,
    pin::pin,
    time::Duration,
};

use membership::{Keyring, TimingProfile};
use tokio::{sync::watch, task::JoinHandle, time::sleep};

use clap::Args;
use quorate::node::{self, Gossip, MemberEnvironment, MemberOptions, MemberRole, OpenError};
use quorate_client::{Client, ClientError};
use state::{GOSSIP_STEP_MS, WorkerId};
use wire::{MemberKind, MemberState, PeersResponse};

use super::event_printer::EventPrinter;
use crate::{
    cli::{
        base::{Exit, Failure},
        input::key_files::keyring,
    },
    worker::is_transient,
};

/// The pause between two attempts to ask a server how its cluster gossips.
const PAUSE: Duration = Duration::from_secs(1);
/// How often to ask the servers for new keys: three times in each step of a change.
const RENEW_EVERY: Duration = Duration::from_millis(GOSSIP_STEP_MS / 3);
/// Ports below the range that systems use for outgoing connections.
const PORTS: std::ops::Range<u16> = 20_000..32_000;
/// How many of these ports to try.
const PORT_ATTEMPTS: u16 = 64;
/// How often to try again after another process took the port.
const BIND_ATTEMPTS: u32 = 8;

/// How often to check whether the voters would notice this worker's death.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The gossip options of a worker.
#[derive(Debug, Clone, Args)]
pub(super) struct GossipArgs {
    /// Don't gossip. If this worker's machine dies, its jobs are retried only when its connection or their leases time out.
    #[arg(long)]
    no_gossip: bool,
    /// File with the gossip keys of the cluster; see `queue keygen`.
    #[arg(long, value_name = "FILE", env = "QUEUE_GOSSIP_KEY_FILE")]
    // The variable may have the key itself by mistake.
    #[arg(hide_env_values = std::env::var_os("QUEUE_GOSSIP_KEY_FILE").is_some())]
    gossip_key_file: Option<PathBuf>,
    /// UDP port for gossip [default: a free port from 20000 to 31999].
    #[arg(long, value_name = "PORT", env = "QUEUE_GOSSIP_PORT", value_parser = gossip_port)]
    gossip_port: Option<GossipPort>,
    /// Advertise this gossip address to servers and other workers (NAT, a container's published port); without a port, the same
    /// port is used [default: this machine's address].
    #[arg(long, value_name = "HOST[:PORT]", env = "QUEUE_GOSSIP_ADVERTISE")]
    gossip_advertise: Option<String>,
}

/// A port, or `None` if Kubernetes set the variable for a Service named `queue-gossip`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct GossipPort(Option<u16>);

fn gossip_port(text: &str) -> Result<GossipPort, String> {
    if text.starts_with("tcp://") || text.starts_with("udp://") {
        return Ok(GossipPort(None));
    }
    let port = text.parse().ok().filter(|port| *port > 0);
    port.map(|port| GossipPort(Some(port))).ok_or_else(|| "must be 1 to 65535".to_owned())
}

/// The addresses and keys for gossip.
#[derive(Debug, Clone, Default)]
struct GossipSettings {
    port: Option<u16>,
    advertise: Option<String>,
    keyring: Option<Keyring>,
}

impl GossipArgs {
    /// Checks the options before any server is asked. Returns `None` if gossip is off.
    fn settings(&self) -> Result<Option<GossipSettings>, Failure> {
        if self.no_gossip {
            return Ok(None);
        }
        let port = self.gossip_port.and_then(|port| port.0);
        if let Some(port) = port {
            let taken = |error| {
                let message = format!("--gossip-port {port}: {error}");
                Failure::new(Exit::FAILED, "address_unavailable", message)
            };
            UdpSocket::bind((std::net::Ipv4Addr::UNSPECIFIED, port)).map_err(taken)?;
        }
        let file = self.gossip_key_file.as_deref();
        let keyring = file.map(|file| keyring("gossip_key_file", file)).transpose()?;
        Ok(Some(GossipSettings { port, advertise: self.gossip_advertise.clone(), keyring }))
    }
}

/// The gossip of a worker, running or about to start.
pub(super) struct WorkerGossip {
    task: JoinHandle<()>,
    gossip: watch::Receiver<Option<Gossip>>,
}

impl WorkerGossip {
    /// Starts to gossip as soon as a server says how, unless gossip is off. Until then, and if it fails, only
    /// leases decide. `is_watched` receives whether the voters would notice this worker's death at once.
    pub(super) fn start(
        args: &GossipArgs,
        client: Client,
        worker: &WorkerId,
        session: watch::Receiver<u64>,
        labels: BTreeMap<String, String>,
        is_watched: watch::Sender<bool>,
        printer: EventPrinter,
    ) -> Result<Option<Self>, Failure> {
        let Some(settings) = args.settings()? else { return Ok(None) };
        let (found, gossip) = watch::channel(None);
        let name = worker.to_string();
        let task = tokio::spawn(async move {
            match begin(&client, &name, session, labels, &settings).await {
                Ok(gossip) => {
                    drop(found.send(Some(gossip.clone())));
                    let style = async {
                        loop {
                            is_watched.send_replace(is_watched_by_voters(&gossip.members()));
                            sleep(CHECK_INTERVAL).await;
                        }
                    };
                    tokio::join!(style, renew_keys(&client, &gossip, &settings));
                }
                Err(reason) => printer.print(format!(
                    "this worker doesn't gossip: {}. If its machine dies, its jobs are retried only when their \
                     leases end\n",
                    reason.trim_end_matches('.')
                )),
            }
        });
        Ok(Some(Self { task, gossip }))
    }

    /// Leaves the gossip.
    pub(super) async fn end(self) {
        self.task.abort();
        let gossip = self.gossip.borrow().clone();
        if let Some(gossip) = gossip {
            gossip.leave().await;
            gossip.stop().await;
        }
    }
}

/// Gossips for a worker that claims without a session, until `end` is ready, then leaves. Returns `false` if it
/// couldn't gossip: the servers don't, or the datagrams wouldn't be encrypted.
pub(super) async fn gossip_until(
    args: &GossipArgs,
    client: &Client,
    worker: &WorkerId,
    end: impl Future<Output = ()>,
) -> Result<bool, Failure> {
    let mut end = pin!(end);
    let Some(settings) = args.settings()? else { return Ok(false) };
    let (_session, sessions) = watch::channel(0);
    let gossip = tokio::select! {
        () = &mut end => return Ok(true),
        begun = begin(client, worker.as_str(), sessions, BTreeMap::new(), &settings) => begun,
    };
    let Ok(gossip) = gossip else { return Ok(false) };
    tokio::select! {
        () = end => {}
        never = renew_keys(client, &gossip, &settings) => match never {},
    }
    gossip.leave().await;
    gossip.stop().await;
    Ok(true)
}

/// Whether most voters respond to this worker's probes. Then they probe it, too, and notice its death within a
/// second.
fn is_watched_by_voters(members: &[node::Member]) -> bool {
    let voters = || members.iter().filter(|member| member.kind == Some(MemberRole::Voter));
    let responses = |member: &&node::Member| {
        member.state == node::MemberState::Alive && member.rtt_us.is_some()
    };
    voters().filter(responses).count() > voters().count() / 2
}

async fn begin(
    client: &Client,
    name: &str,
    session: watch::Receiver<u64>,
    labels: BTreeMap<String, String>,
    settings: &GossipSettings,
) -> Result<Gossip, String> {
    let peers = loop {
        match client.peers().await {
            Ok(response) if !response.value.gossip => {
                return Err("gossip is off on the servers".to_owned());
            }
            Ok(response) => break response.value,
            // A token for some queues stays one.
            Err(ClientError::Api(error)) if error.details.contains_key("queues") => {
                return Err("its access token is for some queues only".to_owned());
            }
            Err(error) if is_transient(&error) => sleep(PAUSE).await,
            Err(error) => return Err(error.to_string()),
        }
    };
    let mut settings = settings.clone();
    if settings.keyring.is_none() {
        // Without keys, only gossip on this machine is possible.
        settings.keyring = keys_of_servers(client).await;
    }
    let mut attempts = 1;
    loop {
        let options = member(name, &peers, &settings)?;
        let environment = MemberEnvironment::system();
        match Gossip::for_worker(options, session.clone(), labels.clone(), environment).await {
            Ok(gossip) => return Ok(gossip),
            // Another process took the port first; the next free port is a different one.
            Err(OpenError::Gossip(membership::OpenError::Bind { .. }))
                if attempts < BIND_ATTEMPTS =>
            {
                attempts += 1;
            }
            Err(error) => return Err(error.to_string()),
        }
    }
}

/// Asks for the keys of the gossip until a server responds. Servers give them only over TLS, and to tokens that may claim from
/// all queues.
async fn keys_of_servers(client: &Client) -> Option<Keyring> {
    loop {
        match client.gossip_keys().await {
            Ok(response) => return Keyring::parse(&response.value.keys.join("\n")).ok(),
            Err(error) if error.may_still_get_response() => sleep(PAUSE).await,
            Err(_) => return None,
        }
    }
}

/// Follows the servers' keys. A worker with a key file keeps the keys of that file.
async fn renew_keys(client: &Client, gossip: &Gossip, settings: &GossipSettings) -> Infallible {
    if settings.keyring.is_some() || gossip.keyring().is_none() {
        pending::<()>().await;
    }
    loop {
        sleep(RENEW_EVERY).await;
        if let Some(keyring) = keys_of_servers(client).await
            && gossip.keyring().as_ref() != Some(&keyring)
        {
            gossip.rekey(keyring);
        }
    }
}

/// Returns the options for this worker as a member, from a server's list of members.
fn member(
    name: &str,
    peers: &PeersResponse,
    settings: &GossipSettings,
) -> Result<MemberOptions, String> {
    let nodes = peers.peers.iter().filter(|peer| {
        peer.state != MemberState::Down && peer.kind.is_some_and(|kind| kind != MemberKind::Worker)
    });
    let seeds: Vec<SocketAddr> = nodes.filter_map(|peer| peer.gossip_addr.parse().ok()).collect();
    let first = seeds.first().ok_or("the servers know no members")?;
    if settings.keyring.is_none() && !first.ip().is_loopback() {
        return Err("it would not be encrypted; use an access token that may claim from all queues, or name the \
                    cluster's key file with --gossip-key-file"
            .to_owned());
    }
    let address = own_address(*first, settings.port).map_err(|error| {
        format!("this machine has no address that reaches the servers: {error}")
    })?;
    Ok(MemberOptions {
        name: name.to_owned(),
        cluster: peers.cluster.clone().unwrap_or_default(),
        listen: address,
        advertise: advertised(settings.advertise.as_deref(), address),
        profile: peers
            .profile
            .as_deref()
            .and_then(TimingProfile::parse)
            .unwrap_or(TimingProfile::Lan),
        keyring: settings.keyring.clone(),
        seeds: seeds.iter().map(ToString::to_string).collect(),
    })
}

/// Returns the address that is advertised to other members; without a port, adds that of `address`.
fn advertised(named: Option<&str>, address: SocketAddr) -> String {
    let has_port = |name: &str| {
        let (host, port) = name.rsplit_once(':')?;
        let is_whole = !host.contains(':') || host.ends_with(']');
        (is_whole && port.parse::<u16>().is_ok()).then_some(())
    };
    match named {
        None => address.to_string(),
        Some(name) if has_port(name).is_some() => name.to_owned(),
        Some(name) => match name.parse::<IpAddr>() {
            Ok(ip) => SocketAddr::new(ip, address.port()).to_string(),
            Err(_) => format!("{name}:{}", address.port()),
        },
    }
}

/// Returns the address of this machine that reaches `seed`, with `port` or a free port.
fn own_address(seed: SocketAddr, port: Option<u16>) -> std::io::Result<SocketAddr> {
    let any: IpAddr = match seed {
        SocketAddr::V4(_) => std::net::Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => std::net::Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0))?;
    // This sends nothing; it only finds the route.
    socket.connect(seed)?;
    let ip = socket.local_addr()?.ip();
    if let Some(port) = port {
        return Ok(SocketAddr::new(ip, port));
    }
    let width = PORTS.end - PORTS.start;
    let start = u16::try_from(std::process::id() % u32::from(width)).unwrap_or(0);
    let tried = (0..PORT_ATTEMPTS).map(|step| PORTS.start + (start + step * 37) % width);
    let free = tried.map(|port| SocketAddr::new(ip, port)).find(|at| UdpSocket::bind(at).is_ok());
    free.ok_or_else(|| std::io::ErrorKind::AddrInUse.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peers(body: &str) -> PeersResponse {
        serde_json::from_str(body).unwrap()
    }

    const MEMBERS: &str = r#"{"node_id":"n1","gossip":true,"cluster":"c","profile":"local","count":3,"peers":[
        {"node_id":"n1","state":"alive","kind":"voter","incarnation":9,"gossip_addr":"ADDRESS",
         "rtt_us":null,"since_at_ms":5,"since_ms_ago":1,"self":true},
        {"node_id":"n2","state":"down","kind":"voter","incarnation":9,"gossip_addr":"127.0.0.1:8781",
         "rtt_us":null,"since_at_ms":5,"since_ms_ago":1},
        {"node_id":"w","state":"alive","kind":"worker","incarnation":9,"gossip_addr":"127.0.0.1:9002",
         "rtt_us":null,"since_at_ms":5,"since_ms_ago":1}]}"#;

    #[test]
    fn a_worker_gossips_as_the_cluster_does_and_through_its_live_nodes() {
        let member = member(
            "w2",
            &peers(&MEMBERS.replace("ADDRESS", "127.0.0.1:8771")),
            &GossipSettings::default(),
        )
        .unwrap();
        assert_eq!((member.cluster.as_str(), member.profile), ("c", TimingProfile::Local));
        assert_eq!(member.seeds, ["127.0.0.1:8771"]);
        assert!(member.listen.ip().is_loopback());
        assert!(PORTS.contains(&member.listen.port()));
        assert_eq!(member.advertise, member.listen.to_string());
    }

    #[test]
    fn gossip_beyond_this_machine_is_always_encrypted() {
        let members = peers(&MEMBERS.replace("ADDRESS", "192.0.2.1:8771"));
        let refused = member("w2", &members, &GossipSettings::default());
        assert!(refused.unwrap_err().contains("--gossip-key-file"));
    }

    // Situation: Kubernetes has a Service that is called `queue-gossip`. Claim: its variable is passed over.
    #[test]
    fn the_address_of_a_service_is_no_port() {
        assert_eq!(gossip_port("tcp://10.0.0.7:8771"), Ok(GossipPort(None)));
        assert_eq!(gossip_port("21234"), Ok(GossipPort(Some(21_234))));
        assert!(gossip_port("0").is_err() && gossip_port("70000").is_err());
    }

    #[test]
    fn its_port_and_advertised_address_can_be_chosen() {
        let settings = |advertise: Option<&str>| GossipSettings {
            port: Some(21_234),
            advertise: advertise.map(str::to_owned),
            keyring: None,
        };
        let members = peers(&MEMBERS.replace("ADDRESS", "127.0.0.1:8771"));
        for (named, reported) in [
            (None, "127.0.0.1:21234"),
            (Some("h1"), "h1:21234"),
            (Some("h1:7"), "h1:7"),
            (Some("192.0.2.1"), "192.0.2.1:21234"),
            (Some("2001:db8::1"), "[2001:db8::1]:21234"),
            (Some("[2001:db8::1]:7"), "[2001:db8::1]:7"),
        ] {
            let member = member("w2", &members, &settings(named)).unwrap();
            assert_eq!((member.listen.port(), member.advertise.as_str()), (21_234, reported));
        }
    }
}
