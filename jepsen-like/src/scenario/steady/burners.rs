//! Processes that keep cores busy.

use std::{
    process::{Command, Stdio},
    sync::Arc,
    time::Instant,
};

use crate::{
    cluster::{Process, cpu_ticks},
    exit::RunError,
    report::GoalCheck,
    sweeper::CleanupProcess,
};

/// Clock ticks per second in `/proc` (`USER_HZ`), the same on every supported Linux.
const TICKS: f64 = 100.0;
/// The least share of a core that each process must get.
const SHARE_MIN: f64 = 0.1;

/// The running processes. Dropping this ends them.
pub(super) struct CpuBurners {
    processes: Vec<Process>,
    since: Instant,
}

impl CpuBurners {
    pub(super) fn start(count: u16, sweeper: &Arc<CleanupProcess>) -> Result<Self, RunError> {
        let start = |_| {
            let mut command = Command::new("sh");
            command
                .args(["-c", "while :; do :; done"])
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(Stdio::null());
            Process::start(&mut command, sweeper)
        };
        let processes = (0..count).map(start).collect::<Result<_, _>>()?;
        Ok(Self { processes, since: Instant::now() })
    }

    /// Checks how much CPU time they got.
    pub(super) fn check(&self) -> Option<GoalCheck> {
        if self.processes.is_empty() {
            return None;
        }
        let seconds = self.since.elapsed().as_secs_f64();
        let shares: Vec<f64> = self
            .processes
            .iter()
            .map(|process| {
                let ticks = cpu_ticks(process.pid()).unwrap_or(0);
                f64::from(u32::try_from(ticks).unwrap_or(u32::MAX)) / TICKS / seconds.max(0.001)
            })
            .collect();
        let sum: f64 = shares.iter().sum();
        let detail: Vec<String> =
            shares.iter().map(|share| format!("{:.0} %", share * 100.0)).collect();
        let burnt = shares.iter().all(|share| *share >= SHARE_MIN);
        let asked = format!("≥ {:.0} % each", SHARE_MIN * 100.0);
        Some(
            GoalCheck::evidence("cores burnt beside it", detail.join(", "), asked, burnt)
                .valued(sum),
        )
    }
}
