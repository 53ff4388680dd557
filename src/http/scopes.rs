//! The lists of scopes of which a route requires one. The first is the usual one. `admin` includes all scopes, and `work`
//! includes `read`.

use crate::queue::Scope;

/// Health checks and the dashboard's page need no token.
pub(super) const EVERYONE: &[Scope] = &[];
pub(super) const READ: &[Scope] = &[Scope::Read];
pub(super) const ADD: &[Scope] = &[Scope::Work, Scope::Add];
/// Claims, and reports of workers about their jobs.
pub(super) const CLAIM: &[Scope] = &[Scope::Work, Scope::Claim];
/// Changes of single jobs. `queue run` also deletes the queue that it made, which must be empty.
pub(super) const CHANGE: &[Scope] = &[Scope::Work, Scope::Manage];
pub(super) const MANAGE: &[Scope] = &[Scope::Admin, Scope::Manage];
pub(super) const ADMIN: &[Scope] = &[Scope::Admin];
