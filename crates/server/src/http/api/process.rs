//! The metrics that every exporter has about its process. Their names are those of Prometheus' own client libraries, so
//! that general dashboards show this program, too.

use std::{
    fs,
    sync::{LazyLock, atomic::AtomicU64},
};

use prometheus_client::{
    encoding::text::encode_registry,
    metrics::{counter::Counter, gauge::Gauge},
    registry::{Registry, Unit},
};
use rustix::process::{Resource, getrlimit};

/// The unit of the times in `/proc`: Linux's `USER_HZ`, which is independent of the kernel's own tick.
const TICKS_PER_SECOND: f64 = 100.0;

/// The machine's boot time, in seconds since the Unix epoch. `/proc/stat` has it, too, but in some containers that file is on
/// a FUSE mount, which can hang.
static BOOTED_S: LazyLock<Option<u64>> = LazyLock::new(booted_s);

#[cfg(target_os = "linux")]
fn booted_s() -> Option<u64> {
    use rustix::time::{ClockId, clock_gettime};

    let booted = clock_gettime(ClockId::Realtime).checked_sub(clock_gettime(ClockId::Boottime))?;
    u64::try_from(booted.tv_sec).ok()
}

#[cfg(not(target_os = "linux"))]
fn booted_s() -> Option<u64> {
    None
}

/// The metrics as `OpenMetrics` text, without the final `# EOF`. Empty on systems without `/proc`.
pub(super) fn metrics() -> String {
    let mut registry = Registry::default();
    register(&mut registry);
    let mut text = String::new();
    encode_registry(&mut text, &registry).expect("a string takes everything");
    text
}

fn register(registry: &mut Registry) {
    let Ok(status) = fs::read_to_string("/proc/self/status") else { return };
    for (name, help, field) in [
        ("process_resident_memory", "Memory of the process that is in RAM", "VmRSS:"),
        ("process_virtual_memory", "Address space of the process", "VmSize:"),
    ] {
        if let Some(kibibytes) = number_after(&status, field) {
            registry.register_with_unit(name, help, Unit::Bytes, integer_gauge(kibibytes * 1024));
        }
    }
    if let Ok(open) = fs::read_dir("/proc/self/fd") {
        // The list includes the descriptor that reads the directory.
        let open = open.count().saturating_sub(1) as u64;
        registry.register("process_open_fds", "Open file descriptors", integer_gauge(open));
    }
    let most = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    registry.register(
        "process_max_fds",
        "Maximum number of open file descriptors",
        integer_gauge(most),
    );
    let times = fs::read_to_string("/proc/self/stat").ok();
    if let Some(ProcessTimes { cpu_s, started_s }) =
        times.as_deref().and_then(ProcessTimes::from_stat)
    {
        let cpu = Counter::<f64, AtomicU64>::default();
        cpu.inc_by(cpu_s);
        let help = "Processor time of the process, in user mode and in the kernel";
        registry.register_with_unit("process_cpu", help, Unit::Seconds, cpu);
        if let Some(booted_s) = *BOOTED_S {
            let started = Gauge::<f64, AtomicU64>::default();
            started.set(seconds(booted_s) + started_s);
            let help = "Start time of the process since the Unix epoch";
            registry.register_with_unit("process_start_time", help, Unit::Seconds, started);
        }
    }
}

fn integer_gauge(value: u64) -> Gauge {
    let gauge = Gauge::default();
    gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
    gauge
}

/// The number in the line that begins with `field`.
fn number_after(text: &str, field: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(field))?;
    line.split_whitespace().next()?.parse().ok()
}

#[expect(clippy::cast_precision_loss, reason = "a graph shows 53 bits")]
fn seconds(whole: u64) -> f64 {
    whole as f64
}

/// The times in `/proc/self/stat`.
struct ProcessTimes {
    cpu_s: f64,
    /// The process's start, in seconds after the machine's start.
    started_s: f64,
}

impl ProcessTimes {
    /// `proc_pid_stat(5)`: fields 14 and 15 are the CPU time, field 22 is the start. The second field, the
    /// program's name, may contain spaces and parentheses; it ends at the last closing parenthesis.
    fn from_stat(stat: &str) -> Option<Self> {
        let (_, rest) = stat.rsplit_once(')')?;
        let fields: Vec<&str> = rest.split_whitespace().collect();
        let ticks = |field: usize| fields.get(field - 3)?.parse::<u64>().ok().map(seconds);
        let cpu_s = (ticks(14)? + ticks(15)?) / TICKS_PER_SECOND;
        Some(Self { cpu_s, started_s: ticks(22)? / TICKS_PER_SECOND })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[test]
    fn process_metrics_have_the_names_that_every_exporter_uses() {
        let text = metrics();
        let value = |name: &str| {
            let line = text.lines().find_map(|line| line.strip_prefix(&format!("{name} ")));
            line.unwrap_or_else(|| panic!("no {name}: {text}")).parse::<f64>().unwrap()
        };
        assert!(value("process_resident_memory_bytes") > 1_000_000.0);
        assert!(value("process_virtual_memory_bytes") > value("process_resident_memory_bytes"));
        assert!(value("process_open_fds") >= 3.0);
        assert!(value("process_max_fds") >= value("process_open_fds"));
        assert!(value("process_cpu_seconds_total") >= 0.0);
        assert!(value("process_start_time_seconds") > 1_700_000_000.0);
        assert!(!text.contains("# EOF"));
    }

    #[test]
    fn a_programs_name_may_have_spaces_and_parentheses() {
        let stat = "7 (a) b (c)) S 1 7 7 0 -1 0 0 0 0 0 150 50 0 0 20 0 9 0 1234 0 0";
        let times = ProcessTimes::from_stat(stat).unwrap();
        assert!((times.cpu_s - 2.0).abs() < 1e-9 && (times.started_s - 12.34).abs() < 1e-9);
    }
}
