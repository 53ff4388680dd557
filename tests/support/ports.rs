//! Reserves loopback ports across all test processes of a machine.
//!
//! A port is reserved by binding a UDP socket to its lock port, [`LOCK_OFFSET`] below it. The kernel grants that to one socket,
//! whatever the user, checkout or `TMPDIR`, and closes the socket when its process dies. The reserved port itself stays unbound,
//! so a server can be killed and restarted on it.

use std::{
    cell::RefCell,
    hash::{BuildHasher as _, RandomState},
    mem,
    net::{Ipv4Addr, SocketAddr, UdpSocket},
    ops::Range,
    sync::{
        LazyLock,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use tokio::net::TcpSocket;

use crate::wait_for;

/// The ports of the Rust tests. `jepsen-like` uses 2000 to 5899 and the dashboard tests 9000 to 9999; the other suites and `queue` itself use 12000 and up.
pub const PORTS: Range<u16> = 10_000..12_000;
const LOCK_OFFSET: u16 = 4_000;
/// The lock port of [`lock_default_ports`], just below the other lock ports.
const DEFAULT_PORTS_LOCK: u16 = PORTS.start - LOCK_OFFSET - 1;
/// How long to wait for other tests to release their ports.
const TIMEOUT: Duration = Duration::from_mins(10);

thread_local! {
    /// The locks of the current test. Each test has a thread of its own, so they are released when the test ends.
    static LOCKS: RefCell<Vec<UdpSocket>> = const { RefCell::new(Vec::new()) };
}

/// Reserves `count` consecutive ports for TCP and UDP until the current test ends, and returns the first.
///
/// A thread that the test has spawned may end before the test, so its reservations last until the process exits.
pub fn free_ports(count: u16) -> u16 {
    // Rotating from a random start delays the reuse of a port, which clients of a finished test may still dial.
    static NEXT: LazyLock<AtomicU64> = LazyLock::new(|| RandomState::new().hash_one(0).into());
    let candidates = PORTS.end - PORTS.start - count + 1;
    let try_next = |_| {
        let offset = NEXT.fetch_add(count.into(), Ordering::Relaxed) % u64::from(candidates);
        let first = PORTS.start + u16::try_from(offset).expect("a remainder is below its divisor");
        Some((first, (first..first + count).map(reserve).collect::<Option<Vec<_>>>()?))
    };
    let what = format!("{count} free ports in {PORTS:?}");
    let (first, locks) = wait_for(what, TIMEOUT, || (0..candidates).find_map(try_next));
    // The test harness names its threads after the tests.
    if thread::current().name().is_some_and(|name| !name.starts_with("tokio-")) {
        LOCKS.with_borrow_mut(|held| held.extend(locks));
    } else {
        mem::forget(locks);
    }
    first
}

/// Reserves one port, as [`free_ports`] does.
pub fn free_port() -> u16 {
    free_ports(1)
}

/// Returns 127.0.0.1 with a port from [`free_port`].
pub fn free_address() -> SocketAddr {
    loopback(free_port())
}

/// Waits for exclusive use of the default ports of `queue` on 127.0.0.1 (8770 to 8791), until the guard is dropped.
///
/// A test needs this if it listens on one of them, or if it relies on nothing listening there.
#[must_use = "dropping the guard releases the lock"]
pub fn lock_default_ports() -> impl Sized {
    let what = format!("the lock on the default ports (UDP port {DEFAULT_PORTS_LOCK})");
    wait_for(what, TIMEOUT, || UdpSocket::bind(loopback(DEFAULT_PORTS_LOCK)).ok())
}

/// Returns the port's lock, unless the port is reserved or some other program uses it.
fn reserve(port: u16) -> Option<UdpSocket> {
    let lock = UdpSocket::bind(loopback(port - LOCK_OFFSET)).ok()?;
    // The probe doesn't listen: a child that another test is spawning briefly has a copy of every socket, and a listening
    // copy would occupy the port.
    let probe = TcpSocket::new_v4().expect("a socket can be opened");
    probe.set_reuseaddr(true).expect("SO_REUSEADDR can be set");
    (probe.bind(loopback(port)).is_ok() && UdpSocket::bind(loopback(port)).is_ok()).then_some(lock)
}

fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

#[cfg(test)]
mod tests {
    use std::{
        collections::BTreeSet,
        env,
        io::{self, BufRead as _, BufReader, Write as _},
        net::TcpListener,
        process::{Command, Stdio},
    };

    use super::*;

    fn is_locked(port: u16) -> bool {
        UdpSocket::bind(loopback(port)).is_err()
    }

    #[test]
    fn concurrent_processes_get_different_ports_and_release_them_when_killed() {
        const NAME: &str = "concurrent_processes_get_different_ports_and_release_them_when_killed";
        if env::var_os("TEST_SUPPORT_CHILD").is_some() {
            let ports = (0..20).map(|_| free_ports(2).to_string());
            writeln!(io::stderr(), "{}", ports.collect::<Vec<_>>().join(" ")).unwrap();
            io::stdin().read_line(&mut String::new()).unwrap();
            return;
        }
        let mut children = ["/one", "/another"].map(|tmpdir| {
            let mut command = Command::new(env::current_exe().unwrap());
            command.arg(NAME).envs([("TEST_SUPPORT_CHILD", "1"), ("TMPDIR", tmpdir)]);
            command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
            command.spawn().unwrap()
        });
        let mut ports = BTreeSet::new();
        for child in &mut children {
            let line = BufReader::new(child.stderr.as_mut().unwrap()).lines().next().unwrap();
            for first in line.unwrap().split(' ').map(|port| port.parse::<u16>().unwrap()) {
                ports.extend([first, first + 1]);
            }
        }
        assert_eq!(ports.len(), 80);
        // Random starts alone would usually pass the check above.
        assert!(ports.iter().all(|port| PORTS.contains(port) && reserve(*port).is_none()));
        for child in &mut children {
            child.kill().unwrap();
            child.wait().unwrap();
        }
        for port in ports {
            wait_for("the port is released", TIMEOUT, || !is_locked(port - LOCK_OFFSET));
        }
    }

    #[test]
    fn a_port_stays_reserved_after_its_server_has_stopped() {
        let address = free_address();
        let bind = || TcpListener::bind(address).ok().zip(UdpSocket::bind(address).ok());
        drop(wait_for("the port can be bound", TIMEOUT, bind));
        assert!(is_locked(address.port() - LOCK_OFFSET));
    }

    #[test]
    fn a_port_that_another_program_uses_is_skipped() {
        let (tcp, udp) = (free_address(), free_address());
        let _tcp = wait_for("the TCP port", TIMEOUT, || TcpListener::bind(tcp).ok());
        let _udp = wait_for("the UDP port", TIMEOUT, || UdpSocket::bind(udp).ok());
        LOCKS.take();
        assert!(reserve(tcp.port()).is_none() && reserve(udp.port()).is_none());
    }

    #[test]
    fn a_long_test_binary_does_not_run_out_of_ports() {
        for _ in 0..PORTS.len() / 5 {
            let test = thread::Builder::new().name("a_test".to_owned());
            test.spawn(|| free_ports(10)).unwrap().join().unwrap();
        }
    }

    #[test]
    fn a_port_outlives_the_helper_thread_that_reserved_it() {
        assert!(is_locked(thread::spawn(free_port).join().unwrap() - LOCK_OFFSET));
    }

    #[test]
    fn the_lock_on_the_default_ports_is_exclusive() {
        let _lock = lock_default_ports();
        assert!(is_locked(DEFAULT_PORTS_LOCK));
    }
}
