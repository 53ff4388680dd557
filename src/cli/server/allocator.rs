//! Keeps a server's memory small. mimalloc holds on to freed memory for a while and asks for huge pages. Both save CPU time,
//! but a server with little memory can't afford them: its threads each touch a few huge pages, and Linux then hands out all of their
//! 2 MiB.

use std::{env, os::unix::process::CommandExt as _, process::Command, sync::Arc, time::Duration};

use super::SystemInterfaces;
use crate::node::MemoryMeter;

/// A machine or container with less memory than this gets neither, bytes.
const LARGE_MEMORY_BYTES: u64 = 2 << 30;
/// The variable with the time for which mimalloc keeps freed memory, ms.
const PURGE_DELAY: &str = "MIMALLOC_PURGE_DELAY";
/// A server that uses this much gets huge pages, bytes.
const FROM_BYTES: u64 = 64 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Fits the allocator to the memory. Call it before anything is read or opened, because it may start the program again in this
/// process: mimalloc has no safe call for its settings, and reads them only at its start.
///
/// Turns huge pages off at once. The future turns them on when the process has grown, unless they were off before. Child
/// processes inherit the setting, so this is not for a process that runs commands.
pub(crate) fn fit(platform: &SystemInterfaces) -> impl Future<Output = ()> + use<> {
    let is_roomy = platform.memory_bytes() >= LARGE_MEMORY_BYTES;
    if !is_roomy
        && env::var_os(PURGE_DELAY).is_none()
        && let Ok(program) = env::current_exe()
    {
        let mut arguments = env::args_os();
        let name = arguments.next().unwrap_or_default();
        // If this fails, the server goes on as it is.
        drop(Command::new(program).arg0(name).args(arguments).env(PURGE_DELAY, "0").exec());
    }
    let (were_on, memory): (_, Arc<dyn MemoryMeter>) =
        (switch(false), Arc::clone(&platform.memory));
    async move {
        if !were_on || !is_roomy {
            return;
        }
        while memory.now().is_ok_and(|now| now.process_bytes < FROM_BYTES) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        switch(true);
    }
}

/// Returns whether that has changed anything.
#[cfg(target_os = "linux")]
fn switch(on: bool) -> bool {
    use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};
    transparent_huge_pages_are_disabled() == Ok(on) && disable_transparent_huge_pages(!on).is_ok()
}

#[cfg(not(target_os = "linux"))]
fn switch(_: bool) -> bool {
    false
}
