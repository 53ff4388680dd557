//! Builds a backup from the data directory of a stopped server, for `queue backup --data-dir`. Never writes in that directory.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Write as _},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    thread,
};

use bytes::Bytes;
use raft::{Salvage, SalvageReport, StateMachine as _};
use state::{JobId, Rev, State, StoredPayload, WallMs};

use super::{
    Backup, DamagedPayloads, Machine, Statistics,
    job_counters::JobCounters,
    payloads::{FOLDER_NAME, FileManifestEntry},
    snapshot,
};

/// How many jobs are looked at in one step of the search for damage.
const STEP_JOBS: usize = 1_000;

/// The queue as a stopped server has left it.
#[derive(Debug)]
pub struct OfflineQueue {
    /// What was read, and the damage that was found. Without a `last_index`, nothing could be rescued.
    pub report: SalvageReport,
    state: State,
    statistics: Statistics,
    payloads: OfflinePayloads,
    /// Keeps a server from starting in the directory.
    salvage: Salvage,
}

/// The long payloads: those of the snapshot in the server's files, and those of the log in a scratch file.
#[derive(Debug)]
struct OfflinePayloads {
    dir: PathBuf,
    files: Vec<FileManifestEntry>,
    scratch: File,
    scratch_bytes: u64,
    /// The offsets in the scratch file.
    offsets: BTreeMap<Rev, u64>,
}

impl OfflineQueue {
    /// Reads the snapshot in `data_dir` and applies the log's valid entries, committed or not. `scratch` is an empty file for the
    /// payloads in the log. Blocks.
    ///
    /// # Errors
    /// Those of [`Salvage::open`]; `Io` also if this build can't interpret the data, or `scratch` can't be written.
    pub fn read(data_dir: &Path, scratch: File) -> Result<Self, raft::OpenError> {
        let salvage = Salvage::open(data_dir)?;
        let (dir, (files, scratch_bytes, offsets)) =
            (data_dir.join(FOLDER_NAME), Default::default());
        let payloads = OfflinePayloads { dir, files, scratch, scratch_bytes, offsets };
        Self::replay(salvage, payloads).map_err(|source| raft::OpenError::Io {
            action: format!("cannot back up {}", data_dir.display()),
            source,
        })
    }

    fn replay(mut salvage: Salvage, mut payloads: OfflinePayloads) -> io::Result<Self> {
        let (mut state, mut statistics) = read_snapshot(&salvage, &mut payloads)?;
        let counters = JobCounters::new(WallMs(u64::MAX));
        while let Some((index, bytes)) = salvage.next_entry()? {
            let entry = Machine::decode(index, &bytes).map_err(io::Error::other)?;
            let wall = entry.stamp.wall;
            let (applied, transitions) = state.apply_watched(entry);
            let waited_ms = counters.record(wall, &transitions, &applied.outcomes);
            statistics.count((wall, state.version()), &transitions, &waited_ms);
            for (rev, payload) in applied.to_store.0 {
                payloads.add(rev, &payload)?;
            }
        }
        Ok(Self { report: salvage.report(), state, statistics, payloads, salvage })
    }

    /// Reads all long payloads. Returns the jobs whose payload is damaged. Blocks.
    ///
    /// # Errors
    /// If a file of payloads may not be read, or the scratch file can't be read.
    pub fn damaged_jobs(&self) -> io::Result<Vec<JobId>> {
        let (mut damaged, mut after) = (Vec::new(), None);
        while let Some((jobs, last)) = self.state.stored_after(after, STEP_JOBS) {
            for (job, payload) in jobs {
                if self.payloads.read(&payload)?.is_none() {
                    damaged.push(job);
                }
            }
            after = Some(last);
        }
        Ok(damaged)
    }

    /// Starts to write the backup on a thread that doesn't keep the process from ending.
    pub fn into_backup(self, damaged: DamagedPayloads) -> Backup {
        let Self { state, statistics, payloads, salvage, .. } = self;
        let (backup, writer) = Backup::channel(state.rev());
        thread::spawn(move || {
            writer.write_queue(&state.freeze(), &statistics, damaged, |stored_payload| {
                payloads.read(stored_payload)
            });
            drop(salvage);
        });
        backup
    }
}

/// Returns the snapshot's state, or an empty state if there is no snapshot.
fn read_snapshot(salvage: &Salvage, into: &mut OfflinePayloads) -> io::Result<(State, Statistics)> {
    let Some(mut source) = salvage.snapshot()? else { return Ok(Default::default()) };
    let unreadable = |error| io::Error::other(format!("queue snapshot: {error}"));
    let (state, statistics) = snapshot::read(&mut source, None).map_err(unreadable)?;
    if state.stored_bytes() > 0 {
        let again = || salvage.snapshot()?.ok_or(io::Error::from(io::ErrorKind::NotFound));
        into.files = snapshot::files(&mut again()?).map_err(io::Error::other)?;
        if into.files.is_empty() {
            for payload in snapshot::payloads(&mut again()?).map_err(io::Error::other)? {
                let (rev, bytes) = payload.map_err(io::Error::other)?;
                into.add(rev, &bytes)?;
            }
        }
    }
    Ok((state, statistics))
}

impl OfflinePayloads {
    fn add(&mut self, rev: Rev, payload: &[u8]) -> io::Result<()> {
        self.scratch.write_all(payload).map_err(|error| {
            io::Error::other(format!("cannot write the scratch file for payloads: {error}"))
        })?;
        self.offsets.insert(rev, self.scratch_bytes);
        self.scratch_bytes += payload.len() as u64;
        Ok(())
    }

    /// Returns the bytes of a payload; `None` if it is damaged.
    fn read(&self, payload: &StoredPayload) -> io::Result<Option<Bytes>> {
        let mut bytes = vec![0; payload.len as usize];
        if payload.is_lost() {
            return Ok(Some(Bytes::new()));
        } else if let Some(offset) = self.offsets.get(&payload.rev) {
            self.scratch.read_exact_at(&mut bytes, *offset)?;
        } else if let Some((path, offset)) =
            self.files.iter().rev().find_map(|file| file.locate(&self.dir, payload))
        {
            match File::open(&path).and_then(|file| file.read_exact_at(&mut bytes, offset)) {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                    return Err(io::Error::other(format!("{}: {error}", path.display())));
                }
                Err(_) => return Ok(None),
            }
        }
        Ok(payload.is_of(&bytes).then(|| bytes.into()))
    }
}
