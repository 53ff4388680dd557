//! Reports the state of the process to systemd (`Type=notify`), in the protocol of `sd_notify(3)`.

use std::{
    io,
    os::unix::net::{SocketAddr, UnixDatagram},
    time::Duration,
};

use tokio::{task::spawn_blocking, time::timeout};

use crate::config::ProcessEnvironment;

/// How long to wait until systemd accepts a notification.
const NOTIFY_TIMEOUT: Duration = Duration::from_millis(250);

/// The service manager, if one started this process.
#[derive(Debug)]
pub(crate) struct Systemd {
    socket: Option<String>,
}

impl Systemd {
    pub(crate) fn from_environment(environment: &ProcessEnvironment) -> Self {
        Self { socket: environment.variable("NOTIFY_SOCKET").map(str::to_owned) }
    }

    /// Sends a state such as `READY=1`. If the socket is full, that continues in the background.
    pub(crate) async fn notify(&self, state: &str) {
        let Some(socket) = self.socket.clone() else { return };
        let line = format!("{state}\n");
        let sending = spawn_blocking(move || {
            if let Err(error) = send(&socket, &line) {
                tracing::warn!(%error, "cannot report the node's state to systemd");
            }
        });
        drop(timeout(NOTIFY_TIMEOUT, sending).await);
    }
}

fn send(socket: &str, line: &str) -> io::Result<()> {
    UnixDatagram::unbound()?.send_to_addr(line.as_bytes(), &address(socket)?)?;
    Ok(())
}

/// A socket is a path, or `@NAME` in Linux's abstract namespace.
fn address(socket: &str) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = socket.strip_prefix('@') {
        use std::os::linux::net::SocketAddrExt as _;

        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(socket)
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::os::linux::net::SocketAddrExt as _;

    use super::*;

    #[tokio::test]
    async fn a_notification_reaches_an_abstract_socket() {
        let name = format!("quorate-test-{}", ulid::Ulid::generate());
        let address = SocketAddr::from_abstract_name(&name).unwrap();
        let manager = UnixDatagram::bind_addr(&address).unwrap();
        manager.set_read_timeout(Some(Duration::from_secs(30))).unwrap();

        Systemd { socket: Some(format!("@{name}")) }.notify("READY=1").await;

        let mut datagram = [0; 64];
        let length = manager.recv(&mut datagram).unwrap();
        assert_eq!(&datagram[..length], b"READY=1\n");
    }
}
