//! Reads the files with keys that settings name, and says why one can't be used.

use std::{fs, io, path::Path};

use membership::Keyring;
use tls::ClusterKey;

use crate::{
    cli::base::{Exit, Failure, files},
    config::{secret_file, text_of},
};

/// Reads a file of cluster keys, and derives everything from them.
pub(crate) fn cluster_keys_in(file: &Path) -> Result<Vec<ClusterKey>, Failure> {
    Ok(keyring("cluster_key_file", file)?.keys().iter().map(ClusterKey::derive).collect())
}

/// Reads a file of keys, which `setting` names.
pub(crate) fn keyring(setting: &str, file: &Path) -> Result<Keyring, Failure> {
    let invalid = |reason: String| {
        Failure::new(Exit::USAGE, "invalid_configuration", format!("{setting}: {reason}"))
    };
    // Clients and workers name such files, too, and their settings aren't checked as a server's are.
    let name = file.to_str().map(|name| secret_file(name.trim())).transpose().map_err(invalid)?;
    let file = name.as_ref().map_or(file, Path::new);
    let bytes = fs::read(file).map_err(|error| {
        invalid(format!("cannot read the keyring {}: {}", file.display(), unreadable(file, &error)))
    })?;
    Keyring::warn_if_open_to_others(file);
    // Files of other systems can have a byte order mark or be UTF-16.
    let keyring = text_of(&bytes)
        .and_then(|text| Keyring::parse(&text).map_err(|keyring_error| keyring_error.to_string()));
    keyring.map_err(|reason| unusable(setting, file, &reason))
}

/// Reads the file that the setting `key` names.
pub(crate) fn read(key: &str, file: &Path) -> Result<Vec<u8>, Failure> {
    fs::read(file).map_err(|error| unusable(key, file, &unreadable(file, &error)))
}

/// Says why a file can't be read.
fn unreadable(file: &Path, error: &io::Error) -> String {
    match files::other_owner(file).filter(|_| error.kind() == io::ErrorKind::PermissionDenied) {
        Some(owner) => format!("{error}: {owner}"),
        None => error.to_string(),
    }
}

/// The failure for the file that the setting `key` names.
pub(crate) fn unusable(key: &str, file: &Path, reason: &str) -> Failure {
    let message = format!("{key}: {}: {reason}", file.display());
    Failure::new(Exit::USAGE, "invalid_configuration", message)
}
