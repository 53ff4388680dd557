//! Counts instructions: a benchmark runs itself again under Callgrind (Debian package `valgrind`).

use std::{env, process::Command};

use tempfile::TempDir;

/// Runs this program with these arguments, and counts what its function `counted_apply` takes. Returns the folder with the
/// files of counts, and what the program printed.
pub(crate) fn run(options: &[&str], arguments: &[&str]) -> Result<(TempDir, Vec<u8>), String> {
    let directory = tempfile::tempdir().map_err(|error| format!("no directory: {error}"))?;
    let this = env::current_exe().map_err(|error| format!("no program: {error}"))?;
    let done = Command::new("valgrind")
        .args(["--tool=callgrind", "--collect-atstart=no", "--toggle-collect=*counted_apply*"])
        .args(options)
        .arg(format!("--callgrind-out-file={}", directory.path().join("counts").display()))
        .arg(this)
        .args(arguments)
        .output()
        .map_err(|error| {
            format!("valgrind does not run ({error}): install the package valgrind")
        })?;
    if !done.status.success() {
        return Err(String::from_utf8_lossy(&done.stderr).into_owned());
    }
    Ok((directory, done.stdout))
}
