//! Reads the configuration file, TOML or YAML, which have the same structure.
//!
//! The file may also list the cluster, like that of the system that this one replaces: `voters: [n1, n2, n3]`
//! and `nodes: {n1: {host, port, peer_port, labels}}`. Other keys in a node's entry (`provider`, `gpu`) become
//! its labels; anywhere else an unknown key is an error.

use std::{
    collections::BTreeMap,
    io::{self, Read as _},
    path::{Path, PathBuf},
};

use quorate_client::address;

use super::{
    ConfigError, ConfigErrors, Origin,
    document::{self, Node, Table},
    parse,
    settings::{SettingDefinition, ValueKind, all_settings, setting},
    spelling::nearest,
    text::text_of,
};

/// The size limit. It stops the reading if the path is wrong, such as a device or a log.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The file of the packages' service.
const SERVICE_FILE: &str = "/etc/quorate/config.toml";

/// The HTTP port of a node in the file, unless its entry sets one.
const DEFAULT_PORT: u16 = 8770;

/// A file whose keys and structure are valid. Its values aren't checked yet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ConfigFile {
    /// The file, as the user named it.
    pub path: PathBuf,
    /// The settings in the file, as text.
    pub values: BTreeMap<&'static str, String>,
    /// The names of the voters; empty if the file lists no cluster.
    pub voters: Vec<String>,
    /// The nodes by name.
    pub nodes: BTreeMap<String, NodeEntry>,
}

/// A node of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeEntry {
    /// The name or address at which other nodes reach it, without a port.
    pub host: String,
    /// Its HTTP port.
    pub port: u16,
    /// Its port for other nodes; by default the one after `port`.
    pub peer_port: u16,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
}

impl ConfigFile {
    /// Reads a file: YAML if its name ends with `.yaml`, `.yml` or `.json` (in upper or lower case), otherwise
    /// TOML.
    ///
    /// # Errors
    /// All errors in its structure, or the reason why it can't be read.
    pub fn read(path: &Path) -> Result<Self, ConfigErrors> {
        let unreadable = |reason: String| ConfigErrors::one("config", reason);
        let mut bytes = vec![];
        let length = std::fs::File::open(path)
            .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
            .map_err(|error| {
                let is_new =
                    error.kind() == io::ErrorKind::NotFound && path == Path::new(SERVICE_FILE);
                let way_out = if is_new { ". Run `sudo queue setup` to write it" } else { "" };
                unreadable(format!("cannot read {}: {error}{way_out}", path.display()))
            })?;
        if length as u64 > FILE_BYTES_MAX {
            return Err(unreadable(format!("{} is larger than 1 MiB", path.display())));
        }
        let text = text_of(&bytes)
            .map_err(|problem| unreadable(format!("{} {problem}", path.display())))?;
        Self::parse(path, &text)
    }

    /// Parses a file's text.
    ///
    /// # Errors
    /// All errors in its structure.
    pub fn parse(path: &Path, text: &str) -> Result<Self, ConfigErrors> {
        let table = document::parse(path, text).map_err(|reason| {
            ConfigErrors::one("config", format!("{}: {reason}", path.display()))
        })?;
        let mut reader =
            FileParser { file: Self { path: path.into(), ..Self::default() }, errors: vec![] };
        for (key, value) in &table {
            match (key.as_str(), setting(key)) {
                ("voters", _) => reader.on_voters(value),
                ("nodes", _) => reader.on_nodes(value),
                (_, Some(setting)) => reader.on_setting(setting, value),
                (_, None) => reader.problem(key, unknown_key(key)),
            }
        }
        if reader.errors.is_empty() { Ok(reader.file) } else { Err(ConfigErrors(reader.errors)) }
    }
}

fn unknown_key(key: &str) -> String {
    let known = all_settings().map(|setting| setting.key).chain(["voters", "nodes"]);
    match nearest(key, known) {
        Some(close) => format!("unknown key; did you mean `{close}`?"),
        None => "unknown key".into(),
    }
}

/// Fills a [`ConfigFile`] and collects all errors.
struct FileParser {
    file: ConfigFile,
    errors: Vec<ConfigError>,
}

impl FileParser {
    fn problem(&mut self, at: &str, reason: impl Into<String>) {
        let origin = Some(Origin::File { file: self.file.path.clone(), at: at.into() });
        self.errors.push(ConfigError { key: at.into(), reason: reason.into(), origin });
    }

    fn on_setting(&mut self, setting: &SettingDefinition, value: &Node) {
        // For text settings, `off` is a log level and `no` a name. For numbers, `0x10` and `1_000` are
        // converted.
        let is_text = matches!(setting.kind, ValueKind::Text(..) | ValueKind::Word(..));
        let text = |node: &Node| {
            let scalar = node.scalar()?;
            Some(if is_text { scalar.written.clone() } else { scalar.meant.clone() })
        };
        let is_nothing = *value == Node::Nothing;
        let value = match value {
            Node::List(items) => {
                items.iter().map(text).collect::<Option<Vec<_>>>().map(|items| items.join(","))
            }
            single => text(single),
        };
        match value {
            Some(value) => {
                self.file.values.insert(setting.key, value);
            }
            None if is_nothing => {
                self.problem(setting.key, "has no value: add one, or remove the key");
            }
            None => self.problem(setting.key, "must be a single value or a list"),
        }
    }

    fn on_voters(&mut self, value: &Node) {
        let Node::List(items) = value else {
            return self.problem("voters", "must be a list of node names");
        };
        for item in items {
            match item.written() {
                Some(name) if self.file.voters.contains(&name) => {
                    self.problem("voters", format!("`{name}` is listed twice"));
                }
                Some(name) => self.file.voters.push(name),
                None => self.problem("voters", "must be a list of node names"),
            }
        }
    }

    fn on_nodes(&mut self, value: &Node) {
        let Node::Table(nodes) = value else {
            return self.problem("nodes", "must map node names to entries");
        };
        for (name, entry) in nodes {
            if let Err(reason) = parse::node_id(name) {
                self.problem("nodes", reason);
            }
            match entry {
                Node::Table(entry) => self.on_node(name, entry),
                _ => self.problem(&format!("nodes.{name}"), "must have a `host`"),
            }
        }
    }

    fn on_node(&mut self, name: &str, entry: &Table) {
        let at = |key: &str| format!("nodes.{name}.{key}");
        let port = self.port(&at("port"), entry.get("port")).unwrap_or(DEFAULT_PORT);
        let peer_port = match self.port(&at("peer_port"), entry.get("peer_port")) {
            Some(peer_port) => peer_port,
            None if port == u16::MAX => {
                return self
                    .problem(&at("port"), "65535 leaves no next port for peers: set `peer_port`");
            }
            None => port + 1,
        };
        let Some(host) = entry.get("host").and_then(Node::written) else {
            return self.problem(
                &at("host"),
                "is missing: set the name or address at which other nodes reach this node",
            );
        };
        if let Err(reason) = address::host_port(&format!("{}:1", bracketed(&host))) {
            return self.problem(&at("host"), reason.replace(":1`", "`"));
        }
        let mut labels = BTreeMap::new();
        for (key, value) in entry {
            match (key.as_str(), value) {
                ("host" | "port" | "peer_port", _) => {}
                ("labels", Node::Table(given)) => {
                    labels
                        .extend(given.iter().filter_map(|(k, v)| Some((k.clone(), v.written()?))));
                }
                ("labels", _) => self.problem(&at("labels"), "must map names to values"),
                (_, value) => labels.extend(value.written().map(|value| (key.clone(), value))),
            }
        }
        self.file.nodes.insert(name.into(), NodeEntry { host, port, peer_port, labels });
    }

    fn port(&mut self, at: &str, value: Option<&Node>) -> Option<u16> {
        let text = value?.scalar().map_or("", |scalar| scalar.meant.as_str());
        match parse::number_in_range(text, 1..=u16::MAX) {
            Ok(port) => Some(port),
            Err(reason) => {
                self.problem(at, reason);
                None
            }
        }
    }
}

/// Puts an IPv6 address in brackets, `[::1]`; returns any other host unchanged.
pub(super) fn bracketed(host: &str) -> String {
    if host.contains(':') && !host.starts_with('[') { format!("[{host}]") } else { host.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn yaml(text: &str) -> Result<ConfigFile, ConfigErrors> {
        ConfigFile::parse(Path::new("cluster.yaml"), text)
    }

    #[test]
    fn the_older_systems_cluster_file_is_understood() {
        let file = yaml(
            "# Voter nodes\nvoters:\n  - runpod-h100\nnodes:\n  runpod-h100:\n    host: '102.210.171.65'\n    \
             port: 30178\n    provider: runpod\n    gpu: H100\n  vast-5090-1:\n    host: 'example.vast.ai'\n    \
             port: 22\n    gpu: RTX_5090\n",
        )
        .unwrap();
        assert_eq!(file.voters, ["runpod-h100"]);
        let node = &file.nodes["runpod-h100"];
        assert_eq!(
            (node.host.as_str(), node.port, node.peer_port),
            ("102.210.171.65", 30178, 30179)
        );
        assert_eq!(node.labels["gpu"], "H100");
    }

    #[test]
    fn every_error_of_a_file_is_reported_and_named() {
        let errors = yaml(
            "drainms: 3\nvoters: n1\nnodes: {n1: {port: 70000, host: a}, n2: {port: 1}, n3: 4}\nwhat: 1\n",
        )
        .unwrap_err();
        let lines = errors.to_string();
        for claim in [
            "drainms: unknown key; did you mean `drain_ms`?",
            "voters: must be a list",
            "nodes.n1.port: `70000`",
            "nodes.n2.host: is missing",
            "nodes.n3: must have a `host`",
            "what: unknown key (from cluster.yaml: what)",
        ] {
            assert!(lines.contains(claim), "{claim} in\n{lines}");
        }
        assert_eq!(errors.0.len(), 6, "{lines}");
    }

    #[test]
    fn toml_and_yaml_of_the_same_words_are_the_same_file() {
        let toml = ConfigFile::parse(
            Path::new("c.toml"),
            "drain_ms = 3000\njoin = ['a:1', 'b:2']\ninsecure = true\nvoters = ['n1']\n[nodes.n1]\nhost = 'h'\n",
        )
        .unwrap();
        let yaml = yaml(
            "drain_ms: 3000\njoin: [a:1, b:2]\ninsecure: true\nvoters: [n1]\nnodes: {n1: {host: h}}",
        )
        .unwrap();
        assert_eq!(toml, ConfigFile { path: "c.toml".into(), ..yaml });
        assert_eq!(toml.values["join"], "a:1,b:2");
    }

    // Situation: names and labels that YAML reads as numbers and truths. Claim: they are what was written.
    #[test]
    fn names_and_labels_are_the_text_that_was_written() {
        let file = yaml(
            "node_id: 007\nlog: off\ngossip: off\ndrain_ms: 0x10\nvoters: [01, no, 1e3]\nnodes:\n  \
             01: {host: 127.0.0.1, port: 21_000, labels: {rack: 07, dc: no}, zone: 1.10}\n  \
             no: {host: a}\n  1e3: {host: b}\n",
        )
        .unwrap();
        assert_eq!(file.voters, ["01", "no", "1e3"]);
        assert!(file.voters.iter().all(|voter| file.nodes.contains_key(voter)), "{file:?}");
        let node = &file.nodes["01"];
        let labels = ["rack", "dc", "zone"].map(|label| node.labels[label].as_str());
        assert_eq!((node.port, labels), (21_000, ["07", "no", "1.10"]));
        let value = |key| file.values[key].as_str();
        assert_eq!((value("node_id"), value("log")), ("007", "off"));
        assert_eq!((value("gossip"), value("drain_ms")), ("false", "16"));
    }

    // Situation: a file as editors of other systems save it. Claim: it is read, or the error says how to save it.
    #[test]
    fn a_file_is_read_as_it_was_saved() {
        let folder = tempfile::tempdir().unwrap();
        let read = |name: &str, bytes: &[u8]| {
            let path = folder.path().join(name);
            std::fs::write(&path, bytes).unwrap();
            ConfigFile::read(&path)
        };
        for (name, bytes) in [
            ("a.YML", &b"\xef\xbb\xbfnode_id: x\r\n"[..]),
            ("a.TOML", b"\xef\xbb\xbfnode_id = 'x'\r\n"),
            ("a.yaml", b"\xff\xfen\0o\0d\0e\0_\0i\0d\0:\0 \0x\0"),
        ] {
            assert_eq!(read(name, bytes).unwrap().values["node_id"], "x");
        }
        let problem = read("a.yaml", b"n\0").unwrap_err().to_string();
        assert!(
            problem.contains("a.yaml line 1 is UTF-16") && problem.contains("save it as UTF-8"),
            "{problem}"
        );
    }

    #[test]
    fn a_file_that_does_not_parse_is_one_line_that_says_where() {
        let problem = ConfigFile::parse(Path::new("c.toml"), "a = 1\nb = = 2\n").unwrap_err();
        assert!(problem.to_string().starts_with("config: c.toml: line 2: "), "{problem}");
        assert_eq!(problem.to_string().lines().count(), 1);
        let problem = yaml("a: [1\nb: 2").unwrap_err();
        assert_eq!(problem.to_string().lines().count(), 1, "{problem}");
    }

    #[test]
    fn an_empty_file_gives_nothing_and_a_missing_one_is_an_error() {
        assert_eq!(yaml("# nothing\n").unwrap().values.len(), 0);
        let problem = ConfigFile::read(Path::new("/nonexistent/cluster.yaml")).unwrap_err();
        assert!(problem.to_string().starts_with("config: cannot read /nonexistent/cluster.yaml"));
    }
}
