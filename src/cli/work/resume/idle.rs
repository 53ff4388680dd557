//! Lets the other branches of a script reach their next step before the job is released.

use std::{fs, process, time::Duration};

use rustix::process::getpgrp;
use tokio::time::{Instant, sleep};

use crate::worker::script::POLL_INTERVAL;

/// The longest delay. A process that is busy for longer does more than start a step.
const TIMEOUT: Duration = Duration::from_secs(2);
/// In how many consecutive checks the script must be idle.
const IDLE_CHECKS: u32 = 3;

/// Waits until the script's other processes are blocked. Without `/proc`, this is a short fixed delay.
pub(super) async fn until_script_is_idle() {
    let (script, deadline) = (getpgrp().as_raw_nonzero().to_string(), Instant::now() + TIMEOUT);
    let mut idle_checks = 0;
    while idle_checks < IDLE_CHECKS && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        idle_checks = if is_busy(&script) { 0 } else { idle_checks + 1 };
    }
}

/// Whether a process or one of its descendants needs the CPU or the disk.
fn is_busy(id: &str) -> bool {
    let read =
        |file| fs::read_to_string(format!("/proc/{id}/task/{id}/{file}")).unwrap_or_default();
    id.parse() != Ok(process::id())
        && (read("stat").rsplit_once(") ").is_some_and(|(_, text)| text.starts_with(['R', 'D']))
            || read("children").split_whitespace().any(is_busy))
}
