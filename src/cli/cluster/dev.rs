//! `queue dev`: runs a test cluster and lets you kill its servers.

mod load;
mod view;

use std::time::Duration;

use clap::Args;
use quorate_client::Client;
use serde_json::json;
use tokio::{
    sync::watch,
    time::{MissedTickBehavior, interval, sleep},
};
use wire::TransferRequest;

use self::{
    load::LoadGenerator,
    view::{ClusterView, ServerStatus, ServerView},
};
use super::local_cluster::{LocalCluster, Ports, ProcessState, become_voter};
use crate::{
    cli::{
        base::{Exit, Failure, signals::Signals},
        output::{
            report::{CommandOutput, OutputStyle, StdoutState, Table, cannot_print},
            screen::{self, CTRL_C, CTRL_D, Screen},
        },
        session::{Credentials, client},
    },
    config::{Format, ProcessEnvironment},
};

/// How often the servers are asked and the screen is updated.
const REFRESH_INTERVAL: Duration = Duration::from_millis(150);
/// How long a server may take to respond before it counts as unavailable.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

const EXAMPLES: &str = "\
Examples:
  queue dev                            three servers: press `w` to run jobs, `l` to kill the leader
  queue dev --nodes 5 --port 9000
  queue dev -o json >cluster.json &    print addresses and process ids, for scripts

The cluster and its jobs are deleted when the command ends.";

/// Start a test cluster on this machine, and kill or restart its servers with a key.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct DevArgs {
    /// Number of servers, 1 to 7.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=7))]
    nodes: u8,
    /// HTTP port of the first server; each further server uses a port 10 higher.
    #[arg(long, value_name = "PORT", default_value_t = 8770, value_parser = clap::value_parser!(u16).range(1..=65_000))]
    port: u16,
    /// The arguments of a server that `LocalCluster` starts.
    #[arg(last = true, hide = true)]
    voter: Vec<String>,
}

impl DevArgs {
    pub(crate) async fn run(
        self,
        environment: &ProcessEnvironment,
        style: OutputStyle,
    ) -> Result<Exit, Failure> {
        if !self.voter.is_empty() {
            return Err(become_voter(&self.voter));
        }
        let mut signals = Signals::new()?;
        let ports = Ports::from(self.port, self.nodes)?;
        let cluster = tokio::select! {
            biased;
            cluster = LocalCluster::start_at(&ports, environment) => cluster?,
            () = signals.next() => return Ok(Exit::INTERRUPTED),
        };
        if style.format == Format::Table && style.is_terminal && screen::is_in_foreground() {
            return Console::new(cluster).await?.run(&mut signals, style).await;
        }
        report(&cluster).print(style).map_err(|error| cannot_print(&error))?;
        signals.next().await;
        Ok(Exit::INTERRUPTED)
    }
}

/// Returns the shell command that lets other commands find the remaining servers when one is dead.
fn export(cluster: &LocalCluster) -> String {
    let hosts = cluster.addresses.iter().map(|url| url.trim_start_matches("http://"));
    format!("export QUEUE_ADDR={}", hosts.collect::<Vec<_>>().join(","))
}

fn report(cluster: &LocalCluster) -> CommandOutput {
    let voters = cluster.voters.iter().zip(&cluster.addresses);
    let nodes = voters.map(|(voter, address)| json!({"node_id": voter.name, "address": address, "process_id": voter.process_id()}));
    let json = json!({"addresses": cluster.addresses, "nodes": nodes.collect::<Vec<_>>()});
    CommandOutput {
        json: json.to_string().into(),
        items: None,
        plain: vec![export(cluster)],
        table: Table { header: vec![], rows: vec![vec![export(cluster).into()]] },
    }
}

/// The interactive screen and its cluster.
struct Console {
    cluster: LocalCluster,
    /// The last response of each server.
    statuses: Vec<watch::Receiver<Option<ServerStatus>>>,
    work: LoadGenerator,
    is_freezing: bool,
    /// Whether the last key asked to kill the leader while there was none.
    awaits_leader: bool,
}

impl Console {
    async fn new(cluster: LocalCluster) -> Result<Self, Failure> {
        let mut statuses = vec![];
        for address in &cluster.addresses {
            statuses.push(listen_to(address).await?);
        }
        move_leader_off_first(&cluster).await?;
        let work = LoadGenerator::new(&cluster.addresses);
        Ok(Self { cluster, statuses, work, is_freezing: false, awaits_leader: false })
    }

    /// Runs until a key or a signal ends it, or the terminal is closed.
    async fn run(mut self, signals: &mut Signals, style: OutputStyle) -> Result<Exit, Failure> {
        let title = format!(
            "The dashboard is at {}/ and at the other addresses.\nQuitting deletes this cluster and its jobs. To use it from another terminal:\n\n  {}\n\n",
            self.cluster.addresses[0],
            export(&self.cluster),
        );
        let failed = |error: std::io::Error| cannot_print(&error);
        let mut screen = Screen::open(title).map_err(failed)?;
        let mut keys = screen::keys();
        let mut ticks = interval(REFRESH_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut answered = 0;
        loop {
            let picture = self.view();
            let response = picture.voters.iter().filter(|voter| voter.is_responding()).count();
            if response > answered {
                self.work.spread()?;
            }
            answered = response;
            if self.awaits_leader && picture.leader().is_some() {
                self.press(b'l', &picture).await?;
            }
            if screen.draw(&picture.draw(style.is_colored)).map_err(failed)? == StdoutState::Gone {
                return Ok(Exit::INTERRUPTED);
            }
            tokio::select! {
                () = signals.next() => return Ok(Exit::INTERRUPTED),
                key = keys.recv() => match key {
                    None | Some(CTRL_C) => return Ok(Exit::INTERRUPTED),
                    Some(b'q' | CTRL_D) => return Ok(Exit::OK),
                    Some(key) => self.press(key, &picture).await?,
                },
                _ = ticks.tick() => {}
            }
        }
    }

    fn view(&mut self) -> ClusterView {
        let voters =
            self.cluster.voters.iter_mut().zip(&self.cluster.addresses).zip(&self.statuses);
        let seen = voters.map(|((voter, address), statuses)| ServerView {
            name: voter.name.clone(),
            address: address.clone(),
            state: voter.state(),
            reported: statuses.borrow().clone(),
        });
        ClusterView {
            voters: seen.collect(),
            work: self.work.done(),
            is_freezing: self.is_freezing,
        }
    }

    async fn press(&mut self, key: u8, picture: &ClusterView) -> Result<(), Failure> {
        let was_freezing = std::mem::replace(&mut self.is_freezing, key == b'f');
        self.awaits_leader = key == b'l' && picture.leader().is_none();
        let index = match key {
            b'l' => picture.leader().map(|(index, _)| index),
            b'1'..=b'9' => Some(usize::from(key - b'1')),
            b'w' => return self.work.begin_or_end(),
            _ => None,
        };
        let Some(voter) = index.and_then(|index| self.cluster.voters.get_mut(index)) else {
            return Ok(());
        };
        self.work.reset_slowest();
        match voter.state() {
            ProcessState::Dead => voter.start_again()?,
            _ if was_freezing && key != b'l' => voter.freeze_or_wake(),
            _ => voter.kill().await,
        }
        Ok(())
    }
}

/// Makes sure that the first server doesn't lead. Users open the dashboard there, and it should stay when they kill the leader.
async fn move_leader_off_first(cluster: &LocalCluster) -> Result<(), Failure> {
    let [_, second, ..] = &cluster.voters[..] else { return Ok(()) };
    let client =
        client(&cluster.addresses[..1], RESPONSE_TIMEOUT, Duration::ZERO, &Credentials::default())?;
    if client.election_status().await.is_ok_and(|election| election.value.is_leader) {
        // If this fails, the page links to the other servers.
        drop(client.transfer(&TransferRequest { to: second.name.clone() }).await);
    }
    Ok(())
}

/// Asks a server for its status repeatedly, as long as the receiver exists.
async fn listen_to(address: &String) -> Result<watch::Receiver<Option<ServerStatus>>, Failure> {
    let client = client(
        std::slice::from_ref(address),
        RESPONSE_TIMEOUT,
        Duration::ZERO,
        &Credentials::default(),
    )?;
    let (sender, statuses) = watch::channel(fetch_status(&client).await);
    tokio::spawn(async move {
        while sender.send(fetch_status(&client).await).is_ok() {
            sleep(REFRESH_INTERVAL).await;
        }
    });
    Ok(statuses)
}

async fn fetch_status(client: &Client) -> Option<ServerStatus> {
    let (status, election) = tokio::try_join!(client.status(), client.election_status()).ok()?;
    Some(ServerStatus { status: status.value, last_change: election.value.last_change })
}
