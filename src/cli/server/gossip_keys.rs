//! The keys of a server's gossip: those of a file, or those that follow from the cluster key and the replicated state.

use std::{
    path::Path,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use membership::Keyring;
use quorate::node::Gossip;
use state::{AccessControl, GossipKeys};
use tls::ClusterKey;
use tokio::{sync::watch, time::timeout};

use crate::{
    cli::{
        base::Failure,
        input::key_files::{keyring, unusable},
    },
    config::Config,
};

/// How often to try again while gossip hasn't started.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The source of the keys.
#[derive(Debug)]
pub(super) enum KeySource {
    /// The keys in `gossip_key_file`. Workers may have that file, too.
    File(Keyring),
    /// The cluster keys, at least one.
    Cluster(Vec<ClusterKey>),
}

impl KeySource {
    /// Reads the configured source. Returns `None` if gossip is off or unencrypted.
    pub(super) fn new(config: &Config, keys: Vec<ClusterKey>) -> Result<Option<Self>, Failure> {
        match &config.gossip_key_file {
            _ if !config.gossip => Ok(None),
            Some(file) => Self::in_file(file, &keys).map(Some),
            // Gossip that other machines reach always had a key, so no server of the cluster expects it unencrypted.
            None if !keys.is_empty() && !config.peer_listen.ip().is_loopback() => {
                Ok(Some(Self::Cluster(keys)))
            }
            None => Ok(None),
        }
    }

    fn in_file(file: &Path, cluster_keys: &[ClusterKey]) -> Result<Self, Failure> {
        let keyring = keyring("gossip_key_file", file)?;
        let pins: Vec<&str> = cluster_keys.iter().map(ClusterKey::pin).collect();
        if keyring.keys().iter().any(|key| pins.contains(&ClusterKey::derive(key).pin())) {
            let reason = "has the cluster key, which workers must not have: make another one with `queue keygen FILE`";
            return Err(unusable("gossip_key_file", file, reason));
        }
        Ok(Self::File(keyring))
    }

    /// The keys for this progress of their changes.
    pub(super) fn keyring(&self, progress: GossipKeys) -> Keyring {
        match self {
            Self::File(keyring) => keyring.clone(),
            Self::Cluster(keys) => {
                let numbers = progress.numbers();
                let all = keys
                    .iter()
                    .flat_map(|key| numbers.iter().map(|number| key.gossip_key(*number)));
                Keyring::new(all.collect())
            }
        }
    }
}

/// Keeps the keys of a server's gossip current. Clones share the source.
#[derive(Debug, Clone)]
pub(super) struct KeyUpdater {
    gossip: Gossip,
    access: watch::Receiver<AccessControl>,
    source: Arc<Mutex<KeySource>>,
}

impl KeyUpdater {
    pub(super) fn new(
        gossip: Gossip,
        access: watch::Receiver<AccessControl>,
        source: KeySource,
    ) -> Self {
        Self { gossip, access, source: Arc::new(Mutex::new(source)) }
    }

    /// Uses another source from now on.
    pub(super) fn replace(&self, source: KeySource) {
        *self.source.lock().unwrap_or_else(PoisonError::into_inner) = source;
        self.apply();
    }

    /// Follows the replicated state until the node stops.
    pub(super) async fn follow(mut self) {
        loop {
            self.apply();
            if let Ok(Err(_)) = timeout(RETRY_INTERVAL, self.access.changed()).await {
                return;
            }
        }
    }

    fn apply(&self) {
        let source = self.source.lock().unwrap_or_else(PoisonError::into_inner);
        let progress = self.access.borrow().gossip_keys;
        let keyring = source.keyring(progress);
        if self.gossip.keyring().as_ref() != Some(&keyring) {
            self.gossip.rekey(keyring);
        }
    }
}
