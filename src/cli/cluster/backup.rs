//! `queue backup`: writes the replicated state to a file, from a server or from its data directory, and verifies such files.

use std::{
    env,
    future::poll_fn,
    io,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use bytes::Bytes;
use clap::Args;
use quorate::node::{
    Backup, BackupContents, BackupVerifier, DamagedPayloads, OfflineQueue, OpenError,
};
use quorate_client::{Client, ClientError, Download};
use raft::SalvageReport;
use serde_json::{Value, json};
use state::{JobId, WallMs};
use tokio::{
    fs::{self, File, OpenOptions},
    io::{AsyncWrite, AsyncWriteExt as _},
    time::timeout,
};
use ulid::Ulid;
use wire::{BackupQuery, Code, Freshness};

use super::restore::{scratch_file, verify};
use crate::cli::{
    base::{Exit, Failure, files::is_stream, signals::Signals},
    output::report::{CommandOutput, OutputStyle, Table, cannot_print, print_stderr, readable},
    server::{SystemInterfaces, running::open_failure},
    session::Session,
};

/// The most jobs that a message names. The JSON output has all.
const NAMED_JOBS_MAX: usize = 20;
/// How long the server may take to record that a backup is stored.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);
/// A pause of the output that can have made a server end the backup.
const LONG_PAUSE: Duration = Duration::from_secs(10);

const EXAMPLES: &str = "\
Examples:
  queue backup monday.backup                 write a backup; the file appears once it is complete
  queue backup a && gzip -f a                compress it; a failure leaves the previous a.gz
  queue backup --verify a.gz                 check that a backup can be restored
  queue backup --stale last.backup           rescue a server's data after quorum was lost
  queue backup --data-dir data last.backup   rescue the data of a server that doesn't start";

/// Back up all jobs, queues and schedules to a file.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct BackupArgs {
    /// File to write; `-` for stdout, whose reader can't tell whether the backup failed. With `--verify`, the file to read; `-` for stdin.
    file: PathBuf,
    /// Back up the data of this server without asking the leader; the latest writes may be missing.
    #[arg(long)]
    stale: bool,
    /// Read the data directory of a stopped server instead of calling a server.
    ///
    /// The directory isn't changed, and may be damaged or read-only. The backup has the newest snapshot and the log
    /// entries after it, committed or not, up to the first entry that is missing.
    #[arg(long, value_name = "DIR", conflicts_with = "stale")]
    data_dir: Option<PathBuf>,
    /// Leave out damaged payloads that no responding server has a copy of, and list their jobs; a restore marks them as failed.
    #[arg(long)]
    skip_damaged: bool,
    /// Check that FILE is complete and can be restored, without writing anything; it may be compressed with gzip.
    #[arg(long, conflicts_with_all = ["stale", "data_dir", "skip_damaged"])]
    verify: bool,
}

impl BackupArgs {
    /// Whether the command calls no server. Only flags decide that, never `QUEUE_DATA_DIR` or a configuration file.
    pub(crate) fn is_local(&self) -> bool {
        self.verify || self.data_dir.is_some()
    }

    /// Downloads a backup from a server.
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let freshness = if self.stale { Freshness::Stale } else { Freshness::Linearizable };
        let query = BackupQuery { freshness, skip_damaged: self.skip_damaged, confirm: true };
        let open = || session.client.backup(&query);
        match self.write(Source::Server(open().await?), None, session.style).await {
            Ok(exit) => {
                if exit == Exit::OK {
                    confirm(&session.client).await;
                }
                Ok(exit)
            }
            // A backup that breaks off can't say why. If a payload is damaged, the server now refuses and names the job.
            Err(failure) if failure.is("unreachable") && !self.skip_damaged => match open().await {
                Err(ClientError::Api(refusal)) if refusal.code == Code::WrongState => {
                    Err(ClientError::Api(refusal).into())
                }
                _ => Err(failure),
            },
            Err(failure) => Err(failure),
        }
    }

    /// Verifies a backup, or makes one from a data directory. Until FILE is written, a signal ends the process at once, which leaves
    /// nothing behind.
    pub(crate) async fn run_locally(
        self,
        style: OutputStyle,
        platform: SystemInterfaces,
    ) -> Result<Exit, Failure> {
        let Some(data_dir) = &self.data_dir else {
            let contents = verify(&self.file, WallMs(platform.clock.wall_ms()))?;
            warn_of_lost_payloads(&contents);
            return print(&report(&self.file, &contents, None, None), style);
        };
        let queue = self.read_directory(data_dir)?;
        let salvaged = queue.report.clone();
        let damaged =
            if self.skip_damaged { DamagedPayloads::Skip } else { DamagedPayloads::Refuse };
        self.write(Source::Directory(queue.into_backup(damaged)), Some(&salvaged), style).await
    }

    /// Reads the queue in a data directory, and prints what was found. Fails if that gives no backup.
    fn read_directory(&self, data_dir: &Path) -> Result<OfflineQueue, Failure> {
        let is_file = !self.is_stdout() && !is_stream(&self.file);
        let folder = if is_file { folder_of(&self.file).to_owned() } else { env::temp_dir() };
        if let (Ok(folder), Ok(data_dir)) = (folder.canonicalize(), data_dir.canonicalize())
            && folder.starts_with(data_dir)
        {
            let what = if is_file { "FILE" } else { "TMPDIR" };
            return Err(Failure::usage(format!("{what} must be outside the data directory")));
        }
        let scratch = scratch_file(&folder).map_err(|error| cannot_write(&folder, &error))?;
        let queue = OfflineQueue::read(data_dir, scratch).map_err(|error| match error {
            raft::OpenError::Io { .. } => Failure::new(Exit::FAILED, "io", error.to_string()),
            raft::OpenError::Locked { .. } => open_failure(&OpenError::Raft(error), data_dir)
                .map_message(|text| format!("{text}: stop the server, or leave out --data-dir")),
            error => open_failure(&OpenError::Raft(error), data_dir),
        })?;
        let SalvageReport { snapshot_index, last_index, warnings } = &queue.report;
        let Some(last) = last_index else {
            let message = format!(
                "nothing in {} can be rescued: it has no valid snapshot, and its log doesn't start with the first entry",
                data_dir.display()
            );
            let lines = [warnings.as_slice(), &[message]].concat();
            return Err(Failure::new(Exit::FAILED, "data_lost", lines.join("\n")));
        };
        let damaged = if self.skip_damaged { Ok(Vec::new()) } else { queue.damaged_jobs() };
        let damaged = damaged.map_err(|error| cannot_read(&error))?;
        if !damaged.is_empty() {
            let message = format!(
                "no backup: the payloads of these jobs are damaged: {}. To back up everything else, add --skip-damaged",
                named(&damaged)
            );
            return Err(Failure::new(Exit::CONFLICT, "wrong_state", message));
        }
        for warning in warnings {
            print_stderr(&format!("warning: {warning}\n"));
        }
        if is_file
            && !warnings.is_empty()
            && self.file.metadata().is_ok_and(|metadata| metadata.len() > 0)
        {
            let file = self.file.display();
            return Err(Failure::usage(format!(
                "{file} exists, and may have more jobs than this damaged directory: name a new FILE"
            )));
        }
        let found = match snapshot_index {
            None => format!("log entries 0 to {last}, without a snapshot"),
            Some(index) if index == last => {
                format!("the snapshot of entry {last}, and no later entry")
            }
            Some(index) => format!("the snapshot of entry {index}, and the log up to entry {last}"),
        };
        print_stderr(&format!("note: read {found}\n"));
        Ok(queue)
    }

    fn is_stdout(&self) -> bool {
        self.file == Path::new("-") || self.file == Path::new("/dev/stdout")
    }

    async fn write(
        &self,
        source: Source,
        salvaged: Option<&SalvageReport>,
        style: OutputStyle,
    ) -> Result<Exit, Failure> {
        let (bytes, contents) = if self.is_stdout() {
            source.copy(&mut tokio::io::stdout(), |error| cannot_print(&error)).await?
        } else if is_stream(&self.file) {
            // A pipe or a device must be written to, not replaced.
            let cannot_write = |error| cannot_write(&self.file, &error);
            let stream = OpenOptions::new().write(true).open(&self.file).await;
            source.copy(&mut stream.map_err(cannot_write)?, cannot_write).await?
        } else {
            let (mut signals, partial) = (Signals::new()?, PartialFile::from_file(&self.file));
            // After a signal the partial file is removed: it may be large, and nothing else would find it.
            tokio::select! {
                biased;
                copied = partial.fill(source) => copied?,
                () = signals.next() => return Ok(Exit::INTERRUPTED),
            }
        };
        warn_of_lost_payloads(&contents);
        let report = report(&self.file, &contents, Some(bytes), salvaged);
        if !self.is_stdout() {
            return print(&report, style);
        }
        let BackupContents { jobs, rev, .. } = contents;
        let line = || format!("note: the backup has {jobs} jobs, at rev {}\n", rev.0);
        print_stderr(&if style.is_json() { report.render(style) } else { line() });
        Ok(Exit::OK)
    }
}

/// Tells the server that its backup is stored, and warns if some voters didn't respond during the backup.
async fn confirm(client: &Client) {
    let reason = match timeout(CONFIRM_TIMEOUT, client.confirm_backup()).await {
        Ok(Ok(response)) => {
            if !response.value.unreachable.is_empty() {
                print_stderr(&format!(
                    "warning: no response from {}, which may have good copies of damaged payloads. Back up again when all servers \
                     respond.\n",
                    readable(&response.value.unreachable.join(", "))
                ));
            }
            return;
        }
        Ok(Err(error)) => error.to_string(),
        Err(_) => "it didn't respond in time".to_owned(),
    };
    print_stderr(&format!(
        "warning: the backup is complete, but the server's metrics may not show it: {reason}\n"
    ));
}

/// Where a backup comes from.
enum Source {
    Server(Download),
    Directory(Backup),
}

impl Source {
    async fn next(&mut self) -> Option<Result<Bytes, Failure>> {
        Some(match self {
            Self::Server(download) => download.next().await?.map_err(interrupted_download),
            Self::Directory(backup) => poll_fn(|context| backup.poll_piece(context))
                .await?
                .map_err(|error| cannot_read(&error)),
        })
    }

    /// Copies and checks the backup. Returns its length and contents.
    async fn copy(
        mut self,
        to: &mut (impl AsyncWrite + Unpin),
        cannot_write: impl Fn(io::Error) -> Failure,
    ) -> Result<(u64, BackupContents), Failure> {
        let (mut check, mut longest_pause) = (BackupVerifier::default(), Duration::ZERO);
        while let Some(piece) = self.next().await {
            let piece = piece.map_err(|failure| with_pause(failure, longest_pause))?;
            check.take(&piece);
            let began = Instant::now();
            to.write_all(&piece).await.map_err(&cannot_write)?;
            longest_pause = longest_pause.max(began.elapsed());
        }
        to.flush().await.map_err(&cannot_write)?;
        let torn = |error| {
            Failure::new(
                Exit::UNAVAILABLE,
                "torn_backup",
                format!("the server sent a damaged backup: {error}"),
            )
        };
        let contents = check.contents();
        Ok((check.finish().map_err(torn)?, contents))
    }
}

/// Describes a download that ended early. Its server was reachable, whatever the client's error says.
fn interrupted_download(error: ClientError) -> Failure {
    let ClientError::Unreachable { addresses, reason } = &error else { return error.into() };
    let message = format!("the backup from {addresses} is incomplete: {reason}");
    Failure::from(error).map_message(|_| message)
}

/// Adds a long pause of the output to the failure of a download, as its likely cause.
fn with_pause(failure: Failure, pause: Duration) -> Failure {
    if pause < LONG_PAUSE || !failure.is("unreachable") {
        return failure;
    }
    let seconds = pause.as_secs();
    failure.map_message(|message| {
        format!(
            "{message}. The output accepted no data for {seconds} s, and a server waits for 10 minutes. \
             Write the backup to a file, and upload that"
        )
    })
}

/// The file `FILE.ULID.partial`, which no other backup writes to. Dropping this removes it, unless it was
/// renamed to FILE.
struct PartialFile<'file> {
    file: &'file Path,
    path: PathBuf,
}

impl<'file> PartialFile<'file> {
    fn from_file(file: &'file Path) -> Self {
        let mut path = file.as_os_str().to_owned();
        path.push(format!(".{}.partial", Ulid::generate()));
        Self { file, path: path.into() }
    }

    /// Writes the backup, and renames it to FILE once it is complete and on disk. Returns its length and contents.
    async fn fill(&self, source: Source) -> Result<(u64, BackupContents), Failure> {
        let cannot_write = |error: io::Error| cannot_write(self.file, &error);
        let mut options = OpenOptions::new();
        // Only its owner may read it: it contains every payload.
        options.write(true).create_new(true).mode(0o600);
        let mut partial = options.open(&self.path).await.map_err(cannot_write)?;
        let copied = source.copy(&mut partial, cannot_write).await?;
        partial.sync_all().await.map_err(cannot_write)?;
        fs::rename(&self.path, self.file).await.map_err(cannot_write)?;
        let folder = File::open(folder_of(self.file)).await.map_err(cannot_write)?;
        folder.sync_all().await.map_err(cannot_write)?;
        Ok(copied)
    }
}

impl Drop for PartialFile<'_> {
    fn drop(&mut self) {
        // The file is missing if it was renamed to FILE or never created.
        drop(std::fs::remove_file(&self.path));
    }
}

fn folder_of(file: &Path) -> &Path {
    file.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn cannot_write(path: &Path, error: &io::Error) -> Failure {
    Failure::new(Exit::FAILED, "io", format!("cannot write {}: {error}", path.display()))
}

fn cannot_read(error: &io::Error) -> Failure {
    Failure::new(Exit::FAILED, "io", format!("cannot read a payload: {error}"))
}

/// Lists the first jobs, and says how many more there are.
fn named(jobs: &[JobId]) -> String {
    let first: Vec<&str> = jobs.iter().take(NAMED_JOBS_MAX).map(JobId::as_str).collect();
    match jobs.len() - first.len() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}

fn warn_of_lost_payloads(contents: &BackupContents) {
    if !contents.without_payload.is_empty() {
        print_stderr(&format!(
            "warning: the backup lacks the damaged payloads of these jobs: {}. A restore marks those that haven't finished as \
             failed. `queue backup --verify FILE -o json` lists them all.\n",
            named(&contents.without_payload)
        ));
    }
}

fn print(report: &CommandOutput, style: OutputStyle) -> Result<Exit, Failure> {
    report.print(style).map(|()| Exit::OK).map_err(|error| cannot_print(&error))
}

/// Describes a backup of which so many bytes were written, or one that was verified.
fn report(
    file: &Path,
    BackupContents { rev, jobs, without_payload }: &BackupContents,
    written_bytes: Option<u64>,
    salvaged: Option<&SalvageReport>,
) -> CommandOutput {
    let name = file.display().to_string();
    let mut json = json!({"status": "verified", "file": name, "jobs": jobs, "rev": rev});
    let mut rows =
        vec![("file", name.as_str().into()), ("jobs", jobs.into()), ("rev", rev.0.into())];
    if !without_payload.is_empty() {
        json["without_payload"] = json!(without_payload);
        rows.push(("without payload", named(without_payload).into()));
    }
    if let Some(SalvageReport { snapshot_index, last_index, warnings }) = salvaged {
        json["snapshot_index"] = Value::from(*snapshot_index);
        json["last_index"] = Value::from(*last_index);
        json["warnings"] = json!(warnings);
    }
    let plain = if let Some(bytes) = written_bytes {
        (json["status"], json["bytes"]) = ("written".into(), bytes.into());
        rows.push(("bytes", bytes.into()));
        rows.push(("not in it", "the settings and the cluster key: keep copies of them".into()));
        name
    } else {
        rows.push(("status", "verified: this build can restore it".into()));
        format!("{jobs} {}", rev.0)
    };
    let (json, table) = (Bytes::from(json.to_string()), Table::from_pairs(rows));
    CommandOutput { json, items: None, plain: vec![plain], table }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_download_that_breaks_off_names_a_long_pause_of_its_output() {
        let error = ClientError::Unreachable { addresses: "n1".into(), reason: "reset".into() };
        let failure = interrupted_download(error);
        assert_eq!(failure.message(), "the backup from n1 is incomplete: reset");
        assert_eq!(with_pause(failure.clone(), Duration::from_secs(1)), failure);
        let explained = with_pause(failure, Duration::from_secs(700));
        assert!(explained.message().contains("accepted no data for 700 s"), "{explained:?}");
    }
}
