//! The command workers (`queue worker`) of a cluster under test.

use std::{fs, net::Ipv4Addr, process::Stdio};

use super::{Cluster, Process};
use crate::{exit::RunError, network::Network};

/// The number of the first command worker's link to the hub. The nodes have lower numbers.
const FIRST_LEG: u8 = 101;

/// One command worker: its address, and its process while it runs.
pub(crate) struct CommandWorker {
    pub(crate) name: String,
    pub(crate) address: Ipv4Addr,
    pub(crate) process: Option<Process>,
    /// A second process with the same name.
    twin: Option<Process>,
    config: WorkerConfig,
}

/// The settings of a command worker.
#[derive(Debug, Clone)]
pub(crate) struct WorkerConfig {
    pub(crate) queue: &'static str,
    pub(crate) slots: u16,
    pub(crate) lease: &'static str,
    /// The command for each job, as a line for `sh -c`.
    pub(crate) script: String,
}

impl Cluster {
    /// Starts one more command worker.
    pub(crate) fn add_worker(&mut self, config: WorkerConfig) -> Result<(), RunError> {
        if !self.binary.has_workers {
            return Err(RunError::Unable("this `queue` has no agents (`queue worker`)".to_owned()));
        }
        let number = u8::try_from(self.workers.len()).expect("workers are few") + 1;
        let name = format!("w{number}");
        let address = match &mut self.network {
            Network::Hub(hub) => hub.add_leg(&name, FIRST_LEG - 1 + number)?,
            Network::Loopback | Network::Proxies(_) => Ipv4Addr::LOCALHOST,
        };
        self.workers.push(CommandWorker { name, address, process: None, twin: None, config });
        self.start_worker(self.workers.len() - 1)
    }

    /// Starts a command worker again, under its name.
    pub(crate) fn start_worker(&mut self, index: usize) -> Result<(), RunError> {
        self.workers[index].process = Some(self.worker_process(index)?);
        Ok(())
    }

    /// Starts a second process with the name of a running command worker.
    pub(crate) fn start_twin(&mut self, victim: FaultTarget) -> Result<(), RunError> {
        let FaultTarget::Worker(index) = victim else { unreachable!("only workers have twins") };
        self.workers[index].twin = Some(self.worker_process(index)?);
        Ok(())
    }

    /// Replaces the command worker's process by the second one.
    pub(crate) fn keep_twin(&mut self, victim: FaultTarget) {
        let FaultTarget::Worker(index) = victim else { unreachable!("only workers have twins") };
        let worker = &mut self.workers[index];
        worker.process = worker.twin.take();
    }

    fn worker_process(&self, index: usize) -> Result<Process, RunError> {
        let worker = &self.workers[index];
        let log_path = self.log_path(&worker.name);
        let log = fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(&log_path)
            .map_err(RunError::harness(log_path.display().to_string()))?;
        let urls: Vec<String> =
            self.nodes.iter().map(|node| format!("http://{}", node.http_addr)).collect();
        let mut command = self.command_at(&worker.name);
        command
            .args(["worker", worker.config.queue, "--addr", &urls.join(",")])
            .args(["--worker", &worker.name, "--slots", &worker.config.slots.to_string()])
            .args(["--lease", worker.config.lease])
            .args(self.gossip_key_flags())
            .args(["--", "sh", "-c", &worker.config.script])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log);
        Process::start(&mut command, &self.sweeper)
    }
}

/// The target of a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FaultTarget {
    /// A node, by its index.
    Node(usize),
    /// A command worker, by its index.
    Worker(usize),
}

impl Cluster {
    pub(crate) fn name_of(&self, victim: FaultTarget) -> &str {
        match victim {
            FaultTarget::Node(index) => &self.nodes[index].label,
            FaultTarget::Worker(index) => &self.workers[index].name,
        }
    }

    pub(crate) fn process_of(&mut self, victim: FaultTarget) -> Result<&mut Process, RunError> {
        let name = self.name_of(victim).to_owned();
        let process = match victim {
            FaultTarget::Node(index) => &mut self.nodes[index].process,
            FaultTarget::Worker(index) => &mut self.workers[index].process,
        };
        process.as_mut().ok_or_else(|| RunError::Cluster(format!("{name} does not run")))
    }

    /// Starts a victim again whose process has ended.
    pub(crate) fn restart(&mut self, victim: FaultTarget) -> Result<(), RunError> {
        match victim {
            FaultTarget::Node(index) => {
                self.check_stays_up(&self.nodes[index])?;
                self.nodes[index].process = None;
                self.start_node(index)
            }
            FaultTarget::Worker(index) => {
                self.workers[index].process = None;
                self.start_worker(index)
            }
        }
    }

    /// The address of a victim, and those of all others.
    pub(crate) fn sides(&self, victim: FaultTarget) -> (Ipv4Addr, Vec<Ipv4Addr>) {
        let nodes = (0..self.nodes.len()).map(FaultTarget::Node);
        let workers = (0..self.workers.len()).map(FaultTarget::Worker);
        let others = nodes.chain(workers).filter(|other| *other != victim);
        (self.address_of(victim), others.map(|other| self.address_of(other)).collect())
    }

    pub(crate) fn address_of(&self, victim: FaultTarget) -> Ipv4Addr {
        match victim {
            FaultTarget::Worker(index) => self.workers[index].address,
            FaultTarget::Node(index) => self.nodes[index].address,
        }
    }

    /// All addresses, of nodes and command workers.
    pub(crate) fn addresses(&self) -> Vec<Ipv4Addr> {
        let nodes = (0..self.nodes.len()).map(FaultTarget::Node);
        let workers = (0..self.workers.len()).map(FaultTarget::Worker);
        nodes.chain(workers).map(|member| self.address_of(member)).collect()
    }
}
