//! Finds the server's binary, and detects its features from its help texts.

use std::{
    env,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use crate::exit::RunError;

/// The `queue` binary under test.
#[derive(Debug, Clone)]
pub(crate) struct ServerBinary {
    pub(crate) path: PathBuf,
    /// The output of `--version`.
    pub(crate) version: String,
    /// Whether `serve` requires a gossip key when other machines can reach it.
    pub(crate) has_gossip_keys: bool,
    /// Whether `serve` takes a cluster key, as from release 0.3 on.
    pub(crate) has_cluster_keys: bool,
    /// Whether the binary has command workers (`queue worker`).
    pub(crate) has_workers: bool,
}

impl ServerBinary {
    /// The server's test build: the one that was named, else `cargo run` brings it up to date. It is of the
    /// simulation's workspace, the only one with planted bugs.
    pub(crate) fn test_build(named: Option<&Path>) -> Result<PathBuf, RunError> {
        if let Some(path) = named {
            return Ok(path.to_owned());
        }
        let workspace = build("../sim", &["--bin", "faulty"])?.ok_or_else(|| {
            let how =
                "name the test build: (cd sim && cargo build --bin faulty), then --test-build";
            RunError::Unable(format!("{how} sim/target/debug/faulty"))
        })?;
        let target = env::var_os("CARGO_TARGET_DIR");
        let target = target.map_or_else(|| workspace.join("target"), PathBuf::from);
        Ok(target.join("debug/faulty"))
    }

    /// Finds the named binary, or the one beside this program, which `cargo run` first rebuilds.
    pub(crate) fn find(named: Option<&Path>) -> Result<Self, RunError> {
        let path = match named {
            Some(path) => path.to_owned(),
            None => beside_this_program()?,
        };
        let version = output_of(&path, &["--version"]).ok_or_else(|| {
            let path = path.display();
            RunError::Unable(format!(
                "can't run {path}: build it (cargo build --release), or name a `queue` with --queue-bin"
            ))
        })?;
        let serve = output_of(&path, &["serve", "--help"]).unwrap_or_default();
        let has_workers = output_of(&path, &["worker", "--help"]).is_some();
        Ok(Self {
            path,
            version: version.trim().to_owned(),
            has_gossip_keys: serve.contains("--gossip-key-file"),
            has_cluster_keys: serve.contains("--cluster-key-file"),
            has_workers,
        })
    }
}

fn beside_this_program() -> Result<PathBuf, RunError> {
    let program = env::current_exe().map_err(RunError::harness("own path"))?;
    let folder = program.parent().unwrap_or(Path::new("."));
    let profile = match folder.file_name().and_then(|name| name.to_str()) {
        Some("debug") | None => "dev",
        Some(profile) => profile,
    };
    build(".", &["--package", "quorate", "--bin", "queue", "--profile", profile])?;
    Ok(folder.join("queue"))
}

/// Builds a package if `cargo run` started this program, which its environment variables show. `folder` is relative to
/// this package. Returns the output directory.
fn build(folder: &str, what: &[&str]) -> Result<Option<PathBuf>, RunError> {
    let (Some(cargo), Some(manifests)) = (env::var_os("CARGO"), env::var_os("CARGO_MANIFEST_DIR"))
    else {
        return Ok(None);
    };
    let folder = Path::new(&manifests).join(folder);
    let built = Command::new(cargo)
        .args(["build", "--quiet"])
        .args(what)
        .current_dir(&folder)
        .stdin(Stdio::null())
        .status()
        .map_err(RunError::harness("running cargo"))?;
    if built.success() {
        Ok(Some(folder))
    } else {
        Err(RunError::Unable(format!("the build failed: cargo build {}", what.join(" "))))
    }
}

/// The output of a successful command.
fn output_of(path: &Path, arguments: &[&str]) -> Option<String> {
    let output = Command::new(path).args(arguments).stdin(Stdio::null()).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_cannot_be_run_is_refused_by_name() {
        let error = ServerBinary::find(Some(Path::new("/nowhere/queue"))).unwrap_err();
        assert_eq!(error.code(), crate::exit::BAD_ARGUMENTS);
        assert!(error.to_string().contains("/nowhere/queue"), "{error}");
    }
}
