//! The command workers (`queue worker`) of a cluster under test.

use std::{fs, net::Ipv4Addr, process::Stdio};

use super::{Cluster, Process};
use crate::{exit::RunError, network::Network};

/// The number of the first command worker's link to the hub. The nodes have lower numbers.
const FIRST_LEG: u8 = 101;

/// One command worker: its address, and its process while it runs.
pub(crate) struct Agent {
    pub(crate) name: String,
    pub(crate) address: Ipv4Addr,
    pub(crate) process: Option<Process>,
    /// A second process with the same name.
    twin: Option<Process>,
    orders: Orders,
}

/// The settings of a command worker.
#[derive(Debug, Clone)]
pub(crate) struct Orders {
    pub(crate) queue: &'static str,
    pub(crate) slots: u16,
    pub(crate) lease: &'static str,
    /// The command for each job, as a line for `sh -c`.
    pub(crate) script: String,
}

impl Cluster {
    /// Starts one more command worker.
    pub(crate) fn add_agent(&mut self, orders: Orders) -> Result<(), RunError> {
        if !self.binary.has_agents {
            return Err(RunError::Unable("this `queue` has no agents (`queue worker`)".to_owned()));
        }
        let number = u8::try_from(self.agents.len()).expect("workers are few") + 1;
        let name = format!("w{number}");
        let address = match &mut self.network {
            Network::Hub(hub) => hub.add_leg(&name, FIRST_LEG - 1 + number)?,
            Network::Loopback | Network::Proxies(_) => Ipv4Addr::LOCALHOST,
        };
        self.agents.push(Agent { name, address, process: None, twin: None, orders });
        self.start_agent(self.agents.len() - 1)
    }

    /// Starts a command worker again, under its name.
    pub(crate) fn start_agent(&mut self, index: usize) -> Result<(), RunError> {
        self.agents[index].process = Some(self.agent_process(index)?);
        Ok(())
    }

    /// Starts a second process with the name of a running command worker.
    pub(crate) fn start_twin(&mut self, victim: Victim) -> Result<(), RunError> {
        let Victim::Agent(index) = victim else { unreachable!("only workers have twins") };
        self.agents[index].twin = Some(self.agent_process(index)?);
        Ok(())
    }

    /// Replaces the command worker's process by the second one.
    pub(crate) fn keep_twin(&mut self, victim: Victim) {
        let Victim::Agent(index) = victim else { unreachable!("only workers have twins") };
        let agent = &mut self.agents[index];
        agent.process = agent.twin.take();
    }

    fn agent_process(&self, index: usize) -> Result<Process, RunError> {
        let agent = &self.agents[index];
        let log_path = self.log_path(&agent.name);
        let log = fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(&log_path)
            .map_err(RunError::harness(log_path.display().to_string()))?;
        let urls: Vec<String> =
            self.nodes.iter().map(|node| format!("http://{}", node.http)).collect();
        let mut command = self.command_at(&agent.name);
        command
            .args(["worker", agent.orders.queue, "--addr", &urls.join(",")])
            .args(["--worker", &agent.name, "--slots", &agent.orders.slots.to_string()])
            .args(["--lease", agent.orders.lease])
            .args(self.gossip_key_flags())
            .args(["--", "sh", "-c", &agent.orders.script])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log);
        Process::start(&mut command, &self.sweeper)
    }
}

/// The target of a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Victim {
    /// A node, by its index.
    Node(usize),
    /// A command worker, by its index.
    Agent(usize),
}

impl Cluster {
    pub(crate) fn name_of(&self, victim: Victim) -> &str {
        match victim {
            Victim::Node(index) => &self.nodes[index].label,
            Victim::Agent(index) => &self.agents[index].name,
        }
    }

    pub(crate) fn process_of(&mut self, victim: Victim) -> Result<&mut Process, RunError> {
        let name = self.name_of(victim).to_owned();
        let process = match victim {
            Victim::Node(index) => &mut self.nodes[index].process,
            Victim::Agent(index) => &mut self.agents[index].process,
        };
        process.as_mut().ok_or_else(|| RunError::Cluster(format!("{name} does not run")))
    }

    /// Starts a victim again whose process has ended.
    pub(crate) fn restart(&mut self, victim: Victim) -> Result<(), RunError> {
        match victim {
            Victim::Node(index) => {
                self.check_stays_up(&self.nodes[index])?;
                self.nodes[index].process = None;
                self.start_node(index)
            }
            Victim::Agent(index) => {
                self.agents[index].process = None;
                self.start_agent(index)
            }
        }
    }

    /// The address of a victim, and those of all others.
    pub(crate) fn sides(&self, victim: Victim) -> (Ipv4Addr, Vec<Ipv4Addr>) {
        let nodes = (0..self.nodes.len()).map(Victim::Node);
        let agents = (0..self.agents.len()).map(Victim::Agent);
        let others = nodes.chain(agents).filter(|other| *other != victim);
        (self.address_of(victim), others.map(|other| self.address_of(other)).collect())
    }

    pub(crate) fn address_of(&self, victim: Victim) -> Ipv4Addr {
        match victim {
            Victim::Agent(index) => self.agents[index].address,
            Victim::Node(index) => self.nodes[index].address,
        }
    }

    /// All addresses, of nodes and command workers.
    pub(crate) fn addresses(&self) -> Vec<Ipv4Addr> {
        let nodes = (0..self.nodes.len()).map(Victim::Node);
        let agents = (0..self.agents.len()).map(Victim::Agent);
        nodes.chain(agents).map(|member| self.address_of(member)).collect()
    }
}
