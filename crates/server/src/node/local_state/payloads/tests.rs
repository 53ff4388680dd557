use std::{io::Read as _, path::Path};

use raft::{
    Disk as _, SnapshotExporter as _,
    disk::{MemoryDisk, OsDisk, PowerLossMode},
};
use state::{Action, Add, Command, JobOrTombstone, NewJob, Operation, RequestId, State, Version};

use super::*;
use crate::node::{
    local_state::snapshot::{self, PayloadSource},
    samples::{self, claim, complete, entry},
};

/// The size of a file: three payloads.
const FILE: u64 = 900;
const DIR: &str = "/payloads";

/// A queue whose long payloads are in files, and its last snapshot.
struct Node {
    disk: Arc<MemoryDisk>,
    state: State,
    store: Arc<PayloadStore>,
    snapshot: Vec<u8>,
    clock: u64,
}

/// The payload of the job with this name.
fn payload(name: &str) -> Bytes {
    format!("{name:_>300}").into()
}

impl Node {
    fn new() -> Self {
        let disk = Arc::new(MemoryDisk::new(PowerLossMode::Lose, 7));
        let store = store_on(&disk);
        let mut node =
            Self { disk, state: State::default(), store, snapshot: Vec::new(), clock: 1 };
        node.apply(Command::SwitchVersion(Version(5)));
        node
    }

    fn apply(&mut self, command: Command) {
        self.clock += 1;
        let applied = self.state.apply(entry(self.clock, vec![command]));
        self.store.take(applied.to_store);
    }

    fn add(&mut self, names: &[&str]) {
        for name in names {
            let mut job = NewJob::plain(samples::id(name));
            job.payload.bytes = payload(name).into();
            self.apply(Command::Add(Add { jobs: vec![job] }));
        }
    }

    /// Has a job leave the state.
    fn finish(&mut self, name: &str) {
        let mut claim = claim("w", name);
        claim.queues = Vec::new();
        self.apply(Command::Claim(claim));
        let Some(JobOrTombstone::Job(job)) = self.state.job(&samples::id(name)) else {
            panic!("{name}")
        };
        let token = job.lease.expect("the oldest job is claimed first").token;
        self.apply(complete(name, token.0));
        self.clock += self.state.limits().retention_ms;
        self.apply(samples::heartbeat("x", 1));
        assert!(matches!(self.state.job(&samples::id(name)), Some(JobOrTombstone::Tombstone(_))));
    }

    /// Writes a snapshot, but doesn't keep it yet.
    fn write(&mut self) -> (CompactedFiles, Vec<u8>) {
        let image = self.state.freeze();
        let settled = self.store.persist_frozen(&image, 0).unwrap();
        let mut snapshot = Vec::new();
        snapshot::write(
            &image,
            &crate::node::Statistics::default(),
            PayloadSource::Listed(&settled.listed),
            &mut snapshot,
        )
        .unwrap();
        (settled, snapshot)
    }

    fn snapshot(&mut self) {
        let (settled, snapshot) = self.write();
        self.snapshot = snapshot;
        self.store.on_kept(&settled);
    }

    /// Cuts the power, and starts from the last snapshot.
    fn restart(&mut self) {
        self.disk.crash(8);
        self.store = store_on(&self.disk);
        self.state = snapshot::read(&mut &self.snapshot[..], Some(&self.store)).unwrap().0;
        self.store.remove_others();
    }

    fn read(&self, name: &str) -> io::Result<Bytes> {
        let Some(JobOrTombstone::Job(job)) = self.state.job(&samples::id(name)) else {
            panic!("{name}")
        };
        self.store.read(job.payload.bytes.stored().expect("long payloads are stored"))
    }

    fn has(&self, names: &[&str]) {
        for name in names {
            assert_eq!(self.read(name).unwrap(), payload(name));
        }
    }

    fn files(&self) -> usize {
        self.disk.list(Path::new(DIR)).unwrap().len()
    }

    /// Whether any file has the payload of this job.
    fn is_on_disk(&self, name: &str) -> bool {
        let payload = payload(name);
        self.disk.list(Path::new(DIR)).unwrap().iter().any(|path| {
            let file = self.disk.open(path).unwrap();
            let mut bytes = vec![0; usize::try_from(file.len().unwrap()).unwrap()];
            raft::read_exact_at(&*file, &mut bytes, 0).unwrap();
            bytes.windows(payload.len()).any(|window| window == &payload[..])
        })
    }

    fn erase(&mut self) -> io::Result<()> {
        self.store.begin_erasure(self.state.rev())?;
        self.snapshot();
        self.store.end_erasure()
    }
}

fn store_on(disk: &Arc<MemoryDisk>) -> Arc<PayloadStore> {
    store_with(disk, FILE)
}

fn store_with(disk: &Arc<MemoryDisk>, file_bytes: u64) -> Arc<PayloadStore> {
    PayloadStore::new(PayloadFolder::new(Arc::clone(disk) as _, DIR.into(), file_bytes, 1 << 20))
}

/// A store without payloads.
pub(in crate::node) fn empty_store() -> Arc<PayloadStore> {
    store_on(&Arc::new(MemoryDisk::new(PowerLossMode::Lose, 1)))
}

#[test]
fn a_short_payload_stays_in_the_state() {
    let mut node = Node::new();
    node.apply(samples::add("short"));
    assert_eq!((node.state.stored_bytes(), node.store.bytes()), (0, 0));
    node.add(&["a"]);
    assert_eq!((node.state.stored_bytes(), node.store.bytes()), (300, 300));
}

#[test]
fn payloads_are_found_in_memory_and_in_files() {
    let mut node = Node::new();
    let names: Vec<String> = (0..50).map(|number| format!("j{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    node.add(&names);
    node.has(&names);
    assert!(node.files() > 10);
    // Files of this size keep some written payloads in memory.
    node.store = store_with(&node.disk, 256 * 1_000);
    node.add(&["x"]);
    assert_eq!((node.store.recent().payloads.len(), node.store.files().len()), (1, 0));
    node.add(&["y", "z", "zz"]);
    assert_eq!((node.store.recent().payloads.len(), node.store.files().len()), (4, 1));
    node.has(&["x", "zz"]);
}

// Claim: a snapshot makes its payloads durable, and those that came later are cut off.
#[test]
fn a_power_cut_loses_no_payload_of_the_last_snapshot() {
    let mut node = Node::new();
    node.add(&["a", "b", "c", "d", "e"]);
    node.snapshot();
    let state = node.state.freeze().records().collect::<Vec<_>>();
    node.add(&["f", "g", "h"]);
    node.restart();
    assert_eq!(node.state.freeze().records().collect::<Vec<_>>(), state);
    node.has(&["a", "b", "c", "d", "e"]);
    // The log has the later jobs.
    node.add(&["f", "g", "h"]);
    node.has(&["a", "e", "f", "h"]);
    node.snapshot();
    node.restart();
    node.has(&["a", "e", "f", "h"]);
}

// Claim: the files that the previous snapshot lists stay until the next is kept.
#[test]
fn a_snapshot_that_is_not_kept_takes_nothing_away() {
    let mut node = Node::new();
    node.add(&["a", "b", "c", "d", "e", "f", "g"]);
    node.snapshot();
    for name in ["a", "b", "c"] {
        node.finish(name);
    }
    let _ = node.write();
    node.restart();
    node.has(&["a", "b", "c", "d", "e", "f", "g"]);
}

#[test]
fn outdated_files_go_and_their_last_payloads_move() {
    let mut node = Node::new();
    node.add(&["a", "b", "c", "d", "e", "f", "g"]);
    node.snapshot();
    let before = (node.files(), node.store.bytes());
    for name in ["a", "b", "c", "d", "e"] {
        node.finish(name);
    }
    node.snapshot();
    assert_eq!((before, node.files(), node.store.bytes()), ((3, 2100), 2, 600));
    node.has(&["f", "g"]);
    node.restart();
    node.has(&["f", "g"]);
}

// Claim: a backup that takes long still finds payloads whose files were deleted.
#[test]
fn a_reader_keeps_its_files() {
    let dir = tempfile::tempdir().unwrap();
    let folder = PayloadFolder::new(Arc::new(OsDisk), dir.path().to_owned(), FILE, 0);
    let store = PayloadStore::new(folder);
    let mut node = Node::new();
    node.add(&["a"]);
    let stored = node.state.freeze().stored_payloads().next().unwrap();
    store.append(&[(stored.rev, payload("a"))]).unwrap();
    let bytes_of = store.reader();
    let outdated = store.files().to_vec();
    store.on_kept(&CompactedFiles { outdated, ..CompactedFiles::default() });
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    assert_eq!(store.read(&stored).unwrap_err().kind(), io::ErrorKind::NotFound);
    assert_eq!(bytes_of(&stored).unwrap(), payload("a"));
}

#[test]
fn a_purge_frees_the_disk() {
    let mut node = Node::new();
    let names: Vec<String> = (0..40).map(|number| format!("j{number}")).collect();
    node.add(&names.iter().map(String::as_str).collect::<Vec<_>>());
    let (request_id, action) =
        (RequestId::parse("r").unwrap(), Action::PurgeQueue(samples::queue("default")));
    node.apply(Command::Operate(Operation { request_id, action }));
    node.clock += 2 * node.state.limits().retention_ms;
    while node.state.stored_bytes() > 0 {
        node.apply(samples::heartbeat("x", 1));
    }
    node.snapshot();
    assert!(node.store.bytes() <= FILE, "{}", node.store.bytes());
}

#[test]
fn a_damaged_payload_is_noted_and_repaired_in_place() {
    let mut node = Node::new();
    node.add(&["a", "b", "c", "d"]);
    node.snapshot();
    let file = node.disk.list(Path::new(DIR)).unwrap().remove(0);
    node.disk.open(&file).unwrap().write_at(b"!", 5).unwrap();
    node.disk.open(&file).unwrap().sync_data().unwrap();
    node.restart();
    assert_eq!(node.read("a").unwrap_err().kind(), io::ErrorKind::InvalidData);
    node.has(&["b", "c", "d"]);
    let stored: Vec<_> = node.state.freeze().stored_payloads().collect();
    let suspects = node.store.take_suspects();
    assert_eq!(
        stored.iter().map(|stored_payload| suspects.has(stored_payload)).collect::<Vec<_>>(),
        [true, true, true, false]
    );
    node.store.repair(&stored[0], &payload("a")).unwrap();
    assert!(!node.store.has_damage());
    node.restart();
    node.has(&["a", "b", "c", "d"]);
}

#[test]
fn a_file_that_lost_its_end_is_opened_and_suspected() {
    let mut node = Node::new();
    node.add(&["a", "b", "c", "d"]);
    node.snapshot();
    let file = node.disk.list(Path::new(DIR)).unwrap().remove(0);
    let file = node.disk.open(&file).unwrap();
    file.set_len(899).and_then(|()| file.sync_data()).unwrap();
    node.restart();
    assert!(!node.store.take_suspects().is_empty());
    node.has(&["a", "b", "d"]);
    assert_eq!(node.read("c").unwrap_err().kind(), io::ErrorKind::InvalidData);
}

#[test]
fn a_file_with_a_damaged_payload_is_not_compacted() {
    let mut node = Node::new();
    node.add(&["a", "b", "c", "d"]);
    node.snapshot();
    node.finish("a");
    node.finish("b");
    let file = node.disk.list(Path::new(DIR)).unwrap().remove(0);
    node.disk.open(&file).unwrap().write_at(b"!", 605).unwrap();
    node.snapshot();
    assert!(node.disk.list(Path::new(DIR)).unwrap().contains(&file));
    assert!(node.store.has_damage());
}

// Claim: a start without a snapshot writes all payloads again, but not beside the old files.
#[test]
fn the_files_of_an_earlier_process_go_before_the_first_new_one_comes() {
    let mut node = Node::new();
    node.add(&["a", "b", "c", "d"]);
    let files = node.files();
    let mut again = Node::new();
    (again.store, again.disk) = (store_on(&node.disk), node.disk);
    again.add(&["a", "b", "c", "d"]);
    assert_eq!(again.files(), files);
    again.has(&["a", "d"]);
}

// Claim: another node gets all payloads, and then has the same state.
#[test]
fn a_snapshot_for_another_node_has_all_payloads() {
    let mut node = Node::new();
    node.add(&["a", "b", "c", "d", "e"]);
    node.snapshot();
    let mut exported = Vec::new();
    let maker = snapshot::Exporter { bytes_of: Arc::new(node.store.reader()), unrepaired: None };
    maker
        .open(Box::new(io::Cursor::new(node.snapshot.clone())))
        .read_to_end(&mut exported)
        .unwrap();
    assert_eq!(maker.length(&mut &node.snapshot[..]).unwrap(), exported.len() as u64);
    let mut other = Node::new();
    other.state = snapshot::read(&mut &exported[..], Some(&other.store)).unwrap().0;
    assert_eq!(other.state, node.state);
    other.has(&["a", "b", "c", "d", "e"]);
    assert!(snapshot::lists_files(&node.snapshot) && !snapshot::lists_files(&exported));
    let at = exported.windows(300).position(|bytes| bytes == payload("c")).unwrap();
    exported[at] ^= 1;
    assert!(snapshot::read(&mut &exported[..], Some(&other.store)).is_err());
}

// Claim: no peer is asked to free space for a snapshot that can't be sent.
#[test]
fn a_snapshot_with_an_unreadable_payload_has_no_length() {
    let mut node = Node::new();
    node.add(&["a", "b"]);
    node.snapshot();
    node.restart();
    node.store.empty_files().unwrap();
    let maker = snapshot::Exporter { bytes_of: Arc::new(node.store.reader()), unrepaired: None };
    let error = maker.length(&mut &node.snapshot[..]).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
}

// Claim: a start doesn't take back the space that was freed for another state.
#[test]
fn emptied_files_stay_empty_after_a_start() {
    let mut node = Node::new();
    node.add(&["a", "b", "c", "d"]);
    node.snapshot();
    node.store.empty_files().unwrap();
    let files = node.store.files();
    files.iter().for_each(|file| file.sync().unwrap());
    node.restart();
    node.add(&["e"]);
    node.snapshot();
    node.has(&["e"]);
    assert!(!files.is_empty());
    for file in files.iter() {
        assert_eq!(node.disk.open(file.path()).unwrap().len().unwrap(), 0);
    }
}

// Claim: files that were emptied for another state are only repaired if this state goes on after all.
#[test]
fn shed_payloads_count_as_damaged_from_the_next_entry_on() {
    let mut node = Node::new();
    node.add(&["a", "b", "c", "d"]);
    node.snapshot();
    node.restart();
    let stored = node.state.freeze().stored_payloads().next().unwrap();
    node.store.empty_files().unwrap();
    assert!(node.read("a").is_err() && node.store.repair(&stored, &payload("a")).is_err());
    assert!(node.store.take_suspects().is_empty());
    node.store.before_entry(&entry(9, Vec::new()));
    assert!(node.store.take_suspects().has(&stored));
    node.store.repair(&stored, &payload("a")).unwrap();
    node.add(&["e"]);
    node.has(&["a", "e"]);
}

#[test]
fn a_full_disk_needs_no_space_for_payloads_of_removed_jobs() {
    let mut node = Node::new();
    node.disk.set_capacity(Some(0));
    node.add(&["removed", "kept"]);
    node.finish("removed");
    let image = node.state.freeze();
    node.add(&["later"]);
    assert_eq!(node.store.unwritten_bytes(), 900);
    node.store.drop_outdated_waiting(&image);
    assert_eq!(node.store.unwritten_bytes(), 600);
    node.disk.set_capacity(None);
    node.snapshot();
    node.restart();
    node.has(&["kept", "later"]);
}

#[test]
fn long_and_short_payloads_are_written_in_order() {
    let dir = tempfile::tempdir().unwrap();
    let file = PayloadFile::create(&OsDisk, dir.path(), 1).unwrap();
    let payloads: Vec<(Rev, Bytes)> = (1..=6_u8)
        .zip([300, 40_000, 300, 300, 50_000, 60_000])
        .map(|(number, len)| (Rev(number.into()), Bytes::from(vec![number; len])))
        .collect();
    assert_eq!(file.append(&payloads[..1]).unwrap(), 300);
    assert_eq!(file.append(&payloads[1..]).unwrap(), 150_600);
    let written = std::fs::read(file.path()).unwrap();
    assert!(written.iter().eq(payloads.iter().flat_map(|entry| entry.1.iter())));
}

#[test]
fn an_erasure_rewrites_only_the_files_with_an_outdated_payload() {
    let mut node = Node::new();
    node.add(&["a", "b", "c", "d", "e", "f"]);
    node.finish("a");
    node.snapshot();
    assert!(node.is_on_disk("a"), "an ordinary snapshot keeps a file that is mostly needed");
    let untouched = node.disk.list(Path::new(DIR)).unwrap().remove(1);

    node.erase().unwrap();
    node.disk.crash(1);
    assert!(!node.is_on_disk("a"));
    assert!(node.disk.list(Path::new(DIR)).unwrap().contains(&untouched));
    node.restart();
    node.has(&["b", "c", "d", "e", "f"]);
}

#[test]
fn an_erasure_includes_unwritten_payloads_although_jobs_are_added_meanwhile() {
    let mut node = Node::new();
    node.store = store_with(&node.disk, 256 * 1_000);
    node.add(&["a", "b"]);
    node.finish("a");
    assert_eq!(node.store.unwritten_bytes(), 600);

    node.store.begin_erasure(node.state.rev()).unwrap();
    let image = node.state.freeze();
    node.add(&["c"]);
    node.store.on_kept(&node.store.persist_frozen(&image, 0).unwrap());
    node.store.end_erasure().unwrap();
    assert!(!node.is_on_disk("a"));
    node.has(&["b", "c"]);
}

#[test]
fn a_snapshot_that_was_frozen_earlier_does_not_complete_an_erasure() {
    let mut node = Node::new();
    node.add(&["a", "b", "c"]);
    let earlier = node.state.freeze();
    node.finish("a");

    node.store.begin_erasure(node.state.rev()).unwrap();
    node.store.on_kept(&node.store.persist_frozen(&earlier, 0).unwrap());
    assert_eq!(node.store.end_erasure().unwrap_err().kind(), io::ErrorKind::Interrupted);
}

#[test]
fn an_erasure_fails_without_space_and_succeeds_later() {
    let mut node = Node::new();
    node.add(&["a", "b", "c"]);
    node.finish("a");
    node.disk.set_capacity(Some(node.disk.used()));
    assert_eq!(node.erase().unwrap_err().kind(), io::ErrorKind::StorageFull);

    node.disk.set_capacity(None);
    node.erase().unwrap();
    assert!(!node.is_on_disk("a"));
}

#[test]
fn an_erasure_fails_if_a_needed_payload_in_the_same_file_is_damaged() {
    let mut node = Node::new();
    node.add(&["a", "b", "c"]);
    node.finish("a");
    let path = node.disk.list(Path::new(DIR)).unwrap().remove(0);
    node.disk.open(&path).unwrap().write_at(b"!", 605).unwrap();
    assert_eq!(node.erase().unwrap_err().kind(), io::ErrorKind::InvalidData);
}

#[test]
fn an_erasure_removes_what_a_failed_write_or_removal_has_left() {
    let mut node = Node::new();
    node.add(&["a"]);
    let path = node.disk.list(Path::new(DIR)).unwrap().remove(0);
    node.disk.open(&path).unwrap().write_at(&payload("tail"), 300).unwrap();
    node.store.folder.create_file().unwrap().append(&[(Rev(1), payload("stray"))]).unwrap();
    assert!(node.is_on_disk("tail") && node.is_on_disk("stray"));

    node.erase().unwrap();
    assert!(!node.is_on_disk("tail") && !node.is_on_disk("stray"));
    node.has(&["a"]);
}
