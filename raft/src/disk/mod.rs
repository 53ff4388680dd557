//! The file system as the log and the snapshots use it. It has few calls, and tests can make each
//! of them lose data, write only a part, or fail. All paths are absolute. All calls block; the log
//! makes them on a separate thread, or inline in simulation.
//!
//! | disk | purpose |
//! |---|---|
//! | [`OsDisk`] | the machine's file system |
//! | `ReadOnlyDisk` | the machine's file system, without any change |
//! | `HangingDisk` (feature `faults`) | the machine's file system, but a test can block or delay its fsyncs |
//! | `PowerLossDisk` (feature `faults`) | any other disk, but `kill -9` of the process has the effect of a power cut |
//! | `MemoryDisk` (feature `faults`) | a `PowerLossDisk` over plain memory, whose power a test can cut |

mod file_system;
#[cfg(feature = "faults")]
mod hanging;
#[cfg(feature = "faults")]
mod memory;
mod os;
mod read_only;
#[cfg(feature = "faults")]
mod staged;

pub use file_system::{DirectoryLock, Disk, DiskSpace, File, read_exact_at};
#[cfg(feature = "faults")]
pub use hanging::HangingDisk;
#[cfg(feature = "faults")]
pub use memory::MemoryDisk;
pub use os::OsDisk;
pub(crate) use read_only::ReadOnlyDisk;
#[cfg(feature = "faults")]
pub use staged::{PowerLossDisk, PowerLossMode};
