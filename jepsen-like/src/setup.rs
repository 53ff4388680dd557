//! Prepares a run, and prints progress and reports.

use std::{
    collections::BTreeMap,
    fmt,
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use jepsen_like::random::SeededRng;
use serde::{Deserialize, Serialize};

use crate::{
    arguments::{ClusterArgs, Format},
    cluster::{Cluster, ClusterConfig, DiskAndMemorySizes, ServerBinary},
    exit::RunError,
    measure::MachineInfo,
    network::{self, InjectedRoundTrips, NetworkMode},
    sweeper::CleanupProcess,
};

/// Everything that is decided before the first cluster starts.
pub(crate) struct RunSetup {
    pub(crate) plan: ClusterConfig,
    pub(crate) sweeper: Arc<CleanupProcess>,
    pub(crate) machine: MachineInfo,
    pub(crate) seed: u64,
    pub(crate) is_verbose: bool,
    /// The folder for the run's history and page.
    pub(crate) folder: PathBuf,
    keeps_directories: bool,
}

/// The environment of a run, for its report.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct RunEnvironment {
    pub(crate) seed: u64,
    pub(crate) nodes: u8,
    pub(crate) binary: String,
    pub(crate) machine: MachineInfo,
    pub(crate) network: String,
    pub(crate) reproduce: String,
}

impl RunSetup {
    /// Finds the binary, measures the machine, and enters namespaces if the run needs them. To enter them, it replaces
    /// this process by a new one inside.
    pub(crate) fn begin(
        verb: &str,
        arguments: &ClusterArgs,
        network_mode: NetworkMode,
    ) -> Result<Self, RunError> {
        let network_mode = if arguments.netns { NetworkMode::Namespaces } else { network_mode };
        let binary = ServerBinary::find(arguments.queue_bin.as_deref())?;
        if network_mode == NetworkMode::Namespaces {
            network::enter()?;
        }
        let disk = arguments.dir.clone().unwrap_or_else(std::env::temp_dir);
        let machine = MachineInfo::inspect(&disk)?;
        let sweeper = Arc::new(CleanupProcess::start()?);
        let seed = arguments.seed.unwrap_or_else(fresh_seed);
        print_progress(&format!("{}: {}", binary.path.display(), binary.version));
        print_progress(&format!("{machine}; seed {seed}"));
        let plan = ClusterConfig {
            nodes: arguments.nodes,
            binary,
            network_mode,
            distance: None,
            folder: Some(disk),
            serve_flags: arguments.serve_flag.clone(),
            is_encrypted: arguments.encrypted,
            variables: BTreeMap::new(),
            sizes: DiskAndMemorySizes::default(),
            must_stay_up: false,
        };
        let folder = folder(&arguments.store, verb, seed);
        let (is_verbose, keeps_directories) = (arguments.verbose, arguments.keep);
        Ok(Self { plan, sweeper, machine, seed, is_verbose, folder, keeps_directories })
    }

    /// Like [`RunSetup::begin`], for nodes that may be far apart.
    pub(crate) fn begin_apart(
        verb: &str,
        arguments: &ClusterArgs,
        network_mode: NetworkMode,
        distance: Option<InjectedRoundTrips>,
    ) -> Result<Self, RunError> {
        let mut setup = Self::begin(
            verb,
            arguments,
            distance.map_or(network_mode, |_| NetworkMode::Namespaces),
        )?;
        setup.plan.distance = distance;
        Ok(setup)
    }

    /// Starts a cluster for `act`. Keeps its directory on request, and after a failure for its logs.
    pub(crate) fn with_cluster<T>(
        &self,
        act: impl FnOnce(&mut Cluster) -> Result<T, RunError>,
    ) -> Result<T, RunError> {
        let mut cluster = Cluster::start(&self.plan, &self.sweeper)?;
        let result = act(&mut cluster);
        if self.keeps_directories || result.is_err() {
            print_progress(&format!("kept: {}", cluster.keep_directory().display()));
        }
        result
    }

    pub(crate) fn circumstances(&self) -> RunEnvironment {
        RunEnvironment {
            seed: self.seed,
            nodes: self.plan.nodes,
            binary: self.plan.binary.version.clone(),
            machine: self.machine.clone(),
            network: match self.plan.network_mode {
                NetworkMode::Loopback => "loopback",
                NetworkMode::Namespaces => "a network namespace each",
                NetworkMode::Proxies => "loopback, through proxies",
            }
            .to_owned()
                + &self.plan.distance.map(|distance| format!(", {distance}")).unwrap_or_default(),
            reproduce: reproduce(self.seed),
        }
    }
}

impl fmt::Display for RunEnvironment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, nodes, binary, machine, network, reproduce } = self;
        writeln!(f, "{nodes} voters, {binary}, {network}\n{machine}")?;
        writeln!(f, "seed {seed}: fixes the random choices, not the timing of the processes")?;
        writeln!(f, "reproduce: {reproduce}")
    }
}

/// The folder of one run, below the one of its command.
pub(crate) fn folder(store: &Path, verb: &str, seed: u64) -> PathBuf {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    store.join(verb).join(format!("{now}-{seed}"))
}

/// Prints a report as text or JSON.
pub(crate) fn print(report: &impl Serialize, text: impl FnOnce() -> String, format: Format) {
    let text = match format {
        Format::Table => text(),
        Format::Json => {
            let mut text = serde_json::to_string_pretty(report).expect("a report serializes");
            text.push('\n');
            text
        }
    };
    print_stdout(&text);
}

/// Writes to stdout. If that fails, the exit code still has the verdict.
pub(crate) fn print_stdout(text: &str) {
    let mut out = io::stdout().lock();
    if let Err(error) = out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        print_progress(&format!("can't print the report: {error}"));
    }
}

/// Prints progress to stderr.
pub(crate) fn print_progress(line: &str) {
    // The run continues when stderr is closed.
    drop(writeln!(io::stderr(), "{line}"));
}

/// The command that repeats the run with the same seed.
pub(crate) fn reproduce(seed: u64) -> String {
    let mut words: Vec<String> = std::env::args().skip(1).map(quoted).collect();
    if !words.iter().any(|word| word == "--seed" || word.starts_with("--seed=")) {
        words.extend(["--seed".to_owned(), seed.to_string()]);
    }
    format!("cargo run --release -p jepsen-like -- {}", words.join(" "))
}

/// Quotes a word for the shell.
fn quoted(word: String) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_=+,.:/@%".contains(&byte);
    if !word.is_empty() && word.bytes().all(is_plain) {
        return word;
    }
    format!("'{}'", word.replace('\'', "'\\''"))
}

/// A new random seed.
pub(crate) fn fresh_seed() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut random = SeededRng::of(now.as_secs() ^ u64::from(now.subsec_nanos()) << 20);
    // Short enough to type.
    random.next() >> 32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_with_blanks_stays_one_word() {
        assert_eq!(quoted("--addr=http://h:1".to_owned()), "--addr=http://h:1");
        assert_eq!(quoted("kill $(cat 'p')".to_owned()), r"'kill $(cat '\''p'\'')'");
        assert_eq!(quoted(String::new()), "''");
    }
}
