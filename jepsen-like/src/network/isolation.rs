//! Entering namespaces of the run's own: the program starts itself again inside them.

use std::{
    env, fs, io,
    os::unix::process::CommandExt as _,
    path::Path,
    process::{Command, Stdio},
};

use super::dns::{RESOLV_CONF, redirect_lookups};
use crate::{exit::RunError, linux, setup::print_progress};

/// Set in the program that runs inside.
const INSIDE: &str = "JEPSEN_LIKE_ISOLATED";

/// Set in the program that has only a mount namespace of its own.
const OWN_MOUNTS: &str = "JEPSEN_LIKE_OWN_MOUNTS";

/// Whether other processes can't see what this process mounts.
pub(crate) fn has_own_mounts() -> bool {
    is_isolated() || env::var_os(OWN_MOUNTS).is_some()
}

/// Why this process can't mount disks and a control group of its own, if it can't.
pub(crate) fn mount_obstacle() -> Option<String> {
    // The mount ends with the probe's own namespace.
    let probe = ["--mount", "mount", "-t", "tmpfs", "jepsen-like", "/sys/fs/cgroup"];
    run("unshare", &[as_user(), &probe].concat()).is_err().then(|| {
        "needs `unshare` and `mount`, and root or a kernel that lets users make namespaces"
            .to_owned()
    })
}

/// Like [`enter`], but keeps the machine's network.
pub(crate) fn enter_mounts() -> Result<(), RunError> {
    if has_own_mounts() { Ok(()) } else { Err(start_again(&["--mount"], OWN_MOUNTS)) }
}

/// Whether this process has a network of its own.
pub(crate) fn is_isolated() -> bool {
    env::var_os(INSIDE).is_some()
}

/// Why this process cannot have a network of its own, if it cannot, and what would help.
pub(crate) fn obstacle() -> Option<String> {
    if is_isolated() {
        return None;
    }
    let tools = [
        ("unshare", "util-linux"),
        ("nsenter", "util-linux"),
        ("ip", "iproute2"),
        ("iptables-restore", "iptables"),
    ];
    let missing = tools.into_iter().find_map(|(tool, package)| lacks(tool, package));
    missing.or_else(|| {
        let probe = Command::new("unshare")
            .args(as_user())
            .args(["--net", "--mount", "true"])
            .stdin(Stdio::null())
            .stderr(Stdio::null())
            .status();
        let is_possible = probe.is_ok_and(|status| status.success());
        (!is_possible).then(|| {
            "a network for each node needs root, or a kernel that lets users make namespaces \
             (unshare --user --net)"
                .to_owned()
        })
    })
}

/// Makes sure of a network and a mount namespace of the run's own. Does not return unless this process
/// is inside already: it is replaced by one that is.
pub(crate) fn enter() -> Result<(), RunError> {
    if is_isolated() {
        return prepare();
    }
    if let Some(obstacle) = obstacle() {
        return Err(RunError::Unable(obstacle));
    }
    Err(start_again(&["--net", "--mount"], INSIDE))
}

/// Replaces this process by one in new namespaces, with this variable set. Returns only on failure.
fn start_again(namespaces: &[&str], variable: &str) -> RunError {
    let error = env::current_exe().map(|program| {
        Command::new("unshare")
            .args(as_user())
            .args(namespaces)
            .arg("--")
            .arg(program)
            .args(env::args_os().skip(1))
            .env(variable, "1")
            .exec()
    });
    RunError::harness("starting again in a namespace")(error.unwrap_or_else(|error| error))
}

/// Users who aren't root become root in a user namespace.
fn as_user() -> &'static [&'static str] {
    if rustix::process::geteuid().is_root() { &[] } else { &["--user", "--map-root-user"] }
}

/// Does something in the network namespace of a leg; a socket that is made there stays there.
pub(crate) fn inside<T: Send>(
    leg: &str,
    act: impl FnOnce() -> io::Result<T> + Send,
) -> Result<T, RunError> {
    let enter_and_act = || {
        let namespace = fs::File::open(Path::new("/run/netns").join(leg))?;
        linux::enter_network(&namespace)?;
        act()
    };
    // A thread of its own is in it, and ends with it.
    std::thread::scope(|scope| scope.spawn(enter_and_act).join())
        .expect("what is done in a namespace does not panic")
        .map_err(RunError::harness(format!("in the namespace {leg}")))
}

fn lacks(tool: &str, package: &str) -> Option<String> {
    let is_there = env::var_os("PATH").is_some_and(|path| {
        env::split_paths(&path)
            .chain(["/usr/sbin".into(), "/sbin".into()])
            .any(|folder| folder.join(tool).exists())
    });
    (!is_there).then(|| {
        format!(
            "a network for each node needs `{tool}`: install the package {package} (apt-get install \
             util-linux iproute2 iptables)"
        )
    })
}

/// The names of namespaces go below a `/run` that only this run sees. The hub forwards, and gets all look-ups.
fn prepare() -> Result<(), RunError> {
    let resolv_conf = fs::canonicalize(RESOLV_CONF).map_err(RunError::harness(RESOLV_CONF));
    run("mount", &["-t", "tmpfs", "jepsen-like", "/run"])?;
    fs::create_dir_all("/run/netns").map_err(RunError::harness("/run/netns"))?;
    run("ip", &["link", "set", "lo", "up"])?;
    if let Err(failure) = resolv_conf.and_then(|original| redirect_lookups(&original)) {
        print_progress(&format!("left out: host names: {failure}"));
    }
    let forward = Path::new("/proc/sys/net/ipv4/ip_forward");
    fs::write(forward, "1").map_err(RunError::harness(forward.display().to_string()))
}

/// Runs a tool, and fails if it fails.
pub(crate) fn run(tool: &str, arguments: &[&str]) -> Result<(), RunError> {
    let what = || format!("{tool} {}", arguments.join(" "));
    let output = Command::new(tool)
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .map_err(RunError::harness(what()))?;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(RunError::harness(what())(io::Error::other(said)))
}
