//! `queue keygen`: creates a key that encrypts gossip, or the cluster key.

use std::{
    fs::OpenOptions,
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use clap::Args;
use membership::Keyring;
use serde_json::json;

use crate::cli::{
    base::{Exit, Failure, files::sync_name, random::random_bytes},
    output::report::{CommandOutput, OutputStyle, Table, cannot_print, print},
};

const NOTES: &str = "\
Start every server and worker of the cluster with the same file: `--gossip-key-file FILE`. Only
servers get the cluster key: `--cluster-key-file FILE`.

To change a key without downtime: add the new key as the last line of every file, and restart each
process in turn; then move it to the first line and restart again; then remove the old key and
restart once more.

Examples:
  queue keygen /etc/quorate/gossip.key             create a file that only its owner can read
  queue keygen --cluster /etc/quorate/cluster.key  create the cluster key, for servers only
  queue keygen                                     print a key, to add to a file";

/// Create a key that encrypts the gossip, or the connections between servers.
#[derive(Debug, Args)]
#[command(after_help = NOTES)]
pub(crate) struct KeygenArgs {
    /// File to create; it must not exist yet [default: stdout].
    file: Option<PathBuf>,
    /// Create the cluster key, which encrypts the connections between servers.
    #[arg(long)]
    cluster: bool,
}

impl KeygenArgs {
    pub(crate) fn run(&self, style: OutputStyle) -> Result<Exit, Failure> {
        let mut text = Keyring::generate(random_bytes()?);
        if self.cluster {
            text.insert_str(0, "# The cluster key. Only servers may have this file.\n");
        }
        let Some(file) = &self.file else {
            let text =
                if style.is_json() { json!({ "keyring": text }).to_string() + "\n" } else { text };
            print(&text).map_err(|error| cannot_print(&error))?;
            return Ok(Exit::OK);
        };
        write(file, &text).map_err(|error| {
            let reason = match error.kind() {
                io::ErrorKind::AlreadyExists => {
                    "already exists; existing keys are never overwritten".into()
                }
                _ => error.to_string(),
            };
            Failure::new(Exit::FAILED, "key_file", format!("{}: {reason}", file.display()))
        })?;
        report(file, self.cluster).print(style).map_err(|error| cannot_print(&error))?;
        Ok(Exit::OK)
    }
}

/// Creates a file that only its owner can read, completely and on disk, or removes it.
fn write(path: &Path, text: &str) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    let written = file
        .write_all(text.as_bytes())
        .and_then(|()| file.sync_all())
        .and_then(|()| sync_name(path));
    written.inspect_err(|_| _ = std::fs::remove_file(path))
}

fn report(file: &Path, is_cluster_key: bool) -> CommandOutput {
    let next = if is_cluster_key {
        "copy this file to every server, and start them with --cluster-key-file"
    } else {
        "copy this file to every server and worker, and start them with --gossip-key-file"
    };
    let path = file.display().to_string();
    CommandOutput {
        json: Bytes::from(json!({ "file": path }).to_string()),
        items: None,
        plain: vec![path.clone()],
        table: Table::from_pairs([("written", path.into()), ("next", next.into())]),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_key_file_is_new_readable_by_its_owner_alone_and_a_keyring() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("gossip.key");
        write(&path, &Keyring::generate(random_bytes().unwrap())).unwrap();
        let mode = std::fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let first = Keyring::read(&path).unwrap();
        let again = write(&path, "other").unwrap_err();
        assert_eq!(again.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(Keyring::read(&path).unwrap(), first, "it stays as it was");
    }
}
