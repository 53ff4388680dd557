//! Ends streams and long polls that outlive their credentials.
//!
//! A connection knows the credentials of its requests in flight. When a token is revoked or expires, or the cluster closes, the
//! connections with requests that it would now refuse are cut.

use std::{
    future,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use state::{AccessControl, SecretHash, WallMs};
use tokio::{
    sync::{Notify, watch},
    time::sleep,
};

/// The longest time between two checks of the wall clock while a token will expire, because the clock may jump, ms.
const CHECK_INTERVAL_MS: u64 = 60_000;

/// The reason why the server accepted a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Credentials {
    /// The request has a token that the cluster keeps.
    Token { secret: SecretHash, expires_at: Option<WallMs> },
    /// The cluster is open.
    None,
}

impl Credentials {
    fn are_accepted(self, access: &AccessControl) -> bool {
        match self {
            Self::Token { secret, .. } => access.token_of(&secret).is_some(),
            Self::None => !access.is_closed,
        }
    }

    fn expires_at(self) -> Option<WallMs> {
        match self {
            Self::Token { expires_at, .. } => expires_at,
            Self::None => None,
        }
    }
}

/// The credentials of a connection's requests in flight.
#[derive(Debug, Default)]
pub(crate) struct ActiveCredentials {
    credentials: Mutex<CredentialList>,
    /// Notified when [`CredentialList::look_at`] becomes earlier.
    is_due_sooner: Notify,
}

#[derive(Debug, Default)]
struct CredentialList {
    all: Vec<Credentials>,
    /// No token in `all` expires before this time. It outlasts its request, so that further requests wake nothing.
    look_at: Option<WallMs>,
}

impl ActiveCredentials {
    /// Notes the credentials of a request until the returned guard is dropped.
    pub(crate) fn record(self: &Arc<Self>, credentials: Credentials) -> CredentialGuard {
        let mut noted = self.lock();
        noted.all.push(credentials);
        if let Some(end) = credentials.expires_at()
            && noted.look_at.is_none_or(|at| end < at)
        {
            noted.look_at = Some(end);
            self.is_due_sooner.notify_one();
        }
        CredentialGuard { in_use: Arc::clone(self), credentials }
    }

    /// Waits until the cluster no longer accepts the credentials of a request in flight. A token expires by the clock `now`,
    /// because no entry of the log removes it while there is no leader.
    pub(crate) async fn refused(
        &self,
        mut access: watch::Receiver<AccessControl>,
        now: impl Fn() -> WallMs,
    ) {
        loop {
            let look_at = self.lock().look_at;
            let left_ms =
                look_at.map_or(0, |at| at.0.saturating_sub(now().0).min(CHECK_INTERVAL_MS));
            let is_refused = tokio::select! {
                changed = access.changed() => {
                    if changed.is_err() {
                        // The node has stopped, and its server with it.
                        return future::pending().await;
                    }
                    let access = access.borrow_and_update().clone();
                    !self.lock().all.iter().all(|credentials| credentials.are_accepted(&access))
                }
                () = self.is_due_sooner.notified() => false,
                () = async { sleep(Duration::from_millis(left_ms)).await }, if look_at.is_some() => self.has_expired(now()),
            };
            if is_refused {
                return;
            }
        }
    }

    /// Whether the token of a request in flight has expired. Sets the time of the next check.
    fn has_expired(&self, now: WallMs) -> bool {
        let mut noted = self.lock();
        noted.look_at = noted.all.iter().filter_map(|credentials| credentials.expires_at()).min();
        noted.look_at.is_some_and(|at| at <= now)
    }

    fn lock(&self) -> MutexGuard<'_, CredentialList> {
        self.credentials.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Exists as long as a request is in flight.
#[derive(Debug)]
pub(crate) struct CredentialGuard {
    in_use: Arc<ActiveCredentials>,
    credentials: Credentials,
}

impl Drop for CredentialGuard {
    fn drop(&mut self) {
        let all = &mut self.in_use.lock().all;
        if let Some(at) = all.iter().position(|credentials| *credentials == self.credentials) {
            all.swap_remove(at);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_connection_is_cut_only_while_a_request_needs_what_is_gone() {
        let (changes, access) = watch::channel(AccessControl::default());
        let in_use = Arc::new(ActiveCredentials::default());
        let is_cut = async || {
            timeout(Duration::ZERO, in_use.refused(access.clone(), WallMs::default)).await.is_ok()
        };
        let guard = in_use.record(Credentials::None);
        assert!(!is_cut().await, "nothing changed");
        changes.send_modify(|access| access.is_closed = true);
        assert!(is_cut().await);
        drop(guard);
        assert!(!is_cut().await, "no request is left");
        let _guard =
            in_use.record(Credentials::Token { secret: SecretHash([1; 32]), expires_at: None });
        assert!(is_cut().await, "the cluster doesn't know this token");
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_is_cut_when_its_token_expires_by_the_clock() {
        let (_changes, access) = watch::channel(AccessControl::default());
        let (in_use, start) = (Arc::new(ActiveCredentials::default()), Instant::now());
        let now = || WallMs(u64::try_from(start.elapsed().as_millis()).unwrap());
        let until =
            |ms| Credentials::Token { secret: SecretHash([1; 32]), expires_at: Some(WallMs(ms)) };
        let calls = async {
            drop(in_use.record(until(1_000)));
            sleep(Duration::from_secs(2)).await;
            in_use.record(until(100_000))
        };
        let both = async { tokio::join!(in_use.refused(access, now), calls) };
        timeout(Duration::from_hours(1), both).await.expect("it is cut");
        assert_eq!(now(), WallMs(100_000));
    }
}
