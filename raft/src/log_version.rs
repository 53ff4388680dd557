//! The version of the machine's log that a replica announces to its peers and stores in its directory.

use std::sync::{
    Arc, Mutex,
    atomic::{AtomicU32, Ordering},
};

use tokio::sync::watch;

use crate::{
    OpenError, consensus::blocking::BlockingExecutor, directory::DataDirectory,
    transport::link::LocalIdentity,
};

/// The newest version that this build knows, and the cluster's version as far as this replica knows.
#[derive(Debug)]
pub(crate) struct LogFormatVersions {
    /// [`crate::StateMachine::VERSION`].
    newest: u32,
    /// The version that this replica announces. It only increases.
    announced: AtomicU32,
}

impl LogFormatVersions {
    /// Creates the state for a build that knows versions up to `newest`, and a log whose last version was `announced`.
    pub(crate) fn new(newest: u32, announced: u32) -> Self {
        Self { newest, announced: announced.into() }
    }

    /// Returns the version to announce in a hello.
    pub(crate) fn announced(&self) -> u32 {
        self.announced.load(Ordering::Relaxed)
    }

    /// Returns whether this build can follow a log of this version.
    pub(crate) fn knows(&self, version: u32) -> bool {
        version <= self.newest
    }

    /// Announces this version from now on, unless a later one was announced already or this build doesn't know it.
    /// Returns whether that changed anything.
    pub(crate) fn learn(&self, version: u32) -> bool {
        self.knows(version) && self.announced.fetch_max(version, Ordering::Relaxed) < version
    }
}

/// The directory of a replica, or `None` after the replica has stopped.
type SharedDirectory = Arc<Mutex<Option<DataDirectory>>>;

/// Stores the version that the log has reached. The change is durable when this returns.
pub(crate) async fn store(
    directory: &SharedDirectory,
    version: u32,
    blocking: BlockingExecutor,
) -> Result<(), OpenError> {
    let directory = Arc::clone(directory);
    let note = move || {
        let directory = directory.lock().expect("held for moments only");
        Ok(directory.as_ref().map_or(Ok(()), |directory| directory.record_machine(version)))
    };
    let failed = |source| OpenError::Io { action: "write the log's version".to_owned(), source };
    blocking.run(note).await.map_err(failed)?
}

/// Announces and stores each new version of the machine. If a version can't be stored, `failure` gets the reason,
/// because the replica must then stop. Otherwise a build that doesn't know the version could open the directory, and
/// would stop at the first entry that it can't read.
pub(crate) async fn follow(
    mut version: watch::Receiver<u32>,
    identity: Arc<LocalIdentity>,
    directory: SharedDirectory,
    blocking: BlockingExecutor,
    failure: watch::Sender<Option<String>>,
) {
    while version.changed().await.is_ok() {
        let now = *version.borrow_and_update();
        identity.log_version.learn(now);
        tracing::info!(version = now, "the log has switched to another version");
        if let Err(error) = store(&directory, now, blocking).await {
            failure.send_replace(Some(error.to_string()));
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_speaks_the_latest_version_that_it_heard_of_and_knows() {
        let version = LogFormatVersions::new(3, 1);
        assert!(!version.learn(1));
        assert!(version.learn(3));
        assert!(!version.learn(2), "it never goes back");
        assert!(!version.learn(4), "a later build's");
        assert_eq!(version.announced(), 3);
    }
}
