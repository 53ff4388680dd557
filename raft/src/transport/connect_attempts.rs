//! Tries the addresses of one name, each for a limited time.

use std::{io, time::Duration};

use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::time::sleep;

use crate::{Connection, Net, net::BoxFuture};

/// The most addresses of a name that are tried.
const ADDRESSES_MAX: usize = 8;
/// The time that an address is tried before the next one is tried in parallel, so that a dead address doesn't use up
/// the time of the others. All attempts start within the shortest deadline.
const HEAD_START: Duration = Duration::from_millis(30);

/// The connections to the addresses of one name, in the order in which they succeed.
pub(crate) struct ConnectRace<'a> {
    net: &'a dyn Net,
    untried: std::vec::IntoIter<String>,
    under_way: FuturesUnordered<BoxFuture<'a, io::Result<Box<dyn Connection>>>>,
    /// The first failure that isn't a refusal, or else the last refusal. A refusal says less, because the peer may be
    /// at another address.
    failure: Option<io::Error>,
}

impl<'a> ConnectRace<'a> {
    /// Prepares to try these addresses.
    pub(crate) fn to(net: &'a dyn Net, mut addresses: Vec<String>) -> Self {
        addresses.truncate(ADDRESSES_MAX);
        let (untried, under_way) = (addresses.into_iter(), FuturesUnordered::new());
        Self { net, untried, under_way, failure: None }
    }

    /// Returns whether there may be another connection to this name.
    pub(crate) fn has_more(&self) -> bool {
        self.untried.len() > 0 || !self.under_way.is_empty()
    }

    /// Returns the next connection.
    ///
    /// # Errors
    /// If none of the remaining addresses accepts a connection.
    pub(crate) async fn next(&mut self) -> io::Result<Box<dyn Connection>> {
        loop {
            if let Some(address) = self.untried.next() {
                let net = self.net;
                self.under_way.push(Box::pin(async move { net.connect(&address).await }));
            }
            tokio::select! { biased;
                Some(connected) = self.under_way.next() => match connected {
                    Ok(connection) => return Ok(connection),
                    Err(failure) => self.record_failure(failure),
                },
                () = sleep(HEAD_START), if self.untried.len() > 0 => {}
                else => {
                    let failure = self.failure.take();
                    return Err(failure.unwrap_or_else(|| io::ErrorKind::AddrNotAvailable.into()));
                }
            }
        }
    }

    fn record_failure(&mut self, failure: io::Error) {
        let is_refusal = |known: &io::Error| known.kind() == io::ErrorKind::ConnectionRefused;
        if self.failure.as_ref().is_none_or(is_refusal) {
            self.failure = Some(failure);
        }
    }
}
