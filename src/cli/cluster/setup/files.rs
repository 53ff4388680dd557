//! The settings file and the key file.

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    fs, io,
    net::SocketAddr,
    os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _, chown},
    path::{Path, PathBuf},
};

use raft::disk::OsDisk;

use super::cluster::{ClusterHosts, PEER_PORT, is_own, peer_address};
use crate::{
    cli::{
        base::{Exit, Failure, files::sync_name},
        server::naming,
    },
    config::{Audience, Config, ConfigFile, ProcessEnvironment, RawConfig, text_of},
};

/// The user and the group of the service.
pub(super) const SERVICE: &str = "quorate";

const SETTINGS_FILE: &str = "config.toml";
const HTTP_PORT: u16 = 8770;
/// The settings that this command decides on. All others stay as they were.
const DECIDED: [&str; 7] =
    ["data_dir", "node_id", "listen", "peer_listen", "peer_advertise", "bootstrap_expect", "join"];

/// What is written for a server.
pub(super) struct Settings<'a> {
    pub(super) folder: &'a Path,
    /// The data directory, unless the old settings name one.
    pub(super) data: &'a Path,
    pub(super) node_id: Option<&'a str>,
    /// The settings in the existing file.
    pub(super) old: BTreeMap<&'static str, String>,
}

impl Settings<'_> {
    pub(super) fn file(&self) -> PathBuf {
        self.folder.join(SETTINGS_FILE)
    }

    pub(super) fn key(&self) -> PathBuf {
        let old = self.old.get(self.key_setting()).map(PathBuf::from);
        old.filter(|file| file.is_absolute()).unwrap_or_else(|| self.folder.join("cluster.key"))
    }

    fn key_setting(&self) -> &'static str {
        if self.are_unencrypted() { "gossip_key_file" } else { "cluster_key_file" }
    }

    /// Whether the settings here have a gossip key but no cluster key, so the traffic isn't encrypted. They go on as they are,
    /// because the other servers have the same.
    pub(super) fn are_unencrypted(&self) -> bool {
        self.old.contains_key("gossip_key_file") && !self.old.contains_key("cluster_key_file")
    }

    /// Where programs on this machine call the server.
    pub(super) fn url(&self, is_alone: bool) -> String {
        match self.kept_address("listen", is_alone) {
            Some(address) if !address.ip().is_unspecified() => format!("http://{address}"),
            kept => {
                format!("http://127.0.0.1:{}", kept.map_or(HTTP_PORT, |address| address.port()))
            }
        }
    }

    /// The old address to listen on, if it is a custom one that still works: loopback for a single server, and any other address of
    /// this machine in a cluster.
    fn kept_address(&self, key: &str, is_alone: bool) -> Option<SocketAddr> {
        let address: SocketAddr = self.old.get(key)?.parse().ok()?;
        let is_default = address.ip().is_unspecified() && address.port() == HTTP_PORT;
        let is_usable = address.ip().is_loopback() == is_alone && is_own(address.ip());
        (is_usable && !is_default).then_some(address)
    }

    /// The settings file. Its values are paths, addresses that were looked up, and the old settings.
    pub(super) fn text(&self, cluster: Option<&ClusterHosts>) -> String {
        let old = |key: &str| self.old.get(key).map(String::as_str);
        let data = self.data.display().to_string();
        let mut text = format!(
            "# Written by `queue setup`. /usr/share/doc/quorate/example.toml describes every setting.\n\n\
             # The service can write only below /var/lib/quorate. Another folder must belong to the user {SERVICE}, and\n\
             # `systemctl edit {SERVICE}` must have the lines `[Service]` and `ReadWritePaths=FOLDER`.\n\
             data_dir = {:?}\n",
            old("data_dir").unwrap_or(&data)
        );
        if let Some(node_id) = self.node_id.or_else(|| old("node_id")) {
            _ = writeln!(text, "node_id = {node_id:?}");
        }
        let mut kept = self.old.clone();
        kept.retain(|key, _| !DECIDED.contains(key));
        if let Some(cluster) = cluster {
            text += &self.cluster_text(cluster);
            kept.remove(self.key_setting());
            // `insecure` had no effect on a server that only this machine reached, and must not expose it now.
            let listen = old("listen").and_then(|old| old.parse::<SocketAddr>().ok());
            if self.are_unencrypted() || listen.is_none_or(|address| address.ip().is_loopback()) {
                kept.remove("insecure");
            }
        } else {
            let default = SocketAddr::from(([127, 0, 0, 1], HTTP_PORT));
            let listen = self.kept_address("listen", true).unwrap_or(default);
            _ = writeln!(text, "listen = \"{listen}\"");
            if let Some(address) = self.kept_address("peer_listen", true) {
                _ = writeln!(text, "peer_listen = \"{address}\"");
            }
        }
        for (key, value) in kept {
            let is_number = value.parse::<i64>().is_ok_and(|number| number.to_string() == value);
            _ = if is_number || value == "true" || value == "false" {
                writeln!(text, "{key} = {value}")
            } else {
                writeln!(text, "{key} = {value:?}")
            };
        }
        text
    }

    /// The lines with a cluster's addresses and key.
    fn cluster_text(&self, cluster: &ClusterHosts) -> String {
        let servers: Vec<String> =
            cluster.servers.iter().map(|server| peer_address(server)).collect();
        let any = if cluster.own().contains(':') { "[::]" } else { "0.0.0.0" };
        let listen = self.kept_address("listen", false);
        let peer_listen =
            self.kept_address("peer_listen", false).filter(|address| address.port() == PEER_PORT);
        let format_address = |address: Option<SocketAddr>, port: u16| {
            address.map_or_else(|| format!("{any}:{port}"), |address| address.to_string())
        };
        let mut text = format!("listen = {:?}\n", format_address(listen, HTTP_PORT));
        // By default, it follows from `listen`.
        if listen.is_some() || peer_listen.is_some() {
            _ = writeln!(text, "peer_listen = {:?}", format_address(peer_listen, PEER_PORT));
        }
        _ = write!(
            text,
            "peer_advertise = {:?}\n\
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

/// Reads the existing settings in `folder`. Of a file with errors, it returns the lines that are valid.
/// `environment` is that of the server.
pub(super) fn read_old(
    folder: &Path,
    environment: &ProcessEnvironment,
) -> Result<BTreeMap<&'static str, String>, Failure> {
    let file = folder.join(SETTINGS_FILE);
    let bytes = match fs::read(&file) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            return Err(cannot_write(&file, &error));
        }
        Err(_) => return Ok(BTreeMap::new()),
    };
    let text = text_of(&bytes)
        .map_err(|problem| Failure::usage(format!("{} {problem}", file.display())))?;
    let values = |text: &str| ConfigFile::parse(&file, text).ok().map(|parsed| parsed.values);
    let mut old =
        values(&text).unwrap_or_else(|| text.lines().filter_map(values).flatten().collect());
    old.retain(|_, value| !value.is_empty());
    if let Some(data) = used_default_directory(old.get("node_id").cloned(), environment) {
        old.entry("data_dir").or_insert_with(|| data.display().to_string());
    }
    Ok(old)
}

/// The data directory of a server whose settings name none, if it has data.
fn used_default_directory(
    node_id: Option<String>,
    environment: &ProcessEnvironment,
) -> Option<PathBuf> {
    let flags: Vec<_> = node_id.into_iter().map(|name| ("node_id", name)).collect();
    let raw = RawConfig::layered(Audience::Server, &flags, ConfigFile::default(), environment);
    let raw = naming::named(&raw, environment, &OsDisk).ok()?;
    let data = Config::resolve(&raw, environment).ok()?.data_dir;
    raft::is_in_cluster(&OsDisk, &data).then_some(data)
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
        fs::rename(&new, path)?;
        sync_name(path)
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
