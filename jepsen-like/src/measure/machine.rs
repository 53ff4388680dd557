//! Describes the machine on which a measurement was taken.

use std::{
    fmt, fs,
    io::Write as _,
    path::Path,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};

use super::Distribution;
use crate::exit::RunError;

/// How many fsyncs are timed before a run.
const FSYNCS: usize = 40;

/// The facts about the machine before the first node starts.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct MachineInfo {
    cores: usize,
    /// Over the last minute.
    load_average: String,
    processor: String,
    kernel: String,
    /// The median and the greatest of a few `fdatasync` of 512 bytes where the data directories will be.
    fdatasync_median_us: u64,
    fdatasync_max_us: u64,
}

impl MachineInfo {
    /// Inspects the machine, and the disk of `folder`.
    pub(crate) fn inspect(folder: &Path) -> Result<Self, RunError> {
        let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
        let load_average = read("/proc/loadavg");
        let syncs = time_fsyncs(folder).map_err(RunError::harness(folder.display().to_string()))?;
        Ok(Self {
            cores: std::thread::available_parallelism().map_or(0, usize::from),
            load_average: load_average.split(' ').next().unwrap_or_default().to_owned(),
            processor: cpu_model_of(&read("/proc/cpuinfo")),
            kernel: read("/proc/sys/kernel/osrelease").trim().to_owned(),
            fdatasync_median_us: micros(syncs.median()),
            fdatasync_max_us: micros(syncs.max()),
        })
    }
}

impl fmt::Display for MachineInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cores, load_average, processor, kernel, .. } = self;
        write!(
            f,
            "{cores} cores ({processor}), load average {load_average} before, Linux {kernel}, \
             fdatasync {} µs (max {})",
            self.fdatasync_median_us, self.fdatasync_max_us
        )
    }
}

fn micros(time: Option<Duration>) -> u64 {
    u64::try_from(time.unwrap_or_default().as_micros()).unwrap_or(u64::MAX)
}

fn time_fsyncs(folder: &Path) -> std::io::Result<Distribution> {
    let mut file = tempfile::tempfile_in(folder)?;
    let sync = |_| {
        file.write_all(&[0; 512])?;
        let start = Instant::now();
        file.sync_data()?;
        Ok(start.elapsed())
    };
    (0..FSYNCS).map(sync).collect::<std::io::Result<Vec<Duration>>>().map(Distribution::from_iter)
}

fn cpu_model_of(cpuinfo: &str) -> String {
    let name = cpuinfo.lines().find(|line| line.starts_with("model name"));
    let name = name.and_then(|line| line.split_once(':')).map(|(_, name)| name.trim());
    name.unwrap_or("unknown").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cpu_model_is_read() {
        assert_eq!(cpu_model_of("processor : 0\nmodel name\t: AMD EPYC\nflags : x\n"), "AMD EPYC");
        assert_eq!(cpu_model_of(""), "unknown");
    }

    #[test]
    fn this_machine_has_cores_and_a_disk_that_syncs() {
        let directory = tempfile::tempdir().unwrap();
        let machine = MachineInfo::inspect(directory.path()).unwrap();
        assert!(machine.cores > 0);
        assert!(machine.to_string().contains("fdatasync"), "{machine}");
    }
}
