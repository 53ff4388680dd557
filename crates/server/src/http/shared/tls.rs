//! The server's certificates, and their problems.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard},
    time::Duration,
};

use state::{ACCESS_TOKENS_MAX, SecretHash, TokenName, TokenRecord, WallMs};
use tls::{
    AwsSecretDeriver, ClusterKey, ExternalCertificate, ExternalCertificateError, ServerIdentity,
};
use tokio::time::Instant;
use tokio_rustls::rustls::ServerConfig;
use wire::{AccessToken, for_people};

use super::access_file::hash;
use crate::node::{Handle, Problem, ProblemCode, Severity};

/// The most tokens that a problem names.
const NAMED_MAX: usize = 5;

/// Lets clients use TLS. Clones share the certificates.
#[derive(Clone)]
pub struct Tls(Arc<RwLock<Certificates>>);

#[derive(Clone)]
struct Certificates {
    config: Arc<ServerConfig>,
    identity: ServerIdentity,
    external: Option<ExternalCertificate>,
    /// The certificates of the authorities, as PEM.
    authorities: String,
    /// The pin of the first authority, for new access tokens.
    pin: String,
    /// The hashes of the operator's token, for each key.
    operators: Vec<SecretHash>,
    /// The pin of each key, and its secrets of AWS access keys.
    aws: Vec<(String, AwsSecretDeriver)>,
    /// When the server began to use these keys.
    since: Instant,
    /// The last use of each token with another pin than the first, since then.
    other_pins: Arc<Mutex<BTreeMap<TokenName, Instant>>>,
}

impl Tls {
    /// Uses the certificates of a server.
    ///
    /// # Panics
    /// If `keys` is empty.
    pub fn new(keys: &[ClusterKey], identity: &ServerIdentity) -> Self {
        Self(Arc::new(RwLock::new(Certificates {
            config: Arc::new(identity.for_clients()),
            identity: identity.clone(),
            external: None,
            since: Instant::now(),
            other_pins: Arc::default(),
            authorities: keys.iter().map(ClusterKey::authority_pem).collect(),
            pin: keys[0].pin().to_owned(),
            operators: keys.iter().filter_map(operator).collect(),
            aws: keys.iter().map(|key| (key.pin().to_owned(), key.aws_secrets())).collect(),
        })))
    }

    /// Uses the cluster keys of `other` for new connections.
    pub fn replace(&self, other: &Self) {
        let next = other.now().clone();
        self.change(|now| *now = Certificates { external: now.external.take(), ..next });
    }

    /// Serves this certificate to new connections that dial one of its names.
    pub fn set_outside(&self, certificate: ExternalCertificate) {
        self.change(|now| now.external = Some(certificate));
    }

    /// Checks that some client could get this certificate from this server.
    ///
    /// # Errors
    /// See [`ServerIdentity::check`].
    pub fn check_outside(
        &self,
        certificate: &ExternalCertificate,
    ) -> Result<(), ExternalCertificateError> {
        self.now().identity.check(certificate)
    }

    /// The pins of the cluster keys that the server uses, in their order.
    pub fn pins(&self) -> Vec<String> {
        self.now().aws.iter().map(|(pin, _)| pin.clone()).collect()
    }

    /// The end of the certificate from elsewhere, ms since the Unix epoch.
    pub(in crate::http) fn outside_expires_at_ms(&self) -> Option<u64> {
        self.now().external.as_ref().map(ExternalCertificate::expires_at_ms)
    }

    fn change(&self, change: impl FnOnce(&mut Certificates)) {
        let mut now = self.0.write().unwrap_or_else(PoisonError::into_inner);
        change(&mut now);
        if let Some(outside) = now.external.clone() {
            now.config = Arc::new(now.identity.for_clients_with(outside));
        }
    }

    fn now(&self) -> RwLockReadGuard<'_, Certificates> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(in crate::http) fn config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.now().config)
    }

    /// The certificates of the authorities, as PEM.
    pub(in crate::http) fn authorities(&self) -> String {
        self.now().authorities.clone()
    }

    pub(in crate::http) fn pin(&self) -> String {
        self.now().pin.clone()
    }

    /// The secret of a token's AWS access key.
    pub(in crate::http) fn aws_secret(&self, token: &SecretHash) -> String {
        self.now().aws[0].1.get(&token.0)
    }

    /// Whether a request is signed with the token's secret under one of the cluster keys. Notes the use of an old key.
    pub(in crate::http) fn is_signed_by(
        &self,
        token: &TokenRecord,
        is_by: impl Fn(&str) -> bool,
    ) -> bool {
        let pin = {
            let now = self.now();
            let key = now.aws.iter().find(|(_, secrets)| is_by(&secrets.get(&token.secret.0)));
            key.map(|(pin, _)| pin.clone())
        };
        self.record_pin(&token.name, || pin.clone());
        pin.is_some()
    }

    /// Notes the pin with which a token came, while there are several cluster keys.
    pub(in crate::http) fn record_pin(
        &self,
        token: &TokenName,
        pin: impl FnOnce() -> Option<String>,
    ) {
        let now = self.now();
        if now.operators.len() > 1 && pin().is_some_and(|pin| pin != now.pin) {
            let mut uses = now.other_pins.lock().unwrap_or_else(PoisonError::into_inner);
            if uses.len() < ACCESS_TOKENS_MAX || uses.contains_key(token) {
                uses.insert(token.clone(), Instant::now());
            }
        }
    }

    /// The problems of the certificates: one that expires or isn't valid yet, and a change of the cluster key that isn't finished.
    pub(in crate::http) fn problems(&self, handle: &Handle) -> Vec<Problem> {
        let now = self.now().clone();
        let (me, now_ms) = (|| handle.status().raft.me.label, handle.wall_ms());
        let expiring = now
            .external
            .as_ref()
            .filter(|external_certificate| external_certificate.renew_at_ms() <= now_ms);
        let expiring = expiring.map(|certificate| expiry(&me(), certificate, now_ms));
        let early = now.external.as_ref().and_then(|external_certificate| {
            external_certificate.begins_at_ms().checked_sub(now_ms + 1)
        });
        expiring
            .into_iter()
            .chain(early.map(|early_ms| not_yet_valid(&me(), early_ms)))
            .chain((now.operators.len() > 1).then(|| now.key_change(&me(), now_ms)))
            .collect()
    }

    /// Whether this is the operator's token. Always compares all, as for other tokens.
    pub(in crate::http) fn is_operator(&self, secret: &SecretHash) -> bool {
        self.now()
            .operators
            .iter()
            .fold(false, |is_one, operator| is_one | operator.is_same(secret))
    }
}

impl Certificates {
    /// Says which tokens still need another key than the first.
    fn key_change(&self, me: &str, now_ms: u64) -> Problem {
        let uses = self.other_pins.lock().unwrap_or_else(PoisonError::into_inner);
        let mut uses: Vec<_> = uses.iter().map(|(token, at)| (at.elapsed(), token)).collect();
        uses.sort();
        let named = uses
            .iter()
            .take(NAMED_MAX)
            .map(|(ago, token)| format!("{token} ({} ago)", format_time(*ago)));
        let finding = if uses.is_empty() {
            format!(
                "In the {} since it read them, no token came with the pin of another key than the first",
                format_time(self.since.elapsed())
            )
        } else {
            format!(
                "Tokens that last came with the pin of another key than the first: {}",
                named.collect::<Vec<_>>().join(", ")
            )
        };
        let text = format!("{me} has {} cluster keys. {finding}.", self.operators.len());
        let remedy = "Make the new key the first on all servers, and run `queue token repin` or `queue token aws` for each client. Remove the old key when no \
                    server sees its pin any more.";
        let headline = "The change of the cluster key isn't finished";
        let since = WallMs(now_ms.saturating_sub(self.since.elapsed().as_secs() * 1000));
        Problem::new(
            ProblemCode::KeyChanging,
            Severity::Warning,
            me,
            headline,
            text,
            remedy.to_owned(),
        )
        .dated(Some(since), None)
    }
}

fn format_time(time: Duration) -> String {
    for_people(time.as_secs() * 1000)
}

/// The problem of a certificate whose renewal is overdue.
fn expiry(me: &str, certificate: &ExternalCertificate, now_ms: u64) -> Problem {
    let (severity, end) = match certificate.expires_at_ms().checked_sub(now_ms) {
        Some(left_ms) => (Severity::Warning, format!("expires in {}", for_people(left_ms))),
        None => (Severity::Critical, "has expired".to_owned()),
    };
    let headline = format!("The certificate for browsers {end}");
    let text = format!(
        "The certificate in `tls_cert_file` of {me} {end}. Browsers refuse an expired one."
    );
    let remedy = "Replace the files of `tls_cert_file` and `tls_key_file`; the server reads them within seconds. If the \
                certificate is new, check the clocks of the servers.";
    Problem::new(ProblemCode::CertificateExpiring, severity, me, &headline, text, remedy.to_owned())
        .dated(Some(WallMs(certificate.renew_at_ms())), None)
}

/// The problem of a certificate whose validity begins in `early_ms`.
fn not_yet_valid(me: &str, early_ms: u64) -> Problem {
    let text = format!(
        "By the servers' clocks, the certificate in `tls_cert_file` of {me} is valid only in {}.",
        for_people(early_ms)
    );
    let remedy = "Check the clocks of the servers. If they are right, browsers refuse this certificate: use the previous one until then.";
    let (code, headline) =
        (ProblemCode::CertificateUnusable, "The certificate for browsers isn't valid yet");
    Problem::new(code, Severity::Warning, me, headline, text, remedy.to_owned())
}

fn operator(key: &ClusterKey) -> Option<SecretHash> {
    let token = AccessToken::parse(key.operator_token()).ok()?;
    AccessToken::from_authorization_header(&token.credentials()).as_ref().map(hash)
}

impl fmt::Debug for Tls {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Tls({})", self.pin())
    }
}
