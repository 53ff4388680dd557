//! Holds the packets of impaired links, and sends them on.

use std::{
    cmp::Reverse,
    collections::BinaryHeap,
    os::fd::OwnedFd,
    sync::{
        Arc, Condvar, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
    time::{Duration, Instant},
};

use rustix::net::{RecvFlags, recv, sockopt};

use super::{
    RawSocket, Rule,
    impairment::{ImpairedLinks, Impairment, PacketStats},
    packet::Packet,
    tap::packet_socket,
};
use crate::exit::RunError;

/// The size of the kernel's buffer for the switch, in bytes.
const RECEIVE_BUFFER_BYTES: usize = 16 << 20;

/// A running switch: one thread takes packets in, one sends them on when they are due.
pub(super) struct PacketDelaySwitch {
    shared: Arc<SharedState>,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct SharedState {
    is_on: AtomicBool,
    is_over: AtomicBool,
    queue: Mutex<PacketQueue>,
    /// Something is due earlier than before, or it is over.
    news: Condvar,
}

/// The queue of delayed packets, with its counts.
#[derive(Default)]
struct PacketQueue {
    held: BinaryHeap<Reverse<DelayedPacket>>,
    /// How many packets were held so far.
    number: u64,
    handled: PacketStats,
    /// The packets that these rules drop aren't sent on.
    cut: Vec<Rule>,
}

/// A delayed packet, ordered by its due time.
struct DelayedPacket {
    due: Instant,
    number: u64,
    came: Instant,
    packet: Packet,
}

impl PacketDelaySwitch {
    /// Starts a switch that doesn't take packets yet.
    pub(super) fn start(
        rules: Vec<Rule>,
        impairment: Impairment,
        seed: u64,
    ) -> Result<Self, RunError> {
        let input = packet_socket()?;
        // Beyond the system's limit where that is allowed, else as far as it goes.
        if crate::linux::force_receive_buffer(&input, RECEIVE_BUFFER_BYTES).is_err() {
            sockopt::set_socket_recv_buffer_size(&input, RECEIVE_BUFFER_BYTES)
                .map_err(|error| RunError::harness("room for packets")(error.into()))?;
        }
        let output = RawSocket::open()?;
        let shared = Arc::<SharedState>::default();
        let links = ImpairedLinks::new(impairment, seed);
        let (taking, sending) = (Arc::clone(&shared), Arc::clone(&shared));
        let start = |name: &str, act: Box<dyn FnOnce() + Send>| {
            std::thread::Builder::new()
                .name(name.to_owned())
                .spawn(act)
                .map_err(RunError::harness("starting the switch"))
        };
        let threads = vec![
            start("switch-in", Box::new(move || take(&input, &rules, links, &taking)))?,
            start("switch-out", Box::new(move || send(&output, &sending)))?,
        ];
        Ok(Self { shared, threads })
    }

    /// From now on it is for the switch to send on what comes: the hub does not any more.
    pub(super) fn turn_on(&self) {
        self.shared.is_on.store(true, Ordering::Relaxed);
    }

    /// From now on it sends on no packet that these rules drop.
    pub(super) fn cut(&self, rules: Vec<Rule>) {
        self.shared.queue().cut = rules;
    }

    /// The counts so far.
    pub(super) fn handled(&self) -> PacketStats {
        self.shared.queue().handled.clone()
    }
}

impl Drop for PacketDelaySwitch {
    /// Forwards the held packets at once.
    fn drop(&mut self) {
        self.shared.is_over.store(true, Ordering::Relaxed);
        drop(self.shared.queue());
        self.shared.news.notify_all();
        for thread in self.threads.drain(..) {
            drop(thread.join());
        }
    }
}

impl SharedState {
    fn queue(&self) -> MutexGuard<'_, PacketQueue> {
        self.queue.lock().expect("nobody panics under this lock")
    }

    fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }
}

fn take(input: &OwnedFd, rules: &[Rule], mut links: ImpairedLinks, shared: &SharedState) {
    let mut buffer = vec![0; 1 << 17];
    while !shared.is_over() {
        // Nothing came in time, or a signal did.
        let Ok((length, _)) = recv(input, &mut buffer[..], RecvFlags::empty()) else { continue };
        let came = Instant::now();
        let Some(packet) = Packet::parse(&buffer[..length]) else { continue };
        let takes = |rule: &Rule| rule.takes(packet.from, packet.to, packet.protocol);
        if !shared.is_on.load(Ordering::Relaxed)
            || !rules.iter().any(takes)
            || shared.queue().cut.iter().any(takes)
        {
            continue;
        }
        let pieces = packet.finished();
        let mut guard = shared.queue();
        let queue = &mut *guard;
        let first = queue.held.peek().map(|Reverse(held)| held.due);
        for (due, packet) in
            pieces.into_iter().flat_map(|piece| links.decide(piece, came, &mut queue.handled))
        {
            queue.number += 1;
            queue.held.push(Reverse(DelayedPacket { due, number: queue.number, came, packet }));
        }
        let is_earlier = queue.held.peek().map(|Reverse(held)| held.due) != first;
        drop(guard);
        if is_earlier {
            shared.news.notify_all();
        }
    }
}

fn send(output: &RawSocket, shared: &SharedState) {
    let mut queue = shared.queue();
    loop {
        let now = Instant::now();
        let wait = queue.held.peek().map(|Reverse(held)| held.due.saturating_duration_since(now));
        queue = match wait {
            Some(wait) if wait.is_zero() || shared.is_over() => {
                let Reverse(held) = queue.held.pop().expect("it was looked at");
                queue.handled.held.push(held.came.elapsed());
                drop(queue);
                // A link that is gone, with its node, is one that loses packets.
                output.send_packet(held.packet.to, &held.packet.bytes);
                shared.queue()
            }
            None if shared.is_over() => return,
            wait => {
                let wait = wait.unwrap_or(Duration::MAX);
                shared.news.wait_timeout(queue, wait).expect("nobody panics under this lock").0
            }
        };
    }
}

impl Ord for DelayedPacket {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.due, self.number).cmp(&(other.due, other.number))
    }
}

impl PartialOrd for DelayedPacket {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for DelayedPacket {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for DelayedPacket {}
