use std::{fs, ops::Range, path::Path};

use state::{JobId, JobNumber, QueueName, Token, WallMs, WorkerId};

use super::*;

const MIB: u64 = 1 << 20;
const UNLIMITED: Usage = Usage { bytes: 1 << 40, files: 1 << 40 };

fn id(job: &str) -> JobId {
    JobId::parse(job).unwrap()
}

fn piece(job: &str, queue: &str, offset: u64, text: &str) -> LogWrite {
    let header = LogHeader {
        job: id(job),
        number: JobNumber(1),
        added_at: WallMs(2),
        queue: QueueName::parse(queue).unwrap(),
        token: Token(3),
        attempt: 4,
        worker: WorkerId::parse("w").unwrap(),
        claimed_at: WallMs(5),
    };
    LogWrite { header, offset, text: text.to_owned().into(), is_last: false }
}

fn write(files: &mut LogFiles, piece: LogWrite) -> bool {
    files.respond(LogRequest::Write(vec![piece]), UNLIMITED)
        == Some(LogResponse::Written(vec![true]))
}

fn ranges(files: &mut LogFiles, job: &str) -> Vec<(u64, u64)> {
    let Some(LogResponse::Listed(logs)) = files.respond(LogRequest::List(id(job)), UNLIMITED)
    else {
        panic!()
    };
    logs.iter().flat_map(|log| &log.ranges).map(|range| (range.start, range.end)).collect()
}

fn read(files: &mut LogFiles, job: &str, range: Range<u64>) -> Option<String> {
    let response = files.respond(LogRequest::Read(id(job), vec![(Token(3), range)]), UNLIMITED)?;
    let LogResponse::Read(fragments) = response else { panic!() };
    Some(
        fragments.iter().map(|log_fragment| str::from_utf8(&log_fragment.bytes).unwrap()).collect(),
    )
}

/// The files in the folders of a directory.
fn paths(directory: &Path) -> Vec<PathBuf> {
    let inside = |folder: &Path| fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    inside(directory).flat_map(|folder| inside(&folder)).collect()
}

#[test]
fn pieces_merge_in_any_order_and_survive_a_restart() {
    let home = tempfile::tempdir().unwrap();
    let mut files = LogFiles::open(home.path().join("logs"));
    for (offset, text) in [(6, "gh"), (0, "ab"), (1, "Xcd"), (12, "m"), (3, "XefXXi")] {
        assert!(write(&mut files, piece("..", "q", offset, text)));
    }
    let usage = files.usage();
    for files in &mut [files, LogFiles::open(home.path().join("logs"))] {
        assert_eq!((ranges(files, ".."), files.usage()), (vec![(0, 9), (12, 13)], usage));
        assert_eq!(read(files, "..", 1..99).unwrap(), "bcdefghim");
    }
    assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1, "no id escapes the folder");
    assert_eq!(paths(&home.path().join("logs")).len(), 3);
}

#[test]
fn a_file_keeps_its_format() {
    let home = tempfile::tempdir().unwrap();
    write(&mut LogFiles::open(home.path().into()), piece("j", "q", 7, "text"));
    let path = home.path().join("189f40034be7a199f1fa9891668ee3ab/3-7");
    assert_eq!(
        data_encoding::HEXLOWER.encode(&fs::read(path).unwrap()),
        "4100be9f201e010001000000000000006a01000000000000000200000000000000010000000000000071030000000000000004000000010000000000000077050000000000000074657874"
    );
}

#[test]
fn an_attempt_keeps_its_first_mib_and_its_last_fifteen() {
    let home = tempfile::tempdir().unwrap();
    let (mut files, text) = (LogFiles::open(home.path().into()), "x".repeat(200_000));
    for offset in (0..20_000_000).step_by(text.len()) {
        assert!(write(&mut files, piece("j", "q", offset, &text)));
    }
    assert_eq!(ranges(&mut files, "j"), [(0, MIB), (4 * MIB, 20_000_000)]);
    assert_eq!(paths(home.path()).len(), 17);
}

#[test]
fn gaps_and_attempts_cannot_multiply_the_files_of_a_job() {
    let home = tempfile::tempdir().unwrap();
    let mut files = LogFiles::open(home.path().into());
    for token in 0..9 {
        for offset in 0..260 {
            let mut piece = piece("j", "q", 2 * offset, "x");
            piece.header.token = Token(token);
            assert!(write(&mut files, piece));
        }
    }
    assert_eq!((files.usage().files, paths(home.path()).len()), (2048, 2048));
    assert_eq!(ranges(&mut files, "j").last(), Some(&(518, 519)));
}

#[test]
fn a_later_job_with_the_same_id_replaces_the_output() {
    let home = tempfile::tempdir().unwrap();
    let (mut files, mut later) =
        (LogFiles::open(home.path().into()), piece("j", "other", 0, "new"));
    later.header.number = JobNumber(9);
    assert!(write(&mut files, piece("j", "q", 0, "an old text")) && write(&mut files, later));
    assert!(!write(&mut files, piece("j", "q", 11, "a zombie")));
    assert_eq!(read(&mut files, "j", 0..99).unwrap(), "new");
}

#[test]
fn eviction_takes_unneeded_jobs_of_all_queues_first_beginning_with_the_largest() {
    let home = tempfile::tempdir().unwrap();
    let mut files = LogFiles::open(home.path().into());
    let jobs = [
        ("quiet", 1),
        ("failed", 50_000),
        ("recent", 50_000),
        ("silent", 50_000),
        ("recent", 50_001),
    ];
    for (job, bytes) in jobs {
        write(
            &mut files,
            piece(job, if bytes == 1 { "quiet" } else { "noisy" }, 0, &"x".repeat(bytes)),
        );
    }
    let mut evicted = Vec::new();
    while files.usage().files > 0 {
        let limit = Usage { bytes: files.usage().bytes - 1, ..UNLIMITED };
        files.evict(limit, &|header| header.job == id("failed"));
        let is_new = |job: &&str| !evicted.contains(job) && ranges(&mut files, job).is_empty();
        let job = jobs.map(|entry| entry.0).into_iter().find(is_new);
        evicted.push(job.unwrap());
    }
    assert_eq!(evicted, ["silent", "recent", "quiet", "failed"]);
    assert_eq!(fs::read_dir(home.path()).unwrap().count(), 0);
}

#[test]
fn a_job_that_has_just_completed_is_evicted_before_a_running_job() {
    let home = tempfile::tempdir().unwrap();
    let mut files = LogFiles::open(home.path().into());
    for (job, queue, bytes) in [("first", "a", 50_000), ("running", "a", 50_000), ("done", "b", 1)]
    {
        write(&mut files, piece(job, queue, 0, &"x".repeat(bytes)));
    }
    let jobs = ["first", "running", "done"];
    files.evict(Usage { bytes: files.usage().bytes - 1, ..UNLIMITED }, &|_| true);
    assert_eq!(jobs.map(|job| ranges(&mut files, job).len()), [0, 1, 1]);
    let limit = Usage { bytes: files.usage().bytes - 1, ..UNLIMITED };
    files.evict(limit, &|header| header.job != id("done"));
    assert_eq!(jobs.map(|job| ranges(&mut files, job).len()), [0, 1, 0]);
}

#[test]
fn a_queue_with_many_small_files_loses_its_own_at_the_limit_of_files() {
    let home = tempfile::tempdir().unwrap();
    let mut files = LogFiles::open(home.path().into());
    write(&mut files, piece("large", "a", 0, &"x".repeat(200_000)));
    for job in ["1", "2", "3"] {
        write(&mut files, piece(job, "b", 0, "x"));
    }
    files.evict(Usage { files: 3, ..UNLIMITED }, &|_| false);
    assert_eq!(["large", "1", "2"].map(|job| ranges(&mut files, job).len()), [1, 0, 1]);
}

#[test]
fn damaged_and_deleted_files_become_gaps() {
    let home = tempfile::tempdir().unwrap();
    let mut files = LogFiles::open(home.path().into());
    for offset in [0, 10, 20, 30] {
        write(&mut files, piece("j", "q", offset, "abcd"));
    }
    let mut found = paths(home.path());
    found.sort();
    let bytes = fs::read(&found[0]).unwrap();
    fs::write(&found[0], "").unwrap();
    fs::write(&found[1], vec![0; bytes.len()]).unwrap();
    fs::write(&found[2], &bytes[..bytes.len() - 2]).unwrap();
    fs::write(home.path().join("server.log"), "an operator's file").unwrap();
    let mut files = LogFiles::open(home.path().into());
    assert_eq!(ranges(&mut files, "j"), [(20, 22), (30, 34)]);
    assert!(home.path().join("server.log").exists());

    fs::remove_dir_all(home.path()).unwrap();
    assert_eq!(read(&mut files, "j", 0..99), None);
    assert!(write(&mut files, piece("j", "q", 34, "on")));
    assert_eq!(ranges(&mut files, "j"), [(34, 36)]);
}

#[test]
fn a_store_that_is_turned_off_deletes_its_files() {
    let home = tempfile::tempdir().unwrap();
    write(&mut LogFiles::open(home.path().into()), piece("j", "q", 0, "x"));
    let store = LogStore::new(home.path().into(), 0);
    store.start();
    let is_empty = || fs::read_dir(home.path()).unwrap().count() == 0;
    assert!(test_support::poll(Duration::from_secs(30), is_empty).is_some());
}

#[test]
fn a_restart_keeps_the_files_that_the_first_measurement_of_the_disk_left_out() {
    let home = tempfile::tempdir().unwrap();
    write(&mut LogFiles::open(home.path().into()), piece("j", "q", 0, &"x".repeat(100_000)));
    let store = LogStore::new(home.path().into(), 1 << 30);
    let allowed = LogAllowance { bytes: 60_000, files: 9, is_additional: !store.is_counted() };
    store.allow(allowed);
    store.start();
    assert!(test_support::poll(Duration::from_secs(30), || store.is_counted()).is_some());
    assert_eq!(store.files(), 1);
    store.allow(LogAllowance { is_additional: false, ..allowed });
    assert!(test_support::poll(Duration::from_secs(30), || store.is_empty()).is_some());
}

#[test]
fn a_noisy_job_that_has_moved_pushes_out_nothing_in_its_old_queue() {
    let home = tempfile::tempdir().unwrap();
    let mut files = LogFiles::open(home.path().into());
    let mut later = piece("moved", "b", 0, &"x".repeat(100_000));
    later.header.token = Token(9);
    for piece in [piece("quiet", "a", 0, "x"), piece("moved", "a", 0, "x"), later] {
        write(&mut files, piece);
    }
    files.evict(Usage { bytes: 100_000, ..UNLIMITED }, &|_| false);
    assert_eq!(["quiet", "moved"].map(|job| ranges(&mut files, job).len()), [1, 0]);
}
