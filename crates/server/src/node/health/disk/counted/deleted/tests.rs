use std::fs;

use raft::disk::{MemoryDisk, OsDisk, PowerLossMode};

use super::{super::UsageTrackingDisk, *};

const BYTES: u64 = 3 * STEP_BYTES;
const FREE: u64 = 10 * PLENTY_BYTES;

/// A large disk. The test takes the steps of the background thread itself.
struct Fixture {
    usage: Arc<DiskUsage>,
    disk: UsageTrackingDisk,
    dir: tempfile::TempDir,
}

impl Fixture {
    fn new() -> Self {
        let usage = Arc::new(DiskUsage::new(0));
        usage.measure(|| Ok(FREE)).unwrap();
        usage.queue().has_thread = true;
        let disk = UsageTrackingDisk::new(Arc::new(OsDisk), Arc::clone(&usage));
        Self { usage, disk, dir: tempfile::tempdir().unwrap() }
    }

    fn create(&self) -> PathBuf {
        let path = self.dir.path().join("file");
        self.disk.open(&path).unwrap().set_len(BYTES).unwrap();
        path
    }

    fn used(&self) -> u64 {
        FREE - self.disk.space().unwrap().free_bytes
    }
}

#[test]
fn a_file_is_freed_in_steps_after_its_last_reader_and_counts_until_then() {
    let fixture = Fixture::new();
    let path = fixture.create();
    let (reader, observer) = (fixture.disk.open(&path).unwrap(), OsDisk.open(&path).unwrap());
    fixture.disk.remove(&path).unwrap();
    assert!(!fixture.usage.has_deleted());
    drop(reader);
    for left in [3, 2, 1].map(|steps| steps * STEP_BYTES) {
        assert_eq!((fixture.used(), observer.len().unwrap()), (left, left));
        assert_eq!(
            (fixture.disk.space().unwrap().total_bytes, fixture.usage.open_files()),
            (FREE, 0)
        );
        assert!(fixture.usage.step());
    }
    assert_eq!((fixture.used(), fixture.usage.step()), (0, false));
}

#[test]
fn a_file_with_another_link_stays_whole() {
    let fixture = Fixture::new();
    let (path, link) = (fixture.create(), fixture.dir.path().join("backup"));
    fs::hard_link(&path, &link).unwrap();
    fixture.disk.remove(&path).unwrap();
    fixture.usage.free_slowly();
    assert_eq!((fs::metadata(link).unwrap().len(), fixture.usage.has_deleted()), (BYTES, false));
}

#[test]
fn a_power_loss_brings_no_shortened_file_back() {
    for shortens in [false, true] {
        let (names, dir, path) =
            (Arc::new(MemoryDisk::new(PowerLossMode::Lose, 1)), Path::new("/d"), Path::new("/d/f"));
        names.create_dir_all(dir).unwrap();
        names.open(path).unwrap();
        names.sync_dir(dir).unwrap();
        names.remove(path).unwrap();
        // Only a real file knows its links.
        let file = OsDisk.open(tempfile::NamedTempFile::new().unwrap().path()).unwrap().into();
        let mut deleted =
            DeletedFile { file, unsynced: Some((Arc::clone(&names) as _, dir.into())) };
        assert!(!shortens || deleted.shorten(0));
        names.crash(1);
        assert_eq!(names.list(dir).unwrap().is_empty(), shortens);
    }
}

#[test]
fn waiting_files_are_freed_before_a_disk_counts_as_full() {
    let fixture = Fixture::new();
    fixture.disk.remove(&fixture.create()).unwrap();
    let snapshots = fixture.dir.path().join("snapshots");
    fs::create_dir(&snapshots).unwrap();
    fixture.usage.free_bytes.store(0, Relaxed);
    fixture.disk.open(&snapshots.join("new")).unwrap().write_at(b"x", 0).unwrap();
    assert!(!fixture.usage.has_deleted());
    fixture.usage.measure(|| Ok(FREE)).unwrap();

    // Another program takes all free space.
    fixture.disk.remove(&fixture.create()).unwrap();
    fixture.usage.step();
    fixture.usage.measure(|| Ok(if fixture.usage.has_deleted() { 0 } else { BYTES })).unwrap();
    assert_eq!(fixture.disk.space().unwrap().free_bytes, BYTES);
    fixture.disk.remove(&fixture.create()).unwrap();
    assert_eq!(
        (fixture.disk.space().unwrap().free_bytes, fixture.usage.has_deleted()),
        (BYTES, false)
    );
}

#[test]
fn a_hung_thread_blocks_no_removal_and_holds_few_files() {
    let fixture = Fixture::new();
    fixture.usage.queue().has_thread = false;
    let hang = fixture.usage.deleted.current.lock().unwrap();
    for _ in 0..2 * FILES_MAX {
        fixture.disk.remove(&fixture.create()).unwrap();
    }
    assert_eq!(fixture.used(), FILES_MAX as u64 * BYTES);
    drop(hang);
    test_support::wait_for("the end of the thread", Duration::from_mins(1), || {
        !fixture.usage.queue().has_thread
    });
    assert_eq!(fixture.used(), 0);
}
