//! Access tokens of clients, and whether the cluster accepts calls without one.
//!
//! The state has the hash of each secret, never the secret. Servers check requests against [`State::access`]; the rules
//! themselves accept every command.

use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::{
    CallEffect, CommandReply, GossipKeys, Permission, Rejection, State, TokenName, WallMs,
    read::weight::EstimateFootprint,
};

/// The maximum number of access tokens.
pub const ACCESS_TOKENS_MAX: usize = 1000;

/// The SHA-256 hash of an access token's secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SecretHash(pub [u8; 32]);

/// An access token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRecord {
    /// The token's name.
    pub name: TokenName,
    /// The calls that the token allows.
    pub permission: Permission,
    /// The hash of the token's secret. No other token has the same.
    pub secret: SecretHash,
    /// When the token was created.
    pub created_at: WallMs,
    /// When the token expires and leaves the state. `None`: never.
    pub expires_at: Option<WallMs>,
    /// When a server last reported that the token is used. `None`: never.
    pub last_used_at: Option<WallMs>,
    /// Whether the token was sent unencrypted, although it is meant for TLS. It then stays exposed.
    pub is_exposed: bool,
}

/// An access token to create.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CreateToken {
    /// The token's name.
    pub name: TokenName,
    /// The calls that the token allows.
    pub permission: Permission,
    /// The hash of the token's secret.
    pub secret: SecretHash,
    /// The token expires after this many ms. `None`: never.
    pub expires_in_ms: Option<u64>,
}

/// The access tokens, and whether calls need one. Cloning it is O(1).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AccessControl {
    pub(crate) tokens: OrdMap<TokenName, Arc<TokenRecord>>,
    /// Whether the cluster refuses calls without an access token.
    pub is_closed: bool,
    /// The keys of the gossip, which workers get with their tokens.
    pub gossip_keys: GossipKeys,
}

impl AccessControl {
    /// All access tokens, in the order of their names.
    pub fn tokens(&self) -> impl Iterator<Item = &TokenRecord> {
        self.tokens.values().map(|token| &**token)
    }

    /// The token whose secret has this hash. Always compares all tokens completely, so that the time taken reveals nothing
    /// about them.
    pub fn token_of(&self, secret: &SecretHash) -> Option<&Arc<TokenRecord>> {
        self.token_where(|other| secret.is_same(other))
    }

    /// The token with this name.
    pub fn token_named(&self, name: &TokenName) -> Option<&Arc<TokenRecord>> {
        self.tokens.get(name)
    }

    /// Like [`AccessControl::token_of`], for another test of the hash.
    pub fn token_where(&self, is_it: impl Fn(&SecretHash) -> bool) -> Option<&Arc<TokenRecord>> {
        let found = self.tokens.values().filter(|token| is_it(&token.secret));
        found.fold(None, |_, token| Some(token))
    }

    /// Whether `other` is a copy of this, and neither has changed since. O(1).
    pub fn is_unchanged(&self, other: &Self) -> bool {
        self.is_closed == other.is_closed
            && self.gossip_keys == other.gossip_keys
            && self.tokens.ptr_eq(&other.tokens)
    }
}

impl SecretHash {
    /// Whether both are equal. Always takes the same time.
    pub fn is_same(&self, other: &Self) -> bool {
        let pairs = self.0.iter().zip(&other.0);
        pairs.fold(0, |differences, (one, other)| differences | (one ^ other)) == 0
    }
}

impl State {
    /// The access tokens, and whether calls need one.
    pub fn access(&self) -> &AccessControl {
        &self.access
    }

    /// Stores an access token. Returns the previous token with the same name, if any.
    pub(crate) fn store_token(&mut self, token: TokenRecord) -> Option<Arc<TokenRecord>> {
        let end = token.expires_at.map(|at| (at, token.name.clone()));
        self.indexes.token_ends.extend(end);
        self.indexes.size += token.weigh();
        let before = self.access.tokens.insert(token.name.clone(), Arc::new(token))?;
        self.indexes.size -= before.weigh();
        Some(before)
    }

    fn remove_token(&mut self, name: &TokenName) -> Option<Arc<TokenRecord>> {
        let removed = self.access.tokens.remove(name)?;
        self.indexes.size -= removed.weigh();
        if let Some(at) = removed.expires_at {
            self.indexes.token_ends.remove(&(at, removed.name.clone()));
        }
        if removed.permission.may_claim_all() {
            self.access.gossip_keys.replace(self.clock);
        }
        Some(removed)
    }

    pub(crate) fn create_token(&mut self, create: &CreateToken) -> Result<CommandReply, Rejection> {
        let CreateToken { name, permission, secret, expires_in_ms } = create;
        // If two tokens had one secret, it would still work after one of them is revoked.
        let of_secret = self.access.token_of(secret);
        if let Some(taken) = self.access.tokens.get(name).or(of_secret) {
            return Err(Rejection::TokenExists { token: taken.name.clone() });
        }
        if self.access.tokens.len() >= ACCESS_TOKENS_MAX {
            let reason = format!("is one too many: there may be {ACCESS_TOKENS_MAX} access tokens");
            return Err(Rejection::Invalid {
                index: 0,
                field: "name".into(),
                reason: reason.into(),
            });
        }
        self.store_token(TokenRecord {
            name: name.clone(),
            permission: permission.clone(),
            secret: *secret,
            created_at: self.wall,
            expires_at: expires_in_ms.map(|ms| self.wall.after(ms)),
            last_used_at: None,
            is_exposed: false,
        });
        Ok(self.finish_access_change())
    }

    /// Removes an access token. A repeated request is recognized by its request id.
    pub(crate) fn revoke_token(&mut self, name: &TokenName) -> Result<CommandReply, Rejection> {
        let revoked = self.remove_token(name);
        revoked.ok_or_else(|| Rejection::TokenNotFound { token: name.clone() })?;
        Ok(self.finish_access_change())
    }

    /// Notes that a token was used, unless it has ended. Like the audit, this doesn't change the revision.
    pub(crate) fn record_token_use(
        &mut self,
        secret: &SecretHash,
        is_exposed: bool,
    ) -> CommandReply {
        if let Some(token) = self.access.token_of(secret) {
            let (last_used_at, is_exposed) = (Some(self.wall), is_exposed || token.is_exposed);
            self.store_token(TokenRecord { last_used_at, is_exposed, ..TokenRecord::clone(token) });
        }
        CommandReply::Audited(CallEffect::First)
    }

    pub(crate) fn close_cluster(&mut self, is_closed: bool) -> CommandReply {
        self.access.is_closed = is_closed;
        self.finish_access_change()
    }

    fn finish_access_change(&mut self) -> CommandReply {
        self.rev.0 += 1;
        CommandReply::AccessChanged(CallEffect::First)
    }

    /// The time at which the next access token expires.
    pub(crate) fn next_token_end(&self) -> Option<WallMs> {
        self.indexes.token_ends.first().map(|end| end.0)
    }

    /// Removes the first access token that has expired. Returns `false` if there is none.
    pub(crate) fn expire_token(&mut self) -> bool {
        let first = self.indexes.token_ends.first().filter(|end| end.0 <= self.wall);
        let Some((_, name)) = first.cloned() else { return false };
        self.remove_token(&name).is_some()
    }
}

#[cfg(test)]
mod tests;
