//! Tests of the store, most with a replica that is offered a snapshot without having space for it, in virtual time. They hold
//! the snapshot lock themselves, because with a disk without threads nobody ever waits for it.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::FutureExt as _;
use openraft::EntryPayload;
use tokio::{sync::watch, time::sleep};

use super::RECLAIM_PERIOD;
use crate::{
    Disk, DiskSpace, ExternalFileUsage, File, LogIndex, MachineError, Peer, StateMachine,
    consensus::{
        blocking::BlockingExecutor,
        machine_store::MachineStore,
        types::{Entry, LogId, Membership},
    },
    disk::{MemoryDisk, PowerLossMode},
    snapshots::SnapshotStore,
};

/// The length of the offered snapshot, and the size of the machine's files, bytes.
const LENGTH: u64 = 1 << 20;
const FILE_BYTES: u64 = 2 * LENGTH;

/// A disk whose free space a test sets.
#[derive(Debug)]
struct AdjustableDisk {
    files: MemoryDisk,
    free_bytes: AtomicU64,
    /// Whether the machine has given up its files.
    is_shed: AtomicBool,
}

impl Disk for AdjustableDisk {
    fn open(&self, path: &Path) -> io::Result<Box<dyn File>> {
        self.files.open(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.files.create_dir_all(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        self.files.list(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.files.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.files.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.files.sync_dir(dir)
    }

    fn space(&self) -> Option<DiskSpace> {
        let free_bytes = self.free_bytes.load(SeqCst);
        Some(DiskSpace { free_bytes, total_bytes: 4 * LENGTH, reserve_bytes: 0 })
    }
}

/// A machine that has nothing but files.
struct FilesOnlyMachine(Arc<AdjustableDisk>);

impl StateMachine for FilesOnlyMachine {
    const VERSION: u32 = 1;

    type Entry = ();
    type Outcome = ();
    type Image = ();

    fn decode(_index: LogIndex, _entry: &Bytes) -> Result<(), MachineError> {
        Ok(())
    }

    fn apply(&mut self, (): ()) {}

    fn freeze(&self) {}

    fn write(_image: &mut (), out: &mut dyn io::Write) -> io::Result<()> {
        out.write_all(b"files")
    }

    fn delete_files(&self) -> io::Result<()> {
        self.0.is_shed.store(true, SeqCst);
        self.0.free_bytes.fetch_add(FILE_BYTES, SeqCst);
        Ok(())
    }

    fn own_files(&self) -> ExternalFileUsage {
        ExternalFileUsage {
            bytes: FILE_BYTES,
            needed_bytes: FILE_BYTES,
            ..ExternalFileUsage::default()
        }
    }

    fn placeholder(&self) -> Self {
        Self(Arc::clone(&self.0))
    }

    fn restore(&self, _source: &mut dyn io::Read) -> Result<Self, MachineError> {
        Ok(Self(Arc::clone(&self.0)))
    }
}

fn on_a_full_disk() -> (MachineStore, Arc<AdjustableDisk>) {
    let (free_bytes, is_shed) = Default::default();
    let disk = Arc::new(AdjustableDisk {
        files: MemoryDisk::new(PowerLossMode::Lose, 1),
        free_bytes,
        is_shed,
    });
    let snapshots = SnapshotStore::open(disk.clone(), Path::new("/snapshots")).unwrap();
    let (machine, failure) =
        (Box::new(FilesOnlyMachine(Arc::clone(&disk))), watch::Sender::new(None));
    (MachineStore::new(machine, snapshots, BlockingExecutor::Inline, failure), disk)
}

/// Offers a snapshot, and returns whether it is taken.
async fn takes(store: &MachineStore, is_ahead: impl Fn() -> bool) -> bool {
    let received = store.receive(Bytes::new(), LENGTH, is_ahead).await;
    received.inspect_err(|error| assert_eq!(error.kind(), io::ErrorKind::StorageFull)).is_ok()
}

// Situation: the leader reads all its files before each offer, which takes long. Claim: the follower's time still runs out.
#[tokio::test(start_paused = true)]
async fn files_are_given_up_although_the_offers_are_far_apart() {
    let (store, disk) = on_a_full_disk();
    assert!(!takes(&store, || true).await);
    sleep(Duration::from_mins(1)).await;
    assert!(takes(&store, || true).await);
    assert!(disk.is_shed.load(SeqCst));
}

// Claim: a replica that has applied entries since it declined gets its whole time again to free what is outdated.
#[tokio::test(start_paused = true)]
async fn an_applied_entry_restarts_the_time_before_files_are_given_up() {
    let (store, disk) = on_a_full_disk();
    assert!(!takes(&store, || true).await);
    sleep(RECLAIM_PERIOD).await;
    store.index.send_replace(1);
    for _ in 0..2 {
        assert!(!takes(&store, || true).await);
        assert!(!disk.is_shed.load(SeqCst));
        sleep(RECLAIM_PERIOD / 2).await;
    }
    assert!(takes(&store, || true).await);
    assert!(disk.is_shed.load(SeqCst));
}

// Situation: an offer waits while a snapshot is written. Claim: the files stay if that frees enough, or if the log gets the
// offered snapshot's last entry meanwhile.
#[tokio::test(start_paused = true)]
async fn files_are_only_given_up_if_that_is_still_right_after_the_wait() {
    for (freed_bytes, stays_ahead, is_taken, is_shed) in
        [(0, true, true, true), (FILE_BYTES, true, true, false), (0, false, false, false)]
    {
        let (store, disk) = on_a_full_disk();
        assert!(!takes(&store, || true).await);
        sleep(RECLAIM_PERIOD).await;
        let (turn, is_ahead) = (store.snapshots.lock.lock().await, AtomicBool::new(true));
        let mut offer = pin!(takes(&store, || is_ahead.load(SeqCst)));
        assert_eq!(offer.as_mut().now_or_never(), None);
        disk.free_bytes.store(freed_bytes, SeqCst);
        is_ahead.store(stays_ahead, SeqCst);
        drop(turn);
        assert_eq!(offer.await, is_taken, "{freed_bytes} {stays_ahead}");
        assert_eq!(disk.is_shed.load(SeqCst), is_shed, "{freed_bytes} {stays_ahead}");
    }
}

// Claims: a peer that declines doesn't cost another peer the log after its snapshot, and cancels nobody else's request for
// space.
#[tokio::test(start_paused = true)]
async fn a_declined_offer_reclaims_no_space_during_another_transfer() {
    let (store, _disk) = on_a_full_disk();
    let is_wanted = || store.usage().unwrap().is_wanted;
    let export = || Arc::clone(&store.snapshots.notes().exports);
    let (_declined, other) = (export(), export());
    let mut pause = pin!(store.reclaim_space_for(RECLAIM_PERIOD));
    assert_eq!(pause.as_mut().now_or_never(), None);
    assert!(!is_wanted());
    drop(other);
    assert!(is_wanted());
    store.reclaim_space();
    pause.await;
    assert!(is_wanted());
}

#[tokio::test(start_paused = true)]
async fn a_hung_snapshot_delays_a_stall_but_does_not_hide_it() {
    let (store, disk) = on_a_full_disk();
    disk.free_bytes.store(4 * LENGTH, SeqCst);
    let before = store.apply_progress(5);
    assert!(store.write_snapshot().await.unwrap());

    let turn = store.snapshots.lock.lock().await;
    let hung = store.apply_progress(5);
    assert_ne!(hung.done, before.done, "the snapshot gets its own time");
    assert_eq!(hung.waiting_bytes, Some(208 << 20));
    drop(turn);
    assert_eq!(store.apply_progress(5).waiting_bytes, Some(0));
}

#[tokio::test]
async fn a_vote_is_noticed_although_the_next_entry_removes_it() {
    let (store, _) = on_a_full_disk();
    let configuration = |index, voters: &[u64]| {
        let nodes = BTreeMap::from([1, 2, 3].map(|id| (id, Peer { id, ..Peer::default() })));
        let voters = vec![voters.iter().copied().collect::<BTreeSet<_>>()];
        let payload = EntryPayload::Membership(Membership::new(voters, nodes).unwrap());
        Entry { log_id: LogId::new_term_index(1, index), payload }
    };
    store.apply_again(vec![configuration(1, &[1, 2]), configuration(2, &[1])]).await.unwrap();
    assert_eq!(store.wait_for_vote(2).now_or_never(), Some(()));
    assert_eq!(store.wait_for_vote(3).now_or_never(), None, "a learner has no vote");
}
