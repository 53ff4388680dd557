//! A server's keys, certificates and access tokens, from the files that its settings name.

use quorate::http::{FileTokens, Tls};
use tls::{ClusterKey, PeerTlsConfigs, ServerIdentity};

use crate::{
    cli::{
        base::{Exit, Failure},
        input::key_files::{cluster_keys_in, read, unusable},
    },
    config::{Config, text_of},
};

/// Reads the configured cluster keys, and derives everything from them. Returns none if no file is set.
pub(crate) fn cluster_keys(config: &Config) -> Result<Vec<ClusterKey>, Failure> {
    let keys = config.cluster_key_file.as_deref().map(cluster_keys_in).transpose()?;
    Ok(keys.unwrap_or_default())
}

/// The failure of a server of a closed cluster that has no cluster key.
pub(crate) fn lacks_key(config: &Config) -> Failure {
    let message = format!(
        "cluster_key_file: is required, because the data in {} is that of a closed cluster, and nobody could call this server: \
         name the file with the cluster's key. Keep the data directory",
        config.data_dir.display()
    );
    Failure::new(Exit::USAGE, "invalid_configuration", message)
}

/// Makes this server's certificates, if there is a cluster key: for its peers, and for clients.
pub(super) fn certificates(
    node_id: &str,
    config: &Config,
    keys: &[ClusterKey],
) -> Result<Option<(PeerTlsConfigs, Tls)>, Failure> {
    if keys.is_empty() {
        return Ok(None);
    }
    let identity = ServerIdentity::new(keys, node_id, &hosts(config));
    let identity = identity.map_err(|error| {
        Failure::new(Exit::USAGE, "invalid_configuration", format!("cluster_key_file: {error}"))
    })?;
    Ok(Some((identity.for_peers(), Tls::new(keys, &identity))))
}

/// Returns the names and addresses at which clients reach this server.
fn hosts(config: &Config) -> Vec<String> {
    let advertised = config.peer_advertise.rsplit_once(':').map(|(host, _)| host.to_owned());
    let own = ["localhost".to_owned(), "127.0.0.1".to_owned(), config.listen.ip().to_string()];
    let mut hosts: Vec<String> =
        own.into_iter().chain(advertised).chain(config.host_names.iter().cloned()).collect();
    hosts.sort();
    hosts.dedup();
    hosts
}

/// Reads the file with the access tokens.
pub(super) fn access(config: &Config) -> Result<Option<FileTokens>, Failure> {
    let Some(file) = &config.access_file else { return Ok(None) };
    let access = text_of(&read("access_file", file)?).and_then(|text| FileTokens::parse(&text));
    access.map(Some).map_err(|reason| unusable("access_file", file, &reason))
}
