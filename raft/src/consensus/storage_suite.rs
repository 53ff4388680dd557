//! Runs openraft's own storage tests against this crate's log store and state machine, with the
//! real log and snapshot store on an in-memory disk.

use std::{
    io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use openraft::{
    RaftLogReader as _, RaftSnapshotBuilder as _,
    entry::RaftEntry as _,
    storage::RaftStateMachine as _,
    testing::log::{StoreBuilder, Suite},
    vote::RaftLeaderId,
};
use tokio::sync::watch;

use crate::{
    Disk, LogIndex, MachineError, StateMachine,
    consensus::{
        blocking::BlockingExecutor,
        log_store::{LogStore, encode_entry},
        machine_store::MachineStore,
        types::{Entry, LogId, TypeConfig, Vote},
    },
    disk::{MemoryDisk, PowerLossMode},
    log::{Log, LogOptions, Record},
    snapshots::SnapshotStore,
};

/// A machine that counts the entries it has applied.
#[derive(Debug, Default)]
struct CountingMachine {
    applied: u64,
    /// The number of times that a restored machine has replaced another.
    installed: Arc<AtomicU64>,
}

impl StateMachine for CountingMachine {
    const VERSION: u32 = 1;

    type Entry = ();
    type Outcome = u64;
    type Image = u64;

    fn decode(_index: LogIndex, _entry: &Bytes) -> Result<(), MachineError> {
        Ok(())
    }

    fn apply(&mut self, (): ()) -> u64 {
        self.applied += 1;
        self.applied
    }

    fn freeze(&self) -> u64 {
        self.applied
    }

    fn write(image: &mut u64, out: &mut dyn io::Write) -> io::Result<()> {
        out.write_all(&image.to_le_bytes())
    }

    fn placeholder(&self) -> Self {
        Self { applied: 0, installed: Arc::clone(&self.installed) }
    }

    fn restore(&self, source: &mut dyn io::Read) -> Result<Self, MachineError> {
        let mut bytes = [0; 8];
        source.read_exact(&mut bytes).map_err(|error| MachineError(error.to_string()))?;
        Ok(Self { applied: u64::from_le_bytes(bytes), installed: Arc::clone(&self.installed) })
    }

    fn installed(&self) {
        self.installed.fetch_add(1, Ordering::Relaxed);
    }
}

type Stores = (Arc<dyn Disk>, LogStore, MachineStore);
type StorageError = openraft::StorageError<TypeConfig>;

struct TestStoreBuilder;

impl StoreBuilder<TypeConfig, LogStore, MachineStore, Arc<dyn Disk>> for TestStoreBuilder {
    async fn build(&self) -> Result<Stores, StorageError> {
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new(PowerLossMode::Lose, 1));
        let blocking = BlockingExecutor::on(&*disk);
        let options = LogOptions { segment_bytes: 4 << 10, cache_bytes: 1 << 10 };
        let (log, recovered) =
            Log::open(disk.clone(), Path::new("/log"), options).expect("a good disk");
        let snapshots = SnapshotStore::open(disk.clone(), Path::new("/snapshots"));
        let (snapshots, failure) = (snapshots.expect("a good disk"), watch::Sender::new(None));
        let machine =
            MachineStore::new(Box::new(CountingMachine::default()), snapshots, blocking, failure);
        Ok((
            disk,
            LogStore::new(log, &recovered, Arc::default(), blocking).expect("an empty log"),
            machine,
        ))
    }
}

#[test]
#[ignore = "slow"]
fn openrafts_own_storage_suite_passes_over_the_real_log() {
    let suite =
        Suite::<TypeConfig, LogStore, MachineStore, TestStoreBuilder, Arc<dyn Disk>>::test_all(
            TestStoreBuilder,
        );
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(crate::consensus::seeded(1, suite)).unwrap();
}

#[tokio::test]
async fn a_read_for_a_follower_that_a_purge_overtook_gives_nothing_rather_than_a_hole() {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new(PowerLossMode::Lose, 1));
    let blocking = BlockingExecutor::on(&*disk);
    let options = LogOptions { segment_bytes: 4 << 10, cache_bytes: 1 << 10 };
    let (log, recovered) = Log::open(disk, Path::new("/log"), options).unwrap();
    let leader = Vote::new(1, 1).leader_id.to_committed();
    let id = |index| LogId::new(leader, index);
    let entries = (0..9).map(|index| Record::Append(encode_entry(&Entry::new_blank(id(index)))));
    log.write(entries.collect(), |result| result.unwrap());
    let bytes = crate::codec::encode(&crate::layout::LogId::from(id(4))).into();
    log.write(vec![Record::Purge { upto: 4, bytes }], |result| result.unwrap());
    let mut store = LogStore::new(log, &recovered, Arc::default(), blocking).unwrap();
    assert!(store.limited_get_log_entries(2, 9).await.unwrap().is_empty());
    assert_eq!(store.limited_get_log_entries(5, 9).await.unwrap().len(), 4);
}

#[tokio::test]
async fn a_restored_machine_is_notified_once_it_is_installed() {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new(PowerLossMode::Lose, 1));
    let blocking = BlockingExecutor::on(&*disk);
    let snapshots = SnapshotStore::open(disk, Path::new("/snapshots")).unwrap();
    let count = CountingMachine::default();
    let installed = Arc::clone(&count.installed);
    let mut store =
        MachineStore::new(Box::new(count), snapshots, blocking, watch::Sender::new(None));
    let snapshot = store.get_snapshot_builder().await.build_snapshot().await.unwrap();
    assert_eq!(installed.load(Ordering::Relaxed), 0);
    store.install_snapshot(&snapshot.meta, snapshot.snapshot).await.unwrap();
    assert_eq!(installed.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn a_snapshot_that_cannot_be_read_does_not_become_the_newest() {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new(PowerLossMode::Lose, 1));
    let blocking = BlockingExecutor::on(&*disk);
    let open = || SnapshotStore::open(disk.clone(), Path::new("/snapshots")).unwrap();
    let snapshots = open();
    let (count, failure) = (Box::new(CountingMachine::default()), watch::Sender::new(None));
    let mut store = MachineStore::new(count, snapshots.clone(), blocking, failure);
    let good = store.get_snapshot_builder().await.build_snapshot().await.unwrap();
    let empty = snapshots.begin(good.snapshot.meta.clone(), None).unwrap().finish().unwrap();
    assert!(store.install_snapshot(&good.meta, empty).await.is_err());
    assert!(store.write_snapshot().await.is_err(), "the machine is empty now");
    let newest = |store: &SnapshotStore| store.latest().unwrap().path();
    assert_eq!(newest(&snapshots), good.snapshot.path());
    drop((store, snapshots));
    assert_eq!(newest(&open()), good.snapshot.path());
}

#[tokio::test]
async fn a_purge_waits_for_its_fsync_only_at_startup_or_beyond_the_end_of_the_log() {
    use futures_util::FutureExt as _;
    use openraft::storage::RaftLogStorage as _;

    let (disk, dir) = (Arc::new(crate::disk::HangingDisk::default()), tempfile::tempdir().unwrap());
    let (path, options) =
        (dir.path().join("log"), LogOptions { segment_bytes: 4 << 10, cache_bytes: 1 << 10 });
    let id = |index| LogId::new(Vote::new(1, 1).leader_id.to_committed(), index);
    let (log, recovered) = Log::open(disk.clone(), &path, options).unwrap();
    let mut store =
        LogStore::new(log, &recovered, Arc::default(), BlockingExecutor::on(&*disk)).unwrap();
    store
        .append(
            (0..300).map(|index| Entry::new_blank(id(index))),
            openraft::storage::IOFlushed::noop(),
        )
        .await
        .unwrap();
    store.save_vote(&Vote::new(1, 1)).await.unwrap();
    let segments = disk.list(&path).unwrap();
    assert!(segments.len() > 2);

    disk.set_hanging(true);
    assert!(store.purge(id(280)).now_or_never().is_some());
    assert_eq!(store.try_get_log_entries(..).await.unwrap().len(), 19);
    assert!(store.purge_through(Some(id(290))).now_or_never().is_none());
    assert!(store.purge(id(300)).now_or_never().is_none());
    // After a power loss, missing segments without the record of their purge would look like a lost log.
    assert_eq!(disk.list(&path).unwrap(), segments);
    disk.set_hanging(false);
}
