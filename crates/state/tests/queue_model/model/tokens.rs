//! Access tokens, which came with version 5 of the log.

use state::{
    CallEffect, CommandReply, CreateToken, Rejection, Scope, SecretHash, TokenName, TokenRecord,
    WallMs,
};

use super::{Model, Rule};

impl Model {
    fn access_changed(&mut self) -> CommandReply {
        self.rev += 1;
        CommandReply::AccessChanged(CallEffect::First)
    }

    pub(super) fn create_token(&mut self, create: &CreateToken) -> Result<CommandReply, Rejection> {
        let has_name = self.tokens.iter().find(|token| token.name == create.name);
        let has_secret = self.tokens.iter().find(|token| token.secret == create.secret);
        if let Some(token) = has_name.or(has_secret) {
            return Err(Rejection::TokenExists { token: token.name.clone() });
        }
        self.tokens.push(TokenRecord {
            name: create.name.clone(),
            permission: create.permission.clone(),
            secret: create.secret,
            created_at: WallMs(self.wall),
            expires_at: create.expires_in_ms.map(|ms| WallMs(self.wall + ms)),
            last_used_at: None,
            is_exposed: false,
        });
        self.tokens.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(self.access_changed())
    }

    pub(super) fn revoke_token(&mut self, name: &TokenName) -> Result<CommandReply, Rejection> {
        let Some(at) = self.tokens.iter().position(|token| token.name == *name) else {
            return Err(Rejection::TokenNotFound { token: name.clone() });
        };
        if !self.ignores(Rule::RevokedTokensEnd) {
            self.end_token(at);
        }
        Ok(self.access_changed())
    }

    fn end_token(&mut self, at: usize) {
        let permission = self.tokens.remove(at).permission;
        let claims = [Scope::Claim, Scope::Work, Scope::Admin]
            .iter()
            .any(|scope| permission.scopes.contains(scope));
        if !claims || !permission.queues.is_empty() || self.ignores(Rule::GossipKeyChanges) {
            return;
        }
        let known = *self.gossip_keys[0].iter().max().unwrap();
        if self.gossip_keys.last().unwrap()[0] > known {
            return;
        }
        if self.gossip_keys.len() == 1 {
            self.gossip_keys.clear();
            self.gossip_keys_since = self.clock;
        } else {
            self.encounter("gossip key replaced during a change");
        }
        let new = known + 1;
        self.gossip_keys.extend([vec![known, new], vec![new, known], vec![new]]);
    }

    pub(super) fn next_gossip_step(&self) -> Option<u64> {
        (self.gossip_keys.len() > 1).then_some(self.gossip_keys_since + 30_000)
    }

    pub(super) fn one_gossip_step(&mut self) -> bool {
        if self.next_gossip_step().is_none_or(|at| at > self.clock) {
            return false;
        }
        self.gossip_keys.remove(0);
        self.gossip_keys_since = self.clock;
        if self.gossip_keys.len() == 1 {
            self.encounter("old gossip key dropped");
        }
        true
    }

    pub(super) fn record_token_use(
        &mut self,
        secret: &SecretHash,
        is_exposed: bool,
    ) -> CommandReply {
        if let Some(token) = self.tokens.iter_mut().find(|token| token.secret == *secret) {
            token.last_used_at = Some(WallMs(self.wall));
            token.is_exposed |= is_exposed;
            self.encounter("access token used");
        }
        CommandReply::Audited(CallEffect::First)
    }

    pub(super) fn close(&mut self, is_closed: bool) -> CommandReply {
        self.is_closed = is_closed;
        self.access_changed()
    }

    /// When the next token expires, and its index.
    pub(super) fn next_token_gone(&self) -> Option<(u64, usize)> {
        let ends = self.tokens.iter().map(|token| token.expires_at).enumerate();
        ends.filter_map(|(at, end)| Some((end?.0, at))).min()
    }

    pub(super) fn one_token_gone(&mut self) -> bool {
        let Some((when, at)) = self.next_token_gone() else { return false };
        if when > self.wall {
            return false;
        }
        self.end_token(at);
        self.encounter("access token expired");
        true
    }
}
