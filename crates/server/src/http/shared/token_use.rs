//! Reports to the cluster which access tokens are used: once an hour for each, so that a request costs no write.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use state::{Action, Command, Operation, RequestId, TokenRecord};
use tokio::time::sleep;

use crate::node::Handle;

/// The precision of a token's last use, ms.
const PRECISION_MS: u64 = 3_600_000;
/// How long a report may wait for a leader, and the pause after it. If it is lost, a later request makes another one.
const HOLD: Duration = Duration::from_secs(5);

/// The reports in progress, by the hash of the secret and by whether it was exposed: at most two for each token.
#[derive(Debug, Default, Clone)]
pub(crate) struct TokenUseReporter(Arc<Mutex<BTreeSet<ReportKey>>>);

type ReportKey = ([u8; 32], bool);

impl TokenUseReporter {
    /// Notes an encrypted request with this token, or one with a token that isn't meant for TLS. Never waits.
    pub(crate) fn record_use(&self, handle: &Handle, token: &TokenRecord) {
        if is_outdated(token, handle.wall_ms()) {
            self.report(handle, token, false);
        }
    }

    /// Notes that this token came unencrypted, although it is meant for TLS. Never waits.
    pub(crate) fn record_exposure(&self, handle: &Handle, token: &TokenRecord) {
        if !token.is_exposed {
            self.report(handle, token, true);
        }
    }

    fn report(&self, handle: &Handle, token: &TokenRecord, is_exposed: bool) {
        let (this, handle, secret) = (self.clone(), handle.clone(), token.secret);
        if !self.lock().insert((secret.0, is_exposed)) {
            return;
        }
        tokio::spawn(async move {
            let request_id = RequestId::parse(&handle.fresh_id()).expect("a fresh id is a name");
            let action = Action::RecordTokenUse { secret, is_exposed };
            drop(
                handle.submit(vec![Command::Operate(Operation { request_id, action })], HOLD).await,
            );
            drop(handle);
            // Also after a success: with a wrong clock, the next request would find the token outdated again.
            sleep(HOLD).await;
            this.lock().remove(&(secret.0, is_exposed));
        });
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<ReportKey>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn is_outdated(token: &TokenRecord, now_ms: u64) -> bool {
    token.last_used_at.is_none_or(|at| now_ms.saturating_sub(at.0) >= PRECISION_MS)
}
