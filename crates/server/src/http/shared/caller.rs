//! The caller of a request, and the calls that its token allows.

use std::{collections::BTreeSet, sync::Arc};

use state::{AccessControl, Permission, Scope, SecretHash, TokenName, TokenRecord};
use wire::{ApiError, Code};

use crate::{
    http::connection::{ConnectionAddresses, Credentials},
    node::CallerId,
};

/// The holders of the cluster key.
const OPERATOR: CallerId = CallerId(2);

/// The caller of a request.
#[derive(Debug, Clone)]
pub(crate) struct Caller {
    pub(crate) peer: ConnectionAddresses,
    pub(crate) admin_origin: AllowedAdminOrigin,
    /// The caller's token, if the cluster keeps it.
    token: Option<Arc<TokenRecord>>,
    /// The credentials that must stay valid until the request completes. `None`: nothing that can change.
    pub(crate) credentials: Option<Credentials>,
    /// The scope of the caller's token, if it is in the access file.
    file_scope: Option<Scope>,
}

/// From where a request may make operators' calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AllowedAdminOrigin {
    /// Only from the server's own machine.
    Machine,
    /// From everywhere, because the request has a token for `admin`: the operator's, or one that the cluster keeps.
    Everywhere,
}

impl Caller {
    /// A caller without a token of the cluster.
    pub(crate) fn unnamed(peer: ConnectionAddresses, admin_origin: AllowedAdminOrigin) -> Self {
        Self { peer, admin_origin, token: None, credentials: None, file_scope: None }
    }

    /// A caller with a token of the access file.
    pub(crate) fn with_file_scope(peer: ConnectionAddresses, scope: Scope) -> Self {
        Self { file_scope: Some(scope), ..Self::unnamed(peer, AllowedAdminOrigin::Machine) }
    }

    /// A caller that needs no token, as long as the cluster stays open.
    pub(crate) fn without_token(peer: ConnectionAddresses) -> Self {
        Self {
            credentials: Some(Credentials::None),
            ..Self::unnamed(peer, AllowedAdminOrigin::Machine)
        }
    }

    /// A caller with a token of the cluster.
    pub(crate) fn with_token(peer: ConnectionAddresses, token: Arc<TokenRecord>) -> Self {
        let is_admin = token.permission.scopes.contains(&Scope::Admin);
        Self {
            peer,
            admin_origin: if is_admin {
                AllowedAdminOrigin::Everywhere
            } else {
                AllowedAdminOrigin::Machine
            },
            credentials: Some(Credentials::Token {
                secret: token.secret,
                expires_at: token.expires_at,
            }),
            file_scope: None,
            token: Some(token),
        }
    }

    /// The caller's identity in shared limits. Tokens of the access file have one for each scope.
    pub(crate) fn id(&self) -> CallerId {
        match (self.secret(), self.file_scope) {
            (Some(SecretHash(hash)), _) => CallerId(u64::from_le_bytes(
                *hash.first_chunk().expect("8 bytes are fewer than 32"),
            )),
            (None, Some(scope)) => CallerId(OPERATOR.0 + 1 + scope as u64),
            _ if self.admin_origin == AllowedAdminOrigin::Everywhere => OPERATOR,
            _ if self.credentials.is_some() => CallerId::ANONYMOUS,
            _ => CallerId::UNVERIFIED,
        }
    }

    /// The calls that the caller's token allows. `None` without a token of the cluster.
    pub(crate) fn permission(&self) -> Option<&Permission> {
        self.token.as_ref().map(|token| &token.permission)
    }

    /// The hash of the caller's token. `None` without a token of the cluster.
    pub(crate) fn secret(&self) -> Option<&SecretHash> {
        self.token.as_ref().map(|token| &token.secret)
    }

    /// The name of the caller's token. `None` without a token of the cluster.
    pub(crate) fn name(&self) -> Option<&TokenName> {
        self.token.as_ref().map(|token| &token.name)
    }

    /// Fails if the caller's token doesn't allow calls that require one of these scopes.
    pub(crate) fn require_scope(&self, required: &[Scope]) -> Result<(), ApiError> {
        match (self.permission(), self.file_scope) {
            (Some(permission), _) => check_scopes(&permission.scopes, required),
            (None, Some(scope)) => check_scopes(&[scope].into(), required),
            (None, None) => Ok(()),
        }
    }

    /// Whether the caller has a token that allows `manage`, as operators do.
    pub(crate) fn has_token_to_manage(&self) -> bool {
        let has_token = self.token.is_some()
            || self.file_scope.is_some()
            || self.admin_origin == AllowedAdminOrigin::Everywhere;
        has_token && self.require_scope(&[Scope::Manage]).is_ok()
    }

    /// Whether the caller's token has the scope `backup` itself.
    pub(crate) fn may_back_up(&self) -> bool {
        self.permission().is_some_and(|permission| permission.scopes.contains(&Scope::Backup))
    }

    /// Whether the response may have the keys of the gossip. With them, its holder could declare servers and workers
    /// dead.
    pub(crate) fn may_gossip(&self, access: &AccessControl) -> bool {
        let may_claim_all = match &self.token {
            Some(token) => {
                token.permission.may_claim_all() && access.token_of(&token.secret).is_some()
            }
            None => {
                self.admin_origin == AllowedAdminOrigin::Everywhere
                    || self.file_scope >= Some(Scope::Work)
            }
        };
        self.peer.is_encrypted && may_claim_all
    }

    #[cfg(test)]
    pub(crate) fn with_permission(permission: Permission) -> Self {
        use state::WallMs;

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
        Self::with_token(
            ConnectionAddresses { from: here, to: here, is_encrypted: true },
            Arc::new(token),
        )
    }
}

/// Checks that a token with these scopes allows a call that requires one of `required`.
fn check_scopes(held: &BTreeSet<Scope>, required: &[Scope]) -> Result<(), ApiError> {
    let is_allowed = |required: &Scope| {
        held.contains(required) || (*required == Scope::Read && held.contains(&Scope::Work))
    };
    if held.contains(&Scope::Admin) || required.iter().any(is_allowed) {
        return Ok(());
    }
    let (needed, yours) = (named(required, " or "), named(held, " and "));
    let error = format!("This call requires an access token for {needed}; yours is for {yours}.");
    Err(ApiError::new(Code::Forbidden, error).with("scope", required[0].as_str()))
}

fn named<'scopes>(scopes: impl IntoIterator<Item = &'scopes Scope>, between: &str) -> String {
    let names = scopes.into_iter().map(|scope| format!("`{}`", scope.as_str()));
    names.collect::<Vec<_>>().join(between)
}
