//! All settings, in one table. Flags (`--drain-ms`), variables (`QUEUE_DRAIN_MS`), the keys of the file, their checks,
//! their descriptions in `--help` and `config/example.toml`, and the fields of [`Config`] are made from it.
//!
//! To add a setting, add a row, then run `UPDATE=1 cargo test --lib example`.

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf};

use clap::{ValueEnum, builder::PossibleValue};
use quorate_client::address;

use super::{
    Color, Format, GossipProfile, LogFormat, Sourced, TimingPreset, parse,
    server::{DerivedConfig, dial_list, host_names, listen_address, log_filter},
};

/// The programs that read a setting. One file may have settings for both; each ignores those of the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audience {
    /// `queue serve`.
    Server,
    /// Every other command.
    Client,
}

/// A setting.
#[derive(Debug, Clone, Copy)]
pub struct SettingDefinition {
    /// Its name in a file.
    pub key: &'static str,
    /// Its value if it isn't set.
    pub default: DefaultValue,
    /// The type of its value.
    pub kind: ValueKind,
    /// Its description, for people. The first sentence has to make sense alone.
    pub text: &'static str,
}

/// The value of a setting that isn't set.
#[derive(Debug, Clone, Copy)]
pub enum DefaultValue {
    /// This text.
    Is(&'static str),
    /// None, or it depends on other settings. The text is an example.
    Open(&'static str),
}

/// The type of a setting's value.
#[derive(Debug, Clone, Copy)]
pub enum ValueKind {
    /// A text: its name in `--help`, and a function that checks and normalizes it.
    Text(&'static str, fn(&str) -> Result<String, String>),
    /// One of a few words.
    Word(&'static str, fn() -> Vec<PossibleValue>),
    /// `true` or `false`.
    Truth,
    /// `true` or `false`; the flag takes no value and means `true`.
    Switch,
    /// A whole number.
    Number(u64, u64),
    /// A duration in ms, or with a unit.
    Milliseconds(u64, u64),
}
use DefaultValue::{Is, Open};
use ValueKind::{Milliseconds, Number, Switch, Text, Truth, Word};

impl ValueKind {
    /// Returns the name of the value in `--help`.
    pub const fn name(self) -> &'static str {
        match self {
            Text(name, _) | Word(name, _) => name,
            Truth | Switch => "true|false",
            Number(..) => "N",
            Milliseconds(..) => "DURATION",
        }
    }
}

impl SettingDefinition {
    /// Returns its environment variables; the first that is set counts.
    pub fn variables(&self) -> impl Iterator<Item = String> {
        let older = OLDER_VARIABLES.iter().filter(|(key, _)| *key == self.key);
        let own = format!("QUEUE_{}", self.key.to_uppercase());
        [own].into_iter().chain(older.map(|(_, older)| (*older).to_owned()))
    }

    /// Checks a value and normalizes its text: `3000` for `3s`.
    ///
    /// # Errors
    /// The reason, as a sentence fragment that follows the key.
    pub fn check(&self, text: &str) -> Result<String, String> {
        match self.kind {
            Text(_, check) => check(text),
            Word(_, words) => parse::word(text, &words()),
            Truth | Switch => parse::boolean(text).map(|truth| truth.to_string()),
            // Without a value, the default depends on the machine.
            Number(..) if text.is_empty() && matches!(self.default, Open(_)) => Ok(String::new()),
            Number(min, max) => {
                parse::number_in_range(text, min..=max).map(|number| number.to_string())
            }
            Milliseconds(min, max) => {
                parse::milliseconds(text, min..=max).map(|number| number.to_string())
            }
        }
    }

    /// Returns the default and the range as help pages show them: `[default: 5s] [range: 0ms to 1m]`.
    pub fn limits(&self) -> String {
        let default = match self.default {
            Is("") | Open(_) => return String::new(),
            // In the manual pages, which are Markdown, a URL would be a link.
            Is(default) if default.contains("://") => format!("[default: `{default}`]"),
            Is(default) => format!("[default: {default}]"),
        };
        match self.kind {
            Number(min, max) => format!("{default} [range: {min} to {max}]"),
            Milliseconds(min, max) => {
                format!("{default} [range: {} to {}]", with_unit(min), with_unit(max))
            }
            Switch => String::new(),
            Text(..) | Word(..) | Truth => default,
        }
    }
}

/// Formats a duration with the largest unit that fits: `10m`.
fn with_unit(ms: u64) -> String {
    let units = [("d", 86_400_000), ("m", 60_000), ("s", 1000)];
    let unit = units.into_iter().find(|(_, unit)| ms >= *unit && ms.is_multiple_of(*unit));
    unit.map_or_else(|| format!("{ms}ms"), |(name, unit)| format!("{}{name}", ms / unit))
}

/// A type to which the checked text of a setting converts.
trait FromText: Sized {
    fn from_text(text: &str) -> Option<Self>;
}

macro_rules! from_text {
    ($($type:ty: $text:ident => $value:expr;)+) => {
        $(impl FromText for $type {
            fn from_text($text: &str) -> Option<Self> {
                $value
            }
        })+
    };
}
from_text! {
    String: text => Some(text.to_owned());
    PathBuf: text => Some(text.into());
    Option<PathBuf>: text => Some((!text.is_empty()).then(|| text.into()));
    Vec<String>: text => Some(parse::list(text).map(str::to_owned).collect());
    SocketAddr: text => text.parse().ok();
    bool: text => text.parse().ok();
    u64: text => text.parse().ok();
    Option<u64>: text => if text.is_empty() { Some(None) } else { text.parse().ok().map(Some) };
    TimingPreset: text => ValueEnum::from_str(text, true).ok();
    GossipProfile: text => ValueEnum::from_str(text, true).ok();
    LogFormat: text => ValueEnum::from_str(text, true).ok();
}

/// Makes the table of a server's settings, and the structure with their values.
macro_rules! server_settings {
    ($($(#[doc = $text:literal])+ $key:ident: $type:ty = $default:expr, $kind:expr;)+) => {
        const SERVER: &[SettingDefinition] = &[$(SettingDefinition {
            key: stringify!($key),
            default: $default,
            kind: $kind,
            text: concat!($($text),+),
        }),+];

        /// The configuration of a server.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub struct Config {
            $($(#[doc = $text])+ pub $key: $type,)+
            /// Everything that follows from several settings.
            pub derived: DerivedConfig,
        }

        impl Config {
            /// Converts the checked texts of all settings; `None` if one is missing.
            pub(super) fn of(
                texts: &BTreeMap<&str, Option<Sourced<String>>>,
                derived: DerivedConfig,
            ) -> Option<Self> {
                let text = |key: &str| Some(texts.get(key)?.as_ref()?.value.as_str());
                Some(Self { $($key: FromText::from_text(text(stringify!($key))?)?,)+ derived })
            }
        }
    };
}

server_settings! {
    /// Name of this server, 1 to 128 characters of A-Z a-z 0-9 _ - and dots. By default the name stored in its data
    /// directory; for a new directory, the host's name.
    node_id: String = Open("n1"), Text("NAME", parse::node_id);
    /// Data directory of this server. It can't be used for another server. By default `quorate/NAME` in `$XDG_DATA_HOME`
    /// or `~/.local/share`.
    data_dir: PathBuf = Open("/var/lib/quorate/n1"), Text("DIR", parse::text);
    /// Address for HTTP. A port alone means 127.0.0.1.
    listen: SocketAddr = Is("127.0.0.1:8770"), Text("HOST:PORT", listen_address);
    /// Address for other servers, TCP for Raft and UDP for gossip. By default one port above `listen`.
    peer_listen: SocketAddr = Open("127.0.0.1:8771"), Text("HOST:PORT", listen_address);
    /// Address at which other servers reach this one. By default `peer_listen`; required if that is 0.0.0.0.
    peer_advertise: String = Open("127.0.0.1:8771"), Text("HOST:PORT", address::host_port);
    /// Accept addresses that other machines can reach, although there is no `cluster_key_file` and connections aren't
    /// encrypted. Gossip still requires its key. In a closed cluster this has no effect.
    insecure: bool = Is("false"), Switch;
    /// File with access tokens of clients, in addition to those from `queue token create`. Each line has a scope (`read`,
    /// `work` or `admin`) and a token. With this file, every call requires a token, also in an open cluster.
    access_file: Option<PathBuf> = Open("/etc/quorate/access"), Text("FILE", parse::secret_file);
    /// File with the cluster key; `queue keygen --cluster` creates it. With it, the server encrypts its connections to other
    /// servers and clients, and a new cluster is closed: it requires encryption and access tokens. Give the same file to all
    /// servers, and to nobody else.
    cluster_key_file: Option<PathBuf> = Open("/etc/quorate/cluster.key"), Text("FILE", parse::secret_file);
    /// File with a certificate that browsers trust, followed by those of its CAs (PEM). The server uses it for the names that it
    /// has, and reads it again when it changes. Requires `tls_key_file` and `cluster_key_file`.
    tls_cert_file: Option<PathBuf> = Open("/etc/quorate/fullchain.pem"), Text("FILE", parse::secret_file);
    /// File with the private key of `tls_cert_file` (PEM).
    tls_key_file: Option<PathBuf> = Open("/etc/quorate/privkey.pem"), Text("FILE", parse::secret_file);
    /// Host names of this server behind a proxy on the same machine, such as `queue.example.org`. A server that listens on
    /// 127.0.0.1 serves only requests to localhost, to IP addresses and to these names. Web pages from these hosts may
    /// call it, too.
    host_names: Vec<String> = Is(""), Text("NAME,…", host_names);
    /// Name of the cluster. Servers of other clusters are rejected.
    cluster: String = Is("quorate"), Text("NAME", parse::node_id);
    /// Number of voters in a new cluster, including this server. If you set only `join`, the default is 0: the server
    /// creates no cluster, but waits until you add it with `queue add-voter`.
    bootstrap_expect: u64 = Is("1"), Number(0, 9);
    /// Servers of the cluster to join: their `peer_listen` addresses. One running server is enough. This server's own
    /// address may be among them.
    join: Vec<String> = Is(""), Text("HOST:PORT,…", dial_list);
    /// Become a voter without a command if the data directory is empty, in place of a voter with the same name and
    /// address or as a new one. It requires that `join` lists this server's own `peer_advertise`.
    auto_join: bool = Is("false"), Switch;
    /// Election timers: `lan`, or the slower `wide` for machines that pause. With `lifeline`, both grow with the distance.
    timing: TimingPreset = Is("lan"), Word("PRESET", words::<TimingPreset>);
    /// Replace a dead leader faster, with an additional connection between voters. It takes tens of milliseconds, or about
    /// 150 ms if the leader hangs, instead of 250 ms. Works only between voters that all have this on.
    lifeline: bool = Is("true"), Truth;
    /// Tell other servers by gossip which members are alive (SWIM). It uses UDP, with the port of `peer_listen`.
    gossip: bool = Is("true"), Truth;
    /// File with the keys that encrypt gossip, one per line; `queue keygen` creates it. Use the same file for all servers
    /// and workers. Required if other machines can reach `peer_listen` and there is no `cluster_key_file`.
    gossip_key_file: Option<PathBuf> = Open("/etc/quorate/gossip.key"), Text("FILE", parse::secret_file);
    /// Gossip timers: `local` for one machine, `lan` for up to about 50 members in one building, `wan` for more members or
    /// long stalls. Use the same value for all servers.
    gossip_profile: GossipProfile = Is("lan"), Word("PROFILE", words::<GossipProfile>);
    /// How long to hold requests while there is no leader. The header `X-Queue-Hold-Ms` overrides it for one request.
    hold_ms: u64 = Is("5s"), Milliseconds(0, 60_000);
    /// How long a stopping server keeps serving while `/ready` returns 503, so that load balancers notice. The time of
    /// `drain_ms` starts after that.
    leave_ms: u64 = Is("0"), Milliseconds(0, 600_000);
    /// How long pending requests may take to finish when the server stops.
    drain_ms: u64 = Is("10s"), Milliseconds(0, 600_000);
    /// Close a connection after this time without a request. Behind a load balancer, set it higher than the balancer's own
    /// timeout; otherwise some requests meet a closed connection.
    idle_ms: u64 = Is("2m"), Milliseconds(1000, 86_400_000);
    /// Maximum number of connections. On further ones, only health checks, the status and the metrics are served.
    max_connections: u64 = Is("8192"), Number(1, 1_000_000);
    /// Maximum size of a request's body, in bytes.
    max_body_bytes: u64 = Is("8388608"), Number(1 << 20, 64 << 20);
    /// Size of a log segment, in bytes.
    segment_bytes: u64 = Is("67108864"), Number(1 << 20, 1 << 30);
    /// Write a snapshot after this many bytes of log, but not before the log is larger than the last snapshot.
    snapshot_log_bytes: u64 = Is("268435456"), Number(1 << 20, 1 << 40);
    /// Number of log entries to keep behind a snapshot, for followers that lag. If the entries are large, fewer are kept:
    /// at most `snapshot_log_bytes`.
    kept_entries: u64 = Is("10000"), Number(0, 10_000_000);
    /// Disk space that jobs may not take, in bytes. New jobs are rejected (`disk_full`) while they would fill more than about
    /// half of the rest; 0 never rejects them, and a full disk then stops the server.
    disk_reserve_bytes: u64 = Is("268435456"), Number(0, 1 << 40);
    /// Reject new jobs (`memory_full`) while this server uses more memory than this, in bytes; 0 never rejects them. By
    /// default 70 % of the memory of its machine or container.
    memory_max_bytes: Option<u64> = Open("2147483648"), Number(0, 1 << 50);
    /// Keep the cluster on its current log version, so that you can return to the previous build.
    hold_upgrade: bool = Is("false"), Switch;
    /// Number of finished jobs to keep in this server's archive, after they have left the memory. The oldest are deleted
    /// first.
    archive_max_jobs: u64 = Is("1000000"), Number(1, 1_000_000_000);
    /// Maximum size of the archive, in bytes; 0 turns it off. The archive is in `archive` in the data directory. You can
    /// delete it without losing unfinished jobs.
    archive_max_bytes: u64 = Is("4294967296"), Number(0, 1 << 40);
    /// Maximum size of the output of jobs on this server, in bytes; 0 turns it off, and deletes it. The output is in `logs` in
    /// the data directory.
    logs_max_bytes: u64 = Is("4294967296"), Number(0, 1 << 40);
    /// What to log to stderr: trace, debug, info, warn, error or off, or `target=level` pairs.
    log: String = Is("info"), Text("FILTER", log_filter);
    /// Format of the log: `text` or `json`.
    log_format: LogFormat = Is("text"), Word("FORMAT", words::<LogFormat>);
}

const CLIENT: &[SettingDefinition] = &[
    SettingDefinition {
        key: "addr",
        default: Is("http://127.0.0.1:8770"),
        kind: Text("URL,…", parse::text),
        text: "Servers to use: URLs, comma-separated; if one doesn't respond, the next is tried.",
    },
    SettingDefinition {
        key: "output",
        default: Open("plain"),
        kind: Word("FORMAT", words::<Format>),
        text: "Format. By default a table on a terminal, else plain.",
    },
    SettingDefinition {
        key: "color",
        default: Is("auto"),
        kind: Word("WHEN", words::<Color>),
        text: "When to use colors.",
    },
    SettingDefinition {
        key: "timeout",
        default: Is("10s"),
        kind: Text("DURATION", parse::text),
        text: "Time limit of each call, not counting the time it waits for a job; 1ms to 24h. To time out a job, use --run-max.",
    },
    SettingDefinition {
        key: "access_token_file",
        default: Open("/etc/quorate/token"),
        kind: Text("FILE", parse::text),
        text: "File with your access token, if the servers require one.",
    },
    SettingDefinition {
        key: "ca_file",
        default: Open("/etc/ssl/queue-ca.pem"),
        kind: Text("FILE", parse::text),
        text: "File with the CA's certificate (PEM) if a proxy ends HTTPS, or `system` for the CAs of the operating \
               system. Such a proxy sees your access token.",
    },
];

/// Variables of the system that this one replaces.
const OLDER_VARIABLES: [(&str, &str); 4] = [
    ("node_id", "P2P_NODE_ID"),
    ("data_dir", "P2P_DATA_DIR"),
    ("listen", "P2P_PORT"),
    ("log", "P2P_LOG_LEVEL"),
];

/// Returns the settings of a server or client, in the order in which `--print-config` shows them.
pub const fn settings(side: Audience) -> &'static [SettingDefinition] {
    match side {
        Audience::Server => SERVER,
        Audience::Client => CLIENT,
    }
}

/// Returns all settings.
pub(super) fn all_settings() -> impl Iterator<Item = &'static SettingDefinition> {
    SERVER.iter().chain(CLIENT)
}

/// Returns the setting with this name.
pub(super) fn setting(key: &str) -> Option<&'static SettingDefinition> {
    all_settings().find(|setting| setting.key == key)
}

fn words<T: ValueEnum>() -> Vec<PossibleValue> {
    T::value_variants().iter().filter_map(T::to_possible_value).collect()
}
