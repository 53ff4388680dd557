//! The fault settings that the harness writes: small files with a number each. A missing file means no fault.
//!
//! | file | what happens while it is there |
//! |---|---|
//! | `wall-offset-ms` | the wall clock is off by this much |
//! | `rate-permille` | the monotonic clock runs at this rate: 1000 is normal |
//! | `sync-delay-ms` | each fsync takes this much longer |
//! | `free-bytes` | the disk reports this much free space |
//! | `fail-sync` | the next fsync fails, and its data is lost |
//!
//! The file `seen` reports what was injected: a line for each setting, with its value and how often it took effect.

use std::{
    fmt::Write as _,
    fs,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
    time::Duration,
};

use raft::disk::{HangingDisk, PowerLossDisk};

/// The interval for polling the files.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The value of a setting that isn't set.
const NONE: i64 = i64::MIN;

/// One fault setting, and how often it was used.
#[derive(Debug)]
pub struct FaultSetting {
    value: AtomicI64,
    times: AtomicU64,
}

impl Default for FaultSetting {
    fn default() -> Self {
        Self { value: AtomicI64::new(NONE), times: AtomicU64::new(0) }
    }
}

impl FaultSetting {
    /// Returns the value, if it is set. That counts as an effect.
    pub fn take(&self) -> Option<i64> {
        let value = Some(self.value.load(Ordering::Relaxed)).filter(|value| *value != NONE);
        if value.is_some() {
            self.times.fetch_add(1, Ordering::Relaxed);
        }
        value
    }

    fn read(&self, file: &Path) {
        let text = fs::read_to_string(file).ok();
        let value = text.and_then(|text| text.trim().parse().ok());
        self.value.store(value.unwrap_or(NONE), Ordering::Relaxed);
    }
}

/// The fault settings that the clocks and the disk read.
#[derive(Debug, Default)]
pub struct FaultSettings {
    /// How far the wall clock is off, ms.
    pub wall_offset_ms: FaultSetting,
    /// How fast the monotonic clock is; 1000 is right.
    pub rate_permille: FaultSetting,
    /// What is free on the disk, bytes.
    pub free_bytes: FaultSetting,
    sync_delay_ms: FaultSetting,
}

/// Reads the files before the server starts, and then polls them until the process exits.
pub fn follow(
    folder: PathBuf,
    settings: Arc<FaultSettings>,
    drive: HangingDisk,
    disk: Arc<PowerLossDisk>,
) {
    settings.read(&folder);
    std::thread::spawn(move || {
        let (mut said, mut failed) = (String::new(), 0);
        loop {
            settings.read(&folder);
            let delay_ms = settings.sync_delay_ms.take().and_then(|ms| u64::try_from(ms).ok());
            let delayed = drive.slow_down(delay_ms.unwrap_or_default());
            if fs::remove_file(folder.join("fail-sync")).is_ok() {
                disk.fail_sync_after(0);
                failed += 1;
            }
            let text = settings.seen(delayed, failed);
            if text != said && fs::write(folder.join("seen.new"), &text).is_ok() {
                // The file is replaced atomically. If it can't be written, the next poll tries again.
                drop(fs::rename(folder.join("seen.new"), folder.join("seen")));
                said = text;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    });
}

impl FaultSettings {
    fn named(&self) -> [(&'static str, &FaultSetting); 4] {
        [
            ("wall-offset-ms", &self.wall_offset_ms),
            ("rate-permille", &self.rate_permille),
            ("free-bytes", &self.free_bytes),
            ("sync-delay-ms", &self.sync_delay_ms),
        ]
    }

    fn read(&self, folder: &Path) {
        self.named().into_iter().for_each(|(name, setting)| setting.read(&folder.join(name)));
    }

    fn seen(&self, delayed: u64, failed: u64) -> String {
        let mut text = String::new();
        for (name, setting) in self.named() {
            let value = setting.value.load(Ordering::Relaxed);
            let times = if name == "sync-delay-ms" {
                delayed
            } else {
                setting.times.load(Ordering::Relaxed)
            };
            if value != NONE {
                writeln!(text, "{name} {value} {times}").expect("into a string");
            }
        }
        writeln!(text, "fail-sync 1 {failed}").expect("into a string");
        text
    }
}
