//! A temporary server in this process, for a command that finds no other: a single voter with a real log.

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
};

use ulid::Ulid;

use super::{SystemInterfaces, running::Server};
use crate::{
    cli::base::{Exit, Failure},
    config::{Audience, Config, ConfigFile, ProcessEnvironment, RawConfig},
};

/// Ports below the range that systems use for outgoing connections, so that none of those is in the way.
const PORTS: std::ops::Range<u16> = 20_000..32_766;
/// How many pairs of ports to try.
const ATTEMPTS: u16 = 50;

/// A running server and its data.
pub(crate) struct EmbeddedServer {
    server: Server,
    /// The base URL.
    pub(crate) address: String,
    data: DataRetention,
}

/// Whether the data is kept.
enum DataRetention {
    Kept,
    Temporary(PathBuf),
}

impl EmbeddedServer {
    /// Starts a single voter in `data_dir`, or in a new folder that is removed at the end.
    pub(crate) async fn start(
        data_dir: Option<&Path>,
        environment: &ProcessEnvironment,
    ) -> Result<Self, Failure> {
        let (dir, data) = if let Some(dir) = data_dir {
            (dir.to_owned(), DataRetention::Kept)
        } else {
            let name = format!("queue-run-{}", Ulid::generate());
            let dir = environment.temporary_folder().join(name);
            (dir.clone(), DataRetention::Temporary(dir))
        };
        let (server, listen) = start_on_a_free_port(&dir).await?;
        Ok(Self { server, address: format!("http://{listen}"), data })
    }

    /// Waits until the server fails, and returns the reason.
    pub(crate) async fn failed(&self) -> String {
        self.server.failed().await
    }

    /// Stops the server, and removes its data if it is temporary.
    pub(crate) async fn stop(self) -> Result<(), Failure> {
        self.server.stop().await?;
        if let DataRetention::Temporary(dir) = self.data
            && let Err(error) = tokio::fs::remove_dir_all(&dir).await
        {
            tracing::warn!(dir = %dir.display(), %error, "cannot remove a temporary folder");
        }
        Ok(())
    }
}

/// Starts the server on a free port. If another process takes the port first, tries the next pair.
async fn start_on_a_free_port(dir: &Path) -> Result<(Server, SocketAddr), Failure> {
    let first = Ulid::generate().random() % u128::from(PORTS.end - PORTS.start);
    let first = u16::try_from(first).expect("a remainder is below its divisor");
    let mut refused = None;
    for step in 0..ATTEMPTS {
        let port = PORTS.start + (first + step * 2) % (PORTS.end - PORTS.start);
        let config = config(dir, port)?;
        match Server::start(&config, None, SystemInterfaces::system()).await {
            Ok(server) => return Ok((server, config.listen)),
            Err(failure) if failure.is("address_unavailable") => refused = Some(failure),
            Err(failure) => return Err(failure),
        }
    }
    let nothing = || Failure::new(Exit::FAILED, "address_unavailable", "found no free port");
    Err(refused.unwrap_or_else(nothing))
}

/// Returns a configuration with these settings only: settings of the user's real server don't apply.
fn config(dir: &Path, port: u16) -> Result<Config, Failure> {
    let listen = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let flags = [
        ("node_id", "run".to_owned()),
        ("data_dir", dir.display().to_string()),
        ("listen", listen.to_string()),
        ("drain_ms", "1000".to_owned()),
        ("gossip", "off".to_owned()),
    ];
    let nothing_else = ProcessEnvironment::default();
    let raw = RawConfig::layered(Audience::Server, &flags, ConfigFile::default(), &nothing_else);
    Ok(Config::resolve(&raw, &nothing_else)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_port_that_may_be_tried_is_below_the_ephemeral_ones_with_its_peer_port() {
        for port in [PORTS.start, PORTS.end - 1] {
            let config = config(Path::new("/d"), port).unwrap();
            assert!(config.listen.port() < 32_768 && config.peer_listen.port() < 32_768);
            assert!(config.listen.ip().is_loopback());
        }
    }
}
