//! Reserves loopback ports, so that several harnesses can run at once.

use std::{
    collections::VecDeque,
    net::{Ipv4Addr, TcpListener, UdpSocket},
    ops::Range,
    sync::{Mutex, PoisonError},
};

/// Below the ephemeral range, and below the ports of the other test suites.
const PORTS: Range<u16> = 4_000..5_900;
/// A process reserves a port by binding the UDP port that is this much lower. The kernel releases it when the process dies.
const LOCK_OFFSET: u16 = 2_000;
/// More than one cluster uses. Older reservations belong to clusters that have stopped, and are released.
const LOCKS_MAX: usize = 128;

/// Returns a port that is free for TCP and UDP, and that no other harness has reserved.
pub(crate) fn free_port() -> u16 {
    static LOCKS: Mutex<VecDeque<(u16, UdpSocket)>> = Mutex::new(VecDeque::new());
    let mut locks = LOCKS.lock().unwrap_or_else(PoisonError::into_inner);
    let next = locks.back().map_or(PORTS.start, |(port, _)| port + 1);
    let mut candidates = (next..PORTS.end).chain(PORTS.start..next);
    let reserved = candidates.find_map(|port| Some((port, reserve(port)?)));
    let (port, lock) = reserved.expect("one of the loopback ports 4000 to 5899 is free");
    if locks.len() == LOCKS_MAX {
        locks.pop_front();
    }
    locks.push_back((port, lock));
    port
}

/// Returns the port's lock, unless the port is reserved or in use.
fn reserve(port: u16) -> Option<UdpSocket> {
    let lock = UdpSocket::bind((Ipv4Addr::LOCALHOST, port - LOCK_OFFSET)).ok()?;
    let address = (Ipv4Addr::LOCALHOST, port);
    (TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok()).then_some(lock)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_cannot_be_reserved_twice() {
        let port = free_port();
        assert!(reserve(port).is_none());
        assert_ne!(free_port(), port);
    }
}
