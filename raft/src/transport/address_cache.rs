//! The last known addresses of host names, so that no connection waits for DNS.
//!
//! ```text
//!   resolve ──┬─ the name has addresses ─▶ return them at once
//!             ├─ it has none ────────────▶ wait for the look-up
//!             └─ always ─────────────────▶ start a look-up, unless one runs or has begun in the last second
//! ```
//! A look-up outlives its caller, so a late result serves the next attempt. A failed look-up keeps the previous addresses.
//! An outdated address is harmless, because the hello and TLS reject the wrong peer.

use std::{collections::BTreeMap, io, net::SocketAddr, sync::Arc, time::Duration};

use tokio::{runtime::Handle, sync::watch, time::Instant};

use crate::Net;

/// The shortest time between the starts of two look-ups of a name.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The time after which an unused name is removed.
const UNUSED_FOR: Duration = Duration::from_mins(2);

/// The addresses of the names that a replica dials. Clones share them.
#[derive(Debug, Clone)]
pub struct AddressCache {
    net: Arc<dyn Net>,
    /// The replica's runtime, on which the look-ups run.
    runtime: Handle,
    names: watch::Sender<BTreeMap<String, CachedName>>,
}

#[derive(Debug, Clone, Default)]
struct CachedName {
    addresses: Vec<String>,
    /// The start of the last look-up.
    began: Option<Instant>,
    is_pending: bool,
    /// The duration of the last look-up that has ended.
    took: Duration,
    /// The error of that look-up.
    error: Option<String>,
}

/// The result of the last look-up of a name.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct LookupStatus {
    /// The name, `host:port`.
    pub name: String,
    /// The duration of the look-up, ms. If the running look-up has taken longer already, its duration so far.
    pub took_ms: u64,
    /// The error, if the look-up failed.
    pub error: Option<String>,
}

impl AddressCache {
    /// Creates an empty cache on the current runtime.
    pub(crate) fn new(net: Arc<dyn Net>) -> Self {
        Self { net, runtime: Handle::current(), names: watch::Sender::default() }
    }

    /// Returns the last known addresses of `name` (`host:port`), and refreshes them in the background. Waits only if
    /// none is known; the caller sets the deadline for that.
    ///
    /// # Errors
    /// If the name has no known address, and its look-up failed.
    pub async fn resolve(&self, name: &str) -> io::Result<Vec<String>> {
        if is_ip_address(name) {
            return Ok(vec![name.to_owned()]);
        }
        self.refresh(name, INTERVAL_MIN);
        let known = self
            .wait_for(name, |cached_name| {
                !cached_name.is_pending || !cached_name.addresses.is_empty()
            })
            .await;
        if known.addresses.is_empty() {
            return Err(io::Error::other(known.error.unwrap_or_default()));
        }
        Ok(known.addresses)
    }

    /// Returns the result of the last look-up of `name`; `None` if it is an IP address, or isn't in use.
    pub fn status(&self, name: &str) -> Option<LookupStatus> {
        let known = self.get(name);
        let began = known.began?;
        let took = if known.is_pending { known.took.max(began.elapsed()) } else { known.took };
        let took_ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        Some(LookupStatus { name: name.to_owned(), took_ms, error: known.error })
    }

    /// Waits for a new look-up of `name`. The caller sets the deadline.
    pub(crate) async fn look_up(&self, name: &str) {
        self.refresh(name, INTERVAL_MIN);
        self.wait_for(name, |cached_name| !cached_name.is_pending).await;
    }

    /// Starts a look-up of `name`, unless one is running or has begun within `interval`.
    pub(crate) fn refresh(&self, name: &str, interval: Duration) {
        if is_ip_address(name) {
            return;
        }
        let began = Instant::now();
        let is_due = self.names.send_if_modified(|names| {
            let known = names.entry(name.to_owned()).or_default();
            let is_due = !known.is_pending && known.began.is_none_or(|at| began >= at + interval);
            if is_due {
                (known.began, known.is_pending) = (Some(began), true);
            }
            is_due
        });
        if !is_due {
            return;
        }
        let (cache, name) = (self.clone(), name.to_owned());
        // No timeout: the resolver has its own, and can't be cancelled.
        self.runtime.spawn(async move {
            let found = cache.net.resolve(&name).await;
            cache.change(&name, |known| {
                (known.is_pending, known.took) = (false, began.elapsed());
                match found {
                    Ok(found) if found.is_empty() => known.error = Some("no address".to_owned()),
                    Ok(found) => (known.addresses, known.error) = (found, None),
                    Err(error) => known.error = Some(error.to_string()),
                }
            });
        });
    }

    /// Returns the known addresses of `name`, without a look-up.
    pub(crate) fn addresses(&self, name: &str) -> Vec<String> {
        self.get(name).addresses
    }

    /// Gives `name` the addresses that it had before a restart, unless a look-up has succeeded since.
    pub(crate) fn restore(&self, name: &str, addresses: Vec<String>) {
        self.change(name, |known| {
            if known.addresses.is_empty() {
                known.addresses = addresses;
            }
        });
    }

    /// Records that the wrong node responds at the address of `name`. If DNS no longer confirms that address, it is
    /// dropped. Otherwise a stopped server would be reported as replaced once its IP address is reused.
    pub(crate) fn record_wrong_node(&self, name: &str) {
        self.change(name, |known| {
            if known.error.is_some() && known.addresses.len() == 1 {
                known.addresses.clear();
            }
        });
    }

    /// Removes the names that are no longer used.
    pub(crate) fn remove_unused(&self) {
        self.names.send_if_modified(|names| {
            names.retain(|_, cached_name| {
                cached_name.is_pending
                    || cached_name.began.is_some_and(|at| at.elapsed() < UNUSED_FOR)
            });
            false
        });
    }

    fn get(&self, name: &str) -> CachedName {
        self.names.borrow().get(name).cloned().unwrap_or_default()
    }

    fn change(&self, name: &str, change: impl FnOnce(&mut CachedName)) {
        self.names.send_if_modified(|names| names.get_mut(name).map(change).is_some());
    }

    async fn wait_for(&self, name: &str, condition: fn(&CachedName) -> bool) -> CachedName {
        let mut changes = self.names.subscribe();
        loop {
            let known = self.get(name);
            if condition(&known) || changes.changed().await.is_err() {
                return known;
            }
        }
    }
}

/// Whether `name` (`host:port`) needs no look-up.
pub(crate) fn is_ip_address(name: &str) -> bool {
    name.parse::<SocketAddr>().is_ok()
}
