//! The server's limits, and the clients that may reach it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

/// The server's limits. `docs/api.md`, "Limits", describes them.
#[derive(Debug, Clone)]
pub struct Limits {
    /// The largest request body, bytes; 8 MiB.
    pub body_bytes_max: usize,
    /// The most memory that request bodies may take together while they are being read, bytes; 256 MiB.
    pub bodies_bytes_max: usize,
    /// The most memory that responses may take together until their clients have read them, bytes, beyond 64 KiB for
    /// each connection; 256 MiB. Above this limit, reads and claims are refused. A claim that is already in progress is
    /// still completed.
    pub answers_bytes_max: usize,
    /// The largest request head (request line and headers), bytes; 16 KiB.
    pub header_bytes_max: usize,
    /// How long a request's head may take, from its first byte (on a new connection: from the connection's start); 5 s.
    pub header_timeout: Duration,
    /// The longest pause within a body; 10 s. After this time the body must also have arrived at
    /// [`Limits::body_bytes_per_second_min`] on average.
    pub body_idle_timeout: Duration,
    /// The minimum average rate of a body, bytes per second; 1024.
    pub body_bytes_per_second_min: u32,
    /// The longest time that a write may be blocked; 10 s.
    pub write_timeout: Duration,
    /// The same for a backup, whose reader may be an upload that retries; 10 min.
    pub backup_pause_max: Duration,
    /// The minimum average rate at which a client must read a response, bytes per second; 16 KiB. The server
    /// disconnects slower clients after [`Limits::write_timeout`].
    pub answer_bytes_per_second_min: u32,
    /// The longest time that a connection may be open without a request; 2 min.
    pub idle_timeout: Duration,
    /// The most connections at once; 8192. Further connections only serve probes; see
    /// [`Limits::RESERVED_CONNECTIONS`].
    pub connections_max: usize,
    /// The most HTTP/2 streams of one connection; 128.
    pub streams_max: u32,
    /// How long a request waits while there is no leader, unless its `X-Queue-Hold-Ms` says otherwise; 5 s, and at most
    /// 60 s.
    pub hold: LeaderWaitTimeout,
    /// How long a stopping server still listens and responds, with `connection: close`; 500 ms. So clients with kept
    /// connections learn from a response that it stops, and not from a reset.
    pub shutdown_grace: Duration,
    /// How long requests in flight may then take to finish, after [`Limits::shutdown_grace`]; 10 s.
    pub drain_timeout: Duration,
    /// How often a stream of events sends a heartbeat while there are no events; 15 s.
    pub event_heartbeat: Duration,
}

impl Limits {
    /// The number of short-lived connections above [`Limits::connections_max`]. They serve health checks, metrics and the
    /// status, and refuse other requests with `not_ready`.
    pub const RESERVED_CONNECTIONS: usize = 16;
    /// The memory of a TLS connection with a waiting claim, bytes.
    pub const CONNECTION_BYTES: u64 = 40 << 10;
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            body_bytes_max: 8 << 20,
            bodies_bytes_max: 256 << 20,
            answers_bytes_max: 256 << 20,
            header_bytes_max: 16 << 10,
            header_timeout: Duration::from_secs(5),
            body_idle_timeout: Duration::from_secs(10),
            body_bytes_per_second_min: 1024,
            write_timeout: Duration::from_secs(10),
            backup_pause_max: Duration::from_mins(10),
            answer_bytes_per_second_min: 16 << 10,
            idle_timeout: Duration::from_mins(2),
            connections_max: 8192,
            streams_max: 128,
            hold: LeaderWaitTimeout::new(Duration::from_secs(5)),
            shutdown_grace: Duration::from_millis(500),
            drain_timeout: Duration::from_secs(10),
            event_heartbeat: Duration::from_secs(15),
        }
    }
}

/// The time that a request waits while there is no leader. All clones share it, and it may change while the server
/// runs.
#[derive(Debug, Clone)]
pub struct LeaderWaitTimeout(Arc<AtomicU64>);

impl LeaderWaitTimeout {
    /// Sets this time, in whole milliseconds.
    pub fn new(hold: Duration) -> Self {
        let shared = Self(Arc::default());
        shared.set(hold);
        shared
    }

    /// The time that the next request may wait.
    pub fn get(&self) -> Duration {
        Duration::from_millis(self.0.load(Ordering::Relaxed))
    }

    /// Changes the time. Requests that already wait keep the old time.
    pub fn set(&self, hold: Duration) {
        let hold_ms = u64::try_from(hold.as_millis()).unwrap_or(u64::MAX);
        self.0.store(hold_ms, Ordering::Relaxed);
    }
}

/// The clients that may reach the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Exposure {
    /// Only clients on this machine. The server refuses to bind any other address.
    #[default]
    LoopbackOnly,
    /// All clients that reach the address, without encryption: `--insecure`.
    Insecure,
}
