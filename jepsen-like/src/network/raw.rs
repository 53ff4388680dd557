//! Sends packets with any sender address.

use std::{
    net::{Ipv4Addr, SocketAddrV4},
    os::fd::OwnedFd,
};

use rustix::net::{AddressFamily, SendFlags, SocketType, ipproto, sendto, socket};

use super::Datagram;
use crate::exit::RunError;

/// A raw socket of the hub, from which a datagram goes out under whatever sender it names.
pub(crate) struct RawSocket(OwnedFd);

impl RawSocket {
    pub(crate) fn open() -> Result<Self, RunError> {
        socket(AddressFamily::INET, SocketType::RAW, Some(ipproto::RAW))
            .map(Self)
            .map_err(|error| RunError::harness("a raw socket")(error.into()))
    }

    /// Whether the kernel accepted it.
    pub(crate) fn send(&self, datagram: &Datagram) -> bool {
        sendto(&self.0, &datagram.packet(), SendFlags::empty(), &datagram.to).is_ok()
    }

    /// Sends a whole IPv4 packet; whether the kernel took it.
    pub(super) fn send_packet(&self, to: Ipv4Addr, packet: &[u8]) -> bool {
        sendto(&self.0, packet, SendFlags::empty(), &SocketAddrV4::new(to, 0)).is_ok()
    }
}
