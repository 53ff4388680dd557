//! Keeps a server's memory small. mimalloc holds on to freed memory for a while and asks for huge pages. Both save CPU time,
//! but a server with little memory can't afford them: its threads each touch a few huge pages, and Linux then hands out all of their
//! 2 MiB.

use std::{
    env,
    sync::{Arc, OnceLock},
    time::Duration,
};

use mimalloc::sys::mi_option_purge_delay;
use quorate::node::MemoryMeter;

use super::SystemInterfaces;

/// A machine or container with less memory than this gets neither, bytes.
const LARGE_MEMORY_BYTES: u64 = 2 << 30;
/// The variable with the time for which mimalloc keeps freed memory, ms.
const PURGE_DELAY: &str = "MIMALLOC_PURGE_DELAY";
/// A server that uses this much gets huge pages, bytes.
const FROM_BYTES: u64 = 64 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Fits the allocator to the memory. Call it before the server has other threads.
///
/// Turns huge pages off at once. The future turns them on when the process has grown, unless they were off before. Child
/// processes inherit the setting, so this is not for a process that runs commands.
pub(crate) fn fit(platform: &SystemInterfaces) -> impl Future<Output = ()> + use<> {
    let is_roomy = platform.memory_bytes() >= LARGE_MEMORY_BYTES;
    if !is_roomy && env::var_os(PURGE_DELAY).is_none() {
        mimalloc::option_set(mi_option_purge_delay, 0);
    }
    let (were_on, memory): (_, Arc<dyn MemoryMeter>) =
        (stop_huge_pages(), Arc::clone(&platform.memory));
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

/// Turns huge pages off, and returns whether the process began with them.
pub(crate) fn stop_huge_pages() -> bool {
    static WERE_ON: OnceLock<bool> = OnceLock::new();
    *WERE_ON.get_or_init(|| switch(false))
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
