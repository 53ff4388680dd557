//! The folders of all jobs' output, and their index. A folder's name is a hash of the job's id, because `..` is a valid id.

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder},
    io,
    ops::Range,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use data_encoding::HEXLOWER;
use sha2::{Digest as _, Sha256};
use state::{JobId, JobNumber, Token};

use super::{
    eviction::{Account, BLOCK_BYTES, EvictionOrder, Usage},
    messages::{LogFragment, LogHeader, LogRequest, LogResponse, LogWrite},
    stream::Stream,
};

/// The length of the hash in a folder's name, bytes.
const HASH_BYTES: usize = 16;
/// The most files of one job. Beyond that, its oldest attempts are deleted.
const JOB_FILES_MAX: u64 = 2048;
/// The most jobs that are evicted between two requests.
const EVICTIONS_MAX: usize = 64;
/// How far writes may get ahead of eviction, unless that is more than a quarter of the limit.
const EXCESS_MAX: Usage = Usage { bytes: 16 << 20, files: 2000 };
/// The shortest time between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_mins(1);

/// All output in one directory.
#[derive(Debug)]
pub(super) struct LogFiles {
    directory: PathBuf,
    jobs: BTreeMap<JobId, JobFiles>,
    order: EvictionOrder,
    /// The time of the last write, µs since the Unix epoch. It never goes back.
    written_at: u64,
    warned_at: Option<Instant>,
}

/// The output of one job.
#[derive(Debug, Default)]
struct JobFiles {
    /// In the order of their tokens.
    streams: Vec<Stream>,
    written_at: u64,
}

impl JobFiles {
    fn header(&self) -> Option<&LogHeader> {
        self.streams.first().map(|stream| &stream.header)
    }

    fn usage(&self) -> Usage {
        let folder = Usage { bytes: BLOCK_BYTES, files: 0 };
        self.streams.iter().fold(folder, |sum, stream| sum + stream.usage())
    }

    fn account(&self) -> Option<Account> {
        // A job that has moved counts in the queue where it printed most.
        let largest = self.streams.iter().max_by_key(|stream| stream.usage().bytes)?;
        let LogHeader { job, queue, .. } = &largest.header;
        let key = (self.written_at, job.clone());
        Some(Account { queue: queue.clone(), key, usage: self.usage() })
    }

    fn position(&self, token: Token) -> Result<usize, usize> {
        self.streams.binary_search_by_key(&token, |stream| stream.header.token)
    }

    /// The stream with this header's token, which is added if it is new.
    fn stream(&mut self, header: &LogHeader) -> &mut Stream {
        let index = self.position(header.token).unwrap_or_else(|index| {
            // Most jobs have one attempt.
            self.streams.reserve_exact(1);
            self.streams.insert(index, Stream::new(header.clone()));
            index
        });
        &mut self.streams[index]
    }

    /// Reads a folder. Deletes damaged files.
    fn load(folder: &Path) -> io::Result<Self> {
        let mut job = Self::default();
        for entry in fs::read_dir(folder)? {
            let (path, metadata) = entry.and_then(|entry| Ok((entry.path(), entry.metadata()?)))?;
            let part = if metadata.is_file() { Stream::from_file(&path)? } else { None };
            let belongs = |part: &Stream| {
                folder.ends_with(folder_name(&part.header.job))
                    && job.header().is_none_or(|log_header| {
                        log_header.generation() == part.header.generation()
                    })
            };
            match part.filter(belongs) {
                Some(part) => job.stream(&part.header).absorb(&part),
                None => fs::remove_file(path)?,
            }
            job.written_at = job.written_at.max(metadata.modified().map_or(0, microseconds));
        }
        Ok(job)
    }

    fn write(&mut self, folder: &Path, write: &LogWrite) -> io::Result<()> {
        if self.streams.is_empty() {
            DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        }
        let stream = self.stream(&write.header);
        stream.write(folder, write.offset, &write.text)?;
        if write.is_last {
            stream.end = Some(write.offset.saturating_add(write.text.len() as u64));
        }
        while self.usage().files > JOB_FILES_MAX {
            self.streams.remove(0).delete(folder)?;
        }
        Ok(())
    }
}

impl LogFiles {
    /// Reads the headers of all files. What can't be read is left out.
    pub(super) fn open(directory: PathBuf) -> Self {
        let entries = fs::read_dir(&directory).into_iter().flatten().flatten();
        let (jobs, order) = Default::default();
        let mut files = Self { directory, jobs, order, written_at: 0, warned_at: None };
        for entry in entries {
            // An operator may keep other files here, such as the server's own log.
            let hash = HEXLOWER.decode(entry.file_name().as_encoded_bytes());
            if hash.is_ok_and(|hash| hash.len() == HASH_BYTES) {
                files.load(&entry.path());
            }
        }
        files
    }

    pub(super) fn usage(&self) -> Usage {
        self.order.total
    }

    /// Handles a request. `None` if the disk failed.
    pub(super) fn respond(&mut self, request: LogRequest, limit: Usage) -> Option<LogResponse> {
        Some(match request {
            LogRequest::Write(writes) => LogResponse::Written(
                writes.iter().map(|log_write| self.write(log_write, limit)).collect(),
            ),
            LogRequest::List(id) => {
                let streams = self.jobs.get(&id).into_iter().flat_map(|job| &job.streams);
                LogResponse::Listed(streams.map(Stream::stored).collect())
            }
            LogRequest::Read(id, parts) => {
                let read = self.read(&id, &parts);
                LogResponse::Read(read.inspect_err(|error| self.reload(&id, error)).ok()?)
            }
            LogRequest::Delete(id) => {
                self.delete(&id).inspect_err(|error| self.reload(&id, error)).ok()?;
                LogResponse::Deleted
            }
        })
    }

    /// Deletes the output of some jobs if the total exceeds the limit. Returns whether more must go.
    pub(super) fn evict(&mut self, limit: Usage, is_needed: &impl Fn(&LogHeader) -> bool) -> bool {
        for _ in 0..EVICTIONS_MAX {
            let header = |id: &JobId| self.jobs.get(id).and_then(JobFiles::header);
            let Some(id) = self.order.next(limit, |id| header(id).is_some_and(is_needed)) else {
                return false;
            };
            // Files that can't be deleted stay out of the index, because the disk budget counts on freeing what is in it.
            if let Err(error) = self.delete(&id) {
                self.warn(&error);
            }
        }
        true
    }

    /// One header of each job that has output.
    pub(super) fn headers(&self) -> impl Iterator<Item = &LogHeader> {
        self.jobs.values().filter_map(JobFiles::header)
    }

    /// Deletes the output of the job with this id and number, if it is stored. Returns `false` if the disk failed.
    pub(super) fn erase(&mut self, id: &JobId, number: JobNumber) -> bool {
        let stored = self.jobs.get(id).and_then(JobFiles::header).map(|header| header.number);
        stored != Some(number)
            || self.delete(id).inspect_err(|error| self.reload(id, error)).is_ok()
    }

    /// See [`EvictionOrder::recheck_needs`].
    pub(super) fn recheck_needs(&mut self) {
        self.order.recheck_needs();
    }

    /// Returns whether the piece is stored.
    fn write(&mut self, write: &LogWrite, limit: Usage) -> bool {
        let (id, generation) = (&write.header.job, write.header.generation());
        let needed = Usage { bytes: write.text.len() as u64 + 2 * BLOCK_BYTES, files: 1 };
        let excess = Usage {
            bytes: EXCESS_MAX.bytes.min(limit.bytes / 4),
            files: EXCESS_MAX.files.min(limit.files / 4),
        };
        let known = self.jobs.get(id).and_then(JobFiles::header).map(LogHeader::generation);
        if needed.exceeds(limit) || self.usage().exceeds(limit + excess) || known > Some(generation)
        {
            return false;
        }
        if known.is_some_and(|known| known < generation)
            && let Err(error) = self.delete(id)
        {
            self.reload(id, &error);
            return false;
        }
        if write.text.is_empty()
            && self
                .jobs
                .get(id)
                .is_none_or(|job_files| job_files.position(write.header.token).is_err())
        {
            return true;
        }
        let mut job = self.take(id).unwrap_or_default();
        self.written_at = microseconds(SystemTime::now()).max(self.written_at + 1);
        job.written_at = self.written_at;
        match job.write(&self.folder(id), write) {
            Ok(()) => {
                self.put(job);
                true
            }
            Err(error) => {
                self.reload(id, &error);
                false
            }
        }
    }

    fn read(&self, id: &JobId, parts: &[(Token, Range<u64>)]) -> io::Result<Vec<LogFragment>> {
        let (mut fragments, folder) = (Vec::new(), self.folder(id));
        let Some(job) = self.jobs.get(id) else { return Ok(fragments) };
        for (token, range) in parts {
            if let Ok(index) = job.position(*token) {
                fragments.extend(job.streams[index].read(&folder, range)?);
            }
        }
        Ok(fragments)
    }

    fn delete(&mut self, id: &JobId) -> io::Result<()> {
        self.take(id);
        match fs::remove_dir_all(self.folder(id)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Brings a job's index in line with its folder after an error. An operator may have deleted the files.
    fn reload(&mut self, id: &JobId, error: &io::Error) {
        self.warn(error);
        self.take(id);
        self.load(&self.folder(id));
    }

    fn load(&mut self, folder: &Path) {
        match JobFiles::load(folder) {
            Ok(job) if job.streams.is_empty() => drop(fs::remove_dir(folder)),
            Ok(job) => self.put(job),
            Err(error) => self.warn(&error),
        }
    }

    fn take(&mut self, id: &JobId) -> Option<JobFiles> {
        let job = self.jobs.remove(id)?;
        self.order.remove(&job.account()?);
        Some(job)
    }

    fn put(&mut self, job: JobFiles) {
        if let Some(account) = job.account() {
            self.jobs.insert(account.key.1.clone(), job);
            self.order.insert(account);
        }
    }

    fn folder(&self, id: &JobId) -> PathBuf {
        self.directory.join(folder_name(id))
    }

    fn warn(&mut self, error: &io::Error) {
        if self.warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            let directory = self.directory.display();
            tracing::warn!(%error, %directory, "can't access the output of a job");
            self.warned_at = Some(Instant::now());
        }
    }
}

fn folder_name(id: &JobId) -> String {
    HEXLOWER.encode(&Sha256::digest(id.as_str())[..HASH_BYTES])
}

fn microseconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH)
        .map_or(0, |duration| duration.as_micros().try_into().unwrap_or(0))
}
