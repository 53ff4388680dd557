use std::{collections::VecDeque, time::Duration};

use tls::{ClusterKey, KEY_BYTES, ServerIdentity};
use tokio::{
    io::{AsyncWriteExt as _, DuplexStream, duplex},
    sync::Notify,
    time::timeout,
};

use super::*;

const TIMEOUT: Duration = Duration::from_secs(30);
const ANSWER: &[u8] = b"welcome";

/// One peer's address in memory: whoever connects is accepted in turn.
#[derive(Debug, Default, Clone)]
struct MemoryNet {
    arrived: Arc<Mutex<VecDeque<DuplexStream>>>,
    arrival: Arc<Notify>,
    /// How many of the next connections end at once.
    lost: Arc<Mutex<usize>>,
}

impl Net for MemoryNet {
    fn connect<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        let (ours, theirs) = duplex(64 << 10);
        let mut lost = self.lost.lock().unwrap();
        if *lost > 0 {
            *lost -= 1;
        } else {
            self.arrived.lock().unwrap().push_back(theirs);
            self.arrival.notify_one();
        }
        Box::pin(async move { Ok(Box::new(ours) as Box<dyn Connection>) })
    }

    fn listen(&self, _: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        Box::pin(async { Ok(Box::new(self.clone()) as Box<dyn Listener>) })
    }
}

impl Listener for MemoryNet {
    fn accept(&self) -> BoxFuture<'_, io::Result<(Box<dyn Connection>, SocketAddr)>> {
        Box::pin(async {
            loop {
                if let Some(arrived) = self.arrived.lock().unwrap().pop_front() {
                    return Ok((Box::new(arrived) as Box<dyn Connection>, self.local_addr()?));
                }
                self.arrival.notified().await;
            }
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(SocketAddr::from(([127, 0, 0, 1], 1)))
    }
}

/// A network whose server has the cluster keys made of these bytes.
fn with_keys(inner: &MemoryNet, keys: &[u8], is_closed: bool) -> TlsNet {
    let keys: Vec<_> = keys.iter().map(|byte| ClusterKey::derive(&[*byte; KEY_BYTES])).collect();
    let identity = ServerIdentity::new(&keys, "n1", &[]).unwrap();
    TlsNet::new(Arc::new(inner.clone()), identity.for_peers(), Arc::new(is_closed.into()))
}

/// The first frame of a connection, as a replica sends it.
fn hello(id: u64) -> Vec<u8> {
    [&14_u32.to_le_bytes()[..], &[HELLO], &id.to_le_bytes(), b"hello"].concat()
}

/// Dials, sends a hello, and waits for the response. The listener hangs up on anything else, as a replica does.
async fn dial(dials: &dyn Net, listens: &dyn Net) -> io::Result<Box<dyn Connection>> {
    let listener = listens.listen(SocketAddr::from(([127, 0, 0, 1], 1))).await.unwrap();
    let serve = async {
        let mut kept = vec![];
        loop {
            let (mut connection, _) = listener.accept().await.unwrap();
            let mut frame = hello(0);
            let is_hello = connection.read_exact(&mut frame).await.is_ok();
            if is_hello && frame[..5] == hello(0)[..5] {
                connection.write_all(ANSWER).await.unwrap();
                connection.flush().await.unwrap();
                kept.push(connection);
            }
        }
    };
    let ask = async {
        let mut connection = dials.connect("peer:1").await?;
        connection.write_all(&hello(dials.hello_id())).await?;
        connection.flush().await?;
        let mut response = [0; ANSWER.len()];
        connection.read_exact(&mut response).await?;
        assert_eq!(response, ANSWER);
        Ok(connection)
    };
    tokio::select! {
        connection = timeout(TIMEOUT, ask) => connection.expect("the peer answers or hangs up"),
        () = serve => unreachable!("it serves until the end"),
    }
}

#[tokio::test]
async fn servers_with_the_key_use_tls() {
    for is_closed in [false, true] {
        let wire = MemoryNet::default();
        let (one, other) = (with_keys(&wire, &[1], is_closed), with_keys(&wire, &[1], true));
        let connection = one.adopt(dial(&one, &other).await.unwrap()).unwrap();
        let connection: Box<dyn Any> = connection;
        let connection = connection.downcast::<PeerConnection>().unwrap();
        assert!(matches!(connection.state, ConnectionState::Open(TlsOrPlainStream::Tls(_))));
    }
}

#[tokio::test]
async fn a_server_without_the_key_is_a_peer_until_the_cluster_is_closed() {
    let wire = MemoryNet::default();
    let with_key = with_keys(&wire, &[1], false);
    dial(&wire, &with_key).await.unwrap();
    let mut connection = dial(&with_key, &wire).await.unwrap();
    with_key.0.is_closed.store(true, Ordering::Relaxed);
    let ended = connection.write_all(b"more").await.unwrap_err();
    assert_eq!(ended.kind(), io::ErrorKind::ConnectionAborted);
    dial(&wire, &with_key).await.map(drop).unwrap_err();
    let refused = dial(&with_key, &wire).await.map(drop).unwrap_err().to_string();
    assert!(refused.contains("start it with --cluster-key-file"), "{refused}");
}

#[tokio::test]
async fn a_server_with_another_key_is_refused() {
    for is_closed in [false, true] {
        let wire = MemoryNet::default();
        let (ours, other) = (with_keys(&wire, &[1], is_closed), with_keys(&wire, &[2], is_closed));
        for (dials, listens) in [(&ours, &other), (&other, &ours)] {
            let refused = dial(dials, listens).await.map(drop).unwrap_err().to_string();
            assert!(refused.contains("it has another cluster key"), "{refused}");
        }
    }
}

// Situation: a server with the key is killed during a handshake, and runs again at once. Claim: the dialling server takes it
// for a server without the key, and still sends it nothing in clear that gets a response.
#[tokio::test]
async fn a_server_that_hung_up_is_not_a_server_without_the_key() {
    let wire = MemoryNet::default();
    let (one, other) = (with_keys(&wire, &[1], false), with_keys(&wire, &[1], false));
    *wire.lost.lock().unwrap() = 1;
    dial(&one, &other).await.map(drop).unwrap_err();
    dial(&one, &other).await.unwrap();
}

#[tokio::test]
async fn other_keys_count_for_new_connections() {
    let wire = MemoryNet::default();
    let (one, other) = (with_keys(&wire, &[1], true), with_keys(&wire, &[1], true));
    for keys in [&[1, 2][..], &[2, 1], &[2]] {
        for net in [&one, &other] {
            net.rekey(with_keys(&wire, keys, true).0.configs());
            dial(&one, &other).await.unwrap();
        }
    }
    dial(&one, &with_keys(&wire, &[1], true)).await.map(drop).unwrap_err();
}
