//! The children that a file describes: checked, counted and hashed before the first page is sent.

use std::{
    env,
    fs::{self, File},
    io::{self, BufWriter, Write as _},
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::Path,
    thread,
};

use data_encoding::HEXLOWER;
use indicatif::ProgressBar;
use serde_json::value::RawValue;
use sha2::{Digest as _, Sha256};
use tokio::sync::oneshot;
use ulid::Ulid;

use super::job_file::{self, HintPrinter, ImportError, JobDefaults, ParsedJob, REQUEST_BYTES};
use crate::{
    cli::base::{Exit, Failure},
    client::ClientError,
    queue::{
        CHILDREN_MAX, JobId, NAME_DEFAULT, PARENT_TAG, QueueName, TAGS_MAX, UNIQUE_TAG, WorkType,
    },
    wire::{AddChildrenRequest, AddRequest, BATCH_ITEMS_MAX},
};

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
        file: &Path,
        defaults: JobDefaults,
        is_batch: bool,
    ) -> Result<Self, Failure> {
        let (source, length) = job_file::open(file)?;
        let (progress, file) = (job_file::progress_bar(length), file.to_owned());
        let (sender, receiver) = oneshot::channel();
        thread::spawn(move || {
            let items =
                Self::spool(progress.wrap_read(source), &file, &defaults, is_batch, &progress);
            progress.finish_and_clear();
            drop(sender.send(items));
        });
        receiver.await.map_err(|error| Failure::new(Exit::FAILED, "internal", error.to_string()))?
    }

    fn spool(
        source: impl io::Read + Send + 'static,
        file: &Path,
        defaults: &JobDefaults,
        is_batch: bool,
        progress: &ProgressBar,
    ) -> Result<Self, Failure> {
        let mut jobs = job_file::jobs_of(source, file, progress)?;
        let mut spool = BufWriter::new(temporary_file().map_err(cannot_spool)?);
        let (mut bounds, mut lines, mut total) = (vec![0], Vec::new(), 0);
        let (mut hash, mut hints) = (Sha256::new(), HintPrinter::default());
        let (mut queue, mut text) = (defaults.job.queue.clone(), Vec::new());
        while let Some(ParsedJob { mut job, line, .. }) = jobs.next()? {
            if is_batch {
                defaults.check_queue(&job).map_err(|reason| ImportError::Bad { line, reason })?;
            }
            defaults.apply(&mut job);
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
            spool.write_all(&text).map_err(cannot_spool)?;
            bounds.push(bounds[lines.len()] + text.len());
            lines.push(line);
            if total == 0 {
                queue = job.queue;
            }
            total += 1;
            if total % 256 == 1 {
                progress.set_message(format!("checking {total}"));
            }
        }
        if total == 0 {
            job_file::note_no_jobs(file, jobs.header(), progress);
        }
        job_file::note_total(&jobs, progress);
        let spool = spool.into_inner().map_err(|error| cannot_spool(error.into_error()))?;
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
        let count = bounds.partition_point(|it| it - start < REQUEST_BYTES);
        let bounds = &bounds[..=count.min(BATCH_ITEMS_MAX).min(bounds.len() - 1)];
        let mut text = vec![0; bounds[bounds.len() - 1] - start];
        self.spool.read_exact_at(&mut text, start as u64).map_err(cannot_spool)?;
        let item = |ends: &[usize]| serde_json::from_slice(&text[ends[0] - start..ends[1] - start]);
        bounds.windows(2).map(|ends| item(ends).map_err(|it| cannot_spool(it.into()))).collect()
    }

    /// Adds the lines of a page to its error.
    pub(crate) fn failure_of(&self, page: &ChildPage, error: ClientError) -> Failure {
        let lines = self.lines.get(page.offset as usize..).unwrap_or_default();
        job_file::of_line(error, &lines[..page.items.len()])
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
        Some(format!("a child job can't have `{field}`; remove it, or move it into `payload`"))
    } else if job.tags.keys().filter(|key| *key != PARENT_TAG).count() >= TAGS_MAX {
        Some(format!("a child job can have at most {} `tags`", TAGS_MAX - 1))
    } else {
        (index >= CHILDREN_MAX)
            .then(|| format!("a set can have at most {CHILDREN_MAX} jobs; split the file"))
    }
}

fn temporary_file() -> io::Result<File> {
    let path = env::temp_dir().join(format!("quorate-items-{}", Ulid::generate()));
    let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
    fs::remove_file(path).map(|()| file)
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn cannot_spool(error: io::Error) -> Failure {
    let folder = env::temp_dir();
    let message = format!(
        "can't keep a copy of the jobs in {}: {error}; set TMPDIR to a folder with more space",
        folder.display()
    );
    Failure::new(Exit::FAILED, "files", message)
}
