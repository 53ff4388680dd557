//! The settings file and the key file.

use std::{
    fmt::Write as _,
    fs, io,
    os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _, chown},
    path::{Path, PathBuf},
};

use super::cluster::{ClusterHosts, peer_address};
use crate::{
    cli::base::{Exit, Failure},
    config::{Audience, Config, ConfigFile, ProcessEnvironment, RawConfig},
};

/// The user and the group of the service.
pub(super) const SERVICE: &str = "quorate";

/// What is written for a server.
pub(super) struct Settings<'a> {
    pub(super) folder: &'a Path,
    pub(super) data: &'a Path,
    pub(super) node_id: Option<&'a str>,
}

impl Settings<'_> {
    pub(super) fn file(&self) -> PathBuf {
        self.folder.join("config.toml")
    }

    pub(super) fn key(&self) -> PathBuf {
        self.folder.join("cluster.key")
    }

    /// Whether the settings here are those of an older release, which didn't encrypt the traffic. They go on as they are,
    /// because the other servers have the same.
    pub(super) fn are_unencrypted(&self) -> bool {
        fs::read_to_string(self.file()).is_ok_and(|text| text.contains("\ngossip_key_file = "))
    }

    /// The settings file. Its values are paths, and addresses that were looked up.
    pub(super) fn text(&self, cluster: Option<&ClusterHosts>) -> String {
        let mut text = format!(
            "# Written by `queue setup`. /usr/share/doc/quorate/example.toml describes every setting.\n\n\
             # The service can write only below /var/lib/quorate. Another folder must belong to the user {SERVICE}, and\n\
             # `systemctl edit {SERVICE}` must have the lines `[Service]` and `ReadWritePaths=FOLDER`.\n\
             data_dir = {:?}\n",
            self.data.display().to_string()
        );
        if let Some(node_id) = self.node_id {
            _ = writeln!(text, "node_id = {node_id:?}");
        }
        let Some(cluster) = cluster else {
            return text + "listen = \"127.0.0.1:8770\"\n";
        };
        let servers: Vec<String> =
            cluster.servers.iter().map(|server| peer_address(server)).collect();
        let any = if cluster.own().contains(':') { "[::]" } else { "0.0.0.0" };
        _ = write!(
            text,
            "listen = \"{any}:8770\"\n\
             peer_advertise = {:?}\n\
             bootstrap_expect = {}\n\
             join = {servers:?}\n",
            servers[cluster.own],
            servers.len()
        );
        let key = self.key().display().to_string();
        _ = if self.are_unencrypted() {
            write!(
                text,
                "gossip_key_file = {key:?}\n\
                 # Other machines reach this server, and nothing but the gossip is encrypted: open the ports only to machines\n\
                 # that you trust.\n\
                 insecure = true\n"
            )
        } else {
            write!(
                text,
                "# Every server has this key, and no other machine. With it, servers and clients encrypt their connections, and\n\
                 # `queue` on this server needs no access token.\n\
                 cluster_key_file = {key:?}\n"
            )
        };
        text
    }
}

/// Checks the settings as the server will.
pub(super) fn check(
    file: &Path,
    text: &str,
    is_cluster: bool,
    environment: &ProcessEnvironment,
) -> Result<(), Failure> {
    let host_name = environment.host_name.clone();
    let environment = ProcessEnvironment { host_name, ..ProcessEnvironment::default() };
    let raw =
        RawConfig::layered(Audience::Server, &[], ConfigFile::parse(file, text)?, &environment);
    let node_id = Config::resolve(&raw, &environment)?.node_id;
    if is_cluster && node_id.split('.').next() == Some("localhost") {
        return Err(Failure::usage(
            "this machine has no name of its own: add --node-id NAME, with another name on each server",
        ));
    }
    Ok(())
}

/// Writes a file in one step.
pub(super) fn write(path: &Path, text: &str, mode: u32, group: Option<u32>) -> Result<(), Failure> {
    let new = path.with_extension("new");
    let written = || {
        drop(fs::remove_file(&new));
        let mut file =
            fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&new)?;
        io::Write::write_all(&mut file, text.as_bytes())?;
        if group.is_some() {
            chown(&new, None, group)?;
        }
        file.set_permissions(fs::Permissions::from_mode(mode))?;
        file.sync_all()?;
        fs::rename(&new, path)
    };
    written().map_err(|error| cannot_write(path, &error))
}

pub(super) fn cannot_write(path: &Path, error: &io::Error) -> Failure {
    Failure::new(Exit::FAILED, "io", format!("cannot write {}: {error}", path.display()))
}

/// The number of a group of this machine.
pub(super) fn group(name: &str) -> Option<u32> {
    let groups = fs::read_to_string("/etc/group").ok()?;
    let line = groups.lines().find(|line| line.split(':').next() == Some(name))?;
    line.split(':').nth(2)?.parse().ok()
}
