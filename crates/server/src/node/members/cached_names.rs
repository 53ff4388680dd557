//! Lets a server's gossip use the replica's address cache, so that gossip also works while DNS is slow or down.

use std::{io, net::SocketAddr, sync::Arc};

use membership::{DatagramNet, DatagramSocket, ResolveFuture};
use raft::AddressCache;

/// A network that resolves names to their last known addresses.
#[derive(Debug, Clone)]
pub(crate) struct CachedNamesNet {
    pub(crate) inner: Arc<dyn DatagramNet>,
    pub(crate) cache: AddressCache,
}

impl DatagramNet for CachedNamesNet {
    fn bind(&self, listen: SocketAddr) -> io::Result<Arc<dyn DatagramSocket>> {
        self.inner.bind(listen)
    }

    fn resolve(&self, host_and_port: String) -> ResolveFuture {
        let Self { inner, cache } = self.clone();
        Box::pin(async move {
            let mut found = Vec::new();
            // The cache has addresses as text. For an IP address, the inner network needs no look-up.
            for address in cache.resolve(&host_and_port).await? {
                found.extend(inner.resolve(address).await?);
            }
            Ok(found)
        })
    }
}
