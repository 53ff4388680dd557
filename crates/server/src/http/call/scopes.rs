//! The lists of scopes of which a route requires one. The first is the usual one. `admin` includes all scopes, and `work`
//! includes `read`.

use state::Scope;

/// Health checks and the dashboard's page need no token.
pub(crate) const EVERYONE: &[Scope] = &[];
pub(crate) const READ: &[Scope] = &[Scope::Read];
pub(crate) const METRICS: &[Scope] = &[Scope::Metrics, Scope::Read];
pub(crate) const ADD: &[Scope] = &[Scope::Work, Scope::Add];
/// Claims, and reports of workers about their jobs.
pub(crate) const CLAIM: &[Scope] = &[Scope::Work, Scope::Claim];
/// Changes of single jobs. `queue run` also deletes the queue that it made, which must be empty.
pub(crate) const CHANGE: &[Scope] = &[Scope::Work, Scope::Manage];
/// Setting a schedule, which only adds jobs.
pub(crate) const SCHEDULE: &[Scope] = &[Scope::Work, Scope::Add, Scope::Manage];
pub(crate) const MANAGE: &[Scope] = &[Scope::Admin, Scope::Manage];
pub(crate) const ADMIN: &[Scope] = &[Scope::Admin];
pub(crate) const BACKUP: &[Scope] = &[Scope::Admin, Scope::Backup];
/// Any token for jobs will do.
pub(crate) const ANY: &[Scope] =
    &[Scope::Read, Scope::Add, Scope::Claim, Scope::Manage, Scope::Work];
