//! A node that knows the cluster's addresses but has another key. Its datagrams are well formed, but no member can
//! decrypt them.

use std::{fs, net::Ipv4Addr, process::Stdio};

use super::{Cluster, Process, nodes::HTTP_PORT};
use crate::{exit::RunError, network::Network};

/// Its name, and the number of its link to the hub.
const NAME: &str = "stranger";
const LEG: u8 = 200;

/// A node with the wrong key. It runs until this is dropped.
pub(crate) struct WrongKeyNode {
    pub(crate) name: &'static str,
    pub(crate) address: Ipv4Addr,
    process: Process,
}

impl Cluster {
    /// Starts the node; there can be only one. It requires the hub, because gossip isn't encrypted without it.
    pub(crate) fn add_stranger(&mut self) -> Result<WrongKeyNode, RunError> {
        if !self.binary.has_gossip_keys {
            let why = "this `queue` can't encrypt its gossip (serve --gossip-key-file)";
            return Err(RunError::Unable(why.to_owned()));
        }
        let key = self.make_key("stranger.key", &[])?;
        let Network::Hub(hub) = &mut self.network else {
            unreachable!("a stranger is given a hub")
        };
        let address = hub.add_leg(NAME, LEG)?;
        let log_path = self.log_path(NAME);
        let log = fs::File::create(&log_path)
            .map_err(RunError::harness(log_path.display().to_string()))?;
        let seeds: Vec<String> = self.nodes.iter().map(|node| node.peer.to_string()).collect();
        let mut command = self.command_at(NAME);
        command
            .args(["serve", "--node-id", NAME, "--insecure", "--data-dir"])
            .arg(self.directory().join(NAME))
            .args(["--listen", &format!("{address}:{HTTP_PORT}")])
            .args(["--peer-listen", &format!("{address}:{}", HTTP_PORT + 1)])
            .args(["--join", &seeds.join(","), "--gossip-key-file"])
            .arg(&key)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log);
        let process = Process::start(&mut command, &self.sweeper)?;
        Ok(WrongKeyNode { name: NAME, address, process })
    }
}

impl WrongKeyNode {
    pub(crate) fn lives(&self) -> bool {
        self.process.lives()
    }
}
