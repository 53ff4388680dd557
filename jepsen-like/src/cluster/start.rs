//! Starts nodes, and runs the binary under test for other purposes.

use std::{
    ffi::OsStr,
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::atomic::Ordering,
};

use super::{Cluster, Process};
use crate::{encryption::encrypt, exit::RunError, network::Network};

impl Cluster {
    /// Makes a gossip key, which nodes require when other machines can reach them.
    pub(super) fn protect_gossip(&mut self) -> Result<(), RunError> {
        if self.network.has_namespaces() && self.binary.has_gossip_keys {
            self.gossip_key = Some(self.make_key("gossip.key", &[])?);
        }
        Ok(())
    }

    /// Makes a cluster key for the nodes and for all connections of this process.
    pub(super) fn encrypt(&mut self) -> Result<(), RunError> {
        let key = self.make_key("servers.key", &["--cluster"])?;
        let cluster_key = encrypt(&key)?;
        if let Network::Proxies(proxies) = &self.network {
            proxies.use_key(cluster_key);
        }
        self.servers_key = Some(key);
        Ok(())
    }

    /// Lets the binary write a new key into a file of this name.
    pub(super) fn make_key(&self, name: &str, flags: &[&str]) -> Result<PathBuf, RunError> {
        let key = self.directory.path().join(name);
        let made = Command::new(&self.binary.path)
            .arg("keygen")
            .args(flags)
            .arg(&key)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .status()
            .map_err(RunError::harness("queue keygen"))?;
        if !made.success() {
            return Err(RunError::Unable("`queue keygen` makes no gossip key".to_owned()));
        }
        Ok(key)
    }

    /// The flags with the key for nodes and command workers.
    pub(super) fn gossip_key_flags(&self) -> Vec<&OsStr> {
        let flags = |key| vec![OsStr::new("--gossip-key-file"), key];
        self.gossip_key.as_ref().map(|key| flags(key.as_os_str())).unwrap_or_default()
    }

    /// Starts one node; its log goes on in `LABEL.log`.
    pub(crate) fn start_node(&mut self, index: usize) -> Result<(), RunError> {
        if let Some(limits) = &mut self.limits {
            limits.add_disk(&self.nodes[index].label)?;
        }
        let data_dir = self.data_dir(index);
        self.starts_from_snapshots += u64::from(has_snapshot(&data_dir));
        let node = &self.nodes[index];
        let log_path = self.log_path(&node.label);
        let log = fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(&log_path)
            .map_err(RunError::harness(log_path.display().to_string()))?;
        let orders = self.fault_folder_of(index);
        fs::create_dir_all(&orders).map_err(RunError::harness(orders.display().to_string()))?;
        let founders = if node.is_founder { self.founders } else { 0 };
        let seeds: Vec<&str> = self.nodes.iter().map(|node| node.peer_addr.as_str()).collect();
        let program = node.program.as_ref().unwrap_or(&self.binary.path);
        let mut command = self.program_at(program, &node.label);
        command
            .args([
                "serve",
                "--node-id",
                node.joins_as.as_ref().unwrap_or(&node.label),
                "--data-dir",
            ])
            .arg(data_dir)
            .args(["--listen", &node.http.to_string()])
            .args(["--peer-listen", &node.listen.to_string()])
            .args(["--peer-advertise", &node.peer_addr])
            .args(["--bootstrap-expect", &founders.to_string()])
            // A single node refuses to join itself.
            .args((seeds.len() > 1).then(|| format!("--join={}", seeds.join(","))))
            .args(self.network.has_namespaces().then_some("--insecure"))
            .args(node.joins_as.is_some().then_some("--auto-join"))
            .args(self.gossip_key_flags())
            .args(&self.flags)
            .envs(&self.variables)
            .envs(Some(("LD_PRELOAD", self.preload_library())).filter(|(_, file)| file.exists()))
            // Only a test build and that library look there.
            .env("QUORATE_FAULTS", orders)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log);
        // Before it can respond: whoever asks meanwhile must not take it for the one before.
        self.nodes[index].lives.started.fetch_add(1, Ordering::SeqCst);
        let mut process = Process::start(&mut command, &self.sweeper)?;
        if let Some(bytes) = self.limits.as_ref().and_then(|limits| limits.sizes.memory) {
            process.limit_memory(bytes)?;
        }
        self.nodes[index].process = Some(process);
        Ok(())
    }

    /// A command of the binary under test that will run where this name is: in its namespace, if it has
    /// one. No variable of ours reaches it.
    pub(crate) fn command_at(&self, name: &str) -> Command {
        self.program_at(&self.binary.path, name)
    }

    fn program_at(&self, program: &Path, name: &str) -> Command {
        let mut command = if self.network.has_namespaces() {
            // `ip netns exec` would mount a new `/sys`, without the made-up control group.
            let mut command = Command::new("nsenter");
            command.arg(format!("--net=/run/netns/{name}")).arg(program);
            command
        } else {
            Command::new(program)
        };
        for (key, _) in std::env::vars_os() {
            if key.to_string_lossy().starts_with("QUEUE_") {
                command.env_remove(key);
            }
        }
        // Nodes encrypt with it, and others use the operator's token.
        command.envs(self.servers_key.as_ref().map(|key| ("QUEUE_CLUSTER_KEY_FILE", key)));
        command
    }
}

fn has_snapshot(data_dir: &Path) -> bool {
    let mut files = fs::read_dir(data_dir.join("snapshots")).into_iter().flatten().flatten();
    files.any(|file| file.path().extension().is_some_and(|end| end == "snapshot"))
}
