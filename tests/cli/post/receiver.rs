//! A web application on this machine that replies as a test says, byte for byte.

use std::{
    collections::BTreeMap,
    io::{self, BufRead as _, BufReader, Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread::{self, JoinHandle},
};

use serde_json::Value;
use tokio_rustls::rustls::{ServerConfig, ServerConnection, StreamOwned};

use crate::harness::{TIMEOUT, until};

/// A request that has arrived whole.
#[derive(Debug, Clone)]
pub(super) struct Request {
    /// The request line and the headers.
    pub(super) head: String,
    pub(super) headers: BTreeMap<String, String>,
    pub(super) body: String,
    pub(super) work: Value,
    /// The number of its connection, from 0.
    pub(super) connection: usize,
}

impl Request {
    pub(super) fn id(&self) -> &str {
        self.work["work_id"].as_str().unwrap()
    }
}

/// The reaction to a request.
pub(super) enum Reply {
    /// Sends these bytes, and waits for the next request.
    Say(Vec<u8>),
    /// Sends these bytes, and closes the connection without notice.
    SayAndClose(Vec<u8>),
}

impl Reply {
    /// A whole reply. Each of the headers ends with CR LF.
    pub(super) fn new(status: u16, headers: &str, body: impl AsRef<[u8]>) -> Self {
        Self::Say(bytes(status, headers, body.as_ref()))
    }

    pub(super) fn silence() -> Self {
        Self::Say(vec![])
    }
}

pub(super) fn bytes(status: u16, headers: &str, body: &[u8]) -> Vec<u8> {
    let head = format!("HTTP/1.1 {status} X\r\n{headers}content-length: {}\r\n\r\n", body.len());
    [head.as_bytes(), body].concat()
}

#[derive(Default)]
struct RequestLog {
    requests: Vec<Request>,
    /// Each connection, until it has ended.
    connections: Vec<Option<TcpStream>>,
}

/// Listens until it is dropped, and then ends as a killed process does.
pub(super) struct Receiver {
    listener: TcpListener,
    accepting: Option<JoinHandle<()>>,
    seen: Arc<Mutex<RequestLog>>,
}

impl Receiver {
    pub(super) fn start(
        port: u16,
        tls: Option<Arc<ServerConfig>>,
        script: fn(&Request) -> Reply,
    ) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
        let seen = Arc::new(Mutex::new(RequestLog::default()));
        let (listening, seeing) = (listener.try_clone().unwrap(), Arc::clone(&seen));
        let accept = move || {
            for (number, stream) in listening.incoming().map_while(Result::ok).enumerate() {
                seeing.lock().unwrap().connections.push(Some(stream.try_clone().unwrap()));
                let (tls, seen) = (tls.clone(), Arc::clone(&seeing));
                thread::spawn(move || {
                    drop(match tls.map(|tls| ServerConnection::new(tls).unwrap()) {
                        Some(tls) => serve(StreamOwned::new(tls, stream), number, script, &seen),
                        None => serve(stream, number, script, &seen),
                    });
                    close(&mut seen.lock().unwrap().connections[number]);
                });
            }
        };
        Self { listener, accepting: Some(thread::spawn(accept)), seen }
    }

    pub(super) fn requests(&self) -> Vec<Request> {
        self.seen.lock().unwrap().requests.clone()
    }

    /// Waits for a request for this job, and returns all of them.
    #[track_caller]
    pub(super) fn requests_for(&self, id: &str) -> Vec<Request> {
        let found =
            || self.requests().into_iter().filter(|request| request.id() == id).collect::<Vec<_>>();
        assert!(until(TIMEOUT, || !found().is_empty()), "{id} was not posted");
        found()
    }

    /// Waits until the connection of a request has ended.
    #[track_caller]
    pub(super) fn until_closed(&self, request: &Request) {
        let is_closed = || self.seen.lock().unwrap().connections[request.connection].is_none();
        assert!(until(TIMEOUT, is_closed), "the connection of {} stays open", request.id());
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        // Closing wouldn't wake the thread, and a process that another test is starting has a copy of each socket.
        rustix::net::shutdown(&self.listener, rustix::net::Shutdown::Both).unwrap();
        self.accepting.take().unwrap().join().unwrap();
        self.seen.lock().unwrap().connections.iter_mut().for_each(close);
    }
}

fn close(connection: &mut Option<TcpStream>) {
    drop(connection.take().map(|stream| stream.shutdown(Shutdown::Both)));
}

fn serve(
    stream: impl Read + Write,
    connection: usize,
    script: fn(&Request) -> Reply,
    seen: &Mutex<RequestLog>,
) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if stream.read_line(&mut head)? == 0 {
                return Ok(());
            }
        }
        let headers = head.lines().filter_map(|line| line.split_once(": "));
        let headers: BTreeMap<_, _> =
            headers.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let mut body = vec![0; headers["content-length"].parse().unwrap()];
        stream.read_exact(&mut body)?;
        let body = String::from_utf8(body).unwrap();
        let work = serde_json::from_str(&body).unwrap();
        let request = Request { head, headers, body, work, connection };
        let reply = script(&request);
        seen.lock().unwrap().requests.push(request);
        let (Reply::Say(bytes) | Reply::SayAndClose(bytes)) = &reply;
        stream.get_mut().write_all(bytes)?;
        stream.get_mut().flush()?;
        if matches!(reply, Reply::SayAndClose(_)) {
            return Ok(());
        }
    }
}
