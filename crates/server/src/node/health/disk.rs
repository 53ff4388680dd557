//! Measures this node's disk: its free space, and the space that the node could have in all. `budget.rs` says what follows from it.

mod counted;

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use raft::Replica;
use tokio::{task::spawn_blocking, time::sleep};

use self::counted::{DiskUsage, UsageTrackingDisk};
use super::{
    HealthMonitor,
    budget::{Pressure, RESERVE_BYTES_USED},
};
use crate::node::{
    local_state::{Archive, DiskFootprint, Machine},
    log_store::{LogAllowance, LogStore},
    peers::{InodesOrDescriptors, VoterDiskSpace},
};

/// How often to measure the disk, and how often while it is nearly short.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const FAST_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// A file system with fewer free inodes is short.
const INODES_MIN: u64 = 256;
/// An archive of up to this size isn't worth deleting, bytes.
const SMALL_ARCHIVE_BYTES: u64 = 2 << 20;

/// Reports how much free space a disk has.
pub trait DiskMeter: fmt::Debug + Send + Sync {
    /// The bytes that this process may still write to the file system of `directory`. May block.
    fn free_bytes(&self, directory: &Path) -> io::Result<u64>;

    /// How many more files this process may create there; `None` without a limit. May block.
    fn free_inodes(&self, _directory: &Path) -> Option<u64> {
        None
    }
}

/// The file system of the machine.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemDiskMeter;

impl DiskMeter for SystemDiskMeter {
    fn free_bytes(&self, directory: &Path) -> io::Result<u64> {
        let file_system = rustix::fs::statvfs(directory)?;
        // Excludes the space that is reserved for the superuser.
        Ok(file_system.f_bavail.saturating_mul(file_system.f_frsize))
    }

    fn free_inodes(&self, directory: &Path) -> Option<u64> {
        let file_system = rustix::fs::statvfs(directory).ok()?;
        // btrfs has no limit, and reports a total of 0.
        (file_system.f_files > 0).then_some(file_system.f_favail)
    }
}

/// This node's disk, as far as it is known.
#[derive(Debug)]
pub(crate) struct DiskMonitor {
    space: Arc<dyn DiskMeter>,
    directory: PathBuf,
    /// The setting `disk_reserve_bytes`; 0 turns all checks off.
    reserve_bytes: u64,
    /// [`crate::node::Limits::open_files`].
    open_files_max: u64,
    is_threaded: bool,
    counts: Arc<DiskUsage>,
    archive: Arc<dyn Archive>,
    logs: Arc<LogStore>,
    /// The result of the last measurement.
    measured: Mutex<Option<DiskMeasurement>>,
    is_stalled: AtomicBool,
    /// Whether adds are refused while this disk is short, because no other voter could take over. Until
    /// that is known, adds wait. Has no meaning while this node doesn't lead.
    is_refusing: AtomicBool,
}

#[derive(Debug, Clone, Copy)]
struct DiskMeasurement {
    disk_space: raft::DiskSpace,
    archive_bytes: u64,
    /// The space that the output of jobs takes.
    logs_bytes: u64,
    are_logs_counted: bool,
    /// The free inodes, with those that the output of jobs takes; `None` without a limit.
    inodes: Option<u64>,
    lacks_files: Option<InodesOrDescriptors>,
}

impl DiskMonitor {
    /// Watches the disk of `directory`. Also returns `disk` as the node must use it, so that its files are counted.
    pub(crate) fn new(
        (disk, space): (Arc<dyn raft::Disk>, Arc<dyn DiskMeter>),
        directory: &Path,
        (archive, logs): (Arc<dyn Archive>, Arc<LogStore>),
        reserve_bytes: u64,
        open_files_max: u64,
    ) -> (Arc<Self>, Arc<dyn raft::Disk>) {
        let counts = Arc::new(DiskUsage::new(reserve_bytes.min(RESERVE_BYTES_USED)));
        let (measured, is_stalled, is_refusing) = Default::default();
        let watched = Arc::new(Self {
            space,
            directory: directory.to_owned(),
            reserve_bytes,
            open_files_max,
            is_threaded: disk.is_threaded(),
            counts: Arc::clone(&counts),
            archive,
            logs,
            measured,
            is_stalled,
            is_refusing,
        });
        (watched, Arc::new(UsageTrackingDisk::new(disk, counts)))
    }

    /// The free space at the last measurement; `None` before the first.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        self.measured().map(|measured| measured.disk_space.free_bytes)
    }

    /// The disk space at the last measurement; `None` before the first. The archive counts as the node's own, because it can be
    /// deleted. The output of jobs counts as free space, because it is deleted as soon as the space is needed.
    pub(crate) fn disk_space(&self) -> Option<VoterDiskSpace> {
        let DiskMeasurement { disk_space, archive_bytes, logs_bytes, lacks_files, .. } =
            (*self.measured())?;
        Some(VoterDiskSpace {
            free_bytes: disk_space.free_bytes + logs_bytes,
            total_bytes: disk_space.total_bytes + archive_bytes + logs_bytes,
            reserve_bytes: self.reserve_bytes,
            lacks_files,
            is_stalled: self.is_stalled.load(Ordering::Relaxed),
        })
    }

    /// Whether adds should be refused while this disk is short. Until that is known, they wait for a leader with
    /// more space.
    pub(crate) fn is_refusing(&self) -> bool {
        self.is_refusing.load(Ordering::Relaxed)
    }

    /// Sets whether adds should be refused while this disk is short.
    pub(crate) fn refuse(&self, is_refusing: bool) {
        self.is_refusing.store(is_refusing, Ordering::Relaxed);
    }

    /// Measures the disk. If it doesn't respond, the last known values stay.
    pub(crate) async fn measure_now(self: &Arc<Self>) -> io::Result<()> {
        match (self.reserve_bytes, self.is_threaded) {
            (0, _) => Ok(()),
            (_, false) => self.measure(),
            (_, true) => {
                let disk = Arc::clone(self);
                spawn_blocking(move || disk.measure()).await?
            }
        }
    }

    fn measure(&self) -> io::Result<()> {
        let are_logs_counted = self.logs.is_counted();
        let (archive_bytes, logs_bytes) = (self.archive.disk_bytes(), self.logs.disk_bytes());
        let logs_files = self.logs.files();
        self.counts.measure(|| self.space.free_bytes(&self.directory))?;
        let disk_space = self.counts.space();
        let inodes = self
            .space
            .free_inodes(&self.directory)
            .map(|free_inodes| free_inodes.saturating_add(logs_files));
        let lacks_inodes = inodes.is_some_and(|inodes| inodes < INODES_MIN);
        let lacks_files = match (lacks_inodes, self.counts.open_files() >= self.open_files_max) {
            (true, _) => Some(InodesOrDescriptors::Inodes),
            (false, true) => Some(InodesOrDescriptors::Descriptors),
            (false, false) => None,
        };
        *self.measured() = disk_space.map(|disk_space| DiskMeasurement {
            disk_space,
            archive_bytes,
            logs_bytes,
            are_logs_counted,
            inodes,
            lacks_files,
        });
        Ok(())
    }

    /// Measures the disk while a replica opens, which may wait for free space. Deletes the output of jobs, and then
    /// the archive, if that is the only way to get some.
    pub(crate) async fn watch_while<T>(self: &Arc<Self>, opening: impl Future<Output = T>) -> T {
        // The directory may not exist yet.
        drop(self.measure_now().await);
        let opened = tokio::select! { biased;
            opened = opening => opened,
            never = self.watch_opening() => match never {},
        };
        drop(self.measure_now().await);
        opened
    }

    async fn watch_opening(self: &Arc<Self>) -> std::convert::Infallible {
        loop {
            sleep(FAST_CHECK_INTERVAL).await;
            drop(self.measure_now().await);
            // With open files, the replica has the directory to itself.
            let measured = self.measured().filter(|_| self.counts.open_files() > 0);
            if let Some(full) =
                measured.filter(|disk_measurement| disk_measurement.disk_space.beyond(0) == 0)
            {
                self.logs.allow(LogAllowance::default());
                self.logs.start();
                if full.logs_bytes == 0
                    && self.logs.is_empty()
                    && full.archive_bytes > SMALL_ARCHIVE_BYTES
                {
                    self.archive.clear();
                }
            }
        }
    }

    /// Lets the archive and the output of jobs grow only into the space that the queue doesn't need. When the queue needs their
    /// space, the output shrinks first, and the archive is deleted last.
    fn keep_archive_out(&self, state: DiskFootprint) {
        let (Some(with), Some(DiskMeasurement { archive_bytes, inodes, are_logs_counted, .. })) =
            (self.disk_space(), *self.measured())
        else {
            return;
        };
        let without = VoterDiskSpace { total_bytes: with.total_bytes - archive_bytes, ..with };
        let spare_bytes = without.total_bytes.saturating_sub(with.needed_bytes(state));
        let free_bytes = with.free_bytes.saturating_sub(self.reserve_bytes + state.snapshot_bytes);
        let bytes = spare_bytes.min(free_bytes) / 2;
        self.archive.allow(bytes);
        // Each file may have its own folder.
        let files = inodes.map_or(u64::MAX, |inodes| inodes.saturating_sub(4 * INODES_MIN) / 3);
        self.logs.allow(LogAllowance { bytes, files, is_additional: !are_logs_counted });
        // Between two measurements, the queue may have grown a little beyond the budget.
        let ends_shortage = spare_bytes == 0
            && with.needed_bytes(state) <= with.total_bytes + self.reserve_bytes / 2;
        let is_tight = without.pressure(state, 0) >= Pressure::NoResults;
        if archive_bytes > SMALL_ARCHIVE_BYTES && (ends_shortage || is_tight) {
            self.archive.clear();
        }
    }

    fn measured(&self) -> MutexGuard<'_, Option<DiskMeasurement>> {
        self.measured.lock().expect("nothing panics while the measurement is locked")
    }
}

/// Measures the disk repeatedly until the future is dropped. Logs each change once.
pub(super) async fn watch(health: Arc<HealthMonitor>, replica: Replica<Machine>) {
    let disk = health.disk();
    if disk.reserve_bytes == 0 {
        return;
    }
    let (mut was_short, mut was_readable) = (false, true);
    loop {
        disk.is_stalled.store(replica.is_stalled(), Ordering::Relaxed);
        let looked = disk.measure_now().await;
        if let Err(error) = &looked
            && was_readable
        {
            tracing::warn!(%error, "cannot read how much space the disk has");
        }
        was_readable = looked.is_ok();
        health.update_budget();
        disk.keep_archive_out(health.footprint());
        let pressure = health.own_disk_pressure();
        if disk.disk_space().is_some_and(|disk_space| disk_space.lacks_files.is_some()) {
            replica.reclaim_space();
        }
        match (was_short, pressure >= Pressure::NoAdds) {
            (false, true) => {
                let (free_bytes, wanted_bytes) = (disk.free_bytes(), health.own().wanted_bytes);
                let lacks = disk.disk_space().and_then(|disk_space| disk_space.lacks_files);
                tracing::warn!(
                    free_bytes,
                    wanted_bytes,
                    lacks = lacks.map(tracing::field::debug),
                    "the disk is nearly full"
                );
            }
            (true, false) => tracing::info!("the disk has enough space again"),
            _ => {}
        }
        was_short = pressure >= Pressure::NoAdds;
        sleep(if pressure == Pressure::None { CHECK_INTERVAL } else { FAST_CHECK_INTERVAL }).await;
    }
}

#[cfg(test)]
mod tests {
    use raft::disk::OsDisk;
    use state::{JobId, JobView};

    use super::*;
    use crate::node::{ArchiveQuery, ArchiveStatus, ArchiveUnavailable, NoArchive, RemovedJob};

    const MB: u64 = 1 << 20;

    /// A disk with this much free space and so many free inodes; `None`: a disk that doesn't respond.
    #[derive(Debug)]
    struct FakeDisk(Mutex<Option<(u64, u64)>>);

    impl DiskMeter for FakeDisk {
        fn free_bytes(&self, _: &Path) -> io::Result<u64> {
            self.0.lock().unwrap().map(|free| free.0).ok_or(io::ErrorKind::TimedOut.into())
        }

        fn free_inodes(&self, _: &Path) -> Option<u64> {
            self.0.lock().unwrap().map(|free| free.1)
        }
    }

    /// An archive of 100 MB that remembers how much it may write, and whether it was deleted.
    #[derive(Debug, Default)]
    struct FakeArchive(Mutex<(u64, bool)>);

    impl Archive for FakeArchive {
        fn offer(&self, _: Vec<RemovedJob>) {}

        fn find(&self, id: &JobId) -> Result<Option<JobView>, ArchiveUnavailable> {
            NoArchive.find(id)
        }

        fn history(&self, query: &ArchiveQuery) -> Result<Vec<JobView>, ArchiveUnavailable> {
            NoArchive.history(query)
        }

        fn status(&self) -> ArchiveStatus {
            NoArchive.status()
        }

        fn disk_bytes(&self) -> u64 {
            100 * MB
        }

        fn allow(&self, bytes: u64) {
            *self.0.lock().unwrap() = (bytes / MB, false);
        }

        fn clear(&self) {
            self.0.lock().unwrap().1 = true;
        }
    }

    fn disk(space: &Arc<FakeDisk>, archive: Arc<dyn Archive>) -> Arc<DiskMonitor> {
        DiskMonitor::new(
            (Arc::new(OsDisk), Arc::clone(space) as _),
            Path::new("/d"),
            (archive, Arc::new(LogStore::new("/d/logs".into(), 0))),
            100 * MB,
            9,
        )
        .0
    }

    #[tokio::test]
    async fn a_look_that_fails_keeps_what_was_known() {
        let space = Arc::new(FakeDisk(Mutex::new(Some((5, INODES_MIN - 1)))));
        let disk = disk(&space, Arc::new(NoArchive));
        assert_eq!(disk.disk_space(), None);
        disk.measure_now().await.unwrap();
        *space.0.lock().unwrap() = None;
        assert!(disk.measure_now().await.is_err());
        let disk_space = disk.disk_space().unwrap();
        assert_eq!(
            (disk_space.free_bytes, disk_space.lacks_files),
            (5, Some(InodesOrDescriptors::Inodes))
        );
    }

    #[tokio::test]
    async fn the_archive_is_deleted_only_if_that_ends_the_shortage_or_the_disk_is_tight() {
        let (space, archive) =
            (FakeDisk(Mutex::new(Some((1500 * MB, 999)))), Arc::new(FakeArchive::default()));
        let disk = disk(&Arc::new(space), Arc::clone(&archive) as _);
        disk.measure_now().await.unwrap();
        let report_of = |payload_mb: u64| {
            disk.keep_archive_out(DiskFootprint {
                reserved_bytes: 0,
                drained_bytes: 0,
                snapshot_bytes: 0,
                payload_bytes: payload_mb * MB,
            });
            *archive.0.lock().unwrap()
        };
        let expected = [(650, false), (1, false), (0, true), (0, false), (0, true)];
        assert_eq!([0, 649, 651, 1000, 1460].map(report_of), expected);
    }

    #[test]
    fn the_free_space_of_a_directory_is_known() {
        let directory = tempfile::tempdir().unwrap();
        assert!(SystemDiskMeter.free_bytes(directory.path()).is_ok());
        assert!(SystemDiskMeter.free_bytes(&directory.path().join("missing")).is_err());
    }
}
