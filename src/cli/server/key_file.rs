//! Loads the cluster key file when it has changed by one step of a rotation.

use std::{fs, sync::Arc, time::Duration};

use membership::Keyring;
use quorate::http::Tls;
use tls::ClusterKey;
use tokio::{task::spawn_blocking, time::sleep};

use super::control::ServerControl;
use crate::{
    cli::base::{Failure, files::is_stream},
    config::text_of,
};

/// How often to read the file. Its date says too little: Kubernetes replaces a link.
const READ_EVERY: Duration = Duration::from_millis(500);

/// Follows the file until the future is dropped. `next_start.rs` reports a file that can't be loaded.
pub(super) async fn follow(control: Arc<ServerControl>) {
    let mut watcher = KeyFileWatcher { control, previous: None, handled: None };
    while watcher.control.tls().is_some() {
        sleep(READ_EVERY).await;
        let Ok(looked) = spawn_blocking(move || watcher.reread()).await else { return };
        watcher = looked;
    }
}

/// Says why a server must not switch by itself from the keys with the pins `loaded` to `keys`; `None` if it may. A server dials with
/// its first key. The others took the same steps, so they have its loaded keys, and may still dial with its first.
pub(super) fn switch_obstacle(loaded: &[String], keys: &[ClusterKey]) -> Option<&'static str> {
    let is_loaded = |key: &ClusterKey| loaded.iter().any(|pin| pin == key.pin());
    let is_in_file = |pin: &String| keys.iter().any(|key| pin == key.pin());
    if !keys.iter().any(is_loaded) {
        Some(
            "has none of the keys that the server uses, so the other servers and the clients would refuse it",
        )
    } else if !keys.first().is_some_and(is_loaded) {
        Some(
            "begins with a new key, which the other servers may refuse. Put the new key last until all servers have loaded it, or run \
             `queue reload` if they have",
        )
    } else if !loaded.first().is_some_and(is_in_file) {
        Some(
            "lacks the key that the server uses first, which the other servers may still use. Keep that key after the new one until all \
             servers have loaded that order, or run `queue reload` if they have",
        )
    } else {
        None
    }
}

struct KeyFileWatcher {
    control: Arc<ServerControl>,
    /// The content of the file at the last look.
    previous: Option<Vec<u8>>,
    /// The last content that was handled, and the pins of the loaded keys then. Keys are too slow to derive at every look.
    handled: Option<(Vec<u8>, Vec<String>)>,
}

impl KeyFileWatcher {
    fn reread(mut self) -> Self {
        // A pipe can be read only once.
        let file = self.control.cluster_key_file().filter(|file| !is_stream(file));
        let content = file.and_then(|file| fs::read(file).ok());
        // A file that is being written may lack its last keys.
        let is_stable = content == self.previous;
        self.previous.clone_from(&content);
        let reading = content.zip(self.control.tls().map(Tls::pins));
        let is_handled = is_stable
            && reading != self.handled
            && reading.as_ref().is_some_and(|(content, loaded)| self.load(content, loaded).is_ok());
        if is_handled {
            self.handled = reading;
        }
        self
    }

    /// Loads the keys in `content`, if they are a step of a rotation. Fails if another file is in the way.
    fn load(&self, content: &[u8], loaded: &[String]) -> Result<(), Failure> {
        let Some(keyring) = text_of(content).ok().and_then(|text| Keyring::parse(&text).ok())
        else {
            return Ok(());
        };
        let keys: Vec<ClusterKey> = keyring.keys().iter().map(ClusterKey::derive).collect();
        let is_loaded = keys.iter().map(ClusterKey::pin).eq(loaded.iter().map(String::as_str));
        if !is_loaded && switch_obstacle(loaded, &keys).is_none() {
            self.control.use_cluster_keys(keys)?;
            tracing::info!(keys = keyring.keys().len(), "loaded the changed cluster key file");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_single_step_of_a_rotation_is_loaded() {
        let keys = |bytes: &[u8]| -> Vec<ClusterKey> {
            bytes.iter().map(|byte| ClusterKey::derive(&[*byte; 32])).collect()
        };
        let may_load = |from: &[u8], to: &[u8]| {
            let loaded: Vec<String> = keys(from).iter().map(|key| key.pin().to_owned()).collect();
            switch_obstacle(&loaded, &keys(to)).is_none()
        };
        assert!(may_load(&[1], &[1, 2]) && may_load(&[1, 2], &[2, 1]) && may_load(&[2, 1], &[2]));
        assert!(may_load(&[1, 2], &[1]), "a rotation can be abandoned");
        assert!(!may_load(&[1], &[2, 1]) && !may_load(&[1, 2], &[2]) && !may_load(&[1], &[2]));
    }
}
