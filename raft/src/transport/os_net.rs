//! The operating system's network.

use std::{
    any::Any,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _, UdpSocket},
    thread, vec,
};

use tokio::{
    net::{TcpListener, TcpSocket, TcpStream},
    sync::oneshot,
};

use crate::{Connection, Listener, Net, net::BoxFuture};

/// TCP connections. Small frames are sent at once (`TCP_NODELAY`), and a port can be bound again
/// right after its previous process ended (`SO_REUSEADDR`).
#[derive(Debug, Clone, Copy, Default)]
pub struct OsNet;

const BACKLOG: u32 = 1024;

impl Net for OsNet {
    fn resolve<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        Box::pin(async move {
            let (sender, found) = oneshot::channel::<io::Result<vec::IntoIter<SocketAddr>>>();
            let name = name.to_owned();
            // Not on the blocking pool, because a runtime's shutdown waits for that.
            let look_up = move || drop(sender.send(name.to_socket_addrs()));
            thread::Builder::new().name("dns".to_owned()).spawn(look_up)?;
            let addresses = found.await.map_err(io::Error::other)??;
            Ok(addresses.map(|address| address.to_string()).collect())
        })
    }

    fn source_ip(&self, address: &str) -> Option<IpAddr> {
        let address: SocketAddr = address.parse().ok()?;
        let any: IpAddr = match address {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let socket = UdpSocket::bind((any, 0)).ok()?;
        // This sends nothing; it only finds the route.
        socket.connect(address).ok()?;
        socket.local_addr().ok().map(|local| local.ip())
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        Box::pin(async move {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            // If nothing listens on a loopback port, a connection from that same port to itself
            // succeeds.
            if stream.local_addr()? == stream.peer_addr()? {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            Ok(Box::new(stream) as Box<dyn Connection>)
        })
    }

    fn listen(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let socket = match address {
                SocketAddr::V4(_) => TcpSocket::new_v4()?,
                SocketAddr::V6(_) => TcpSocket::new_v6()?,
            };
            socket.set_reuseaddr(true)?;
            socket.bind(address)?;
            Ok(Box::new(OsListener(socket.listen(BACKLOG)?)) as Box<dyn Listener>)
        })
    }

    fn adopt(&self, connection: Box<dyn Connection>) -> io::Result<Box<dyn Connection>> {
        let connection: Box<dyn Any> = connection;
        let stream = connection.downcast::<TcpStream>().expect("every connection of ours is one");
        Ok(Box::new(TcpStream::from_std(stream.into_std()?)?))
    }
}

#[derive(Debug)]
struct OsListener(TcpListener);

impl Listener for OsListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<(Box<dyn Connection>, SocketAddr)>> {
        Box::pin(async move {
            let (stream, address) = self.0.accept().await?;
            stream.set_nodelay(true)?;
            Ok((Box::new(stream) as Box<dyn Connection>, address))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn localhost_resolves_and_is_reached_from_a_loopback_address() {
        let addresses = OsNet.resolve("localhost:8771").await.unwrap();
        assert!(addresses.iter().any(|address| address == "127.0.0.1:8771"), "{addresses:?}");
        assert_eq!(OsNet.source_ip("127.0.0.1:8771"), Some(Ipv4Addr::LOCALHOST.into()));
    }
}
