//! `queue restore`: creates a new cluster from a backup.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, IsTerminal as _, Read as _, Seek as _, Write as _},
    os::{fd::AsFd as _, unix::fs::OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use bytes::Bytes;
use clap::Args;
use quorate::node::{
    self, BackupContents, BackupError, BackupVerifier, OpenError, RestoreError, RestoreSummary,
};
use serde_json::json;
use state::WallMs;
use tls::ClusterKey;
use ulid::Ulid;

use crate::{
    cli::{
        base::{
            Exit, Failure,
            files::{self, DirectoryOwner},
        },
        input::{
            decoded::{Source, other_compression, unpacked},
            setting_args::ServerArgs,
        },
        output::report::{CommandOutput, OutputStyle, Table, cannot_print, print_stderr},
        server::{
            SystemInterfaces,
            credentials::cluster_keys,
            running::{open_failure, raft_environment, raft_options},
        },
    },
    config::{Audience, Config, ProcessEnvironment, RawConfig},
};

/// How many bytes of a pipe are copied at a time.
const PIECE_BYTES: usize = 256 << 10;

const NOTES: &str = "\
The data directory has to be empty. Afterwards, start this node as usual: it is a cluster with one
voter. Start the other nodes with empty directories and `--join`, and add each with `queue
add-voter`, unless they have `--auto-join`. Other nodes will reach this one at `--peer-advertise`
(default: `--peer-listen`), so set it correctly now.

A backup doesn't contain the cluster key. If the key differs from the old cluster's, every client
needs `queue token repin`. A backup that is compressed or comes from a pipe is first copied beside
the data directory, which takes additional disk space.

Examples:
  queue restore monday.backup                             use the default directory of `queue serve`
  queue restore monday.backup --node-id n1 --data-dir /var/lib/quorate/n1 --peer-advertise n1:8771
  queue restore monday.backup --config cluster.yaml --node-id n1
  ssh vault cat monday.backup.gz | queue restore -        read it from a pipe";

/// Create a new cluster from a backup.
#[derive(Debug, Args)]
#[command(after_help = NOTES)]
pub(crate) struct RestoreArgs {
    /// File that `queue backup` wrote, also compressed with gzip; `-` for stdin.
    file: PathBuf,
    #[command(flatten)]
    settings: ServerArgs,
}

impl RestoreArgs {
    pub(crate) fn run(
        self,
        config: Option<&Path>,
        environment: &ProcessEnvironment,
        style: OutputStyle,
        platform: SystemInterfaces,
    ) -> Result<Exit, Failure> {
        let raw = RawConfig::load(Audience::Server, &self.settings.flags, config, environment)?;
        let config = Config::resolve(&raw, environment)?;
        let failed = |error| restore_failure(&self.file, &config.data_dir, error);
        let new_owner = DirectoryOwner::from_directory(&config.data_dir);
        let backup = open(&self.file, &config.data_dir).map_err(failed)?;
        let environment = raft_environment(platform.disk);
        let (options, now) = (raft_options(&config), WallMs(platform.clock.wall_ms()));
        let free_bytes = platform.space.free_bytes(&files::nearest(&config.data_dir));
        if let (Ok(backup), Ok(free_bytes)) = (backup.metadata(), free_bytes) {
            check_free_space(backup.len(), free_bytes, config.disk_reserve_bytes)?;
        }
        let was_empty = files::is_empty(&config.data_dir);
        let restored = node::restore(backup, &options, environment, now).map_err(|error| {
            // Otherwise the next try would find a directory that isn't empty.
            if was_empty && matches!(error, RestoreError::Directory(raft::OpenError::Io { .. })) {
                files::empty(&config.data_dir);
            }
            failed(error)
        })?;
        if let Some(new_owner) = &new_owner {
            new_owner.inherit().map_err(|error| {
                let (user, directory) = (files::user(new_owner.user), config.data_dir.display());
                let message = format!(
                    "the backup is restored, but its files belong to root ({error}): run `chown -R {user} {directory}`"
                );
                Failure::new(Exit::FAILED, "io", message)
            })?;
        }
        if let Some(note) = hint_on_key(&config, restored) {
            print_stderr(&format!("note: {note}\n"));
        }
        if restored.without_payload > 0 {
            print_stderr(&format!(
                "note: jobs without a payload, which was damaged: {}. Those that hadn't finished are now failed. `queue backup \
                 --verify` lists them.\n",
                restored.without_payload
            ));
        }
        let printed = report(&config, restored).print(style);
        printed.map(|()| Exit::OK).map_err(|error| cannot_print(&error))
    }
}

/// Refuses a disk that can't hold the backup's contents.
fn check_free_space(backup_bytes: u64, free_bytes: u64, reserve_bytes: u64) -> Result<(), Failure> {
    if backup_bytes <= free_bytes {
        return Ok(());
    }
    // The disk budget is at most three times the jobs' data, and the reserve.
    let enough_bytes = backup_bytes.saturating_mul(3).saturating_add(reserve_bytes) / 15 * 16;
    let [needed, enough] = [backup_bytes, enough_bytes].map(|bytes| bytes.div_ceil(1 << 20));
    let message = format!(
        "the data directory's disk has {} MiB free, but the restore needs {needed} MiB, and the server up to {enough} MiB to accept \
         new jobs. Nothing was written",
        free_bytes >> 20
    );
    Err(Failure::new(Exit::FAILED, "io", message))
}

/// Checks that a backup can be restored at `now`, without writing anything.
pub(super) fn verify(name: &Path, now: WallMs) -> Result<BackupContents, Failure> {
    let source = open_input(name).and_then(decompressed);
    let verified = source.and_then(|source| match node::verify_backup(source, now) {
        Err(RestoreError::Unreadable(error)) => Err(source_failure(error)),
        verified => verified,
    });
    verified.map_err(|error| restore_failure(name, Path::new(""), error))
}

/// Opens a backup so that it can be read several times.
fn open(name: &Path, data_dir: &Path) -> Result<File, RestoreError> {
    let mut file = open_input(name)?;
    if file.metadata()?.is_file() && file.stream_position()? == 0 {
        let mut first = Vec::new();
        (&file).take(8).read_to_end(&mut first)?;
        file.rewind()?;
        if BackupVerifier::may_begin_with(&first) {
            return Ok(file);
        }
    }
    copy(decompressed(file)?, &files::nearest(data_dir))
}

/// Opens a file, or stdin for `-`.
fn open_input(name: &Path) -> Result<File, RestoreError> {
    let file = if name == Path::new("-") {
        File::from(io::stdin().as_fd().try_clone_to_owned()?)
    } else {
        File::open(name)?
    };
    if file.is_terminal() {
        return Err(io::Error::other("it is a terminal: name a file, or pipe one in").into());
    }
    Ok(file)
}

/// Returns the bytes of a backup that may be compressed with gzip.
fn decompressed(file: File) -> Result<Source, RestoreError> {
    let (first, source) = unpacked(Box::new(file)).map_err(source_failure)?;
    match other_compression(&first) {
        Some(advice) => Err(RestoreError::Refused(advice.to_owned())),
        None if BackupVerifier::may_begin_with(&first) => Ok(source),
        None => Err(BackupError::NotABackup.into()),
    }
}

/// Creates a file without a name in `folder`. It disappears however the process ends.
pub(super) fn scratch_file(folder: &Path) -> io::Result<File> {
    let path = folder.join(format!("scratch.{}.partial", Ulid::generate()));
    let file =
        OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
    fs::remove_file(&path).map(|()| file)
}

/// Copies a backup to a file without a name in `folder`. The folder for temporary files is often too small for that.
fn copy(mut source: Source, folder: &Path) -> Result<File, RestoreError> {
    let cannot_write = |source| {
        let action = format!("cannot copy the backup to {}", folder.display());
        RestoreError::Directory(raft::OpenError::Io { action, source })
    };
    let mut file = scratch_file(folder).map_err(cannot_write)?;
    let mut piece = vec![0; PIECE_BYTES];
    loop {
        match source.read(&mut piece).map_err(source_failure)? {
            0 => return file.rewind().map(|()| file).map_err(cannot_write),
            bytes => file.write_all(&piece[..bytes]).map_err(cannot_write)?,
        }
    }
}

/// Distinguishes decompression errors from disk errors.
fn source_failure(error: io::Error) -> RestoreError {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => BackupError::Torn.into(),
        io::ErrorKind::InvalidInput | io::ErrorKind::InvalidData => BackupError::Damaged.into(),
        _ => error.into(),
    }
}

/// Says what the cluster key, or its lack, means for the restored cluster. A backup doesn't tell which key its cluster had.
fn hint_on_key(config: &Config, restored: RestoreSummary) -> Option<String> {
    let repin = "With another key, all clients refuse the servers. Then save what `queue ca` prints as new.pem, and on each client \
                 replace the token by what `queue token repin --ca-file new.pem` prints.";
    let keys = match cluster_keys(config) {
        Ok(keys) => keys,
        Err(failure) => return Some(format!("the server won't start yet: {}", failure.message())),
    };
    match keys.first().map(ClusterKey::pin) {
        None if restored.is_closed => Some(format!(
            "this is the backup of a closed cluster, so the server won't start without `cluster_key_file`. Give it the old \
             cluster's key. {repin}"
        )),
        Some(_) if !restored.is_closed => Some(
            "this is the backup of an open cluster. It stays open, although the server has a cluster key, until you run \
             `queue close`."
                .to_owned(),
        ),
        Some(pin) if restored.access_tokens > 0 => Some(format!(
            "the clients' tokens work only if `cluster_key_file` has the old cluster's key. This key fits tokens that begin with \
             q1_{pin:.8}. {repin}"
        )),
        None | Some(_) => None,
    }
}

fn restore_failure(file: &Path, data_dir: &Path, error: RestoreError) -> Failure {
    let code = match error {
        RestoreError::Directory(error) => return open_failure(&OpenError::Raft(error), data_dir),
        RestoreError::Unreadable(_) => "io",
        RestoreError::Invalid(_) => "torn_backup",
        RestoreError::Refused(_) => "unusable_backup",
    };
    Failure::new(Exit::FAILED, code, format!("{}: {error}", file.display()))
}

fn report(config: &Config, RestoreSummary { rev, jobs, .. }: RestoreSummary) -> CommandOutput {
    let (data_dir, peer) = (config.data_dir.display().to_string(), config.peer_advertise.clone());
    let json = json!({"status": "restored", "data_dir": data_dir, "peer_addr": peer, "rev": rev, "jobs": jobs});
    CommandOutput {
        json: Bytes::from(json.to_string()),
        items: None,
        plain: vec![data_dir.clone()],
        table: Table::from_pairs([
            ("data_dir", data_dir.into()),
            ("peer_addr", peer.into()),
            ("rev", rev.0.into()),
            ("jobs", jobs.into()),
        ]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_is_too_small_gets_an_error_with_the_needed_size() {
        assert_eq!(check_free_space(100 << 20, 100 << 20, 0), Ok(()));
        let failure = check_free_space(100 << 20, 60 << 20, 150 << 20).unwrap_err();
        let expected =
            "has 60 MiB free, but the restore needs 100 MiB, and the server up to 480 MiB";
        assert!(failure.message().contains(expected), "{}", failure.message());
    }

    #[test]
    fn only_an_empty_directory_counts_as_the_restores_own() {
        let temp_dir = tempfile::tempdir().unwrap();
        let directory = temp_dir.path().join("node");
        assert!(files::is_empty(&directory), "it doesn't exist");
        fs::create_dir_all(directory.join("log")).unwrap();
        fs::write(directory.join("log/1"), "").unwrap();
        fs::write(directory.join("identity"), "").unwrap();
        assert!(!files::is_empty(&directory));
        files::empty(&directory);
        assert!(directory.exists() && files::is_empty(&directory));
    }
}
