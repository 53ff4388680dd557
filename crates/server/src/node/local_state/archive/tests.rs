use std::sync::{Condvar, Mutex};

use super::*;
use crate::node::samples;

/// An archive whose disk hangs until the test calls `open`.
#[derive(Debug, Default)]
struct HungArchive {
    is_open: Mutex<bool>,
    opened: Condvar,
}

impl HungArchive {
    fn open(&self) {
        *self.is_open.lock().unwrap() = true;
        self.opened.notify_all();
    }
}

impl Archive for HungArchive {
    fn offer(&self, _: Vec<RemovedJob>) {}

    fn find(&self, _: &JobId) -> Result<Option<JobView>, ArchiveUnavailable> {
        let is_open = self.is_open.lock().unwrap();
        let waited = self.opened.wait_timeout_while(is_open, samples::SOON, |is_open| !*is_open);
        drop(waited.unwrap());
        Ok(None)
    }

    fn history(&self, _: &ArchiveQuery) -> Result<Vec<JobView>, ArchiveUnavailable> {
        panic!("a damaged file")
    }

    fn status(&self) -> ArchiveStatus {
        ArchiveStatus { is_available: true, ..ArchiveStatus::default() }
    }
}

// Situation: the archive's disk hangs. Claim: no caller waits longer than `READ_TIMEOUT`, at most
// `READS_MAX` threads are blocked, and all permits are free again when the disk responds.
#[tokio::test]
async fn a_hanging_disk_takes_no_more_than_four_threads() {
    let hung = Arc::new(HungArchive::default());
    let archive: Arc<dyn Archive> = hung.clone();
    let reads = Arc::new(ArchiveReads::from_archive(archive));
    let find = |archive: &dyn Archive| archive.find(&samples::id("a"));
    let mut callers = tokio::task::JoinSet::new();
    for _ in 0..3 * READS_MAX {
        let reads = Arc::clone(&reads);
        callers.spawn(async move { reads.read(find).await });
    }
    tokio::time::pause();
    while reads.permits.available_permits() > 0 {
        tokio::task::yield_now().await;
    }
    tokio::task::yield_now().await;
    tokio::time::advance(2 * READ_TIMEOUT).await;
    for response in callers.join_all().await {
        assert_eq!(response.unwrap_err().0, "the archive did not answer in time");
    }
    assert_eq!(reads.permits.available_permits(), 0);
    tokio::time::resume();
    hung.open();
    let all = u32::try_from(READS_MAX).unwrap();
    drop(reads.permits.acquire_many(all).await.unwrap());
    assert_eq!(reads.read(find).await, Ok(None));
}

#[tokio::test]
async fn an_archive_that_panics_is_unavailable_to_its_reader_alone() {
    let reads = ArchiveReads::from_archive(Arc::new(HungArchive::default()));
    let jobs = reads.read(|archive| archive.history(&ArchiveQuery::default())).await;
    assert!(jobs.unwrap_err().0.contains("panicked"));
    assert_eq!(reads.permits.available_permits(), READS_MAX);
}

#[tokio::test]
async fn a_node_without_an_archive_asks_nobody() {
    let reads = ArchiveReads::from_archive(Arc::new(NoArchive));
    let requested = reads.read(|_| -> Result<(), _> { panic!("it was asked") }).await;
    assert_eq!(requested, Err(ArchiveUnavailable("this node keeps no archive".to_owned())));
}

#[test]
fn merged_pages_end_where_the_first_archive_has_stopped() {
    let page = |positions: &[u64], next: Option<u128>| {
        let jobs = positions.iter().map(|number| {
            let id = JobId::parse(&format!("j{number}")).unwrap();
            let job = ArchivedJob { number: JobNumber(*number), id, parent: None };
            (ArchivePosition((*number).into()), job)
        });
        ArchivePage { jobs: jobs.collect(), next: next.map(ArchivePosition) }
    };
    let pages = || vec![page(&[1, 4, 9], None), page(&[1, 2], Some(5)), page(&[], None)];

    assert_eq!(ArchivePage::merged(pages(), 10), page(&[1, 2, 4], Some(5)));
    assert_eq!(ArchivePage::merged(pages(), 2), page(&[1, 2], Some(2)));
    assert_eq!(ArchivePage::merged(vec![page(&[3], None)], 1), page(&[3], None));
}
