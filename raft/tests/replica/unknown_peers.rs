//! Tests that unknown peers can't use up resources or get responses.

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use raft::{BootstrapMode, Environment, LogIndex, MachineError, OpenError, Replica, StateMachine};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::{Instant, timeout},
};

use crate::{
    cluster::{EchoHandler, Node, TIMEOUT, fresh, three, write},
    register::{Register, WriteOutcome},
};

/// The register of a newer build, whose log has a version that the previous build doesn't know.
struct NewerRegister(Register);

impl StateMachine for NewerRegister {
    const VERSION: u32 = Register::VERSION + 1;

    type Entry = (LogIndex, Bytes);
    type Outcome = WriteOutcome;
    type Image = Register;

    fn decode(index: LogIndex, entry: &Bytes) -> Result<Self::Entry, MachineError> {
        Register::decode(index, entry)
    }

    fn apply(&mut self, entry: Self::Entry) -> WriteOutcome {
        self.0.apply(entry)
    }

    fn freeze(&self) -> Register {
        StateMachine::freeze(&self.0)
    }

    fn write(image: &mut Register, out: &mut dyn io::Write) -> io::Result<()> {
        Register::write(image, out)
    }

    fn placeholder(&self) -> Self {
        Self(Register::default())
    }

    fn restore(&self, source: &mut dyn io::Read) -> Result<Self, MachineError> {
        StateMachine::restore(&self.0, source).map(NewerRegister)
    }
}

/// Starts a node with the newer build.
async fn newer(node: &Node) -> Result<Replica<NewerRegister>, OpenError> {
    let seed = node.options.listen.port().into();
    let environment = Environment { disk: node.disk.clone(), net: node.net.clone(), seed };
    let calls = Arc::new(EchoHandler { alive: Arc::default() });
    let machine = NewerRegister(Register::default());
    Replica::open(node.options.clone(), environment, machine, calls).await
}

/// Sends `bytes`, waits until the other side closes the connection, and checks that it sent no response.
async fn is_dropped(node: &Node, bytes: &[u8]) {
    let mut stream = TcpStream::connect(&node.options.advertise).await.unwrap();
    stream.write_all(bytes).await.unwrap();
    let mut rest = Vec::new();
    let read = timeout(TIMEOUT, stream.read_to_end(&mut rest)).await;
    let read = read.expect("a stranger is not hung up on");
    assert!(read.is_err() || rest.is_empty(), "a stranger was answered: {rest:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn garbage_is_hung_up_on_and_the_cluster_does_not_notice() {
    let nodes = three().await;
    let before = write(&nodes, "before").await;
    let mut hello_of_4_gib = vec![0xff, 0xff, 0xff, 0xff, 1];
    hello_of_4_gib.extend_from_slice(&[0; 8]);
    for garbage in
        [&hello_of_4_gib[..], &[0; 64], &[9, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0], &[0xa5; 4096]]
    {
        for node in &nodes {
            is_dropped(node, garbage).await;
        }
    }
    let after = write(&nodes, "after").await;
    assert_eq!(after.writes, before.writes + 1);
}

// Situation: a client of the queue was given the port that is for other servers. Claim: the response says so, even if
// the request is large.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_is_told_that_this_is_the_port_for_other_servers() {
    let mut node = Node::new("n1");
    node.start().await;
    for request in [
        "GET /ready HTTP/1.1\r\n\r\n".to_owned(),
        format!("POST / HTTP/1.1\r\n\r\n{}", "x".repeat(1 << 20)),
    ] {
        let mut stream = TcpStream::connect(&node.options.advertise).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        timeout(TIMEOUT, stream.read_to_string(&mut response)).await.expect("in time").unwrap();
        assert!(response.starts_with("HTTP/1.1 400 "), "{response}");
        assert!(response.contains("is the port for the other servers"), "{response}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stranger_that_sends_one_byte_a_second_is_hung_up_on_in_time() {
    let mut node = Node::new("slow");
    node.start().await;
    let began = Instant::now();
    let mut stream = TcpStream::connect(&node.options.advertise).await.unwrap();
    let mut byte = [0];
    loop {
        let sent = stream.write_all(&[100]).await;
        let read = timeout(Duration::from_secs(1), stream.read(&mut byte)).await;
        if sent.is_err() || matches!(read, Ok(Ok(0) | Err(_))) {
            break;
        }
        assert!(began.elapsed() < Duration::from_secs(10), "it may dawdle for ever");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_strangers_do_not_keep_peers_out() {
    let mut nodes = fresh(3, 3, 3);
    nodes[0].start().await;
    // There are more connections than slots for unknown peers. Each is dropped after its deadline.
    let mut strangers = Vec::new();
    for _ in 0..80 {
        strangers.push(TcpStream::connect(&nodes[0].options.advertise).await.unwrap());
    }
    nodes[1].start().await;
    nodes[2].start().await;
    write(&nodes, "x").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_of_another_cluster_is_refused() {
    let mut nodes = fresh(2, 2, 2);
    nodes[1].options.cluster = "another".to_owned();
    nodes[0].start().await;
    nodes[1].start().await;
    // Nothing must happen during several rounds of greetings.
    tokio::time::sleep(Duration::from_millis(800)).await;
    assert_eq!(nodes[0].status().cluster_id, 0);
    assert_eq!(nodes[1].status().cluster_id, 0);
}

// Two builds that interpret a log differently would diverge unnoticed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_build_that_makes_something_else_of_the_log_stays_outside() {
    let mut nodes = fresh(2, 2, 2);
    nodes[0].start().await;
    let other = newer(&nodes[1]).await.unwrap();
    // Nothing must happen during several rounds of greetings.
    tokio::time::sleep(Duration::from_millis(800)).await;
    assert_eq!((nodes[0].status().cluster_id, other.status_now().cluster_id), (0, 0));
    other.stop().await;
    // There is no log yet, so either build can use the directory.
    nodes[1].start().await;
    write(&nodes, "x").await;
    nodes[1].stop().await;
    // A newer build can continue with the data. After that, the older build can't use it any more.
    newer(&nodes[1]).await.unwrap().stop().await;
    let refused = nodes[1].try_start().await;
    assert!(matches!(refused, Err(OpenError::WrongDirectory { .. })), "{refused:?}");
}

// Otherwise, machines with a newer build that should join a cluster would found a second one with the same name.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_build_that_meets_a_cluster_of_another_founds_none() {
    let mut nodes = fresh(3, 2, 3);
    nodes[0].options.bootstrap = BootstrapMode::Alone;
    nodes[0].start().await;
    write(&nodes[..1], "x").await;
    let others = [newer(&nodes[1]).await.unwrap(), newer(&nodes[2]).await.unwrap()];
    // Nothing must happen during several rounds of greetings.
    tokio::time::sleep(Duration::from_millis(800)).await;
    assert_eq!(others.each_ref().map(|other| other.status_now().cluster_id), [0, 0]);
    for other in others {
        other.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_serves_one_process_and_one_node_only() {
    let mut node = Node::new("owner");
    node.start().await;
    let mut second = Node::new("owner");
    let own = second.options.data_dir.clone();
    second.options.data_dir = node.options.data_dir.clone();
    assert!(matches!(second.try_start().await, Err(OpenError::Locked { .. })));
    node.stop().await;
    second.options.label = "thief".to_owned();
    assert!(matches!(second.try_start().await, Err(OpenError::WrongDirectory { .. })));
    second.options.data_dir = own;
    second.start().await;
    second.stop().await;
    node.start().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_port_is_free_when_stop_returns() {
    let mut node = Node::new("stops");
    for _ in 0..5 {
        node.start().await;
        node.stop().await;
        std::net::TcpListener::bind(node.options.listen).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn options_that_cannot_work_are_refused() {
    let mut node = Node::new("");
    assert!(matches!(node.try_start().await, Err(OpenError::Options(_))));
    node.options.label = "x".to_owned();
    node.options.timing.heartbeat_ms = 500;
    assert!(matches!(node.try_start().await, Err(OpenError::Options(_))));
    node.options.timing = raft::Timing::lan();
    node.options.bootstrap = BootstrapMode::Expect { voters: 0, seeds: vec![], only: None };
    assert!(matches!(node.try_start().await, Err(OpenError::Options(_))));
}
