//! Tests of a leader whose entries or snapshot find no space, or whose snapshot can't be made, in virtual time.

use std::{
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use bytes::Bytes;
use raft::{
    Disk, DiskSpace, Environment, ExternalFileUsage, File, LogIndex, MachineError, Options,
    Replica, Role, SnapshotExporter, StateMachine,
    disk::{MemoryDisk, PowerLossMode},
};
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

use crate::{
    cluster::{EchoHandler, TIMEOUT, eventually, fresh},
    register::{Register, WriteOutcome},
    switchboard::{LinkState, MemoryNetwork},
};

/// The zeros before the register in a snapshot, bytes.
const BALLAST_BYTES: usize = 3 << 20;
/// Where the damage in a snapshot begins: after its first chunk, which each export reads.
const DAMAGE_OFFSET: u64 = 2 << 20;
/// Free space for everything, and for short entries but no snapshot, bytes.
const AMPLE: u64 = 1 << 40;
const SHORT: u64 = 1 << 20;
/// Time for several offers, and for several checks of the disk.
const A_WHILE: Duration = Duration::from_millis(1500);

/// What a test sets and counts on one voter.
#[derive(Debug, Default)]
struct TestControls {
    free_bytes: AtomicU64,
    /// What the machine has yet to write to its own files.
    unwritten_bytes: AtomicU64,
    /// The number of snapshots that were written, and of exports that were begun.
    snapshots: AtomicU64,
    exports: AtomicU64,
    /// Whether exports fail because of the machine's own files.
    lacks_payload: AtomicBool,
    /// Whether the machine takes no entry.
    is_busy: AtomicBool,
    restored: Notify,
    /// The error of reads in the snapshot file that was opened last.
    damage: Mutex<Arc<Mutex<Option<ErrorKind>>>>,
}

impl TestControls {
    fn damage_snapshot(&self, kind: ErrorKind) {
        *self.damage.lock().unwrap().lock().unwrap() = Some(kind);
    }
}

/// A register with long snapshots and an exporter.
#[derive(Clone)]
struct LargeRegister(Register, Arc<TestControls>);

impl StateMachine for LargeRegister {
    const VERSION: u32 = 1;

    type Entry = (LogIndex, Bytes);
    type Outcome = WriteOutcome;
    type Image = Self;

    fn decode(index: LogIndex, entry: &Bytes) -> Result<Self::Entry, MachineError> {
        Register::decode(index, entry)
    }

    fn apply(&mut self, entry: Self::Entry) -> WriteOutcome {
        self.0.apply(entry)
    }

    fn freeze(&self) -> Self {
        self.clone()
    }

    fn write(image: &mut Self, out: &mut dyn io::Write) -> io::Result<()> {
        image.1.snapshots.fetch_add(1, SeqCst);
        out.write_all(&vec![0; BALLAST_BYTES])?;
        Register::write(&mut image.0, out)
    }

    fn exporter(&self, _head: &[u8]) -> Option<Box<dyn SnapshotExporter>> {
        Some(Box::new(self.clone()))
    }

    fn own_files(&self) -> ExternalFileUsage {
        let bytes = self.1.unwritten_bytes.load(SeqCst);
        ExternalFileUsage { bytes, needed_bytes: bytes, unwritten_bytes: bytes, snapshot_bytes: 0 }
    }

    fn is_busy(&self) -> bool {
        self.1.is_busy.load(SeqCst)
    }

    fn placeholder(&self) -> Self {
        Self(Register::default(), self.1.clone())
    }

    fn restore(&self, source: &mut dyn io::Read) -> Result<Self, MachineError> {
        self.1.restored.notify_one();
        let skipped = source.read_exact(&mut vec![0; BALLAST_BYTES]);
        skipped.map_err(|error| MachineError(error.to_string()))?;
        Ok(Self(self.0.restore(source)?, self.1.clone()))
    }
}

impl SnapshotExporter for LargeRegister {
    fn length(&self, snapshot: &mut dyn io::Read) -> io::Result<u64> {
        self.1.exports.fetch_add(1, SeqCst);
        if self.1.lacks_payload.load(SeqCst) {
            return Err(io::Error::other("a payload has no good copy"));
        }
        io::copy(snapshot, &mut io::sink())
    }

    fn open(&self, snapshot: Box<dyn io::Read + Send>) -> Box<dyn io::Read + Send> {
        snapshot
    }
}

/// A disk with the free space and the damage that its probe names.
#[derive(Debug)]
struct ControlledDisk(MemoryDisk, Arc<TestControls>);

impl Disk for ControlledDisk {
    fn open(&self, path: &Path) -> io::Result<Box<dyn File>> {
        let (file, damage) = (self.0.open(path)?, Arc::new(Mutex::new(None)));
        if path.parent().is_some_and(|dir| dir.ends_with("snapshots")) {
            *self.1.damage.lock().unwrap() = Arc::clone(&damage);
        }
        Ok(Box::new(ControlledFile(file, damage)))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.create_dir_all(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        self.0.list(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.sync_dir(dir)
    }

    fn is_threaded(&self) -> bool {
        false
    }

    fn space(&self) -> Option<DiskSpace> {
        let free_bytes = self.1.free_bytes.load(SeqCst);
        Some(DiskSpace { free_bytes, total_bytes: free_bytes, reserve_bytes: 1 << 20 })
    }
}

#[derive(Debug)]
struct ControlledFile(Box<dyn File>, Arc<Mutex<Option<ErrorKind>>>);

impl File for ControlledFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let damage = self.1.lock().unwrap().filter(|_| offset >= DAMAGE_OFFSET);
        damage.map_or_else(|| self.0.read_at(buffer, offset), |kind| Err(kind.into()))
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }
}

struct Voter {
    options: Options,
    environment: Environment,
    probe: Arc<TestControls>,
    switchboard: MemoryNetwork,
    replica: Option<Replica<LargeRegister>>,
}

impl Voter {
    async fn start(&mut self) {
        let (options, environment) = (self.options.clone(), self.environment.clone());
        let machine = LargeRegister(Register::default(), self.probe.clone());
        let calls = Arc::new(EchoHandler { alive: Arc::default() });
        self.replica = Some(Replica::open(options, environment, machine, calls).await.unwrap());
    }

    fn replica(&self) -> &Replica<LargeRegister> {
        self.replica.as_ref().expect("it runs")
    }

    fn leads(&self) -> bool {
        let status = self.replica().status_now();
        status.role == Role::Leader && status.leader.is_some()
    }

    fn applied(&self) -> LogIndex {
        self.replica().status_now().applied_index
    }

    /// Writes enough to be worth a snapshot on a nearly full disk. The register ends up short.
    async fn write_much(&self) {
        for entry in [vec![1; 1 << 20], vec![2]] {
            self.replica().propose(entry.into()).await.unwrap();
        }
    }

    async fn catch_up_with(&self, leader: &Self) {
        let applied = timeout(TIMEOUT, self.replica().wait_applied(leader.applied())).await;
        applied.expect("not in time: a snapshot on the follower").unwrap();
    }
}

/// Returns a leader and its two followers.
async fn three() -> [Voter; 3] {
    let (switchboard, mut voters) = (MemoryNetwork::default(), Vec::new());
    for (seed, node) in (1..).zip(fresh(3, 3, 3)) {
        let probe =
            Arc::new(TestControls { free_bytes: AtomicU64::new(AMPLE), ..TestControls::default() });
        let disk =
            Arc::new(ControlledDisk(MemoryDisk::new(PowerLossMode::Lose, seed), probe.clone()));
        let environment = Environment { disk, net: switchboard.net(node.options.listen), seed };
        let options = Options { kept_entries: 1, ..node.options.clone() };
        let mut voter =
            Voter { options, environment, probe, switchboard: switchboard.clone(), replica: None };
        voter.start().await;
        voters.push(voter);
    }
    eventually("a leader", || voters.iter().any(Voter::leads)).await;
    sleep(A_WHILE).await;
    let first = voters.remove(voters.iter().position(Voter::leads).unwrap());
    [first, voters.remove(0), voters.remove(0)]
}

/// Returns a leader, its follower, and a stopped voter that needs the leader's snapshot.
async fn one_behind() -> [Voter; 3] {
    one_behind_by(0).await
}

/// Like [`one_behind`], with this many long entries after the snapshot, from before the leader's term.
async fn one_behind_by(long_entries: usize) -> [Voter; 3] {
    let [first, next, mut late] = three().await;
    late.replica.take().unwrap().stop().await;
    for _ in 0..5 {
        let written = first.replica().propose("missed".into()).await.unwrap();
        next.replica().wait_applied(written.index).await.unwrap();
    }
    next.replica().snapshot().await.unwrap();
    for _ in 0..long_entries {
        first.replica().propose(vec![1; 1 << 20].into()).await.unwrap();
    }
    // A leader keeps the entries that it tries to send to a silent follower. The next leader has purged them.
    assert!(first.replica().transfer_leadership(TIMEOUT).await);
    eventually("the next leader", || next.leads()).await;
    [next, first, late]
}

#[tokio::test(start_paused = true)]
async fn a_long_entry_waits_for_space_that_the_machine_leaves() {
    long_entry_waits(2 << 20).await;
}

#[tokio::test(start_paused = true)]
async fn a_long_entry_waits_until_the_machine_could_store_it_first() {
    long_entry_waits(0).await;
}

/// An entry fits into the free space, but the machine is about to write there. A log that finds no space stops the replica.
async fn long_entry_waits(unwritten_bytes: u64) {
    let [leader, _other, short] = three().await;
    short.probe.free_bytes.store(2 << 20, SeqCst);
    short.probe.unwritten_bytes.store(unwritten_bytes, SeqCst);
    let written = leader.replica().propose("short".into()).await.unwrap();
    short.catch_up_with(&leader).await;
    leader.replica().propose(vec![1; 1 << 20].into()).await.unwrap();
    sleep(A_WHILE).await;
    assert_eq!(short.applied(), written.index);
    assert!(short.replica().is_stalled());
    short.probe.free_bytes.store(AMPLE, SeqCst);
    short.catch_up_with(&leader).await;
}

// Claim: the leader doesn't read all its files again for each offer of the same snapshot.
#[tokio::test(start_paused = true)]
async fn a_declined_snapshot_is_offered_again_without_another_export() {
    let [leader, _other, mut late] = one_behind().await;
    late.probe.free_bytes.store(SHORT, SeqCst);
    late.start().await;
    eventually("a declined offer", || late.replica().is_stalled()).await;
    // The leader may write a newer snapshot at first.
    sleep(A_WHILE).await;
    let exports = leader.probe.exports.load(SeqCst);
    assert!(exports > 0);
    sleep(A_WHILE).await;
    assert!(late.applied() < leader.applied());
    late.probe.free_bytes.store(AMPLE, SeqCst);
    late.catch_up_with(&leader).await;
    assert_eq!(leader.probe.exports.load(SeqCst), exports);
}

// Claims: while its snapshot is declined, a leader writes newer ones, which may be smaller. That ends when the peer takes one,
// because the peer then needs the log after it.
#[tokio::test(start_paused = true)]
async fn a_leader_frees_space_only_while_its_snapshot_is_declined() {
    let [leader, _other, mut late] = one_behind().await;
    late.probe.free_bytes.store(SHORT, SeqCst);
    late.start().await;
    eventually("a declined offer", || late.replica().is_stalled()).await;
    let before = leader.applied();
    leader.write_much().await;
    eventually("a newer snapshot", || leader.replica().status_now().snapshot_index > before).await;
    sleep(A_WHILE).await;
    late.probe.free_bytes.store(AMPLE, SeqCst);
    late.catch_up_with(&leader).await;
    let snapshots = leader.probe.snapshots.load(SeqCst);
    leader.write_much().await;
    sleep(A_WHILE).await;
    assert_eq!(leader.probe.snapshots.load(SeqCst), snapshots);
}

// Situation: the leader's snapshot is damaged, which only a check of the whole file would show. Claims: there is no such check
// while exports fail for the machine's own reasons. Once an export meets the damage, the snapshot is written anew.
#[tokio::test(start_paused = true)]
async fn a_snapshot_is_only_repaired_after_an_export_has_found_damage() {
    let [leader, _other, mut late] = one_behind().await;
    let snapshots = leader.probe.snapshots.load(SeqCst);
    leader.probe.damage_snapshot(ErrorKind::InvalidData);
    leader.probe.lacks_payload.store(true, SeqCst);
    late.start().await;
    eventually("failed exports", || leader.probe.exports.load(SeqCst) >= 3).await;
    assert_eq!(leader.probe.snapshots.load(SeqCst), snapshots);
    leader.probe.lacks_payload.store(false, SeqCst);
    late.catch_up_with(&leader).await;
    assert_eq!(leader.probe.snapshots.load(SeqCst), snapshots + 1);
}

// Claim: a sector that can't be read is damage, too.
#[tokio::test(start_paused = true)]
async fn a_snapshot_that_the_disk_cannot_read_is_written_anew() {
    const EIO: i32 = 5;
    let [leader, _other, mut late] = one_behind().await;
    leader.probe.damage_snapshot(io::Error::from_raw_os_error(EIO).kind());
    late.start().await;
    late.catch_up_with(&leader).await;
}

// Situation: a follower has no space for a long entry, and the leader dies before anybody else has it. Claim: the entry
// doesn't hold up the short ones of the next leader, which needs this follower.
#[tokio::test(start_paused = true)]
async fn an_entry_that_waits_for_space_does_not_hold_up_the_next_leader() {
    let [mut first, mut next, short] = three().await;
    next.replica.take().unwrap().stop().await;
    short.probe.free_bytes.store(SHORT, SeqCst);
    let long = timeout(A_WHILE, first.replica().propose(vec![1; 1 << 20].into())).await;
    assert!(!matches!(long, Ok(Ok(_))) && short.replica().is_stalled());
    first.replica.take().unwrap().stop().await;
    let before = short.applied();
    next.start().await;
    eventually("the next leader's first entry", || short.applied() > before).await;
}

// Situation: the leader's log begins after the end of a follower's, with an entry for which the follower has no space. Claim:
// the leader learns that the follower needs its snapshot.
#[tokio::test(start_paused = true)]
async fn entries_beyond_the_end_of_the_log_are_refused_even_without_free_space() {
    let [leader, _other, mut late] = one_behind_by(2).await;
    late.probe.free_bytes.store(SHORT, SeqCst);
    late.start().await;
    eventually("an offer", || leader.probe.exports.load(SeqCst) > 0).await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_takes_no_more_entries_than_it_can_apply_soon() {
    let [leader, _other, slow] = three().await;
    slow.probe.is_busy.store(true, SeqCst);
    for _ in 0..40 {
        leader.replica().propose(vec![1; 1 << 20].into()).await.unwrap();
    }
    let status = slow.replica().status_now();
    assert!((1..20).contains(&(status.last_log_index - status.applied_index)), "{status:?}");
    slow.probe.is_busy.store(false, SeqCst);
    slow.catch_up_with(&leader).await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_applies_while_it_catches_up_with_a_new_leader() {
    let [mut first, mut next, mut late] = three().await;
    late.replica.take().unwrap().stop().await;
    for _ in 0..40 {
        first.replica().propose(vec![1; 1 << 20].into()).await.unwrap();
    }
    next.catch_up_with(&first).await;
    first.replica.take().unwrap().stop().await;
    next.replica.take().unwrap().stop().await;
    next.start().await;
    late.start().await;
    late.probe.is_busy.store(true, SeqCst);
    sleep(A_WHILE).await;
    let status = late.replica().status_now();
    assert!((5..20).contains(&(status.last_log_index - status.applied_index)), "{status:?}");
    late.probe.is_busy.store(false, SeqCst);
    late.catch_up_with(&next).await;
}

// Situation: the leader doesn't learn of an installation, and the follower has no space for another copy.
#[tokio::test(start_paused = true)]
async fn a_snapshot_that_is_installed_is_not_received_again() {
    let [leader, mut other, mut late] = one_behind().await;
    late.start().await;
    late.probe.restored.notified().await;
    let set = |link| {
        late.switchboard.set(leader.options.listen, late.options.listen, link);
        late.switchboard.set(late.options.listen, leader.options.listen, link);
    };
    set(LinkState::Refused);
    sleep(A_WHILE).await;
    late.probe.free_bytes.store(SHORT, SeqCst);
    set(LinkState::Up);
    sleep(A_WHILE).await;
    other.replica.take().unwrap().stop().await;
    timeout(A_WHILE, leader.replica().propose("after".into())).await.unwrap().unwrap();
}
