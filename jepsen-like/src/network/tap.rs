//! Listens to what the hub forwards: a packet socket sees every IPv4 packet that comes into it.

use std::{
    collections::{BTreeMap, VecDeque},
    net::Ipv4Addr,
    os::fd::OwnedFd,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use rustix::net::{RecvFlags, recv, sockopt};

use super::Datagram;
use crate::{background::BackgroundThread, exit::RunError, linux};

/// How many datagrams of each sender are kept. Newer ones replace older ones.
const KEPT: usize = 512;
/// How often to check for the end when nothing arrives.
const WAIT: Duration = Duration::from_millis(100);

type DatagramsBySender = BTreeMap<Ipv4Addr, VecDeque<Datagram>>;

/// A running tap, which keeps what is sent to one UDP port.
pub(crate) struct Tap {
    kept: Arc<Mutex<DatagramsBySender>>,
    _thread: BackgroundThread,
}

impl Tap {
    /// Starts one in this process's network namespace.
    pub(crate) fn start(port: u16) -> Result<Self, RunError> {
        let socket = packet_socket()?;
        let kept = Arc::<Mutex<DatagramsBySender>>::default();
        let heard = Arc::clone(&kept);
        let listen = move |is_over: Arc<AtomicBool>| listen(&socket, port, &is_over, &heard);
        Ok(Self { kept, _thread: BackgroundThread::start("tap", listen)? })
    }

    /// The latest datagrams of a sender.
    pub(crate) fn of(&self, sender: Ipv4Addr) -> Vec<Datagram> {
        let kept = self.kept.lock().expect("the tap does not panic under this lock");
        kept.get(&sender).into_iter().flatten().cloned().collect()
    }
}

/// A socket that sees every IPv4 packet that comes into this process's network namespace, and not what
/// leaves it: a socket for one protocol sees what comes in. Whoever reads it is woken now and then.
pub(super) fn packet_socket() -> Result<OwnedFd, RunError> {
    let failed = |error: rustix::io::Errno| RunError::harness("a packet socket")(error.into());
    let socket = linux::open_packet_socket().map_err(RunError::harness("a packet socket"))?;
    sockopt::set_socket_timeout(&socket, sockopt::Timeout::Recv, Some(WAIT)).map_err(failed)?;
    Ok(socket)
}

fn listen(socket: &OwnedFd, port: u16, is_over: &AtomicBool, kept: &Mutex<DatagramsBySender>) {
    let mut buffer = vec![0; 65_536];
    while !is_over.load(Ordering::Relaxed) {
        // Nothing came in time, or a signal did.
        let Ok((length, _)) = recv(socket, &mut buffer[..], RecvFlags::empty()) else { continue };
        let Some(datagram) = Datagram::parse(&buffer[..length]) else { continue };
        if datagram.to.port() == port {
            let mut kept = kept.lock().expect("nobody panics under this lock");
            let of_sender = kept.entry(*datagram.from.ip()).or_default();
            if of_sender.len() == KEPT {
                of_sender.pop_front();
            }
            of_sender.push_back(datagram);
        }
    }
}
