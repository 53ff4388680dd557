use std::{
    fmt, fs, io,
    path::Path,
    sync::mpsc::{Receiver, SyncSender, sync_channel},
};

use tempfile::TempDir;
use test_support::wait_for;

use super::*;
use crate::{
    archive::samples::{self, id_of},
    node::SystemDiskMeter,
};

const TIMEOUT: Duration = Duration::from_secs(30);

fn options(parent: &TempDir) -> Options {
    Options {
        directory: parent.path().join("archive"),
        jobs_max: 1_000,
        bytes_max: 16 << 20,
        reserve_bytes: 0,
        space: Arc::new(SystemDiskMeter),
    }
}

fn started(options: Options) -> DiskArchive {
    let archive = DiskArchive::new(options);
    archive.start();
    archive
}

/// Waits until `holds` is true, or fails with the archive's status.
#[track_caller]
fn until(archive: &DiskArchive, holds: impl Fn(&ArchiveStatus) -> bool) {
    let what = fmt::from_fn(|out| write!(out, "another status than {:?}", archive.status()));
    wait_for(what, TIMEOUT, || holds(&archive.status()));
}

fn all() -> ArchiveQuery {
    ArchiveQuery { limit: 1000, bytes_max: 8 << 20, ..ArchiveQuery::default() }
}

fn ids(archive: &DiskArchive) -> Vec<String> {
    let jobs = archive.history(&all()).unwrap();
    jobs.iter().map(|job| job.id.to_string()).collect()
}

#[test]
fn what_was_offered_is_found_and_outlives_the_process() {
    let parent = tempfile::tempdir().unwrap();
    let archive = DiskArchive::new(options(&parent));
    let jobs = samples::departed(3);
    archive.offer(samples::offered(jobs.clone()));
    assert!(!archive.status().is_available && !parent.path().join("archive").exists());
    assert!(archive.find(&id_of("job-1")).unwrap_err().0.contains("the archive is opening"));
    archive.start();
    until(&archive, |status| status.written == 3);
    assert_eq!(archive.find(&id_of("job-1")).unwrap(), Some(jobs[1].view()));
    assert!(archive.close(TIMEOUT));
    assert!(archive.find(&id_of("job-1")).unwrap_err().0.contains("stopping"));
    let archive = started(options(&parent));
    until(&archive, |status| status.jobs == 3 && status.is_available);
    assert_eq!(ids(&archive), ["job-2", "job-1", "job-0"]);
}

#[test]
fn the_oldest_go_when_there_are_too_many_jobs_or_too_many_bytes() {
    let parent = tempfile::tempdir().unwrap();
    let archive = started(Options { jobs_max: 3, ..options(&parent) });
    archive.offer(samples::offered(samples::departed_with(5, 1_000)));
    until(&archive, |status| status.written == 5 && status.jobs == 3);
    assert_eq!(ids(&archive), ["job-4", "job-3", "job-2"]);
    assert!(archive.close(TIMEOUT));
    let archive = started(Options { bytes_max: 3 * 2_900, ..options(&parent) });
    until(&archive, |status| status.jobs == 2);
    assert_eq!(ids(&archive), ["job-4", "job-3"]);
    assert!(archive.status().bytes <= 2_900);
}

/// A disk that tells its free space only when the test lets it.
#[derive(Debug)]
struct BlockingSpace {
    requests: SyncSender<()>,
    responses: Mutex<Receiver<u64>>,
}

impl DiskMeter for BlockingSpace {
    fn free_bytes(&self, _: &Path) -> io::Result<u64> {
        self.requests.send(()).unwrap();
        Ok(self.responses.lock().unwrap().recv().unwrap())
    }
}

// Situation: the writer hangs at the disk. Claim: callers that offer jobs never wait for it. Jobs without space are
// dropped and counted, and all others are written when the disk responds.
#[test]
fn offers_return_at_once_while_the_writer_hangs_and_what_is_dropped_is_counted() {
    let parent = tempfile::tempdir().unwrap();
    let (requested, is_asked) = sync_channel(1_000);
    let (response, responses) = sync_channel(1_000);
    let space = Arc::new(BlockingSpace { requests: requested, responses: Mutex::new(responses) });
    let archive = started(Options { space, jobs_max: u64::MAX, ..options(&parent) });
    let job = samples::departed(1);
    archive.offer(samples::offered(job.clone()));
    is_asked.recv_timeout(TIMEOUT).unwrap();
    for _ in 0..WAITING_JOBS_MAX + 7 {
        archive.offer(samples::offered(job.clone()));
    }
    let status = archive.status();
    assert_eq!((status.dropped, status.written), (7, 0));
    for _ in 0..1_000 {
        response.send(u64::MAX).unwrap();
    }
    until(&archive, |status| status.written == WAITING_JOBS_MAX as u64 + 1);
    assert_eq!(archive.status().jobs, 1);
}

#[test]
fn nothing_is_written_while_the_disk_has_less_than_its_reserve() {
    let parent = tempfile::tempdir().unwrap();
    let archive = started(Options { reserve_bytes: u64::MAX, ..options(&parent) });
    archive.offer(samples::offered(samples::departed(2)));
    until(&archive, |status| status.dropped == 2);
    assert!(archive.status().is_available, "what it has can still be read");
}

#[test]
fn the_archive_takes_only_the_space_that_it_is_allowed_and_releases_it() {
    let parent = tempfile::tempdir().unwrap();
    let archive = started(options(&parent));
    archive.offer(samples::offered(samples::departed(2)));
    until(&archive, |status| status.jobs == 2);
    archive.allow(0);
    archive.offer(samples::offered(samples::departed(3)));
    until(&archive, |status| status.dropped == 3);
    assert!(archive.disk_bytes() > 0);
    archive.clear();
    until(&archive, |status| status.jobs == 0 && status.is_available);
    archive.allow(1 << 20);
    archive.offer(samples::offered(samples::departed(1)));
    until(&archive, |status| status.jobs == 1);
    assert!(archive.close(TIMEOUT));
    archive.clear();
    assert_eq!(archive.disk_bytes(), 0, "it needs no writer for that");
}

#[test]
#[ignore = "slow"]
fn an_archive_that_cannot_be_had_is_off_says_why_and_takes_nothing() {
    let parent = tempfile::tempdir().unwrap();
    let first = started(options(&parent));
    until(&first, |status| status.is_available);
    let second = started(options(&parent));
    second.offer(samples::offered(samples::departed(1)));
    until(&second, |status| status.detail.contains("is off"));
    second.offer(samples::offered(samples::departed(2)));
    until(&second, |status| status.dropped == 3);
    assert!(second.find(&id_of("job-0")).is_err());
    assert!(second.close(TIMEOUT));
    first.offer(samples::offered(samples::departed(1)));
    until(&first, |status| status.jobs == 1);
}

// Situation: the archive's directory is deleted under a running node. Claim: the node continues, with
// or without the archive, and has an archive after a restart.
#[test]
fn a_directory_deleted_while_it_is_open_is_no_crash_and_the_next_start_begins_anew() {
    let parent = tempfile::tempdir().unwrap();
    let archive = started(options(&parent));
    archive.offer(samples::offered(samples::departed(3)));
    until(&archive, |status| status.written == 3);
    fs::remove_dir_all(parent.path().join("archive")).unwrap();
    for round in 0..20 {
        let before = archive.status();
        archive.offer(samples::offered(samples::departed_with(10, 4_000)));
        until(&archive, |status| {
            status.written + status.dropped >= before.written + before.dropped + 10
        });
        drop((archive.history(&all()), archive.find(&id_of(&format!("job-{round}")))));
    }
    assert!(archive.close(TIMEOUT));
    let archive = started(options(&parent));
    until(&archive, |status| status.is_available);
    assert_eq!(archive.status().jobs, 0);
}

// Situation: the files are overwritten while a node has them open. Claim: the node continues, with or
// without the archive, and never returns a wrong job. If it gave the files up, the next start begins
// an empty archive.
#[test]
fn files_overwritten_while_they_are_open_end_the_archive_at_the_most() {
    let parent = tempfile::tempdir().unwrap();
    let archive = started(options(&parent));
    let jobs = samples::departed_with(300, 3_000);
    archive.offer(samples::offered(jobs.clone()));
    until(&archive, |status| status.written == 300);
    assert!(archive.close(TIMEOUT));
    let archive = started(options(&parent));
    until(&archive, |status| status.is_available);
    let file = parent.path().join("archive/db");
    let length = fs::metadata(&file).unwrap().len();
    let noise: Vec<u8> = (0..length).map(|at| at.wrapping_mul(151).to_le_bytes()[0]).collect();
    fs::write(&file, noise).unwrap();
    for job in &jobs {
        let view = job.view();
        match archive.find(&view.id) {
            Ok(found) => assert!(found.is_none_or(|found| found == view)),
            Err(unavailable) => assert!(!unavailable.0.is_empty()),
        }
    }
    let gave_up = !archive.status().is_available;
    assert!(gave_up, "noise in every page is noticed");
    assert!(archive.close(TIMEOUT));
    // A panic may leave sled's lock held in this process. The copy shows what the next process finds.
    let next = parent.path().join("next");
    fs::create_dir(&next).unwrap();
    for name in ["conf", "db", "failed"] {
        fs::copy(parent.path().join("archive").join(name), next.join(name)).unwrap();
    }
    let archive = started(Options { directory: next, ..options(&parent) });
    until(&archive, |status| status.is_available);
    assert_eq!(archive.status().jobs, 0);
    archive.offer(samples::offered(jobs));
    until(&archive, |status| status.written == 300);
}

#[test]
fn jobs_that_leave_together_are_written_in_blocks() {
    let parent = tempfile::tempdir().unwrap();
    let archive = started(options(&parent));
    archive.offer(samples::offered(samples::departed(20)));
    until(&archive, |status| status.jobs == 20);
    assert_eq!(ids(&archive).len(), 20);
    assert_eq!(archive.shared.store().unwrap().single_jobs(), 0);
}

/// Offers 600 jobs so that blocks, and jobs that are written by themselves, overlap. Returns their ids in the order of their ends.
fn fill_with_overlaps(archive: &DiskArchive) -> Vec<String> {
    let jobs = samples::departed(600);
    let (late, early): (Vec<_>, Vec<_>) =
        jobs.iter().cloned().partition(|job| job.view().number.0 % 3 == 0);
    archive.offer(samples::offered(early));
    until(archive, |status| status.written == 400);
    archive.offer(samples::offered(late));
    jobs.iter().map(|job| job.id().to_string()).collect()
}

fn search_all(archive: &DiskArchive, order: state::Order, limit: usize) -> Vec<String> {
    let filter = state::Filter { order, ..state::Filter::default() };
    let (mut ids, mut next) = (Vec::new(), Some(ArchivePosition::start(order)));
    while let Some(after) = next {
        let page = archive.search(&ArchiveSearch { filter: filter.clone(), after, limit }).unwrap();
        assert!(page.jobs.len() <= limit);
        ids.extend(page.jobs.iter().map(|(_, job)| job.id.to_string()));
        next = page.next;
    }
    ids
}

#[test]
fn a_search_finds_each_job_once_in_both_orders_with_any_page_size() {
    let parent = tempfile::tempdir().unwrap();
    let archive = started(options(&parent));
    let oldest_first = fill_with_overlaps(&archive);
    until(&archive, |status| status.written == 600);
    let newest_first: Vec<_> = oldest_first.iter().rev().cloned().collect();

    for limit in [1, 7, 1_000] {
        assert_eq!(search_all(&archive, state::Order::OldestFirst, limit), oldest_first);
        assert_eq!(search_all(&archive, state::Order::NewestFirst, limit), newest_first);
    }
}

#[test]
fn erased_jobs_are_hidden_at_once_and_leave_the_files_with_a_compaction() {
    let parent = tempfile::tempdir().unwrap();
    let archive = started(options(&parent));
    let mut kept = fill_with_overlaps(&archive);
    until(&archive, |status| status.written == 600);
    let is_in_files = |text: &str| {
        let files = fs::read_dir(parent.path().join("archive")).unwrap().flatten();
        let contents = files.filter_map(|file| fs::read(file.path()).ok());
        contents
            .into_iter()
            .any(|content| content.windows(text.len()).any(|part| part == text.as_bytes()))
    };
    wait_for("the job on the disk", TIMEOUT, || is_in_files("job-555"));

    archive.erase([554, 555].map(state::JobNumber).into_iter().collect());
    kept.drain(554..=555);
    assert_eq!(archive.find(&id_of("job-555")).unwrap(), None);
    assert!(!ids(&archive).contains(&"job-554".to_owned()));
    assert_eq!(search_all(&archive, state::Order::OldestFirst, 100), kept);

    archive.compact().unwrap();
    assert!(!is_in_files("job-555") && is_in_files("job-556"));
    assert_eq!(archive.status().jobs, 598);
    assert_eq!(search_all(&archive, state::Order::OldestFirst, 100), kept);
}
