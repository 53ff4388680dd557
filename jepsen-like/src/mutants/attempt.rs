//! Runs one seed in a separate process.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
};

use serde_json::Value;

use super::list::{BugLocation, Mutant};
use crate::{exit::RunError, setup::print_progress};

/// The variable that names the planted bug of the servers, and the one that names the harness's.
const SERVER_VARIABLE: &str = "MUTANT";
const HARNESS_VARIABLE: &str = "JEPSEN_LIKE_MUTANT";
/// Snapshots after the shortest log that a server accepts, and hardly an entry behind them.
const SMALL: [&str; 3] =
    ["--snapshot-log-bytes=1048576", "--segment-bytes=1048576", "--kept-entries=50"];

/// The result of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RunResult {
    pub(super) code: Option<i32>,
    /// The broken promises, or the reason for an unknown result.
    pub(super) why: String,
}

/// Runs a seed, with the bug or without it. Keeps the files of a run that fails without it.
pub(super) fn attempt(
    mutant: &Mutant,
    is_planted: bool,
    seed: u64,
    test_build: &Path,
) -> Result<RunResult, RunError> {
    let store = tempfile::tempdir().map_err(RunError::harness("a folder for a run"))?;
    let program = std::env::current_exe().map_err(RunError::harness("own path"))?;
    let mut command = Command::new(program);
    command
        .args([
            "run",
            "--output",
            "json",
            "--time",
            &mutant.seconds.to_string(),
            "--seed",
            &seed.to_string(),
        ])
        // The bugs need no limits, and filling them would take most of the time.
        .args(["--without", "disk-limit,memory-limit"])
        .args(["--faults", mutant.faults, "--workload", mutant.workload])
        .args(SMALL.iter().chain(mutant.serve_flags).map(|flag| format!("--serve-flag={flag}")))
        .arg("--store")
        .arg(store.path())
        .arg("--test-build")
        .arg(test_build)
        .stdin(Stdio::null());
    if is_planted {
        let variable = match mutant.host {
            BugLocation::Server => SERVER_VARIABLE,
            BugLocation::Harness => HARNESS_VARIABLE,
        };
        command.env(variable, mutant.name);
    }
    let output = command.output().map_err(RunError::harness("starting a run"))?;
    let report = serde_json::from_slice(&output.stdout).unwrap_or(Value::Null);
    let complaints = String::from_utf8_lossy(&output.stderr);
    let panic = panic_in(store.path());
    let why =
        panic.or_else(|| violated_promises(&report)).unwrap_or_else(|| last_error(&complaints));
    if !is_planted && !output.status.success() {
        print_progress(&format!(
            "without {}: {why}; kept: {}",
            mutant.name,
            store.keep().display()
        ));
    }
    Ok(RunResult { code: output.status.code(), why })
}

/// The broken promises in a report, or else those that weren't tested.
fn violated_promises(report: &Value) -> Option<String> {
    let items = |list: &str| report[list].as_array().into_iter().flatten();
    let promises = |verdict: &str| -> Vec<String> {
        let such = items("promises").filter(|promise| promise["verdict"] == verdict);
        such.filter_map(|promise| promise["id"].as_str().map(str::to_owned)).collect()
    };
    let misbehaved = items("faults").filter(|fault| fault["misbehaved"] == true);
    let notes = misbehaved.filter_map(|fault| fault["note"].as_str());
    let notes = notes.take(1).map(|note| shortened(note.lines().next().unwrap_or_default()));
    let broken: Vec<String> = promises("missed").into_iter().chain(notes).collect();
    if !broken.is_empty() {
        return Some(broken.join(", "));
    }
    let idle = report["classes"].as_object().into_iter().flatten();
    let idle =
        idle.filter(|(_, counts)| counts[1] == 0).map(|(class, _)| format!("no {class} in force"));
    let unknown: Vec<String> = promises("unknown").into_iter().chain(idle).collect();
    (!unknown.is_empty()).then(|| format!("not tested: {}", unknown.join(", ")))
}

/// The panic message in the logs of a run.
fn panic_in(store: &Path) -> Option<String> {
    let runs = fs::read_dir(store.join("run")).ok()?.flatten();
    let logs = runs.filter_map(|run| fs::read_dir(run.path()).ok()).flatten().flatten();
    let mut logs =
        logs.map(|log| log.path()).filter(|log| log.extension().is_some_and(|end| end == "log"));
    logs.find_map(|log| {
        let text = fs::read_to_string(log).ok()?;
        let mut lines = text.lines().skip_while(|line| !line.contains(" panicked at "));
        lines.next()?;
        Some(format!("a panic: {}", shortened(lines.next().unwrap_or_default())))
    })
}

/// The last thing that a run without a report complained of.
fn last_error(complaints: &str) -> String {
    let mut lines = complaints.lines().filter(|line| !line.starts_with(' '));
    let about = lines.clone().find(|line| line.starts_with("not within"));
    shortened(about.or_else(|| lines.next_back()).unwrap_or_default())
}

fn shortened(text: &str) -> String {
    const LENGTH: usize = 70;
    if text.chars().count() <= LENGTH {
        return text.to_owned();
    }
    text.chars().take(LENGTH).chain([' ', '…']).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_is_broken_outranks_what_was_not_tested() {
        let report = json!({
            "promises": [
                {"id": "S1", "verdict": "missed"},
                {"id": "S4", "verdict": "unknown"},
                {"id": "S5", "verdict": "met"},
            ],
            "faults": [{"misbehaved": true, "note": "it goes on\nand on"}],
            "classes": {"kill": [2, 0]},
        });
        assert_eq!(violated_promises(&report).unwrap(), "S1, it goes on");
        let report =
            json!({"promises": [{"id": "S4", "verdict": "unknown"}], "classes": {"kill": [2, 0]}});
        assert_eq!(violated_promises(&report).unwrap(), "not tested: S4, no kill in force");
        assert_eq!(violated_promises(&json!({"promises": [{"id": "S4", "verdict": "met"}]})), None);
    }

    #[test]
    fn a_run_without_a_report_is_told_by_its_complaint() {
        let complaints = "seed 3\nnot within 60 s: all nodes are ready\nn1:\n  a line of its log";
        assert_eq!(last_error(complaints), "not within 60 s: all nodes are ready");
        assert_eq!(last_error("first\nlast"), "last");
    }
}
