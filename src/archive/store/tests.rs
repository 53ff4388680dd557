use super::*;
use crate::{
    archive::samples::{self, QueueFixture, id_of},
    queue::Job,
};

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
        self.store.put(until, job.view(), &mut self.totals).unwrap();
    }

    fn put_all(&mut self, jobs: &[Arc<Job>]) {
        for job in jobs {
            self.put(job);
        }
    }

    fn reopened(self) -> Self {
        let Self { store, directory, .. } = self;
        drop(store);
        Self::at(directory)
    }

    fn ids(&self, wanted: &ArchiveQuery) -> Vec<String> {
        let jobs = self.store.history(wanted).unwrap();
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
    assert_eq!(shelf.store.history(&all()).unwrap(), expected);
    assert_eq!(shelf.store.find(&id_of("job-3")).unwrap(), Some(jobs[3].view()));
    assert_eq!(shelf.store.find(&id_of("job-5")).unwrap(), None);
}

#[test]
fn a_history_shows_what_was_asked_for_and_no_more() {
    let mut bench = QueueFixture::new();
    let mut shelf = TestStore::new();
    let hows = [JobState::Completed, JobState::Failed, JobState::Completed, JobState::Cancelled];
    for (number, how) in hows.into_iter().enumerate() {
        let job = bench.depart(&number.to_string(), how, 1000);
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
    let mut bench = QueueFixture::new();
    let first = bench.depart("same", JobState::Failed, 10);
    let other = bench.depart("other", JobState::Completed, 9000);
    let last = bench.depart("same", JobState::Completed, 10);
    let mut shelf = TestStore::new();
    let jobs = [first, other, last];
    shelf.put_all(&jobs);
    let before = (shelf.totals, shelf.entries(), shelf.store.history(&all()).unwrap());
    shelf.put_all(&jobs);
    assert_eq!((shelf.totals, shelf.entries(), shelf.store.history(&all()).unwrap()), before);
    let found = shelf.store.find(&id_of("same")).unwrap().unwrap();
    assert_eq!(found.state, JobState::Completed);
}

#[test]
fn the_first_to_depart_are_forgotten_first_and_nothing_of_them_stays() {
    let mut bench = QueueFixture::new();
    let mut shelf = TestStore::new();
    let jobs: Vec<_> =
        ["a", "b", "a"].iter().map(|id| bench.depart(id, JobState::Failed, 9_000)).collect();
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
fn the_files_take_a_small_multiple_of_the_records_however_long_jobs_come_and_go() {
    // sled reuses space only when no thread of the process is within any database, so this test needs its own process.
    if std::env::var_os("IS_ALONE").is_none() {
        let mut alone = std::process::Command::new(std::env::current_exe().unwrap());
        let ran = alone.arg("the_files_take_a_small_multiple").env("IS_ALONE", "1").output();
        let said = String::from_utf8(ran.unwrap().stdout).unwrap();
        return assert!(said.contains("ok. 1 passed"), "{said}");
    }
    let mut shelf = TestStore::new();
    let jobs = samples::departed_with(500, 3_000);
    let mut most = 0;
    for round in 0..20_u64 {
        for job in &jobs {
            let until = job.retained_until().unwrap();
            let view =
                JobView { number: JobNumber(job.view().number.0 + round * 1_000), ..job.view() };
            let until = ClockMs(until.0 + round * 10_000);
            shelf.store.put(until, view, &mut shelf.totals).unwrap();
            if shelf.totals.jobs > 3_000 {
                shelf.store.remove_first(&mut shelf.totals).unwrap();
            }
        }
        shelf.store.flush().unwrap();
        most = most.max(shelf.store.size_on_disk());
    }
    let bytes = shelf.totals.bytes;
    assert!(most < 4 * bytes, "{most} bytes of files for {bytes} of records");
}
