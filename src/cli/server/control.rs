//! Lets an operator stop a server and change its settings over HTTP.

use std::{
    collections::BTreeMap,
    fmt,
    path::PathBuf,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use quorate::{
    http::{FileTokens, LeaderWaitTimeout, ProcessControl, Tls},
    node::{Problem, TlsNet},
};
use tls::{ClusterKey, PeerTlsConfigs};
use tokio::sync::Notify;
use wire::{ApiError, Code, ReloadResponse, Setting};

use super::{
    certificate, credentials,
    gossip_keys::{KeySource, KeyUpdater},
    logging::LogLevelControl,
};
use crate::{
    cli::base::Failure,
    config::{CHANGEABLE, Config, ExplainedSetting, SettingsChange},
};

/// The controls of a running `queue serve`.
#[derive(Debug)]
pub(crate) struct ServerControl {
    node_id: String,
    settings: Mutex<Vec<ExplainedSetting>>,
    hold: LeaderWaitTimeout,
    hold_upgrade: Arc<AtomicBool>,
    log: LogLevelControl,
    stop: Notify,
    reread: ConfigReloader,
    served: OnceLock<ReloadableParts>,
    /// The configuration whose keys and certificates are in use. It is locked while they are replaced.
    loaded: Mutex<Config>,
    /// The reason why the next start would fail.
    problem: Mutex<Option<Problem>>,
}

/// Reads the configuration again, from the same sources as at the start.
pub(crate) struct ConfigReloader {
    pub(crate) read: Box<dyn Fn() -> Result<Config, Failure> + Send + Sync>,
    /// Whether a regular file is among the sources. Nothing else can change.
    pub(crate) has_file: bool,
}

impl fmt::Debug for ConfigReloader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Reread")
    }
}

/// The parts of the running server whose files can be read again.
#[derive(Debug)]
struct ReloadableParts {
    access: Option<FileTokens>,
    /// `None` if gossip is off or has no keys.
    gossip: Option<KeyUpdater>,
    /// `None` if there is no cluster key.
    tls: Option<(TlsNet, Tls)>,
}

impl ServerControl {
    pub(crate) fn new(config: &Config, log: LogLevelControl, reread: ConfigReloader) -> Self {
        Self {
            node_id: config.node_id.clone(),
            settings: Mutex::new(config.derived.explained.clone()),
            hold: LeaderWaitTimeout::new(Duration::from_millis(config.hold_ms)),
            hold_upgrade: Arc::new(config.hold_upgrade.into()),
            log,
            stop: Notify::new(),
            reread,
            served: OnceLock::new(),
            loaded: Mutex::new(config.clone()),
            problem: Mutex::default(),
        }
    }

    /// Controls these parts from now on. Must be called only once.
    pub(super) fn serve(
        &self,
        access: Option<FileTokens>,
        gossip: Option<KeyUpdater>,
        tls: Option<(TlsNet, Tls)>,
    ) {
        self.served
            .set(ReloadableParts { access, gossip, tls })
            .expect("only one server uses these controls");
    }

    /// Returns how long the server holds requests while there is no leader.
    pub(super) fn hold(&self) -> LeaderWaitTimeout {
        self.hold.clone()
    }

    /// Whether the node prevents an upgrade of the log version.
    pub(super) fn hold_upgrade(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.hold_upgrade)
    }

    /// Reads the configuration again, if it has a file that can change. Applies nothing.
    pub(super) fn reread_file(&self) -> Option<Result<Config, Failure>> {
        self.reread.has_file.then(&self.reread.read)
    }

    /// The certificates that the server uses, if it has a cluster key.
    pub(super) fn tls(&self) -> Option<&Tls> {
        self.served.get()?.tls.as_ref().map(|(_, tls)| tls)
    }

    /// The file from which the server has its cluster keys.
    pub(super) fn cluster_key_file(&self) -> Option<PathBuf> {
        self.loaded().cluster_key_file.clone()
    }

    /// Uses other cluster keys, and changes nothing else.
    pub(super) fn use_cluster_keys(&self, keys: Vec<ClusterKey>) -> Result<(), Failure> {
        let config = self.loaded();
        let certificates = credentials::certificates(&self.node_id, &config, &keys)?;
        // A `gossip_key_file` is only checked against the new keys.
        let gossip_keys =
            KeySource::new(&config, keys)?.filter(|_| config.gossip_key_file.is_none());
        if let Some(served) = self.served.get() {
            served.reload(None, gossip_keys, certificates);
        }
        Ok(())
    }

    /// Reports why the next start would fail, or that it wouldn't.
    pub(super) fn set_problem(&self, problem: Option<Problem>) {
        *self.problem.lock().expect("nothing panics while the problem is locked") = problem;
    }

    /// Waits until an operator stops the process.
    pub(crate) async fn stop_requested(&self) {
        self.stop.notified().await;
    }

    /// Applies a change: all of it, or nothing if it fails.
    fn apply(&self, change: &SettingsChange) -> Result<(), ApiError> {
        if let Some(level) = &change.log {
            self.log.set(level).map_err(|reason| ApiError::invalid("log", reason))?;
        }
        if let Some(hold_ms) = change.hold_ms {
            self.hold.set(Duration::from_millis(hold_ms));
        }
        if let Some(is_held) = change.hold_upgrade {
            self.hold_upgrade.store(is_held, Ordering::Relaxed);
        }
        Ok(())
    }

    fn loaded(&self) -> MutexGuard<'_, Config> {
        self.loaded.lock().expect("nothing panics while the keys are replaced")
    }

    fn lock(&self) -> MutexGuard<'_, Vec<ExplainedSetting>> {
        self.settings.lock().expect("nothing panics while the settings are locked")
    }
}

impl ProcessControl for ServerControl {
    fn shut_down(&self) {
        // The notification is kept for a later `stop_requested`.
        self.stop.notify_one();
    }

    fn problems(&self) -> Vec<Problem> {
        let problem = self.problem.lock().expect("nothing panics while the problem is locked");
        problem.iter().cloned().collect()
    }

    fn settings(&self) -> Vec<Setting> {
        let setting = |line: &ExplainedSetting| Setting {
            key: line.key.to_owned(),
            value: line.value.clone(),
            origin: line.origin.to_string(),
            changeable: CHANGEABLE.contains(&line.key),
        };
        self.lock().iter().map(setting).collect()
    }

    fn change(&self, values: &BTreeMap<String, String>) -> Result<(), ApiError> {
        let values = values.iter().map(|(key, value)| (key.as_str(), value.as_str()));
        let change = SettingsChange::resolve(values)
            .map_err(|error| ApiError::invalid(&error.key, error.reason))?;
        let mut settings = self.lock();
        // The steps that can fail come first, so that a failure changes nothing.
        self.apply(&change)?;
        change.enter(&mut settings);
        drop(settings);
        tracing::info!(?change, "settings were changed by POST /admin/config");
        Ok(())
    }

    fn reload(&self) -> Result<ReloadResponse, ApiError> {
        let invalid = |failure: Failure| ApiError::new(Code::InvalidArgument, failure.message());
        // Everything that can fail comes first, so that a failure changes nothing.
        let next = (self.reread.read)().map_err(invalid)?;
        let access = credentials::access(&next).map_err(invalid)?;
        let keys = credentials::cluster_keys(&next).map_err(invalid)?;
        // Another name takes a restart, and peers refuse a certificate that doesn't have the current one.
        let certificates =
            credentials::certificates(&self.node_id, &next, &keys).map_err(invalid)?;
        certificate::check(&next, certificates.as_ref().map(|(_, tls)| tls)).map_err(invalid)?;
        let gossip_keys = KeySource::new(&next, keys).map_err(invalid)?;
        let mut settings = self.lock();
        let mut changed = next.derived.explained.clone();
        changed.retain(|now| {
            settings.iter().any(|then| then.key == now.key && then.value != now.value)
        });
        let (running, restart): (Vec<_>, Vec<_>) =
            changed.into_iter().partition(|now| CHANGEABLE.contains(&now.key));
        let change =
            SettingsChange::resolve(running.iter().map(|now| (now.key, now.value.as_str())));
        self.apply(&change.map_err(|error| ApiError::invalid(&error.key, error.reason))?)?;
        let keys =
            |lines: &[ExplainedSetting]| lines.iter().map(|line| line.key.to_owned()).collect();
        let mut reloaded = ReloadResponse { applied: keys(&running), restart: keys(&restart) };
        for now in running {
            if let Some(line) = settings.iter_mut().find(|line| line.key == now.key) {
                *line = now;
            }
        }
        drop(settings);
        let (served, mut loaded) = (self.served.get(), self.loaded());
        // Keys can't be turned off without a restart.
        if certificates.is_some() {
            *loaded = next;
        }
        let files = served.map(|served| served.reload(access, gossip_keys, certificates));
        drop(loaded);
        for (key, is_applied) in files.into_iter().flatten() {
            reloaded.restart.retain(|restart| restart != key);
            let list = if is_applied { &mut reloaded.applied } else { &mut reloaded.restart };
            list.push(key.to_owned());
        }
        tracing::info!(applied = ?reloaded.applied, restart = ?reloaded.restart, "read the configuration again");
        Ok(reloaded)
    }
}

impl ReloadableParts {
    /// Uses new tokens and keys. Returns each file that is in use, and whether that worked: tokens and keys can be
    /// replaced, but not turned on or off.
    fn reload(
        &self,
        access: Option<FileTokens>,
        gossip_keys: Option<KeySource>,
        certificates: Option<(PeerTlsConfigs, Tls)>,
    ) -> Vec<(&'static str, bool)> {
        let mut files = vec![];
        if self.access.is_some() || access.is_some() {
            let both = self.access.as_ref().zip(access);
            files.push(("access_file", both.map(|(now, next)| now.replace(&next)).is_some()));
        }
        if self.gossip.is_some() || gossip_keys.is_some() {
            let both = self.gossip.as_ref().zip(gossip_keys);
            files.push((
                "gossip_key_file",
                both.map(|(key_updater, next)| key_updater.replace(next)).is_some(),
            ));
        }
        if self.tls.is_some() || certificates.is_some() {
            let both = self.tls.as_ref().zip(certificates);
            let replaced = both.map(|((peers, clients), (for_peers, for_clients))| {
                peers.rekey(for_peers);
                clients.replace(&for_clients);
            });
            files.push(("cluster_key_file", replaced.is_some()));
        }
        files
    }
}
