//! Resolves the configuration of a server: checks every value, and derives those that depend on others.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

use clap::ValueEnum;
use quorate_client::address;
use tracing_subscriber::EnvFilter;

use super::{
    Audience, Config, ConfigError, ConfigErrors, ExplainedSetting, NodeEntry, Origin,
    ProcessEnvironment, RawConfig, Sourced,
    data_dir::{fresh_name, nodes_folder},
    file::bracketed,
    parse,
    settings::{DefaultValue, setting, settings},
};

const DEFAULT_LISTEN: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 8770);

/// The parts of a server's configuration that follow from several settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DerivedConfig {
    /// The origin of the server's name.
    pub named_by: Origin,
    /// What a server with a new data directory does.
    pub bootstrap: Bootstrap,
    /// `host:port` of members through which gossip finds the others.
    pub seeds: Vec<String>,
    /// The server's labels, from the file.
    pub labels: BTreeMap<String, String>,
    /// Every setting with its value and origin, for `--print-config`.
    pub explained: Vec<ExplainedSetting>,
}

/// Gossip timers, by distance between the members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum GossipProfile {
    /// One machine.
    Local,
    /// Up to about 50 members in one building.
    Lan,
    /// More members, or long stalls.
    Wan,
}

/// What a server with a new data directory does; any other server continues in its cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Bootstrap {
    /// Creates a cluster with one voter, at once.
    Alone,
    /// Waits until a cluster adds it.
    Join,
    /// Finds the other voters, then creates a cluster with them.
    Expect {
        /// The number of voters, including this one.
        voters: usize,
        /// `host:port` of the others; its own may be among them.
        seeds: Vec<String>,
        /// The names of allowed voters; `None` allows any.
        only: Option<BTreeSet<String>>,
    },
}

/// Election timers. With lifelines, they grow with the distance between the voters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum TimingPreset {
    /// One building: a dead leader is replaced within tens of milliseconds.
    Lan,
    /// Machines that pause, or voters without lifelines that are tens of milliseconds apart.
    Wide,
}

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// For people.
    Text,
    /// One JSON object per line.
    Json,
}

impl Config {
    /// Checks all values. Reads and writes nothing.
    ///
    /// # Errors
    /// All errors.
    pub fn resolve(
        raw: &RawConfig,
        environment: &ProcessEnvironment,
    ) -> Result<Self, ConfigErrors> {
        let mut resolver =
            Resolver { raw, environment, values: BTreeMap::new(), errors: Vec::new() };
        let derived = resolver.resolve();
        let config = derived.and_then(|derived| Self::of(&resolver.values, derived));
        config.filter(|_| resolver.errors.is_empty()).ok_or(ConfigErrors(resolver.errors))
    }
}

/// Resolves one setting after the other, and collects all errors.
struct Resolver<'a> {
    raw: &'a RawConfig,
    environment: &'a ProcessEnvironment,
    /// The checked texts; `None` if a setting has an error.
    values: BTreeMap<&'static str, Option<Sourced<String>>>,
    errors: Vec<ConfigError>,
}

impl Resolver<'_> {
    /// Every step runs before the first `?`, so that all errors are found.
    fn resolve(&mut self) -> Option<DerivedConfig> {
        let name = self.node_id();
        let folder = nodes_folder(self.environment);
        let folder = folder.map(|folder| folder.join(&name).display().to_string());
        let no_home =
            "is required, because neither XDG_DATA_HOME nor HOME is set: use --data-dir DIR";
        self.take("data_dir", None, folder.ok_or(no_home.to_owned()));
        self.addresses(&name);
        for setting in settings(Audience::Server) {
            // It depends on `join`.
            if !self.values.contains_key(setting.key) && setting.key != "bootstrap_expect" {
                self.take_plain(setting.key);
            }
        }
        // With the cluster key, the server itself refuses unprotected calls from other machines.
        if self.text("insecure") == Some("false") && self.text("cluster_key_file") == Some("") {
            self.check_exposure();
        }
        self.check_gossip_key();
        self.check_certificate();
        let join: Option<Vec<String>> =
            self.text("join").map(|join| parse::list(join).map(str::to_owned).collect());
        let bootstrap = join.clone().and_then(|join| self.bootstrap(&name, join));
        let file = &self.raw.file;
        let voters = file.voters.iter().filter_map(|name| file.nodes.get(name));
        let explained = settings(Audience::Server).iter().filter_map(|setting| {
            let Sourced { value, origin } = self.values.get(setting.key)?.clone()?;
            Some(ExplainedSetting { key: setting.key, value, origin })
        });
        Some(DerivedConfig {
            named_by: self.origin("node_id")?,
            bootstrap: bootstrap?,
            seeds: voters.map(dial).chain(join?).collect(),
            labels: file.nodes.get(&name).map(|node| node.labels.clone()).unwrap_or_default(),
            explained: explained.collect(),
        })
    }

    /// Returns the name of the node, or an empty text if it has an error.
    fn node_id(&mut self) -> String {
        self.take("node_id", None, Ok(fresh_name(self.environment)));
        let Some(Some(name)) = self.values.get_mut("node_id") else { return String::new() };
        let is_host_name = self.environment.host_name.as_ref() == Some(&name.value);
        if name.origin == Origin::Default && is_host_name {
            name.origin = Origin::HostName;
        }
        name.value.clone()
    }

    /// Resolves the addresses, each of which depends on the one before.
    fn addresses(&mut self, name: &str) {
        let file = &self.raw.file;
        let node = file.nodes.get(name);
        let of_node = |key: &str, value: fn(&NodeEntry) -> String| {
            let origin =
                Origin::File { file: file.path.clone(), at: format!("nodes.{name}.{key}") };
            node.map(|node| Sourced { value: value(node), origin })
        };
        let port = of_node("port", |node| bind(&node.host, node.port));
        self.take("listen", port, Ok(DEFAULT_LISTEN.to_string()));
        let listen = self.address("listen");
        let mut next = listen.unwrap_or(DEFAULT_LISTEN);
        let following = next.port().checked_add(1).map(|port| {
            next.set_port(port);
            next.to_string()
        });
        let no_port = "is required, because `listen` has the last port, 65535";
        let peer_port = of_node("peer_port", |node| bind(&node.host, node.peer_port));
        self.take("peer_listen", peer_port, following.ok_or(no_port.to_owned()));
        let peer_listen = self.address("peer_listen");
        if listen.is_some() && listen == peer_listen {
            self.error(
                "peer_listen",
                "is the same address as `listen`",
                self.origin("peer_listen"),
            );
        }
        let advertised = match peer_listen.unwrap_or(DEFAULT_LISTEN) {
            every if every.ip().is_unspecified() => Err(format!(
                "is required, because other nodes can't connect to {every}: set `host:port`"
            )),
            address => Ok(address.to_string()),
        };
        self.take("peer_advertise", of_node("host", dial), advertised);
    }

    /// Requires the cluster key, or a decision, for addresses that other machines can reach.
    fn check_exposure(&mut self) {
        for key in ["listen", "peer_listen"] {
            let exposed = self.address(key).filter(|address| !address.ip().is_loopback());
            if let Some(address) = exposed {
                let reason = format!(
                    "{address} can be reached from other machines, but connections aren't encrypted: \
                     set --cluster-key-file (`queue keygen --cluster FILE` creates the key), or use --insecure to \
                     accept that"
                );
                self.error(key, reason, self.origin(key));
            }
        }
    }

    /// Requires a key for gossip that other machines can reach, even with `insecure`: gossip can end leases.
    fn check_gossip_key(&mut self) {
        let has_no = |key| self.text(key) == Some("");
        let is_open = self.text("gossip") == Some("true")
            && has_no("gossip_key_file")
            && has_no("cluster_key_file");
        let exposed = self.address("peer_listen").filter(|address| !address.ip().is_loopback());
        if let Some(address) = exposed.filter(|_| is_open) {
            let reason = format!(
                "is required, because otherwise any machine that reaches {address} could declare members dead: \
                 create a key with `queue keygen FILE` and set that file on every node, or use `--gossip off`"
            );
            self.error("gossip_key_file", reason, None);
        }
    }

    /// Requires the settings that a certificate from elsewhere depends on.
    fn check_certificate(&mut self) {
        let needs = [
            ("tls_cert_file", "tls_key_file"),
            ("tls_key_file", "tls_cert_file"),
            ("tls_cert_file", "cluster_key_file"),
        ];
        for (key, needed) in needs {
            if self.text(key).is_some_and(|file| !file.is_empty()) && self.text(needed) == Some("")
            {
                let reason =
                    format!("requires `{needed}`: set --{} FILE, too", needed.replace('_', "-"));
                self.error(key, reason, self.origin(key));
            }
        }
    }

    fn bootstrap(&mut self, name: &str, join: Vec<String>) -> Option<Bootstrap> {
        let errors_before = self.errors.len();
        let listed = self.raw.file.voters.len();
        let is_joining = listed == 0 && !join.is_empty();
        let derived = if is_joining { 0 } else { listed.max(1) };
        let expect: usize =
            self.take("bootstrap_expect", None, Ok(derived.to_string()))?.parse().ok()?;
        if listed > 0 {
            let seeds = self.seeds_of_file(name, expect);
            let is_sound = self.errors.len() == errors_before;
            let only = Some(self.raw.file.voters.iter().cloned().collect());
            let seeds = seeds.into_iter().chain(join).collect();
            return is_sound.then(|| voters_of(expect, seeds, only));
        }
        let error = match (expect, join.is_empty()) {
            (0, true) => Some(("join", "is required to find the cluster to join".into())),
            (2.., true) => {
                Some(("join", format!("is required to find the other {} voters", expect - 1)))
            }
            (1, false) => Some((
                "bootstrap_expect",
                "is 1, so this node would form its own cluster instead of joining one: remove it to join \
                 an existing cluster, or set the number of voters of a new one"
                    .into(),
            )),
            _ => None,
        };
        if let Some((key, reason)) = error {
            self.error(key, reason, self.origin(key));
            return None;
        }
        Some(voters_of(expect, join, None))
    }

    /// Returns the peer addresses of the voters in the file, and checks that the file is consistent.
    fn seeds_of_file(&mut self, name: &str, expect: usize) -> Vec<String> {
        let file = &self.raw.file;
        let at = |at: &str| Some(Origin::File { file: file.path.clone(), at: at.into() });
        if expect != file.voters.len() {
            let reason = format!("is {expect}, but {} voters are listed", file.voters.len());
            self.error("bootstrap_expect", reason, self.origin("bootstrap_expect"));
        }
        if !name.is_empty() && !file.voters.iter().any(|voter| voter == name) {
            let reason = format!("`{name}` isn't one of the voters {}", file.voters.join(", "));
            self.error("node_id", reason, self.origin("node_id"));
        }
        for name in file.voters.iter().filter(|name| !file.nodes.contains_key(*name)) {
            self.error("voters", format!("`{name}` has no entry in `nodes`"), at("voters"));
        }
        file.voters.iter().filter_map(|name| file.nodes.get(name)).map(dial).collect()
    }

    /// Resolves a setting that depends on no other.
    fn take_plain(&mut self, key: &'static str) {
        let default = match setting(key).map(|setting| setting.default) {
            Some(DefaultValue::Is(default)) => default,
            Some(DefaultValue::Open(_)) | None => "",
        };
        self.take(key, None, Ok(default.to_owned()));
    }

    /// Resolves a setting, and returns its checked text. The value in the node's entry of the file overrides that of the
    /// whole file. Without a value, `default` counts, or is the error.
    fn take(
        &mut self,
        key: &'static str,
        of_node: Option<Sourced<String>>,
        default: Result<String, String>,
    ) -> Option<String> {
        let given = self.raw.values.get(key).cloned();
        let given = match (given, of_node) {
            (Some(Sourced { origin: Origin::File { .. }, .. }), Some(of_node)) => Some(of_node),
            (given, of_node) => given.or(of_node),
        };
        let (value, origin) = match given {
            Some(Sourced { value, origin }) => (Ok(value), Some(origin)),
            None => (default, None),
        };
        let checked = value.and_then(|value| {
            setting(key).map_or(Ok(value.clone()), |setting| setting.check(&value))
        });
        let settled = match checked {
            Ok(value) => Some(Sourced { value, origin: origin.unwrap_or(Origin::Default) }),
            Err(reason) => {
                self.error(key, reason, origin);
                None
            }
        };
        let text = settled.as_ref().map(|settled| settled.value.clone());
        self.values.insert(key, settled);
        text
    }

    /// Returns the checked text of a setting.
    fn text(&self, key: &str) -> Option<&str> {
        Some(self.values.get(key)?.as_ref()?.value.as_str())
    }

    fn address(&self, key: &str) -> Option<SocketAddr> {
        self.text(key)?.parse().ok()
    }

    fn origin(&self, key: &str) -> Option<Origin> {
        Some(self.values.get(key)?.as_ref()?.origin.clone())
    }

    fn error(&mut self, key: &str, reason: impl Into<String>, origin: Option<Origin>) {
        self.errors.push(ConfigError { key: key.into(), reason: reason.into(), origin });
    }
}

fn voters_of(voters: usize, seeds: Vec<String>, only: Option<BTreeSet<String>>) -> Bootstrap {
    match voters {
        0 => Bootstrap::Join,
        1 => Bootstrap::Alone,
        _ => Bootstrap::Expect { voters, seeds, only },
    }
}

fn dial(node: &NodeEntry) -> String {
    format!("{}:{}", bracketed(&node.host), node.peer_port)
}

/// Returns the address on which a node with this host listens: the host if it is an address or `localhost`, otherwise
/// every address, because a name may belong to a router in front of the machine.
fn bind(host: &str, port: u16) -> String {
    let is_local = host == "localhost" || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    if is_local { format!("{}:{port}", bracketed(host)) } else { format!("0.0.0.0:{port}") }
}

/// Parses addresses to connect to, separated by commas.
pub(super) fn dial_list(text: &str) -> Result<String, String> {
    let addresses = parse::list(text).map(address::host_port).collect::<Result<Vec<_>, _>>();
    addresses.map(|addresses| addresses.join(","))
}

/// Parses an address to listen on. Explains how to write `:8770` and `*:8770`, which mean every address elsewhere.
pub(super) fn listen_address(text: &str) -> Result<String, String> {
    let address = parse::listen_address(text).map_err(|reason| {
        let port = text.strip_prefix(':').or(text.strip_prefix("*:"));
        match port.filter(|port| port.parse::<u16>().is_ok()) {
            Some(port) => {
                format!(
                    "`{text}`: for all addresses, use `0.0.0.0:{port}`, or `[::]:{port}` with IPv6"
                )
            }
            None => reason,
        }
    });
    address.map(|address| address.to_string())
}

/// Parses the names by which browsers and programs call a node behind a proxy.
pub(super) fn host_names(text: &str) -> Result<String, String> {
    let name = |name: &str| {
        let is_good = address::host_port(&format!("{}:1", bracketed(name))).is_ok();
        let lower = name.trim_end_matches('.').to_ascii_lowercase();
        is_good.then_some(lower).ok_or_else(|| {
            format!("`{name}` is not the name of a host, such as `queue.example.org`, without scheme and port")
        })
    };
    parse::list(text).map(name).collect::<Result<Vec<_>, _>>().map(|names| names.join(","))
}

/// Parses a filter for log lines. Accepts `WARNING` and `CRITICAL` of the older system.
pub(super) fn log_filter(text: &str) -> Result<String, String> {
    let level = match text.to_ascii_lowercase().as_str() {
        "warning" => "warn".into(),
        "critical" => "error".into(),
        _ if text.contains(['=', ',']) => text.to_owned(),
        lower => lower.to_owned(),
    };
    let is_level = ["trace", "debug", "info", "warn", "error", "off"].contains(&level.as_str());
    if is_level || (level.contains('=') && EnvFilter::try_new(&level).is_ok()) {
        Ok(level)
    } else {
        Err(format!(
            "`{text}` isn't a level (trace, debug, info, warn, error, off) or `target=level`"
        ))
    }
}

#[cfg(test)]
mod tests;
