use state::Job;

use super::*;
use crate::archive::samples::{self, QueueFixture, id_of};

struct TestStore {
    store: Store,
    totals: StoredJobTotals,
    directory: tempfile::TempDir,
}

impl TestStore {
    fn new() -> Self {
        Self::at(tempfile::tempdir().unwrap())
    }

    fn at(directory: tempfile::TempDir) -> Self {
        let (store, totals) = Store::open(directory.path(), Arc::default()).unwrap();
        Self { store, totals, directory }
    }

    fn put(&mut self, job: &Job) {
        let until = job.retained_until().unwrap();
        self.store.put(vec![EncodedJob::new(until, job.view())], 1, &mut self.totals).unwrap();
    }

    fn put_all(&mut self, jobs: &[Arc<Job>]) {
        for job in jobs {
            self.put(job);
        }
    }

    fn put_blocks(&mut self, jobs: &[Arc<Job>], block_jobs: usize) {
        let jobs =
            jobs.iter().map(|job| EncodedJob::new(job.retained_until().unwrap(), job.view()));
        self.store.put(jobs.collect(), block_jobs, &mut self.totals).unwrap();
    }

    fn reopened(self) -> Self {
        let Self { store, directory, .. } = self;
        drop(store);
        Self::at(directory)
    }

    fn ids(&self, query: &ArchiveQuery) -> Vec<String> {
        let jobs = self.store.history(query, &ErasedJobs::default()).unwrap();
        jobs.iter().map(|job| job.id.to_string()).collect()
    }

    fn entries(&self) -> [usize; 3] {
        [&self.store.order, &self.store.records, &self.store.ids].map(Tree::len)
    }
}

fn all() -> ArchiveQuery {
    ArchiveQuery { limit: 1000, bytes_max: 8 << 20, ..ArchiveQuery::default() }
}

#[test]
fn jobs_come_back_whole_the_last_to_depart_first_also_from_a_store_opened_again() {
    let jobs = samples::departed(5);
    let mut shelf = TestStore::new();
    shelf.put_all(&jobs);
    let totals = shelf.totals;
    shelf.store.flush().unwrap();
    let shelf = shelf.reopened();
    assert_eq!((shelf.totals, shelf.totals.jobs), (totals, 5));
    let expected: Vec<JobView> = jobs.iter().rev().map(|job| job.view()).collect();
    assert_eq!(shelf.store.history(&all(), &ErasedJobs::default()).unwrap(), expected);
    assert_eq!(shelf.store.find(&id_of("job-3")).unwrap(), Some(jobs[3].view()));
    assert_eq!(shelf.store.find(&id_of("job-5")).unwrap(), None);
}

#[test]
fn a_history_shows_what_was_asked_for_and_no_more() {
    let mut fixture = QueueFixture::new();
    let mut shelf = TestStore::new();
    let hows = [JobState::Completed, JobState::Failed, JobState::Completed, JobState::Cancelled];
    for (number, state) in hows.into_iter().enumerate() {
        let job = fixture.depart(&number.to_string(), state, 1000);
        shelf.put(&job);
    }
    let states = vec![JobState::Completed, JobState::Cancelled];
    assert_eq!(shelf.ids(&ArchiveQuery { states, ..all() }), ["3", "2", "0"]);
    assert_eq!(shelf.ids(&ArchiveQuery { limit: 2, ..all() }), ["3", "2"]);
    let except = [(3, "3"), (1, "1"), (0, "another")];
    let except = except.map(|(number, id)| (JobNumber(number), id_of(id))).into();
    assert_eq!(shelf.ids(&ArchiveQuery { except, ..all() }), ["2", "0"]);
    assert_eq!(shelf.ids(&ArchiveQuery { bytes_max: 3000, ..all() }), ["3", "2"]);
    assert_eq!(
        shelf.ids(&ArchiveQuery { bytes_max: 0, ..all() }),
        ["3"],
        "one alone may be larger"
    );
}

// After a restart the log is applied again from the last snapshot on, so its jobs leave the state a
// second time.
#[test]
fn jobs_that_depart_again_change_nothing_and_the_last_of_an_id_stays_the_last() {
    let mut fixture = QueueFixture::new();
    let first = fixture.depart("same", JobState::Failed, 10);
    let other = fixture.depart("other", JobState::Completed, 9000);
    let last = fixture.depart("same", JobState::Completed, 10);
    let mut shelf = TestStore::new();
    let jobs = [first, other, last];
    shelf.put_all(&jobs);
    let before = (
        shelf.totals,
        shelf.entries(),
        shelf.store.history(&all(), &ErasedJobs::default()).unwrap(),
    );
    shelf.put_all(&jobs);
    assert_eq!(
        (
            shelf.totals,
            shelf.entries(),
            shelf.store.history(&all(), &ErasedJobs::default()).unwrap()
        ),
        before
    );
    let found = shelf.store.find(&id_of("same")).unwrap().unwrap();
    assert_eq!(found.state, JobState::Completed);
}

#[test]
fn the_first_to_depart_are_forgotten_first_and_nothing_of_them_stays() {
    let mut fixture = QueueFixture::new();
    let mut shelf = TestStore::new();
    let jobs: Vec<_> =
        ["a", "b", "a"].iter().map(|id| fixture.depart(id, JobState::Failed, 9_000)).collect();
    shelf.put_all(&jobs);
    assert!(shelf.store.remove_first(&mut shelf.totals).unwrap());
    let found = shelf.store.find(&id_of("a")).unwrap();
    assert_eq!(found, Some(jobs[2].view()), "the id stands for the later job");
    assert_eq!(shelf.ids(&all()), ["a", "b"]);
    while shelf.store.remove_first(&mut shelf.totals).unwrap() {}
    assert_eq!((shelf.totals, shelf.entries()), (StoredJobTotals::default(), [0, 0, 0]));
}

// Situation: a crash left an entry of `order` without its record, and the record of another job has
// an unknown format. Claim: both jobs are skipped, the unknown format is counted, and a job is
// complete after it is written again.
#[test]
fn what_is_not_whole_or_cannot_be_read_is_passed_over() {
    let jobs = samples::departed_with(4, 9_000);
    let mut shelf = TestStore::new();
    shelf.put_all(&jobs);
    let key = |job: &Job| key(job.retained_until().unwrap(), job.view().number);
    shelf.store.records.remove(part_key(key(&jobs[1]), 2)).unwrap();
    let newer = part_key(key(&jobs[2]), 0);
    let mut part = shelf.store.records.get(newer).unwrap().unwrap().to_vec();
    part[0] = 9;
    shelf.store.records.insert(newer, part).unwrap();
    assert_eq!(shelf.ids(&all()), ["job-3", "job-0"]);
    assert_eq!(shelf.store.unreadable.load(Ordering::Relaxed), 1);
    assert_eq!(shelf.store.find(&id_of("job-1")).unwrap(), None);
    shelf.put(&jobs[1]);
    assert_eq!(shelf.store.find(&id_of("job-1")).unwrap(), Some(jobs[1].view()));
}

// Checks the number in `FILES_PER_RECORDS`. With ten times as many jobs, the measured ratio was at
// most 2.65.
#[test]
#[ignore = "slow"]
fn the_files_take_a_small_multiple_of_the_records_however_long_jobs_come_and_go() {
    // sled reuses space only when no thread of the process is within any database, so this test needs its own process.
    if std::env::var_os("IS_ALONE").is_none() {
        let mut alone = std::process::Command::new(std::env::current_exe().unwrap());
        alone.args(["--include-ignored", "the_files_take_a_small_multiple"]).env("IS_ALONE", "1");
        let message = String::from_utf8(alone.output().unwrap().stdout).unwrap();
        return assert!(message.contains("ok. 1 passed"), "{message}");
    }
    for (payload_bytes, block_jobs, jobs_max) in [(3_000, 1, 3_000), (300, 500, 20_000)] {
        let mut shelf = TestStore::new();
        let jobs = samples::departed_with(500, payload_bytes);
        let mut most = 0;
        for round in 0..jobs_max / 150 {
            let encode = |job: &Arc<Job>| {
                let view = JobView {
                    number: JobNumber(job.view().number.0 + round * 1_000),
                    ..job.view()
                };
                EncodedJob::new(ClockMs(job.retained_until().unwrap().0 + round * 10_000), view)
            };
            for jobs in jobs.chunks(block_jobs) {
                shelf
                    .store
                    .put(jobs.iter().map(encode).collect(), block_jobs, &mut shelf.totals)
                    .unwrap();
                while shelf.totals.jobs > jobs_max {
                    shelf.store.remove_first(&mut shelf.totals).unwrap();
                }
            }
            shelf.store.flush().unwrap();
            most = most.max(shelf.store.size_on_disk());
        }
        let bytes = shelf.totals.bytes;
        assert!(most < 4 * bytes, "{most} bytes of files for {bytes} of records");
    }
}

#[test]
fn blocks_read_like_single_jobs_also_when_jobs_are_written_again() {
    let mut queue = QueueFixture::new();
    let states = [JobState::Completed, JobState::Completed, JobState::Cancelled];
    let jobs: Vec<_> = (0..100)
        .map(|n| {
            queue.depart(
                &format!("job-{}", n % 37),
                states[n % 3],
                if n == 70 { 65_500 } else { n },
            )
        })
        .collect();
    let (mut single, mut mixed) = (TestStore::new(), TestStore::new());
    single.put_all(&jobs);
    mixed.put_all(&jobs[..10]);
    mixed.put_blocks(&jobs[5..60], 40);
    let mut mixed = mixed.reopened();
    mixed.put_blocks(&jobs, 13);
    assert_eq!((mixed.totals, mixed.entries()[0]), (single.totals, 19));
    for id in (0..40).map(|n| id_of(&format!("job-{n}"))) {
        assert_eq!(mixed.store.find(&id), single.store.find(&id));
    }
    for query in [
        all(),
        ArchiveQuery { limit: 7, states: vec![JobState::Cancelled], ..all() },
        ArchiveQuery { bytes_max: 3000, ..all() },
        ArchiveQuery { except: [(JobNumber(20), id_of("job-20"))].into(), ..all() },
    ] {
        assert_eq!(
            mixed.store.history(&query, &ErasedJobs::default()),
            single.store.history(&query, &ErasedJobs::default())
        );
    }
    while mixed.totals.jobs > 0 {
        assert!(mixed.store.remove_first(&mut mixed.totals).unwrap());
    }
    assert_eq!((mixed.totals.bytes, mixed.entries()), (0, [0; 3]));
    assert!(mixed.store.blocks.candidates(b"job-20", None).is_empty());
}

#[test]
fn a_late_job_and_the_jobs_of_a_torn_block_are_written() {
    let jobs = samples::departed(21);
    let mut archive = TestStore::new();
    archive.put_blocks(&[&jobs[..4], &jobs[5..]].concat(), 10);
    archive.store.records.pop_max().unwrap();
    let mut archive = archive.reopened();
    assert_eq!(archive.totals.jobs, 10);
    archive.put_blocks(&jobs, 10);
    assert_eq!((archive.totals.jobs, archive.ids(&all()).len()), (21, 21));
    for job in jobs {
        assert_eq!(archive.store.find(job.id()).unwrap(), Some(job.view()));
    }
}

#[test]
fn failed_jobs_that_leave_early_keep_no_other_job_out_of_blocks() {
    let mut queue = QueueFixture::new();
    let state = |n| if n < 10 { JobState::Completed } else { JobState::Failed };
    let jobs: Vec<_> = (0..20).map(|n| queue.depart(&n.to_string(), state(n), 2)).collect();
    let mut archive = TestStore::new();
    archive.put_blocks(&jobs[10..], 10);
    archive.put_blocks(&jobs[..10], 10);
    assert_eq!(archive.store.blocks.candidates(b"0", None).len(), 1);
}
