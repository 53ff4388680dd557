//! Follows a step's stdout through the pipes of its script.

use std::{
    collections::BTreeSet,
    fs::{self, Metadata},
    io,
    os::unix::fs::{FileTypeExt as _, MetadataExt as _},
    process,
    time::Duration,
};

use rustix::{
    fs::{FileType, fstat},
    process::getpgrp,
};

/// How long a call waits for a step in a pipeline, which may itself be waiting for that call's output.
pub(super) const PIPELINE_TIMEOUT: Duration = Duration::from_mins(1);

/// In `/proc`, the permissions of a descriptor's link say how it was opened.
const READABLE: u32 = 0o400;
const WRITABLE: u32 = 0o200;

/// Whether another step may be waiting for this process's stdout. That is assumed if `/proc` can't tell.
pub(super) fn may_feed_step() -> bool {
    let kind = fstat(io::stdout()).map(|stat| FileType::from_raw_mode(stat.st_mode));
    matches!(kind, Ok(FileType::Fifo | FileType::Socket))
        && may_reach(&getpgrp().as_raw_nonzero().to_string(), &process::id().to_string())
}

/// Whether the stdout of `writer` may reach another process of the same program below `script`.
fn may_reach(script: &str, writer: &str) -> bool {
    let program = |id: &str| fs::read_link(format!("/proc/{id}/exe")).ok();
    let mut others = with_descendants(script);
    let mut reached: Vec<String> = others.extract_if(.., |id| id == writer).collect();
    if reached.is_empty() {
        return true;
    }
    while let Some(id) = reached.pop() {
        // Some shells connect commands with sockets, whose two ends have different ids.
        let has_socket = fs::metadata(format!("/proc/{id}/fd/1"))
            .is_ok_and(|metadata| metadata.file_type().is_socket());
        if has_socket || id != writer && program(&id) == program(writer) {
            return true;
        }
        let written = pipes(&id, WRITABLE);
        reached.extend(others.extract_if(.., |id| !pipes(id, READABLE).is_disjoint(&written)));
    }
    false
}

fn with_descendants(id: &str) -> Vec<String> {
    let threads = fs::read_dir(format!("/proc/{id}/task")).into_iter().flatten().flatten();
    let children: String = threads
        .filter_map(|entry| fs::read_to_string(entry.path().join("children")).ok())
        .collect();
    children.split_whitespace().flat_map(with_descendants).chain([id.to_owned()]).collect()
}

fn pipes(id: &str, mode: u32) -> BTreeSet<u64> {
    let links = fs::read_dir(format!("/proc/{id}/fd")).into_iter().flatten().flatten();
    links
        .filter(|link| link.metadata().is_ok_and(|metadata| metadata.mode() & mode != 0))
        .filter_map(|link| fs::metadata(link.path()).ok())
        .filter(|file: &Metadata| file.file_type().is_fifo())
        .map(|file| file.ino())
        .collect()
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn only_connected_steps_are_reached() {
        // `cat` stands for a step, and `cat -` for the one that waits.
        for (script, is_reached) in [
            ("cat - <&3 | sort | cat", true),
            ("{ x=$(cat - <&3); echo $x; } | cat", true),
            ("sort <&3 | cat & x=$(cat - <&3 | sort); wait", false),
        ] {
            let mut shell = Command::new("sh")
                .args(["-c", &format!("exec 3<&0; {script}")])
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .stderr(Stdio::null())
                .spawn()
                .unwrap();
            let root = shell.id().to_string();
            let find = |words: &str| {
                with_descendants(&root).into_iter().find(|id| {
                    fs::read_to_string(format!("/proc/{id}/cmdline"))
                        .is_ok_and(|text| text == words)
                })
            };
            let writer = test_support::wait_for("both steps", Duration::from_mins(1), || {
                find("cat\0").and(find("cat\0-\0"))
            });
            assert_eq!(may_reach(&root, &writer), is_reached, "{script}");
            shell.wait().unwrap();
        }
    }
}
