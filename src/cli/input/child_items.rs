//! The children that a file describes: checked, counted and hashed before the first page is sent.

use std::{
    fs::File,
    io::{BufWriter, Write as _},
    os::unix::fs::FileExt as _,
    path::Path,
    thread,
};

use data_encoding::HEXLOWER;
use indicatif::ProgressBar;
use quorate_client::ClientError;
use serde_json::value::RawValue;
use sha2::{Digest as _, Sha256};
use state::{
    CHILDREN_MAX, JobId, NAME_DEFAULT, PARENT_TAG, QueueName, TAGS_MAX, UNIQUE_TAG, WorkType,
};
use tokio::sync::oneshot;
use wire::{AddChildrenRequest, AddRequest, BATCH_ITEMS_MAX};

use super::{
    job_defaults::JobDefaults,
    job_file::{self, FileOptions, IF_DATA, ImportError, ParsedJob, REQUEST_BYTES},
    line_hints::{HintPrinter, hint_for_line},
};
use crate::cli::base::{Exit, Failure};

/// A request whose items are already encoded.
pub(crate) type ChildPage = AddChildrenRequest<Box<RawValue>>;

/// The items of one set, in a temporary file without a name.
pub(crate) struct ChildItems {
    spool: File,
    /// Where each item begins in the spool, and where the last one ends.
    bounds: Vec<usize>,
    /// The line of each item in the user's file.
    lines: Vec<u64>,
    pub(crate) total: u32,
    pub(crate) digest: String,
    /// The queue of the first item.
    pub(crate) queue: Option<QueueName>,
}

impl ChildItems {
    /// Reads a whole file or pipe. A thread does that, so that a signal can end the command meanwhile.
    ///
    /// Only a batch's digest covers the queues, because a deploy may change those of a waiting workflow's children.
    pub(crate) async fn read(
        path: &Path,
        options: FileOptions,
        defaults: JobDefaults,
        is_batch: bool,
    ) -> Result<Self, Failure> {
        let file = job_file::open(path)?;
        let progress = job_file::progress_bar();
        let path = path.to_owned();
        let (sender, receiver) = oneshot::channel();
        thread::spawn(move || {
            let items = Self::spool(file, &path, options, &defaults, is_batch, &progress);
            progress.finish_and_clear();
            drop(sender.send(items));
        });
        receiver.await.map_err(|error| Failure::new(Exit::FAILED, "internal", error.to_string()))?
    }

    fn spool(
        file: File,
        path: &Path,
        options: FileOptions,
        defaults: &JobDefaults,
        is_batch: bool,
        progress: &ProgressBar,
    ) -> Result<Self, Failure> {
        let mut jobs = job_file::prepare(file, path, options, progress)?.jobs()?;
        let mut spool = BufWriter::new(job_file::temporary_file().map_err(ImportError::Spool)?);
        let (mut bounds, mut lines, mut total) = (vec![0], Vec::new(), 0);
        let (mut hash, mut hints) = (Sha256::new(), HintPrinter::default());
        let (mut queue, mut text) = (defaults.job.queue.clone(), Vec::new());
        while let Some(ParsedJob { mut job, line, .. }) = jobs.next()? {
            let completed = if is_batch {
                defaults.complete(&mut job)
            } else {
                defaults.complete_in_any_queue(&mut job)
            };
            completed.map_err(|reason| ImportError::Bad { line, reason })?;
            if let Some(reason) = problem(&job, total) {
                return Err(ImportError::Bad { line, reason }.into());
            }
            hints.check(&job, line, progress);
            let work_type = job.work_type.as_ref().map_or(NAME_DEFAULT, WorkType::as_str);
            for part in [work_type, "\n", job.payload.as_deref().map_or("{}", RawValue::get), "\n"]
            {
                hash.update(part);
            }
            if is_batch {
                hash.update(job.queue.as_ref().map_or(NAME_DEFAULT, QueueName::as_str));
            }
            text.clear();
            serde_json::to_writer(&mut text, &job).expect("it is a map with text keys");
            spool.write_all(&text).map_err(ImportError::Spool)?;
            bounds.push(bounds[lines.len()] + text.len());
            lines.push(line);
            if total == 0 {
                queue = job.queue;
            }
            total += 1;
            if total % 256 == 1 {
                progress.set_message(format!("checking {total} jobs"));
            }
        }
        if total == 0 {
            job_file::record_no_jobs(path, progress);
        }
        let spool = spool.into_inner().map_err(|error| ImportError::Spool(error.into_error()))?;
        let digest = HEXLOWER.encode(&hash.finalize()[..16]);
        Ok(Self { spool, bounds, lines, total, digest, queue })
    }

    /// The page without items, which creates the set or asks how many items it has.
    pub(crate) fn empty_page(&self, work_id: JobId) -> ChildPage {
        ChildPage {
            work_id,
            token: None,
            name: None,
            total: self.total,
            digest: Some(self.digest.clone()),
            offset: 0,
            items: Vec::new(),
            queue: None,
        }
    }

    /// The items of the page that begins at this index; none after the last item.
    pub(crate) fn page_at(&self, offset: u32) -> Result<Vec<Box<RawValue>>, Failure> {
        let bounds = &self.bounds[offset.min(self.total) as usize..];
        let start = bounds[0];
        let count = bounds.partition_point(|bounds| bounds - start < REQUEST_BYTES);
        let bounds = &bounds[..=count.min(BATCH_ITEMS_MAX).min(bounds.len() - 1)];
        let mut text = vec![0; bounds[bounds.len() - 1] - start];
        self.spool.read_exact_at(&mut text, start as u64).map_err(ImportError::Spool)?;
        let item = |ends: &[usize]| serde_json::from_slice(&text[ends[0] - start..ends[1] - start]);
        bounds
            .windows(2)
            .map(|ends| item(ends).map_err(|error| ImportError::Spool(error.into()).into()))
            .collect()
    }

    /// Adds the lines of a page to its error.
    pub(crate) fn failure_of(&self, page: &ChildPage, error: ClientError) -> Failure {
        let lines = self.lines.get(page.offset as usize..).unwrap_or_default();
        hint_for_line(error, &lines[..page.items.len()])
    }
}

/// The reason why a job can't be the child with this index.
fn problem(job: &AddRequest, index: u32) -> Option<String> {
    let fields = [
        ("work_id", job.work_id.is_some()),
        ("unique", job.unique.is_some() || job.tags.contains_key(UNIQUE_TAG)),
        ("group", job.group.is_some()),
        ("depends_on", !job.depends_on.is_empty()),
        ("depends_min", job.depends_min.is_some()),
    ];
    if let Some((field, _)) = fields.iter().find(|(_, is_set)| *is_set) {
        Some(format!(
            "a child job can't have `{field}`; remove it, or move it into `payload`. {IF_DATA}"
        ))
    } else if job.tags.keys().filter(|key| *key != PARENT_TAG).count() >= TAGS_MAX {
        Some(format!("a child job can have at most {} `tags`", TAGS_MAX - 1))
    } else {
        (index >= CHILDREN_MAX)
            .then(|| format!("a set can have at most {CHILDREN_MAX} jobs; split the file"))
    }
}
