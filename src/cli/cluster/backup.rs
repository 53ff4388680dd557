//! `queue backup`: writes the replicated state to a file.

use std::{
    io,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use clap::Args;
use serde_json::json;
use tokio::{
    fs::{self, File, OpenOptions},
    io::{AsyncWrite, AsyncWriteExt as _},
};
use ulid::Ulid;

use crate::{
    cli::{
        base::{Exit, Failure, files::is_stream, signals::Signals},
        output::report::{CommandOutput, Table, cannot_print},
        session::Session,
    },
    client::{ClientError, Download},
    node::BackupVerifier,
    wire::{Code, Freshness},
};

const EXAMPLES: &str = "\
Examples:
  queue backup monday.backup         write a backup; the file appears once it is complete
  queue backup - | gzip > a.gz       write to stdout; check the exit code
  queue backup --stale last.backup   rescue a server's data after quorum was lost";

/// Back up all jobs, queues and schedules to a file.
///
/// Run this on a server's own machine. The backup contains every write that was acknowledged before. An
/// existing FILE is replaced only after the new backup is complete, checked and on disk. `queue restore`
/// creates a cluster from it. The cluster key isn't in the backup: keep a copy of it, too.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct BackupArgs {
    /// File to write; `-` for stdout.
    file: PathBuf,
    /// Back up the data of this server without asking the leader; the latest writes may be missing.
    #[arg(long)]
    stale: bool,
}

impl BackupArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let freshness = if self.stale { Freshness::Stale } else { Freshness::Linearizable };
        let download = session.client.backup(freshness).await?;
        match self.write(download, session).await {
            // A backup that breaks off can't say why. If a payload is damaged, the server now refuses and names the job.
            Err(failure) => match session.client.backup(freshness).await {
                Err(ClientError::Api(refusal)) if refusal.code == Code::WrongState => {
                    Err(ClientError::Api(refusal).into())
                }
                _ => Err(failure),
            },
            written => written,
        }
    }

    async fn write(self, download: Download, session: &Session) -> Result<Exit, Failure> {
        if self.file == Path::new("-") || self.file == Path::new("/dev/stdout") {
            let mut stdout = tokio::io::stdout();
            copy(download, &mut stdout, |error| cannot_print(&error)).await?;
            return Ok(Exit::OK);
        }
        let partial = PartialFile::of(&self.file);
        // A pipe or a device must be written to, not replaced.
        if is_stream(&self.file) {
            let cannot_write = |error| partial.cannot_write(&error);
            let stream = OpenOptions::new().write(true).open(&self.file).await;
            let bytes = copy(download, &mut stream.map_err(cannot_write)?, cannot_write).await?;
            return session.end(&report(&self.file, bytes), Exit::OK);
        }
        let mut signals = Signals::new()?;
        // After a signal the partial file is removed: it may be large, and nothing else would find it.
        let bytes = tokio::select! {
            biased;
            bytes = partial.fill(download) => bytes?,
            () = signals.next() => return Ok(Exit::INTERRUPTED),
        };
        session.end(&report(&self.file, bytes), Exit::OK)
    }
}

/// Copies and checks a backup. Returns its length.
async fn copy(
    mut download: Download,
    to: &mut (impl AsyncWrite + Unpin),
    cannot_write: impl Fn(io::Error) -> Failure,
) -> Result<u64, Failure> {
    let mut check = BackupVerifier::default();
    while let Some(piece) = download.next().await {
        let piece = piece?;
        check.take(&piece);
        to.write_all(&piece).await.map_err(&cannot_write)?;
    }
    to.flush().await.map_err(&cannot_write)?;
    let torn = |error| {
        Failure::new(
            Exit::UNAVAILABLE,
            "torn_backup",
            format!("the server sent a damaged backup: {error}"),
        )
    };
    check.finish().map_err(torn)
}

/// The file `FILE.ULID.partial`, which no other backup writes to. Dropping this removes it, unless it was
/// renamed to FILE.
struct PartialFile<'file> {
    file: &'file Path,
    path: PathBuf,
}

impl<'file> PartialFile<'file> {
    fn of(file: &'file Path) -> Self {
        let mut path = file.as_os_str().to_owned();
        path.push(format!(".{}.partial", Ulid::generate()));
        Self { file, path: path.into() }
    }

    /// Writes the backup, and renames it to FILE once it is complete and on disk. Returns its length.
    async fn fill(&self, download: Download) -> Result<u64, Failure> {
        let cannot_write = |error: io::Error| self.cannot_write(&error);
        let mut options = OpenOptions::new();
        // Only its owner may read it: it contains every payload.
        options.write(true).create_new(true).mode(0o600);
        let mut partial = options.open(&self.path).await.map_err(cannot_write)?;
        let bytes = copy(download, &mut partial, cannot_write).await?;
        partial.sync_all().await.map_err(cannot_write)?;
        fs::rename(&self.path, self.file).await.map_err(cannot_write)?;
        let folder = self.file.parent().filter(|folder| !folder.as_os_str().is_empty());
        let folder = File::open(folder.unwrap_or(Path::new("."))).await.map_err(cannot_write)?;
        folder.sync_all().await.map_err(cannot_write)?;
        Ok(bytes)
    }

    fn cannot_write(&self, error: &io::Error) -> Failure {
        let message = format!("cannot write {}: {error}", self.file.display());
        Failure::new(Exit::FAILED, "io", message)
    }
}

impl Drop for PartialFile<'_> {
    fn drop(&mut self) {
        // The file is missing if it was renamed to FILE or never created.
        drop(std::fs::remove_file(&self.path));
    }
}

fn report(file: &Path, bytes: u64) -> CommandOutput {
    let name = file.display().to_string();
    CommandOutput {
        json: Bytes::from(json!({"status": "written", "file": name, "bytes": bytes}).to_string()),
        items: None,
        plain: vec![name.clone()],
        table: Table::of_pairs([
            ("file", name.into()),
            ("bytes", bytes.into()),
            ("not in it", "the settings and the cluster key: keep copies of them".into()),
        ]),
    }
}
