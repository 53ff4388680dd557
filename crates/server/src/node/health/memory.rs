//! Checks how much memory this node uses, so that no producer fills it until the system kills the process. A cluster holds only
//! what its smallest voter holds: a voter that is short of memory notifies the others, and all refuse new jobs meanwhile.
//! Claims and the calls of holders continue, because they empty the queue. Higher levels of pressure are the same as for the
//! disk (`budget.rs`).

use std::{
    fmt, fs, io,
    path::Path,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use raft::Replica;
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::Notify,
    task::spawn_blocking,
    time::{Instant, timeout},
};

use super::{HealthMonitor, Pressure};
use crate::node::{
    local_state::Machine,
    peers::{LowMemory, MemorySeverity},
};

/// How often to check the memory, and after how many bytes of new jobs to check it at once.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const CHECK_AFTER_BYTES: u64 = 16 << 20;
/// How often to read the memory limit. It may change while the process runs.
const READ_LIMIT_EVERY: Duration = Duration::from_secs(10);
/// How often a voter that is short of memory repeats it.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The part of the memory limit that may be used, percent, unless `memory_max_bytes` is set.
const PART: u64 = 70;
/// A node that uses this much of what it may use refuses long results, too, percent.
const SEVERE: u64 = 121;
/// Long results are also refused when less than this is left up to the limit: so much may be on its way into the log. With a small
/// limit, they are refused halfway between new jobs and claims instead.
const IN_FLIGHT_BYTES: u64 = 128 << 20;
/// Claims are refused when less than this is left up to the limit, but at least a 16th of the limit and at most an 8th.
const SPENT_BYTES: u64 = 40 << 20;
/// A process uses about this much more than its jobs weigh.
const BESIDE_JOBS_BYTES: u64 = 200 << 20;
/// The machine should have this much available memory, or a twentieth of its memory if that is less.
const AVAILABLE_BYTES: u64 = 300 << 20;

/// The memory of this process and its machine, bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemorySample {
    /// The memory that only this process uses. Files that the system caches don't count.
    pub process_bytes: u64,
    /// The memory of the machine.
    pub machine_bytes: u64,
    /// The memory that the machine could still give to processes.
    pub available_bytes: u64,
}

/// Measures the memory.
pub trait MemoryMeter: fmt::Debug + Send + Sync {
    /// The current use of memory. May block.
    fn now(&self) -> io::Result<MemorySample>;

    /// The least memory limit of the groups that contain this process; `None` without a limit. May block.
    fn limit_bytes(&self) -> Option<u64>;
}

/// The memory as Linux reports it in `/proc` and `/sys`.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemMemoryMeter;

impl MemoryMeter for SystemMemoryMeter {
    fn now(&self) -> io::Result<MemorySample> {
        let status = fs::read_to_string("/proc/self/status")?;
        let machine = fs::read_to_string("/proc/meminfo")?;
        let missing = || io::Error::from(io::ErrorKind::InvalidData);
        Ok(MemorySample {
            process_bytes: line(&status, "RssAnon:").ok_or_else(missing)?,
            machine_bytes: line(&machine, "MemTotal:").ok_or_else(missing)?,
            available_bytes: line(&machine, "MemAvailable:").ok_or_else(missing)?,
        })
    }

    fn limit_bytes(&self) -> Option<u64> {
        let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
        limit_of(&groups, Path::new("/sys/fs/cgroup"))
    }
}

/// The value of a line such as `MemTotal:  16316412 kB`, bytes.
fn line(text: &str, name: &str) -> Option<u64> {
    let value = text.lines().find_map(|line| line.strip_prefix(name))?;
    value.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
}

/// The least limit of the memory groups in `/proc/self/cgroup` and of all groups above them. In a container, the paths there
/// may be those of its host; then only the container's own group is found, which is the root.
fn limit_of(groups: &str, root: &Path) -> Option<u64> {
    let mut limits = Vec::new();
    for line in groups.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let kinds = fields.next().unwrap_or("");
        let group = Path::new(fields.next().unwrap_or("/"));

        for group in group.ancestors().filter_map(|group| group.strip_prefix("/").ok()) {
            if kinds.is_empty() {
                // Above `memory.high`, the system slows the process down to a crawl.
                limits.extend(limit_in(&root.join(group).join("memory.max"), ""));
                limits.extend(limit_in(&root.join(group).join("memory.high"), ""));
            } else if kinds.split(',').any(|kind| kind == "memory") {
                // cgroup v1 also reports the limit of the groups that a container can't see, such as that of an ECS task.
                let folder = root.join("memory").join(group);
                limits.extend(limit_in(&folder.join("memory.limit_in_bytes"), ""));
                limits.extend(limit_in(&folder.join("memory.stat"), "hierarchical_memory_limit "));
            }
        }
    }
    limits.into_iter().min()
}

/// The number after `prefix` in a group's file. A group without a limit has the text `max` or a number that no machine reaches.
fn limit_in(file: &Path, prefix: &str) -> Option<u64> {
    let text = fs::read_to_string(file).ok()?;
    text.lines().find_map(|line| line.strip_prefix(prefix))?.trim().parse().ok()
}

/// The memory of this node, as of the last check.
#[derive(Debug)]
pub(crate) struct MemoryMonitor {
    meter: Arc<dyn MemoryMeter>,
    /// The setting `memory_max_bytes`; 0 turns the check off.
    set_max_bytes: Option<u64>,
    known: Mutex<MemoryStatus>,
    /// The size of the jobs that were added since the last check.
    added_bytes: AtomicU64,
    check_now: Notify,
    /// Whether this system doesn't report how much memory is used.
    is_blind: AtomicBool,
}

#[derive(Debug, Clone, Copy, Default)]
struct MemoryStatus {
    limit_bytes: Option<u64>,
    /// `None` before the first check.
    use_now: Option<MemoryUse>,
    shortage: Option<LowMemory>,
    is_spent: bool,
    kept: ReusableMemory,
    /// The part of `kept` that no copy of the state can hold, bytes.
    reusable_bytes: u64,
}

/// Follows the memory that jobs have left and that the process still has. New jobs fill it without making the process grow.
#[derive(Debug, Clone, Copy, Default)]
struct ReusableMemory {
    /// The weight of the state that the process has memory for, bytes.
    weight: u64,
    /// The least size of the process since the state filled that memory, bytes.
    process_bytes: u64,
}

impl ReusableMemory {
    /// Returns that memory at this weight of the state and this size of the process, bytes.
    fn follow(&mut self, weight: u64, process_bytes: u64) -> u64 {
        let returned_bytes = self.process_bytes.saturating_sub(process_bytes);
        let kept_bytes = self.weight.saturating_sub(weight + returned_bytes);
        let process_bytes =
            if kept_bytes == 0 { process_bytes } else { process_bytes.min(self.process_bytes) };
        *self = Self { weight: weight + kept_bytes, process_bytes };
        kept_bytes
    }
}

/// The memory that a node uses, and how much it may use before new jobs are refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryUse {
    /// The memory that the node uses or has reserved for failed attempts, bytes.
    pub used_bytes: u64,
    /// The memory that it may use, bytes.
    pub max_bytes: u64,
}

impl MemoryMonitor {
    pub(crate) fn new(meter: Arc<dyn MemoryMeter>, set_max_bytes: Option<u64>) -> Self {
        let (known, added_bytes, check_now, is_blind) = Default::default();
        Self { meter, set_max_bytes, known, added_bytes, check_now, is_blind }
    }

    /// Whether nothing is checked, because this system has no `/proc`.
    pub(crate) fn cannot_measure(&self) -> bool {
        self.is_blind.load(Ordering::Relaxed)
    }

    /// The use at the last check; `None` before the first check, or without any.
    pub(crate) fn use_now(&self) -> Option<MemoryUse> {
        self.lock().use_now
    }

    /// The shortage at the last check; `None` if there is enough memory.
    pub(crate) fn shortage(&self) -> Option<LowMemory> {
        self.need().filter(|lack| lack.pressure() >= Pressure::NoAdds)
    }

    /// Like [`MemoryMonitor::shortage`], but already when finished jobs should leave early.
    pub(super) fn need(&self) -> Option<LowMemory> {
        self.lock().shortage
    }

    /// Whether the system is about to end this process for lack of memory. That depends on its real limit, not on the setting, so
    /// a backlog above the setting is worked off.
    pub(super) fn is_spent(&self) -> bool {
        self.lock().is_spent
    }

    /// Whether a paused backup must end to free its copy of the state. At step 2, that requires a state that has shrunk since the
    /// copy: otherwise the copy may cost nothing, and a full cluster needs its backups too.
    pub(crate) fn must_free_copy(&self, copy_weight: u64, weight: u64) -> bool {
        self.shortage().is_some_and(|lack| {
            lack.pressure() >= Pressure::NoResults || copy_weight > weight + lack.max_bytes / 32
        })
    }

    /// Notes that this many bytes are on their way into the state.
    pub(crate) fn record_added(&self, bytes: u64) {
        let added_bytes = self.added_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        // With a small limit, the steps of backpressure are only a few megabytes apart.
        let step_bytes = self.use_now().map_or(u64::MAX, |memory_use| memory_use.max_bytes / 128);
        if added_bytes >= CHECK_AFTER_BYTES.min(step_bytes) {
            self.added_bytes.store(0, Ordering::Relaxed);
            self.check_now.notify_one();
        }
    }

    /// Reads the memory limit.
    fn read_limit(&self) {
        let limit_bytes = self.meter.limit_bytes();
        self.lock().limit_bytes = limit_bytes;
    }

    /// Checks the memory. `weight` is the size of the state, and `reserved_bytes` what its jobs need to fail once. `held_bytes` is
    /// the most that copies of the state and connections take. If the memory can't be read, the last known values stay.
    fn check_now(&self, weight: u64, reserved_bytes: u64, held_bytes: u64) -> io::Result<()> {
        let now = self.meter.now()?;
        let mut known = self.lock();
        let limit_bytes = known.limit_bytes.unwrap_or(u64::MAX).min(now.machine_bytes);
        let max_bytes = self.set_max_bytes.unwrap_or(limit_bytes / 100 * PART);
        let spent_bytes = limit_bytes - SPENT_BYTES.clamp(limit_bytes / 16, limit_bytes / 8);
        // The process keeps the memory that a purge frees, so its size alone doesn't show whether there is headroom. Requests
        // can't count on that memory, because it lies in small pieces: the closer the process is to the limit, the less of it
        // counts, so that every step of backpressure still comes in turn. Jobs that leave the state aren't freed while a copy has
        // them, but a copy takes nothing of what was free before.
        let kept_bytes = known.kept.follow(weight, now.process_bytes);
        let free_before_bytes = known.reusable_bytes.min(kept_bytes);
        known.reusable_bytes = kept_bytes.saturating_sub(held_bytes).max(free_before_bytes);
        let room_bytes =
            known.reusable_bytes.min(2 * spent_bytes.saturating_sub(now.process_bytes));
        let live_bytes = weight + held_bytes;
        let most_bytes = live_bytes + live_bytes / 10 * 3 + beside_jobs_bytes(max_bytes);
        let used_bytes = now.process_bytes.saturating_sub(room_bytes).min(most_bytes);
        known.use_now = Some(MemoryUse { used_bytes: used_bytes + reserved_bytes, max_bytes });
        let was_short = known.shortage.is_some_and(|lack| lack.pressure() >= Pressure::NoAdds);
        let severe_bytes = limit_bytes
            .saturating_sub(IN_FLIGHT_BYTES)
            .max(max_bytes.midpoint(spent_bytes))
            .min(max_bytes / 100 * SEVERE);
        let quarters = quarters_used(
            severe_bytes.saturating_sub(used_bytes),
            severe_bytes.saturating_sub(max_bytes),
        );
        // The reservation only keeps new jobs out. It must not hold up the calls that drain the backlog.
        known.shortage =
            shortage_at(used_bytes + reserved_bytes, max_bytes, &now, was_short, quarters);
        known.is_spent = used_bytes >= spent_bytes;
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, MemoryStatus> {
        self.known.lock().expect("nothing panics while the memory is locked")
    }
}

impl LowMemory {
    /// What the cluster refuses, unless the node's memory is spent.
    pub(super) fn pressure(self) -> Pressure {
        match self.severity {
            MemorySeverity::Nearly => Pressure::Evicting,
            MemorySeverity::Short => Pressure::NoAdds,
            MemorySeverity::Halfway => Pressure::NoSaves,
            MemorySeverity::ThreeQuarters => Pressure::NoWakeUps,
            MemorySeverity::Severe => Pressure::NoResults,
        }
    }
}

/// The most memory that counts beside that of jobs, so that without jobs there is always headroom. A busy server does use it,
/// because the log's cache, snapshots and the archive don't shrink with the limit.
pub(crate) fn beside_jobs_bytes(max_bytes: u64) -> u64 {
    BESIDE_JOBS_BYTES.min(max_bytes - max_bytes / 16)
}

/// How many whole quarters of the headroom between new jobs and long results are used, if `left_bytes` of it remain.
fn quarters_used(left_bytes: u64, headroom_bytes: u64) -> u64 {
    4_u64.saturating_sub(left_bytes.div_ceil((headroom_bytes / 4).max(1)))
}

/// The shortage at this use of memory. A shortage ends when there is a little more headroom than it began with, so that it
/// doesn't come and go ten times per second.
fn shortage_at(
    used_bytes: u64,
    max_bytes: u64,
    now: &MemorySample,
    was_short: bool,
    quarters: u64,
) -> Option<LowMemory> {
    let wanted_bytes = AVAILABLE_BYTES.min(now.machine_bytes / 20);
    let available_bytes = now.available_bytes;
    let (most_bytes, least_bytes) = if was_short {
        (max_bytes - max_bytes / 32, wanted_bytes + wanted_bytes / 8)
    } else {
        (max_bytes, wanted_bytes)
    };
    let is_over = used_bytes >= most_bytes;
    let of_machine =
        quarters_used(available_bytes.saturating_sub(wanted_bytes / 2), wanted_bytes / 2);
    let is_short = is_over || available_bytes < least_bytes;
    let is_nearly_short = used_bytes >= max_bytes / 7 * 6 || available_bytes < least_bytes / 4 * 5;
    let severity = match (is_short, quarters.max(of_machine)) {
        (true, 4..) => MemorySeverity::Severe,
        (true, 3) => MemorySeverity::ThreeQuarters,
        (true, 2) => MemorySeverity::Halfway,
        (true, _) => MemorySeverity::Short,
        (false, _) if is_nearly_short => MemorySeverity::Nearly,
        (false, _) => return None,
    };
    let available_bytes = (!is_over && available_bytes < least_bytes).then_some(available_bytes);
    Some(LowMemory { used_bytes, max_bytes, available_bytes, severity })
}

/// Runs `read` on a blocking thread, because in some containers the files are on a FUSE mount, which can hang. The simulation has
/// only one thread.
async fn read_on_blocking_thread<T: Send + 'static>(
    health: &Arc<HealthMonitor>,
    read: impl FnOnce(&MemoryMonitor) -> T + Send + 'static,
) -> T {
    if Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
        return read(health.memory());
    }
    let health = Arc::clone(health);
    match spawn_blocking(move || read(health.memory())).await {
        Ok(result) => result,
        // The runtime is shutting down, or the panic was already logged.
        Err(_) => std::future::pending().await,
    }
}

/// Checks the memory repeatedly until the future is dropped. Logs each change once, and reports it to the other nodes.
pub(super) async fn watch(health: Arc<HealthMonitor>, replica: Replica<Machine>) {
    let memory = health.memory();
    if memory.set_max_bytes == Some(0) {
        return;
    }
    let (mut reported, mut reported_at, mut limit_read_at) =
        (None, Instant::now(), None::<Instant>);
    let mut was_readable = true;
    loop {
        if limit_read_at.is_none_or(|at| at.elapsed() >= READ_LIMIT_EVERY) {
            read_on_blocking_thread(&health, MemoryMonitor::read_limit).await;
            limit_read_at = Some(Instant::now());
        }
        let (weight, reserved_bytes, held_bytes) = replica.read_machine(|machine| {
            (machine.state().weight(), machine.state().reserved_weight(), machine.held_bytes())
        });
        let look =
            move |memory: &MemoryMonitor| memory.check_now(weight, reserved_bytes, held_bytes);
        match read_on_blocking_thread(&health, look).await {
            Ok(()) => was_readable = true,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                tracing::warn!("the memory guard is off: it needs the /proc of Linux");
                memory.is_blind.store(true, Ordering::Relaxed);
                return;
            }
            Err(error) if was_readable => {
                tracing::warn!(%error, "cannot read how much memory is used");
                was_readable = false;
            }
            Err(_) => {}
        }
        let lack = memory.need();
        let degree = |lack: Option<LowMemory>| lack.map(LowMemory::pressure);
        let is_short = |lack: Option<LowMemory>| degree(lack) >= Some(Pressure::NoAdds);
        match lack {
            Some(lack) if is_short(Some(lack)) && !is_short(reported) => {
                tracing::warn!("short of memory: {lack}");
            }
            now if is_short(reported) && !is_short(now) => {
                tracing::info!("there is enough memory again");
            }
            Some(_) | None => {}
        }
        if degree(lack) != degree(reported)
            || lack.is_some() && reported_at.elapsed() >= REPORT_INTERVAL
        {
            health.report_memory_lack(lack);
            (reported, reported_at) = (lack, Instant::now());
        }
        _ = timeout(CHECK_INTERVAL, memory.check_now.notified()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::{
        MemorySeverity::{Halfway, Nearly, Severe, Short, ThreeQuarters},
        *,
    };

    const MB: u64 = 1 << 20;

    /// A process with this much memory, on a machine with 8 GB, in a group with 1000 MB.
    #[derive(Debug)]
    struct FakeMemory {
        process_mb: u64,
        available_mb: u64,
    }

    impl MemoryMeter for FakeMemory {
        fn now(&self) -> io::Result<MemorySample> {
            Ok(MemorySample {
                process_bytes: self.process_mb * MB,
                machine_bytes: 8000 * MB,
                available_bytes: self.available_mb * MB,
            })
        }

        fn limit_bytes(&self) -> Option<u64> {
            Some(1000 * MB)
        }
    }

    fn memory(process_mb: u64, available_mb: u64, set_max_bytes: Option<u64>) -> MemoryMonitor {
        let memory =
            MemoryMonitor::new(Arc::new(FakeMemory { process_mb, available_mb }), set_max_bytes);
        memory.read_limit();
        memory
    }

    /// How short the memory is.
    fn degree(memory: &MemoryMonitor, weight_mb: u64) -> Option<MemorySeverity> {
        memory.check_now(weight_mb * MB, 0, 0).unwrap();
        memory.need().map(|lack| lack.severity)
    }

    #[test]
    fn seven_tenths_of_the_limit_may_be_used() {
        let of = |process_mb| degree(&memory(process_mb, 4000, None), 5000);
        assert_eq!(
            [599, 690, 701, 773, 774, 810, 811, 850].map(of),
            [
                None,
                Some(Nearly),
                Some(Short),
                Some(Short),
                Some(Halfway),
                Some(Halfway),
                Some(ThreeQuarters),
                Some(Severe)
            ]
        );
        let set = |max_mb: u64| degree(&memory(690, 4000, Some(max_mb * MB)), 5000);
        assert_eq!([600, 500, 700].map(set), [Some(Halfway), Some(Severe), Some(Nearly)]);
    }

    #[test]
    fn the_reservation_for_failures_stops_only_adds() {
        let memory = memory(500, 4000, None);
        memory.check_now(400 * MB, 600 * MB, 0).unwrap();
        assert_eq!(
            (memory.need().map(|lack| lack.severity), memory.is_spent()),
            (Some(Short), false)
        );
    }

    #[test]
    fn only_the_real_limit_stops_claims() {
        let is_spent = |process_mb| {
            let memory = memory(process_mb, 4000, Some(100 * MB));
            degree(&memory, 5000);
            memory.is_spent()
        };
        assert_eq!([937, 938].map(is_spent), [false, true]);
    }

    #[test]
    fn memory_that_a_purge_freed_counts_as_headroom() {
        let small = memory(221, 4000, Some(210 * MB));
        assert_eq!(degree(&small, 130), Some(Short));
        assert_eq!(degree(&small, 35), None, "only the tombstones are left");
        assert_eq!(degree(&small, 110), Some(Nearly));
        assert_eq!(degree(&small, 120), Some(Short));
    }

    #[test]
    fn memory_that_the_system_got_back_is_not_counted_twice() {
        let mut kept = ReusableMemory::default();
        let mut follow = |(weight, process_bytes)| kept.follow(weight, process_bytes);
        assert_eq!([(130, 220), (30, 220), (30, 180)].map(&mut follow), [0, 100, 60]);
        let requests_come_and_go = [(30, 250), (30, 180), (30, 250), (30, 180)];
        assert_eq!(requests_come_and_go.map(&mut follow), [60; 4]);
        let a_smaller_backlog_later = [(0, 40), (100, 210), (25, 210)];
        assert_eq!(a_smaller_backlog_later.map(&mut follow), [0, 0, 75]);
    }

    #[test]
    fn close_to_the_limit_only_a_small_state_has_headroom() {
        let full = memory(950, 4000, None);
        assert_eq!(degree(&full, 700), Some(Severe));
        assert_eq!(degree(&full, 380), Some(Short), "694 MB are too near to the limit");
        assert_eq!(degree(&full, 300), None);
        assert_eq!(degree(&full, 380), Some(Nearly));
    }

    #[test]
    fn evicted_results_count_while_a_copy_holds_them() {
        let full = memory(860, 4000, None);
        assert_eq!(degree(&full, 650), Some(Severe));
        full.check_now(100 * MB, 0, 650 * MB).unwrap();
        assert_eq!(full.use_now().unwrap().used_bytes, 860 * MB);
        assert_eq!(full.need().map(|lack| lack.severity), Some(Severe));
        assert_eq!(degree(&full, 100), None, "the copy is closed");
    }

    #[test]
    fn a_small_copy_does_not_take_away_the_headroom_after_a_purge() {
        let purged = memory(860, 4000, None);
        purged.check_now(20 * MB, 0, 20 * MB).unwrap();
        assert_eq!(purged.need(), None);
    }

    #[test]
    fn a_copy_does_not_take_away_the_memory_that_was_free_before_it() {
        let drained = memory(720, 4000, None);
        drained.check_now(520 * MB, 0, 0).unwrap();
        drained.check_now(260 * MB, 0, 0).unwrap();

        drained.check_now(260 * MB, 0, 260 * MB).unwrap();

        assert_eq!(drained.need(), None);
    }

    #[test]
    fn a_copy_must_be_freed_at_step_3_and_at_step_2_if_the_state_has_shrunk() {
        let must_free = |(process_mb, weight_mb)| {
            let memory = memory(process_mb, 4000, None);
            memory.check_now(weight_mb * MB, 0, 500 * MB).unwrap();
            memory.must_free_copy(500 * MB, weight_mb * MB)
        };
        let cases = [(690, 100), (710, 500), (710, 400), (860, 500)];
        assert_eq!(cases.map(must_free), [false, false, true, true]);
    }

    /// A process whose size a test sets, in a group with this limit.
    #[derive(Debug)]
    struct GrowingMemory {
        process_bytes: AtomicU64,
        limit_bytes: u64,
    }

    impl MemoryMeter for GrowingMemory {
        fn now(&self) -> io::Result<MemorySample> {
            let process_bytes = self.process_bytes.load(Ordering::Relaxed);
            Ok(MemorySample { process_bytes, machine_bytes: 1 << 40, available_bytes: 1 << 39 })
        }

        fn limit_bytes(&self) -> Option<u64> {
            Some(self.limit_bytes)
        }
    }

    /// The steps that a process passes while it grows from `from` percent of its limit. `weight_bytes` has the state's weight at each
    /// percentage.
    fn steps(
        limit_bytes: u64,
        from: u64,
        weight_bytes: impl Fn(u64) -> u64,
    ) -> Vec<(Option<MemorySeverity>, bool)> {
        let meter = Arc::new(GrowingMemory { process_bytes: AtomicU64::new(0), limit_bytes });
        let memory = MemoryMonitor::new(meter.clone(), None);
        memory.read_limit();
        let step = |permille: u64| {
            meter.process_bytes.store(limit_bytes / 1000 * permille, Ordering::Relaxed);
            memory.check_now(weight_bytes(permille / 10), 0, 0).unwrap();
            (memory.need().map(|lack| lack.severity), memory.is_spent())
        };
        let mut steps: Vec<_> = (10 * from..=1000).map(step).collect();
        steps.dedup();
        steps
    }

    #[test]
    fn no_step_is_skipped_at_any_limit_even_after_a_purge() {
        let all = [
            (None, false),
            (Some(Nearly), false),
            (Some(Short), false),
            (Some(Halfway), false),
            (Some(ThreeQuarters), false),
            (Some(Severe), false),
            (Some(Severe), true),
        ];
        for limit_bytes in [64, 128, 300, 426, 600, 1000, 64_000].map(|limit_mb| limit_mb * MB) {
            assert_eq!(steps(limit_bytes, 0, |_| limit_bytes), all, "{limit_bytes}");
            // The purge at 50 % returns nothing to the system, and the new jobs can't use what it has freed.
            let purged = |percent| if percent == 50 { 2 * limit_bytes } else { limit_bytes };
            assert_eq!(steps(limit_bytes, 50, purged), all, "{limit_bytes}");
        }
    }

    #[test]
    fn a_machine_without_available_memory_is_short_too() {
        let of = |available_mb| degree(&memory(100, available_mb, None), 10);
        assert_eq!([400, 301, 299, 149].map(of), [None, Some(Nearly), Some(Short), Some(Severe)]);
    }

    #[test]
    fn the_least_limit_above_the_process_counts() {
        let root = tempfile::tempdir().unwrap();
        let write = |file: &str, text: &str| {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        let limit = |groups: &str| limit_of(groups, root.path());
        assert_eq!(limit("0::/a/b\n"), None);
        write("a/b/memory.max", "max\n");
        write("a/memory.max", "500\n");
        assert_eq!(limit("0::/a/b\n"), Some(500));
        write("a/b/memory.high", "450\n");
        assert_eq!(limit("0::/a/b\n"), Some(450));
        write("memory/memory.limit_in_bytes", "9223372036854771712\n");
        write("memory/c/memory.limit_in_bytes", "400\n");
        let groups = "5:cpu,cpuacct:/x\n4:memory:/c/of-the-host\n0::/\n";
        assert_eq!(limit(groups), Some(400));
        write(
            "memory/memory.stat",
            "rss 1\nhierarchical_memory_limit 300\nhierarchical_memsw_limit 2\n",
        );
        assert_eq!(limit(groups), Some(300), "a hidden group has the limit");
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
    fn the_memory_of_this_process_is_known() {
        let now = SystemMemoryMeter.now().unwrap();
        assert!(now.process_bytes > 0 && now.process_bytes < now.machine_bytes, "{now:?}");
    }
}
