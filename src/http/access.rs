//! Access tokens: the calls that each token allows.
//!
//! A server accepts the tokens in its access file, if it has one, the operator's, which follows from the cluster key, and those
//! that the cluster keeps. In a closed cluster every request needs a token and TLS. Otherwise, and without a file, requests need
//! none. But a request with a token of the cluster may do only what that token allows, and an unknown one is refused.

use std::{
    collections::BTreeSet,
    fmt,
    sync::{Arc, RwLock, RwLockReadGuard},
};

use hyper::{HeaderMap, header::AUTHORIZATION};
use sha2::{Digest as _, Sha256};

use super::{
    answer::Failure,
    credentials::Credentials,
    gate::{Site, is_passed_on},
    operator::Peer,
    route::Route,
    within::{all_queues_needed, is_about_single_jobs},
};
use crate::{
    node::Consistency,
    queue::{AccessControl, Permission, Scope, SecretHash, State, TokenName, TokenRecord},
    wire::{AccessToken, ApiError, Code},
};

/// Checks that a token with these scopes allows a call that requires one of `wanted`.
fn check_scopes(held: &BTreeSet<Scope>, wanted: &[Scope]) -> Result<(), ApiError> {
    let is_allowed = |wanted: &Scope| {
        held.contains(wanted) || (*wanted == Scope::Read && held.contains(&Scope::Work))
    };
    if held.contains(&Scope::Admin) || wanted.iter().any(is_allowed) {
        return Ok(());
    }
    let (needed, yours) = (named(wanted, " or "), named(held, " and "));
    let error = format!("This call requires an access token for {needed}; yours is for {yours}.");
    Err(ApiError::new(Code::Forbidden, error).with("scope", wanted[0].as_str()))
}

fn named<'scopes>(scopes: impl IntoIterator<Item = &'scopes Scope>, between: &str) -> String {
    let names = scopes.into_iter().map(|scope| format!("`{}`", scope.as_str()));
    names.collect::<Vec<_>>().join(between)
}

/// From where a request may make operators' calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    /// Only from the server's own machine.
    Machine,
    /// From everywhere, because the request has a token for `admin`: the operator's, or one that the cluster keeps.
    Everywhere,
}

/// The caller of a request.
#[derive(Debug, Clone)]
pub(super) struct Caller {
    pub(super) peer: Peer,
    pub(super) reach: Reach,
    /// The caller's token, if the cluster keeps it.
    token: Option<Arc<TokenRecord>>,
    /// What the server must go on accepting until the request is answered. `None`: nothing that can change.
    pub(super) credentials: Option<Credentials>,
    /// The scope of the caller's token, if it is in the access file.
    file_scope: Option<Scope>,
}

impl Caller {
    /// A caller without a token of the cluster.
    fn unnamed(peer: Peer, reach: Reach) -> Self {
        Self { peer, reach, token: None, credentials: None, file_scope: None }
    }

    fn with_token(peer: Peer, token: Arc<TokenRecord>) -> Self {
        let is_admin = token.permission.scopes.contains(&Scope::Admin);
        Self {
            peer,
            reach: if is_admin { Reach::Everywhere } else { Reach::Machine },
            credentials: Some(Credentials::Token {
                secret: token.secret,
                expires_at: token.expires_at,
            }),
            file_scope: None,
            token: Some(token),
        }
    }

    /// The calls that the caller's token allows. `None` without a token of the cluster.
    pub(super) fn permission(&self) -> Option<&Permission> {
        self.token.as_ref().map(|token| &token.permission)
    }

    /// The name of the caller's token. `None` without a token of the cluster.
    pub(super) fn name(&self) -> Option<&TokenName> {
        self.token.as_ref().map(|token| &token.name)
    }

    /// Fails if the caller's token doesn't allow calls that require one of these scopes.
    pub(super) fn must_have(&self, wanted: &[Scope]) -> Result<(), ApiError> {
        match (self.permission(), self.file_scope) {
            (Some(permission), _) => check_scopes(&permission.scopes, wanted),
            (None, Some(scope)) => check_scopes(&[scope].into(), wanted),
            (None, None) => Ok(()),
        }
    }

    /// Whether the answer may have the keys of the gossip. With them, its holder could declare servers and workers dead.
    pub(super) fn may_gossip(&self, access: &AccessControl) -> bool {
        let may_claim_all = match &self.token {
            Some(token) => {
                token.permission.may_claim_all() && access.token_of(&token.secret).is_some()
            }
            None => self.reach == Reach::Everywhere || self.file_scope >= Some(Scope::Work),
        };
        self.peer.is_encrypted && may_claim_all
    }

    #[cfg(test)]
    pub(super) fn with_permission(permission: Permission) -> Self {
        use crate::queue::WallMs;

        let token = TokenRecord {
            name: TokenName::parse("t").expect("it is a name"),
            permission,
            secret: SecretHash([0; 32]),
            created_at: WallMs::default(),
            expires_at: None,
            last_used_at: None,
            is_exposed: false,
        };
        let here = [127, 0, 0, 1].into();
        Self::with_token(Peer { from: here, to: here, is_encrypted: true }, Arc::new(token))
    }
}

/// Checks that a request may make a call of this route.
pub(super) async fn check(
    site: &Site,
    peer: Peer,
    Route { path, scopes: wanted, .. }: &Route,
    headers: &HeaderMap,
) -> Result<Caller, Failure> {
    let given = headers.get(AUTHORIZATION).and_then(|given| given.to_str().ok());
    let is_exposed = !peer.is_encrypted && given.and_then(pin_in).is_some();
    if let Some(token) = given.filter(|_| is_exposed).and_then(AccessToken::of_cluster)
        && let Some(token) = site.handle.access().token_of(&hash(&token))
    {
        site.token_use.note_exposure(&site.handle, token);
    }
    if wanted.is_empty() {
        return Ok(Caller::unnamed(peer, Reach::Machine));
    }
    let is_closed = site.is_closed_to(peer);
    let in_clear = || match (is_passed_on(headers), is_exposed) {
        (true, _) => unencrypted_by_proxy(is_exposed),
        (false, true) => exposed(),
        (false, false) => unencrypted(),
    };
    if is_closed && !peer.is_encrypted {
        return Err(in_clear().into());
    }
    let file = site.access.as_ref();
    if let Some(scope) = file.zip(given).and_then(|(file, given)| file.scope_of(given)) {
        let file_scope = Some(scope);
        let caller = Caller { file_scope, ..Caller::unnamed(peer, Reach::Machine) };
        return caller.must_have(wanted).map(|()| caller).map_err(Into::into);
    }
    if let Some(token) = given.and_then(AccessToken::of_cluster) {
        if is_exposed {
            return Err(in_clear().into());
        }
        let secret = hash(&token);
        if site.tls.as_ref().is_some_and(|tls| tls.is_operator(&secret)) {
            return Ok(Caller::unnamed(peer, Reach::Everywhere));
        }
        let token = token_in_cluster(site, secret).await?;
        if has_expired(site, &token) {
            // Workers end after a 401, and a server that has just started may not know yet that its clock is wrong.
            site.handle.compare_wall_clock().await;
            if has_expired(site, &token) {
                return Err(unknown().into());
            }
        }
        site.token_use.note_use(&site.handle, &token);
        if let Some(tls) = &site.tls {
            tls.note_pin(&token.name, || given.and_then(pin_in));
        }
        let caller = Caller::with_token(peer, token);
        caller.must_have(wanted)?;
        let sees_all = caller.permission().is_none_or(Permission::has_all_queues);
        if !sees_all && !is_about_single_jobs(path) {
            return Err(all_queues_needed().into());
        }
        return Ok(caller);
    }
    // Other credentials may be for a proxy in front of the server.
    let needs_token = is_closed || file.is_some() || (site.tls.is_some() && decides_access(path));
    if !needs_token {
        let credentials = Some(Credentials::None);
        return Ok(Caller { credentials, ..Caller::unnamed(peer, Reach::Machine) });
    }
    Err(if given.is_some() { unknown() } else { missing() }.into())
}

/// Whether a call decides who has access. As soon as there is an operator's token, such calls require a token: otherwise
/// everybody who reaches the server through a proxy on its machine could make one.
fn decides_access(path: &str) -> bool {
    path.starts_with("/tokens") || matches!(path, "/cluster/close" | "/cluster/open")
}

/// A token that the cluster keeps.
async fn token_in_cluster(site: &Site, secret: SecretHash) -> Result<Arc<TokenRecord>, Failure> {
    let token = |access: &AccessControl| access.token_of(&secret).cloned();
    if let Some(token) = token(&site.handle.access()) {
        return Ok(token);
    }
    // The token may be newer than the last entry that this node has applied.
    let hold = site.limits.hold.get();
    let looked = |state: &State| token(state.access());
    let view = site.handle.read(Consistency::Linearizable, hold, looked).await?;
    view.value.ok_or_else(|| unknown().into())
}

/// Whether a token's time is over. An entry of the log removes it soon, but only if there is a leader.
pub(super) fn has_expired(site: &Site, token: &TokenRecord) -> bool {
    token.expires_at.is_some_and(|at| at.0 <= site.handle.agreed_wall_ms())
}

/// The pin of the token in the header `Authorization`.
fn pin_in(given: &str) -> Option<String> {
    let token = given.split_once(' ').and_then(|(_, token)| AccessToken::parse(token.trim()).ok());
    token?.pin().map(str::to_owned)
}

/// The caller's name in the audit: that of its access token, or `file:SCOPE` for a token in the access file.
pub(super) fn caller(site: &Site, headers: &HeaderMap) -> Option<String> {
    let given = headers.get(AUTHORIZATION)?.to_str().ok()?;
    if let Some(scope) = site.access.as_ref().and_then(|file| file.scope_of(given)) {
        return Some(format!("file:{}", scope.as_str()));
    }
    let secret = hash(&AccessToken::of_cluster(given)?);
    if site.tls.as_ref().is_some_and(|tls| tls.is_operator(&secret)) {
        return Some("operator".to_owned());
    }
    site.handle.access().token_of(&secret).map(|token| token.name.to_string())
}

/// The hash of a token's secret, as the cluster keeps it.
pub(super) fn hash(token: &AccessToken) -> SecretHash {
    SecretHash(Sha256::digest(token.as_str()).into())
}

fn unencrypted() -> ApiError {
    let error = "This cluster is closed: every call requires an access token and `https://`. With a token from `queue token \
                 create`, `queue` and the clients use both. On a server, `sudo queue` needs no token.";
    ApiError::new(Code::Forbidden, error)
}

fn exposed() -> ApiError {
    let error = "This access token is for encrypted calls only, and was sent unencrypted. Use `https://`. Anyone on the way \
                 may have read the token: replace it (`queue token create`, then `queue token revoke`).";
    ApiError::new(Code::Forbidden, error).with("field", "Authorization")
}

/// The remedy for a proxy that calls a closed cluster over HTTP.
pub(super) const PROXY_NEEDS_TLS: &str = "A proxy or load balancer passed this request on over HTTP, but the cluster requires \
    HTTPS. Set the proxy to call the servers with `https://` (`queue ca` prints their CA), or to pass TLS through.";

fn unencrypted_by_proxy(is_exposed: bool) -> ApiError {
    if !is_exposed {
        return ApiError::new(Code::Forbidden, PROXY_NEEDS_TLS);
    }
    let error = format!(
        "{PROXY_NEEDS_TLS} The access token was sent unencrypted: replace it (`queue token create`, then `queue token revoke`)."
    );
    ApiError::new(Code::Forbidden, error).with("field", "Authorization")
}

fn missing() -> ApiError {
    let error = "This server requires an access token: send `Authorization: Bearer TOKEN`.";
    ApiError::new(Code::Unauthorized, error)
}

fn unknown() -> ApiError {
    let error = "Unknown access token. It may have expired or been revoked.";
    ApiError::new(Code::Unauthorized, error).with("field", "Authorization")
}

/// The scopes in access files. Each includes those before it.
const IN_FILES: [Scope; 3] = [Scope::Read, Scope::Work, Scope::Admin];

/// The access tokens in a server's access file. Clones share them.
#[derive(Clone)]
pub struct Access(Arc<RwLock<Vec<(Scope, AccessToken)>>>);

impl Access {
    /// Reads access tokens from a file's text: each line has a scope (`read`, `work` or `admin`) and a token. Skips
    /// empty lines and lines that start with `#`.
    ///
    /// # Errors
    /// Names the first wrong line and says what it should be; never contains the token.
    pub fn parse(text: &str) -> Result<Self, String> {
        let lines = text.lines().map(str::trim).enumerate();
        let lines = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
        let tokens = lines.map(|(number, line)| {
            let (scope, token) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
            let scope = IN_FILES.into_iter().find(|known| known.as_str() == scope);
            let scope = scope.ok_or("must begin with `read`, `work` or `admin`".to_owned());
            let token = AccessToken::parse(token.trim_start()).map_err(|fault| fault.to_string());
            let both = scope.and_then(|scope| Ok((scope, token?)));
            both.map_err(|fault| format!("line {}: {fault}", number + 1))
        });
        let tokens: Vec<_> = tokens.collect::<Result<_, _>>()?;
        if tokens.is_empty() {
            return Err("the file has no access tokens".to_owned());
        }
        Ok(Self(Arc::new(RwLock::new(tokens))))
    }

    /// Accepts the tokens of `other` from now on, and no others.
    pub fn replace(&self, other: &Self) {
        let tokens = other.tokens().clone();
        *self.0.write().expect("nothing panics while the tokens are locked") = tokens;
    }

    fn tokens(&self) -> RwLockReadGuard<'_, Vec<(Scope, AccessToken)>> {
        self.0.read().expect("nothing panics while the tokens are locked")
    }

    /// The scope of the token in the header `Authorization`, if this file has the token.
    fn scope_of(&self, given: &str) -> Option<Scope> {
        // Compares all tokens, so that the time taken doesn't reveal which token matched.
        let tokens = self.tokens();
        let matching = tokens.iter().filter(|(_, token)| token.is_in(given));
        matching.map(|(scope, _)| *scope).max()
    }
}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Access({} tokens)", self.tokens().len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_in_a_token_file_is_reported_with_its_line() {
        let good = "# of the dashboards\nread  0123456789abcdef\n\nadmin\tfedcba9876543210\n";
        assert_eq!(Access::parse(good).unwrap().tokens().len(), 2);
        for (text, fault) in [
            ("", "the file has no access tokens"),
            ("read 0123456789abcdef\nwrite 0123456789abcdef", "line 2: must begin with"),
            ("0123456789abcdef", "line 1: must begin with"),
            ("read short", "line 1: an access token must have 16 to 256"),
        ] {
            let said = Access::parse(text).unwrap_err();
            assert!(said.starts_with(fault) && !said.contains("0123"), "{said}");
        }
    }
}
