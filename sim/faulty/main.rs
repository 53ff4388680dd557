//! The server's test build: `queue` on a platform into which the harness injects faults while it runs.
//!
//! Data that isn't fsynced stays in this process's memory, so `kill -9` is a power cut: that data is lost, partly kept
//! or torn, depending on the process id. `QUORATE_FAULTS` names a directory of fault settings (`settings.rs`) for the
//! disk and the clocks.

mod clock;
mod settings;
mod space;

use std::{process::ExitCode, sync::Arc};

use quorate_cli::cli::SystemInterfaces;
use raft::disk::{HangingDisk, PowerLossDisk, PowerLossMode};

fn main() -> ExitCode {
    let seed = u64::from(std::process::id());
    let loss = [PowerLossMode::Lose, PowerLossMode::Keep, PowerLossMode::Tear]
        [usize::try_from(seed % 3).unwrap_or_default()];
    let drive = HangingDisk::default();
    let disk = Arc::new(PowerLossDisk::new(Arc::new(drive.clone()), loss, seed));
    let settings = Arc::new(settings::FaultSettings::default());
    if let Some(folder) = std::env::var_os("QUORATE_FAULTS") {
        settings::follow(folder.into(), Arc::clone(&settings), drive, Arc::clone(&disk));
    }
    quorate_cli::cli::main_over(SystemInterfaces {
        disk,
        clock: Arc::new(clock::SkewedClock::new(Arc::clone(&settings))),
        space: Arc::new(space::FakeDiskSpace(settings)),
        ..SystemInterfaces::system()
    })
}
