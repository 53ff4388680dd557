//! A stream of events from several servers. If it breaks off, it continues at the next address, after the last event
//! that arrived. Events that are missing then are reported as a gap.

use std::{collections::VecDeque, mem, time::Duration};

use hyper::Uri;
use tokio::time::{Instant, sleep};

use super::{
    Client, ClientError, Download, Options,
    transport::{Transport, jittered},
    trust::Trust,
};
use crate::{
    wire::queue::QueueName,
    wire::{Event, percent_encoded},
};

/// How long a stream may be silent before its server counts as lost, even if there is no other server. Servers send a
/// heartbeat every 15 s. If there is another server, a server that hangs is left sooner ([`Download::next`]).
const SILENCE_MAX: Duration = Duration::from_secs(25);
/// The longest pause between two rounds through the addresses.
const PAUSE: Duration = Duration::from_millis(250);
/// The longest event that is accepted, bytes.
const EVENT_BYTES_MAX: usize = 1 << 20;

/// The events to listen to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EventsRequest {
    /// The types of events. A name that ends in `*` stands for all types with that beginning. Empty: all types.
    pub types: Vec<String>,
    /// The queues whose jobs' events are wanted. Empty: all queues.
    pub queues: Vec<QueueName>,
    /// The id of the event to continue after; `None`: start with new events.
    pub after: Option<String>,
}

/// A stream of events that continues when a server fails.
#[derive(Debug)]
pub struct Events {
    /// The first address is that of the current server, or of the next server to try.
    options: Options,
    trust: Trust,
    request: EventsRequest,
    open: Option<OpenStream>,
    /// The time since which no server is connected.
    lost_at: Instant,
    /// The time at which the last server was found.
    listened_at: Option<Instant>,
}

#[derive(Debug)]
struct OpenStream {
    download: Download,
    reader: SseParser,
    blocks: VecDeque<SseBlock>,
}

/// A message from a stream of events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StreamItem {
    /// The stream is now connected to this server.
    Listening {
        /// Its base URL.
        address: String,
    },
    /// An event.
    Event {
        /// The parsed event.
        event: Box<Event>,
        /// The event as received: JSON on one line.
        json: String,
    },
    /// The server is lost, or says that it is about to stop. The next server continues the stream.
    Lost {
        /// Its base URL.
        address: String,
        /// The reason, as a text for people.
        reason: String,
    },
}

impl EventsRequest {
    fn path(&self) -> String {
        let mut path = String::from("/events");
        let mut add = |name: &str, value: &str| {
            path.extend([if path.contains('?') { "&" } else { "?" }, name, "="]);
            path.push_str(&percent_encoded(value));
        };
        for name in &self.types {
            add("types", name);
        }
        for queue in &self.queues {
            add("queue", queue.as_str());
        }
        if let Some(after) = &self.after {
            add("after", after);
        }
        path
    }
}

impl Client {
    /// Listens to events at any address that responds. Sends nothing yet.
    pub fn events(&self, request: EventsRequest) -> Events {
        let options = self.transport.options();
        let trust = self.transport.trust.clone();
        Events { options, trust, request, open: None, lost_at: Instant::now(), listened_at: None }
    }
}

impl Events {
    /// The next message. Waits for it without a time limit.
    ///
    /// # Errors
    /// [`ClientError`] if the request is refused, or if no server has responded for as long as a call may take
    /// ([`Options::timeout`]; for the first connection, [`Options::patience`]).
    pub async fn next(&mut self) -> Result<StreamItem, ClientError> {
        loop {
            let Some(open) = &mut self.open else { return self.listen().await };
            match open.block().await {
                Ok(SseBlock { id, data }) => {
                    if id.is_some() {
                        self.request.after = id;
                    }
                    if let Some(json) = data {
                        return open.parse_item(json);
                    }
                }
                Err(StreamError::Gone(reason)) => return Ok(self.lose(reason)),
                Err(StreamError::Malformed(reason)) => {
                    let address = open.download.shown_address();
                    return Err(ClientError::BadAnswer { address, reason });
                }
            }
        }
    }

    /// The id of the last event, to continue after it.
    pub fn last_id(&self) -> Option<&str> {
        self.request.after.as_deref()
    }

    async fn listen(&mut self) -> Result<StreamItem, ClientError> {
        let path = self.request.path();
        let timeout = match self.listened_at {
            None => self.options.patience,
            Some(listened_at) => {
                // A server that ends each stream at once must not be asked without a pause.
                if self.lost_at.duration_since(listened_at) < PAUSE {
                    sleep(jittered(PAUSE)).await;
                }
                self.options.timeout
            }
        };
        // A separate transport, because it must begin with the first address.
        let transport = Transport::new(self.options.clone(), self.trust.clone());
        loop {
            match transport.open(&path).await {
                Ok(download) => {
                    let address = download.address();
                    self.options.access_token = transport.options().access_token;
                    self.begin_with(&address);
                    let download = download.with_idle_timeout(SILENCE_MAX);
                    self.open = Some(OpenStream {
                        download,
                        reader: SseParser::default(),
                        blocks: VecDeque::new(),
                    });
                    self.listened_at = Some(Instant::now());
                    return Ok(StreamItem::Listening { address: address.to_string() });
                }
                Err(error) => {
                    let is_over = self.lost_at.elapsed() >= timeout;
                    if is_over || !error.may_still_get_response() {
                        return Err(error);
                    }
                    sleep(jittered(PAUSE)).await;
                }
            }
        }
    }

    /// Makes this address the first to be asked.
    fn begin_with(&mut self, address: &Uri) {
        let addresses = &mut self.options.addresses;
        let index = addresses.iter().position(|other| other == address).unwrap_or(0);
        addresses.rotate_left(index);
    }

    fn lose(&mut self, reason: String) -> StreamItem {
        self.open = None;
        self.lost_at = Instant::now();
        let address = self.options.addresses[0].to_string();
        // The server that was just lost is asked last.
        self.options.addresses.rotate_left(1);
        StreamItem::Lost { address, reason }
    }
}

/// The reason why a stream can't continue.
enum StreamError {
    Gone(String),
    Malformed(String),
}

impl OpenStream {
    fn parse_item(&self, json: String) -> Result<StreamItem, ClientError> {
        match serde_json::from_str(&json) {
            Ok(event) => Ok(StreamItem::Event { event: Box::new(event), json }),
            Err(error) => {
                let address = self.download.shown_address();
                Err(ClientError::BadAnswer { address, reason: error.to_string() })
            }
        }
    }

    async fn block(&mut self) -> Result<SseBlock, StreamError> {
        loop {
            if let Some(block) = self.blocks.pop_front() {
                return Ok(block);
            }
            match self.download.next().await {
                Some(Ok(piece)) => self.blocks.extend(self.reader.read(&piece)),
                Some(Err(error)) => return Err(StreamError::Gone(error.to_string())),
                None => return Err(StreamError::Gone("it has ended the stream".to_owned())),
            }
            if self.reader.held() > EVENT_BYTES_MAX {
                let reason = format!("an event of more than {EVENT_BYTES_MAX} bytes");
                return Err(StreamError::Malformed(reason));
            }
        }
    }
}

/// One block of a stream: the lines between two empty lines.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct SseBlock {
    id: Option<String>,
    /// `None`: the block isn't an event.
    data: Option<String>,
}

/// Reads a stream of server-sent events from pieces that are cut anywhere (WHATWG HTML §9.2.6).
#[derive(Debug, Default)]
struct SseParser {
    line: Vec<u8>,
    block: SseBlock,
}

impl SseParser {
    /// The blocks that end in this piece.
    fn read(&mut self, piece: &[u8]) -> Vec<SseBlock> {
        let mut ended = Vec::new();
        for part in piece.split_inclusive(|byte| *byte == b'\n') {
            self.line.extend_from_slice(part);
            if self.line.pop_if(|last| *last == b'\n').is_none() {
                continue;
            }
            self.line.pop_if(|last| *last == b'\r');
            let line = mem::take(&mut self.line);
            if line.is_empty() {
                ended.push(mem::take(&mut self.block));
            } else {
                self.block.take_line(&String::from_utf8_lossy(&line));
            }
        }
        ended
    }

    /// The number of bytes held for a block that hasn't ended.
    fn held(&self) -> usize {
        self.line.len() + self.block.data.as_ref().map_or(0, String::len)
    }
}

impl SseBlock {
    fn take_line(&mut self, line: &str) {
        let (field, value) = line.split_once(':').unwrap_or((line, ""));
        let value = value.strip_prefix(' ').unwrap_or(value);
        match field {
            "id" => self.id = Some(value.to_owned()),
            "data" => match &mut self.data {
                Some(data) => data.extend(["\n", value]),
                None => self.data = Some(value.to_owned()),
            },
            // A comment, the type (which is also in the data), or a field of a newer server.
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::{TcpListener, TcpStream},
        task::JoinHandle,
    };

    use super::*;
    use crate::wire::{EventType, EventsQuery};

    #[test]
    fn a_server_reads_what_was_asked_for() {
        let request = EventsRequest {
            types: vec!["host_*".into(), "gap".into()],
            queues: vec![QueueName::parse("a.b").unwrap(), QueueName::parse("c").unwrap()],
            after: Some("00aa-7".into()),
        };
        let path = request.path();
        let read = EventsQuery::parse(path.strip_prefix("/events?")).unwrap();
        assert_eq!(read.types.len(), 4);
        assert!(read.types.contains(&EventType::HostSuspect));
        assert_eq!(read.queues.into_iter().collect::<Vec<_>>(), request.queues);
        assert_eq!(read.after, request.after);
        assert_eq!(EventsRequest::default().path(), "/events");
    }

    /// A server that begins one stream, sends a first id, and then stops responding, like a frozen process.
    async fn frozen_under_a_stream() -> (JoinHandle<(TcpListener, TcpStream)>, Uri) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
        let serving = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0, "a request");
            let head = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n";
            let text = format!("{head}9\r\nid: r-1\n\n\r\n");
            stream.write_all(text.as_bytes()).await.unwrap();
            (listener, stream)
        });
        (serving, address)
    }

    // Situation: the first of two servers freezes during a stream. Claim: the client leaves it because it responds to
    // no question, not because the stream was silent for long, and continues the stream at the next server.
    #[tokio::test]
    async fn a_server_that_freezes_under_a_stream_is_left_for_the_next() {
        let (first, second) = (frozen_under_a_stream().await, frozen_under_a_stream().await);
        let client = Client::new(Options {
            addresses: vec![first.1.clone(), second.1.clone()],
            timeout: Duration::from_secs(30),
            patience: Duration::from_secs(30),
            access_token: None,
        });
        let mut events = client.events(EventsRequest::default());
        let report_of = |address: &Uri| StreamItem::Listening { address: address.to_string() };
        assert_eq!(events.next().await.unwrap(), report_of(&first.1));
        let StreamItem::Lost { address, reason } = events.next().await.unwrap() else {
            panic!("lost")
        };
        assert_eq!(address, first.1.to_string());
        assert!(reason.contains("does not answer at all"), "{reason}");
        assert_eq!(events.next().await.unwrap(), report_of(&second.1));
        assert_eq!(events.last_id(), Some("r-1"));
    }

    // Situation: the server behind a proxy restarts, and the proxy returns 502 meanwhile. Claim: the listener asks
    // again.
    #[tokio::test]
    async fn a_proxy_that_does_not_reach_its_server_does_not_end_a_stream() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address: Uri = format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
        let serving = tokio::spawn(async move {
            let mut streams = Vec::new();
            for head in ["502 Bad Gateway\r\ncontent-length: 0", "200 OK"] {
                let (mut stream, _) = listener.accept().await.unwrap();
                assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0, "a request");
                let head = format!("HTTP/1.1 {head}\r\nconnection: close\r\n\r\n");
                stream.write_all(head.as_bytes()).await.unwrap();
                if head.contains("200") {
                    streams.push(stream);
                }
            }
            streams
        });
        let client = Client::new(Options {
            addresses: vec![address.clone()],
            timeout: Duration::from_secs(30),
            patience: Duration::from_secs(30),
            access_token: None,
        });
        let stream_item = client.events(EventsRequest::default()).next().await.unwrap();
        assert_eq!(stream_item, StreamItem::Listening { address: address.to_string() });
        drop(serving.await.unwrap());
    }

    #[test]
    fn a_stream_is_read_wherever_its_pieces_are_cut() {
        let text = "retry: 1000\nid: r-0\n\nid: r-1\r\nevent: gap\r\ndata: {\"a\":\r\ndata: 1}\r\n\r\n\
                    : nothing new\nid: r-2\n\nid: r-3\ndata: cut off";
        let block = |id: &str, data: Option<&str>| SseBlock {
            id: Some(id.to_owned()),
            data: data.map(str::to_owned),
        };
        let expected = [block("r-0", None), block("r-1", Some("{\"a\":\n1}")), block("r-2", None)];
        for size in [1, 2, 7, text.len()] {
            let mut reader = SseParser::default();
            let blocks: Vec<_> =
                text.as_bytes().chunks(size).flat_map(|piece| reader.read(piece)).collect();
            assert_eq!(blocks, expected, "in pieces of {size}");
            assert_eq!(reader.held(), "data: cut off".len());
        }
    }
}
