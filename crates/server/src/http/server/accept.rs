//! Accepts connections. hyper serves each connection, and a watchdog enforces its deadlines.

use std::{
    convert::Infallible,
    future::pending,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use hyper::{StatusCode, body::Incoming, header::CONNECTION, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto::Builder,
};
use state::WallMs;
use tokio::{
    net::{TcpListener, TcpStream},
    runtime,
    sync::{Notify, watch},
    task::{JoinHandle, JoinSet},
    time::{sleep, timeout},
};

use super::{
    dispatch::{Connection, Dispatcher},
    last_token::LastToken,
    options::{HttpOptions, ServeError},
    ping_timer::PingTimer,
    slots::{Slot, SlotKind, Slots},
    socket::{ClientSocket, set_user_timeout},
    stream::Stream,
    when_woken::when_woken,
};
use crate::{
    http::{
        connection::{Activity, ConnectionAddresses, Exposure, Limits, TrackedBody},
        shared::{
            BodyMemoryBudget, ConnectionLimitMonitor, HttpMetrics, OverloadMonitor, ServerState,
            TokenRateLimiter, TokenUseReporter, Turns, WaitLimits,
        },
    },
    node::{DisconnectReason, Handle, SharedLimit},
};

/// The most bytes of a request's head that hyper accepts. This bounds memory. The dispatcher
/// already refuses heads above [`Limits::header_bytes_max`], with a response that says so.
const HEAD_BUFFER_BYTES: u32 = 64 << 10;
/// The most streams that the server resets for errors in the whole life of one HTTP/2 connection
/// (RUSTSEC-2024-0003).
const OWN_RESETS_MAX: usize = 1024;
/// The time between HTTP/2 pings, and the time that a client has to respond to a ping before it is
/// disconnected.
const PING_INTERVAL: Duration = Duration::from_secs(20);

/// A running server.
#[derive(Debug)]
pub struct Server {
    local_addr: SocketAddr,
    accepting: JoinHandle<()>,
}

impl Server {
    /// The address that the server listens on.
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Waits until the server has stopped: its port is free, and every request has completed or was
    /// cut off after [`Limits::drain_timeout`].
    pub async fn stopped(self) {
        if let Err(error) = self.accepting.await {
            tracing::error!(fault = %error, "the accept loop failed");
        }
    }
}

/// Binds [`HttpOptions::listen`] and serves `handle` there until `shutdown` ends. Then it stops so
/// that no client loses a response. For [`Limits::shutdown_grace`] it still accepts requests, and
/// each response says that its connection will close. Then it stops listening, completes all calls
/// that wait for something ([`Handle::end_waits`]), lets requests finish and closes idle
/// connections.
pub async fn serve(
    options: HttpOptions,
    handle: Handle,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> Result<Server, ServeError> {
    let address = options.listen;
    check_exposure(&options, address)?;
    let bound = TcpListener::bind(address).await;
    let listener = bound.map_err(|source| ServeError::Listen { address, source })?;
    serve_on(listener, options, handle, shutdown)
}

/// Like [`serve`], but on a listener that is already bound, so that no other process can take its
/// port between a check and its use. Doesn't bind [`HttpOptions::listen`].
pub fn serve_on(
    listener: TcpListener,
    options: HttpOptions,
    handle: Handle,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> Result<Server, ServeError> {
    let address = options.listen;
    let bound = listener.local_addr();
    let local_addr = bound.map_err(|source| ServeError::Listen { address, source })?;
    check_exposure(&options, local_addr)?;

    if options.exposure == Exposure::Insecure && !local_addr.ip().is_loopback() {
        if handle.is_closed() {
            tracing::info!("`insecure` has no effect, because the cluster is closed: remove it");
        } else {
            let risk = if options.access.is_some() {
                "access tokens go unencrypted to"
            } else {
                "anyone who reaches it may use the queue at"
            };
            tracing::warn!(address = %local_addr, "{risk} this address");
        }
    }

    let limits = options.limits;
    let http_metrics = HttpMetrics::new();
    let server = ServerState {
        turns: Turns::new(runtime::Handle::current().metrics().num_workers(), &http_metrics),
        overload: OverloadMonitor::default(),
        wait_limits: WaitLimits::new(handle.limits()),
        handle,
        budget: BodyMemoryBudget::new(limits.bodies_bytes_max),
        connection_limit: ConnectionLimitMonitor::new(limits.connections_max),
        limits,
        bound: local_addr,
        exposure: options.exposure,
        access: options.access,
        host_names: options.host_names,
        http_metrics,
        operator: options.operator,
        tls: options.tls,
        rate_limits: TokenRateLimiter::default(),
        audit: Arc::default(),
        token_use: TokenUseReporter::default(),
    };

    let context = Arc::new(ConnectionContext {
        response_bytes: SharedLimit::new(server.limits.answers_bytes_max),
        dispatcher: Dispatcher::new(server),
    });
    let accepting = tokio::spawn(context.accept_until(shutdown, listener));
    Ok(Server { local_addr, accepting })
}

fn check_exposure(options: &HttpOptions, address: SocketAddr) -> Result<(), ServeError> {
    let is_guarded = options.exposure == Exposure::Insecure || options.tls.is_some();
    if !is_guarded && !address.ip().is_loopback() {
        return Err(ServeError::Exposed { address });
    }
    Ok(())
}

/// hyper's settings for the connection with this activity.
fn builder(limits: &Limits, activity: &Arc<Activity>) -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        // The watchdog enforces this deadline, because hyper's timer also runs while a connection
        // is idle.
        .header_read_timeout(None)
        .max_buf_size(HEAD_BUFFER_BYTES as usize);
    builder
        .http2()
        .timer(PingTimer(Arc::clone(activity)))
        .max_concurrent_streams(limits.streams_max)
        // A client may cancel all its streams before the server has seen them. More resets end the
        // connection (CVE-2023-44487).
        .max_pending_accept_reset_streams(limits.streams_max as usize)
        .max_local_error_reset_streams(OWN_RESETS_MAX)
        .max_header_list_size(HEAD_BUFFER_BYTES)
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_INTERVAL);
    builder
}

/// The parts of the server that all connections share.
#[derive(Debug)]
struct ConnectionContext {
    dispatcher: Dispatcher,
    /// The bytes that the responses of all connections take; see [`Activity::new`].
    response_bytes: Arc<SharedLimit>,
}

impl ConnectionContext {
    async fn accept_until(
        self: Arc<Self>,
        shutdown: impl Future<Output = ()> + Send,
        listener: TcpListener,
    ) {
        let server @ ServerState { limits, .. } = &*self.dispatcher.server;
        let mut connections = Connections::new(limits);
        // The turn scheduler has its own task, because it measures the runtime's rounds. Dropping
        // the set ends it.
        let mut turns = JoinSet::new();
        turns.spawn(run_turn_scheduler(Arc::clone(&self.dispatcher.server)));

        tokio::pin!(shutdown);
        loop {
            tokio::select! {
                () = &mut shutdown => break,
                Some(_) = connections.open.join_next() => {}
                accepted = admit(server, &listener, &mut connections.waiting, &connections.slots) => {
                    connections.start(&self, accepted);
                }
            }
        }

        // Keep accepting during the grace period, while responses tell clients to disconnect.
        self.dispatcher.close();
        let shutdown_grace = sleep(limits.shutdown_grace);
        tokio::pin!(shutdown_grace);
        while !connections.open.is_empty() {
            tokio::select! {
                () = &mut shutdown_grace => break,
                Some(_) = connections.open.join_next() => {}
                accepted = admit(server, &listener, &mut connections.waiting, &connections.slots) => {
                    connections.start(&self, accepted);
                }
            }
        }

        // Stop listening, and let the requests in progress finish.
        connections.accept_backlog(&self, listener);
        self.dispatcher.end_waits();
        connections.close(limits.drain_timeout).await;
        self.dispatcher.server.audit.finish().await;
    }

    /// Serves a connection until it ends or loses its slot.
    async fn serve_in_slot(
        self: Arc<Self>,
        stream: TcpStream,
        slot: Slot,
        closing: watch::Receiver<bool>,
    ) {
        tokio::select! {
            biased;
            () = self.serve(stream, &slot.kind, closing) => {}
            () = when_woken(slot.kind.lost()) => tracing::debug!("closed a connection at the connection limit"),
        }
    }

    async fn serve(
        self: Arc<Self>,
        stream: TcpStream,
        slot: &Arc<SlotKind>,
        mut closing: watch::Receiver<bool>,
    ) {
        let state @ ServerState { handle, limits, http_metrics, .. } = &*self.dispatcher.server;
        let _memory = handle.hold_memory(Limits::CONNECTION_BYTES);
        let _open = http_metrics.connection();
        let activity = Activity::new(limits, &self.response_bytes);

        // A connection that has already ended has no addresses.
        let ip = |address: io::Result<SocketAddr>| {
            address.map_or(Ipv4Addr::UNSPECIFIED.into(), |address| address.ip())
        };
        let from = ip(stream.peer_addr());
        let to = ip(stream.local_addr());

        // Set up the socket, which includes the TLS handshake.
        let setup_timed_out = async {
            let shutdown = async { drop(closing.wait_for(|is_closing| *is_closing).await) };
            if timeout(limits.header_timeout, shutdown).await.is_ok() {
                sleep(limits.shutdown_grace).await;
            }
        };
        let socket = tokio::select! {
            biased;
            socket = ClientSocket::accept(stream, from, state) => socket,
            () = setup_timed_out => Err(io::ErrorKind::TimedOut.into()),
        };
        let socket = match socket {
            Ok(socket) => socket,
            Err(error) => {
                tracing::debug!(fault = %error, %from, "could not set up a connection");
                return;
            }
        };

        let peer =
            ConnectionAddresses { from, to, is_encrypted: matches!(socket, ClientSocket::Tls(_)) };
        let stream = TokioIo::new(Stream::new(socket, Arc::clone(&activity)));
        let served = Arc::new(ServedConnection {
            context: Arc::clone(&self),
            connection: Connection {
                activity: Arc::clone(&activity),
                peer,
                slot: Arc::clone(slot),
                last_token: LastToken::default(),
            },
            unavailable: Notify::new(),
        });
        let service = service_fn(|request| Arc::clone(&served).respond(request));
        let connection = builder(limits, &activity).serve_connection(stream, service).into_owned();
        tokio::pin!(connection);

        // Serve until the client disconnects, or until there is a reason to close gracefully.
        let may_close = async {
            // An error means that the server has ended, and the connection with it.
            _ = closing.wait_for(|is_closing| *is_closing).await;
            activity.may_close(limits.shutdown_grace).await;
        };
        let reserved_slot_used = async {
            match slot.reserved() {
                Some(reserved) => reserved.requested().await,
                None => pending().await,
            }
        };
        let must_close = async {
            tokio::select! {
                biased;
                () = may_close => {}
                () = reserved_slot_used => {}
                () = served.unavailable.notified() => {}
            }
        };
        let serving = async {
            tokio::select! {
                biased;
                ended = connection.as_mut() => return ended,
                () = when_woken(must_close) => {}
            }
            connection.as_mut().graceful_shutdown();
            connection.await
        };

        // The watchdog comes first, because a busy connection may use up the task's budget.
        tokio::select! {
            biased;
            () = when_woken(watch_connection(&activity, handle, peer.from)) => {}
            ended = serving => {
                if let Err(error) = ended {
                    tracing::debug!(fault = %error, "a connection ended early");
                }
            }
        }
    }
}

/// What the requests of one connection share.
struct ServedConnection {
    context: Arc<ConnectionContext>,
    connection: Connection,
    /// Notified after a response that closes the connection. HTTP/2 has no header for that.
    unavailable: Notify,
}

impl ServedConnection {
    fn respond(
        self: Arc<Self>,
        request: hyper::Request<Incoming>,
    ) -> impl Future<Output = Result<hyper::Response<TrackedBody>, Infallible>> {
        if let Some(reserved) = self.connection.slot.reserved() {
            reserved.on_request(&request);
        }
        // This can't be inside the future, because hyper checks for EOF before it polls the future.
        self.connection.activity.withhold_end(request.version());
        let request = self.context.dispatcher.boxed(request);

        async move {
            let response = self.context.dispatcher.respond(&self.connection, request).await;
            if response.status() == StatusCode::SERVICE_UNAVAILABLE
                && response.headers().contains_key(CONNECTION)
            {
                self.unavailable.notify_one();
            }
            Ok(response)
        }
    }
}

/// Waits until a connection must be cut, because its access token is no longer valid or it has
/// missed a deadline.
async fn watch_connection(activity: &Activity, handle: &Handle, from: IpAddr) {
    tokio::select! {
        () = activity.in_use.refused(handle.access_changes(), || WallMs(handle.wall_ms())) => {
            activity.on_end(DisconnectReason::Refused);
            tracing::debug!(%from, "closed a connection whose access token is no longer valid");
        }
        overdue = activity.overdue() => tracing::debug!(?overdue, "closed a connection that missed a deadline"),
    }
}

async fn run_turn_scheduler(server: Arc<ServerState>) {
    let on_long_wait = || {
        server.handle.record_busy();
        server.overload.record_long_wait();
    };
    server.turns.run(on_long_wait).await;
}

/// The open connections, and the signal for them to close when the server stops.
struct Connections {
    open: JoinSet<()>,
    slots: Slots,
    /// A connection that is accepted, but has no slot yet.
    waiting: Option<TcpStream>,
    closing: watch::Sender<bool>,
}

impl Connections {
    fn new(limits: &Limits) -> Self {
        Self {
            open: JoinSet::new(),
            slots: Slots::new(limits.connections_max),
            waiting: None,
            closing: watch::Sender::new(false),
        }
    }

    fn start(&mut self, context: &Arc<ConnectionContext>, (stream, slot): (TcpStream, Slot)) {
        self.open.spawn(Arc::clone(context).serve_in_slot(stream, slot, self.closing.subscribe()));
    }

    /// Accepts the connections in the listener's backlog, while there are free slots, and stops
    /// listening. Closing the listener resets the connections that are left in its backlog.
    fn accept_backlog(&mut self, context: &Arc<ConnectionContext>, listener: TcpListener) {
        let Ok(listener) = listener.into_std() else { return };
        while let Some(slot) = self.slots.try_take() {
            if let Some(stream) = self.waiting.take() {
                self.start(context, (stream, slot));
                continue;
            }

            let stream = match listener.accept() {
                Ok((stream, _)) => stream,
                // This client disconnected before it was accepted. Others may be behind it in the
                // backlog.
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => continue,
                // The listener doesn't block: `WouldBlock` says that the backlog is empty. After
                // any other error, probably a lack of file descriptors, the next attempt would
                // fail, too.
                Err(_) => return,
            };
            if let Ok(stream) =
                stream.set_nonblocking(true).and_then(|()| TcpStream::from_std(stream))
            {
                prepare(&stream);
                self.start(context, (stream, slot));
            }
        }
    }

    async fn close(mut self, time_limit: Duration) {
        self.closing.send_replace(true);
        let all_closed = async { while self.open.join_next().await.is_some() {} };
        if timeout(time_limit, all_closed).await.is_err() {
            tracing::warn!(
                connections = self.open.len(),
                "closed connections with unfinished requests"
            );
        }
        self.open.shutdown().await;
    }
}

/// Sets the kernel's options for a connection. Ignores errors, because a connection that has
/// already ended needs no options.
fn prepare(stream: &TcpStream) {
    // Responses are small and written at once, so Nagle's algorithm would only delay them.
    _ = stream.set_nodelay(true);
    set_user_timeout(stream, None);
}

/// Returns the next connection and its slot. Further connections stay in the listener's backlog
/// meanwhile. Safe to drop between two polls, because `waiting` keeps the accepted connection.
async fn admit(
    server: &ServerState,
    listener: &TcpListener,
    waiting: &mut Option<TcpStream>,
    slots: &Slots,
) -> (TcpStream, Slot) {
    if waiting.is_none() {
        *waiting = Some(accept(listener).await);
    }

    if slots.are_full() {
        server.connection_limit.record_excess();
        // Without tokens, a caller gains nothing by identifying itself.
        if server.tls.is_some()
            || server.access.is_some()
            || server.handle.access().tokens().next().is_some()
        {
            slots.evict_unidentified().await;
        }
    }

    let slot = slots.take().await;
    (waiting.take().expect("it was set above"), slot)
}

async fn accept(listener: &TcpListener) -> TcpStream {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                prepare(&stream);
                return stream;
            }
            // No file descriptors are left, or the client disconnected before it was accepted. Open
            // connections are unaffected.
            Err(error) => {
                tracing::warn!(fault = %error, "could not accept a connection");
                sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt as _, Either};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::http::connection::{BackupResponse, FullBody};

    // Situation: over HTTP/1 a client reads a large response at little more than the minimum rate,
    // for much longer than a connection may be idle. Claim: it gets the whole response.
    #[tokio::test(start_paused = true)]
    async fn a_client_that_takes_a_large_answer_slowly_is_not_idle() {
        const RESPONSE_BYTES: usize = 8 << 20;
        let limits = Limits::default();
        let activity = Activity::new(&limits, &SharedLimit::new(usize::MAX));
        let service = service_fn(|request: hyper::Request<Incoming>| {
            let in_flight = activity.begin(request.version());
            in_flight.on_response_ready(crate::node::CallerId::ANONYMOUS, RESPONSE_BYTES).unwrap();
            let body = Either::Left(FullBody::new(vec![b' '; RESPONSE_BYTES].into(), None));
            async { Ok::<_, Infallible>(TrackedBody::wrap(hyper::Response::new(body), in_flight)) }
        });
        let (mut client, server) = tokio::io::duplex(20 << 10);
        let builder = builder(&limits, &activity);
        let stream = TokioIo::new(Stream::new(server, Arc::clone(&activity)));
        let connection = builder.serve_connection(stream, service);
        let taking = async {
            client.write_all(b"GET / HTTP/1.1\r\nConnection: close\r\n\r\n").await.unwrap();
            let (mut piece, mut taken) = (vec![0; 20 << 10], 0);
            loop {
                sleep(Duration::from_secs(1)).await;
                match client.read(&mut piece).await.unwrap() {
                    0 => return taken,
                    bytes => taken += bytes,
                }
            }
        };
        tokio::select! {
            (_, taken) = async { tokio::join!(connection, taking) } => assert!(taken > RESPONSE_BYTES),
            overdue = activity.overdue() => panic!("{overdue:?}"),
        }
    }

    /// Whether a client gets all of a stream if it sends `request`, and then reads nothing for
    /// `pause`.
    async fn survives(request: &[u8], pause: Duration, is_backup: bool) -> bool {
        const STREAM_BYTES: usize = 1 << 20;
        let limits = Limits::default();
        let activity = Activity::new(&limits, &SharedLimit::new(usize::MAX));
        let own_activity = Arc::clone(&activity);
        let service = service_fn(move |request: hyper::Request<Incoming>| {
            let in_flight = own_activity.begin(request.version());
            in_flight.on_response_ready(crate::node::CallerId::ANONYMOUS, 0).unwrap();
            // A mapped body has no known length.
            let body =
                FullBody::new(vec![b' '; STREAM_BYTES].into(), None).map_frame(|frame| frame);
            let body = body.map_err(io::Error::other).boxed_unsync();
            let mut response = hyper::Response::new(Either::Right(body));
            if is_backup {
                response.extensions_mut().insert(BackupResponse);
            }
            std::future::ready(Ok::<_, Infallible>(TrackedBody::wrap(response, in_flight)))
        });
        let (mut client, server) = tokio::io::duplex(20 << 10);
        let stream = TokioIo::new(Stream::new(server, Arc::clone(&activity)));
        let connection = builder(&limits, &activity).serve_connection(stream, service).into_owned();
        let serving = async {
            tokio::select! {
                _ = connection => {}
                _ = activity.overdue() => {}
            }
        };
        let reading = async {
            client.write_all(request).await.unwrap();
            sleep(pause).await;
            client.read_to_end(&mut Vec::new()).await.unwrap()
        };
        let ((), bytes) = tokio::join!(Box::pin(serving), reading);
        bytes > STREAM_BYTES
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_reader_of_a_backup_may_pause_for_minutes() {
        // The preface, windows of 1 GiB, and `GET /`. This client responds to no ping.
        const HTTP2: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\
            \x00\x00\x06\x04\x00\x00\x00\x00\x00\x00\x04\x40\x00\x00\x00\
            \x00\x00\x04\x08\x00\x00\x00\x00\x00\x40\x00\x00\x00\
            \x00\x00\x03\x01\x05\x00\x00\x00\x01\x82\x86\x84";
        const HTTP1: &[u8] = b"GET / HTTP/1.1\r\nConnection: close\r\n\r\n";
        for request in [HTTP1, HTTP2] {
            assert!(survives(request, Duration::from_mins(9), true).await);
            assert!(!survives(request, Duration::from_mins(11), true).await);
            assert!(survives(request, Duration::from_secs(9), false).await);
            assert!(!survives(request, Duration::from_secs(11), false).await);
        }
    }

    /// Whether an HTTP/2 connection survives this many requests that are cancelled before the
    /// server reads them.
    async fn survives_cancelled_requests(count: u32) -> bool {
        let mut frames = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0".to_vec();
        for stream in (0..count).map(|index| (2 * index + 1).to_be_bytes()) {
            // `GET /`, and `RST_STREAM` with the code `CANCEL`.
            frames.extend([&b"\0\0\x03\x01\x05"[..], &stream, b"\x82\x86\x84"].concat());
            frames.extend([&b"\0\0\x04\x03\0"[..], &stream, b"\0\0\0\x08"].concat());
        }
        let (mut client, server) = tokio::io::duplex(64 << 10);
        client.write_all(&frames).await.unwrap();

        let limits = Limits::default();
        let activity = Activity::new(&limits, &SharedLimit::new(usize::MAX));
        let service = service_fn(|_: hyper::Request<Incoming>| {
            pending::<Result<hyper::Response<String>, Infallible>>()
        });
        let builder = builder(&limits, &activity);
        let connection = builder.serve_connection(TokioIo::new(server), service);
        timeout(Duration::from_secs(1), Box::pin(connection)).await.is_err()
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_may_cancel_all_its_streams_at_once() {
        let streams_max = Limits::default().streams_max;
        assert!(survives_cancelled_requests(streams_max).await);
        assert!(!survives_cancelled_requests(2 * streams_max).await);
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn the_kernel_gives_up_a_client_that_takes_nothing_for_half_a_minute() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let stream = accept(&listener).await;
        assert_eq!(rustix::net::sockopt::tcp_user_timeout(&stream), Ok(30_000));
        assert!(stream.nodelay().unwrap());
    }
}
