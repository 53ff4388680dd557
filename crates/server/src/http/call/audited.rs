//! The calls of a route that enter the audit, and the fields of their bodies that it shows.

use std::sync::{OnceLock, atomic::AtomicBool};

use super::audit_text;

/// The calls of a route that enter the audit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AuditPolicy {
    /// Only refused calls.
    Refusals,
    /// All calls, with these fields of their bodies.
    All(&'static [&'static str]),
    /// Calls that change jobs, with these fields: those of an operator, and those whose body names a queue, which are about many
    /// jobs. Programs' calls about single jobs would push all other records out.
    OfJobs(&'static [&'static str]),
    /// Calls whose handler says that they change something, with these fields. Otherwise any token could push other records out.
    Changes(&'static [&'static str]),
}

/// The fields of a request that the audit shows.
#[derive(Debug)]
pub(crate) struct AuditDetails {
    names: &'static [&'static str],
    found: OnceLock<Option<String>>,
    /// Set by the handler of a call with [`AuditPolicy::Changes`].
    pub(crate) is_change: AtomicBool,
}

impl AuditDetails {
    /// Looks for the fields that the audit shows of such calls.
    pub(crate) fn new(audited: AuditPolicy) -> Self {
        let names = match audited {
            AuditPolicy::Refusals => &[],
            AuditPolicy::All(names) | AuditPolicy::OfJobs(names) | AuditPolicy::Changes(names) => {
                names
            }
        };
        Self { names, found: OnceLock::new(), is_change: AtomicBool::new(false) }
    }

    /// The fields that were read, as JSON.
    pub(crate) fn found(&self) -> Option<String> {
        self.found.get().cloned().flatten()
    }

    /// Reads the fields in a request's body.
    pub(crate) fn read(&self, body: &[u8]) {
        if !self.names.is_empty() {
            self.found.get_or_init(|| audit_text::details(body, self.names));
        }
    }
}
