//! The audit: calls with which operators changed the cluster, and refused calls.
//!
//! Servers make the records. The rules number them, and drop the oldest beyond a limit. Refused calls have a limit of their
//! own, which failed calls share since version 7, so that they can't push out the others.
//! Records don't change the revision, because they don't change the queue.

use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::{CallEffect, CommandReply, Rev, State, Version, WallMs};

/// The maximum number of calls in the audit, without refused calls.
pub const AUDIT_CALLS_MAX: usize = 10_000;
/// The maximum number of refused calls in the audit.
pub const AUDIT_REFUSALS_MAX: usize = 1_000;
/// The average size that records may have. If they are larger, fewer fit.
const RECORD_BYTES: usize = 400;
/// The size of a record without its texts, roughly. It must be the same on all machines.
const NUMBERS_BYTES: usize = 100;

/// One call in the audit. Its texts have no control characters.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AuditRecord {
    /// When the server responded.
    pub at: WallMs,
    /// The name of the server that responded.
    pub node: Box<str>,
    /// The name of the caller's access token, or `file:SCOPE` for a token of an access file. `None`: the call had no
    /// known token.
    pub caller: Option<Box<str>>,
    /// The address that the connection came from.
    pub from: Box<str>,
    /// The client's address as a proxy reported it. A client without a proxy can send any text.
    pub forwarded_for: Option<Box<str>>,
    /// The method and the path.
    pub call: Box<str>,
    /// The change: some fields of the request, as a JSON object.
    pub details: Option<Box<str>>,
    /// The HTTP status. `None`: the client left before the response, and the call may have had its effect.
    pub status: Option<u16>,
    /// The code of the error.
    pub code: Option<Box<str>>,
    /// The revision after the change.
    pub rev: Option<Rev>,
    /// How many earlier calls the server left out: repeated refusals, and calls that it could not store.
    pub left_out: u64,
}

impl AuditRecord {
    /// Whether the server refused the call because of the caller.
    pub fn is_refusal(&self) -> bool {
        matches!(self.status, Some(401 | 403))
    }

    /// Whether the call certainly changed nothing. Status 504 leaves that open.
    pub fn has_failed(&self) -> bool {
        self.status.is_some_and(|status| status >= 400 && status != 504)
    }

    fn bytes(&self) -> usize {
        let texts = [&self.caller, &self.forwarded_for, &self.details, &self.code];
        let texts = texts.into_iter().flatten().chain([&self.node, &self.from, &self.call]);
        NUMBERS_BYTES + texts.map(|text| text.len()).sum::<usize>()
    }
}

/// The records, by their numbers. Cloning it is O(1).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Audit {
    calls: Records,
    refusals: Records,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Records {
    by_number: OrdMap<u64, Arc<AuditRecord>>,
    bytes: usize,
}

impl Records {
    fn insert(&mut self, number: u64, record: Arc<AuditRecord>) -> bool {
        self.bytes += record.bytes();
        self.by_number.insert(number, record).is_none()
    }

    fn drop_beyond(&mut self, count_max: usize) {
        while !self.are_within(count_max) {
            let Some((number, record)) = self.by_number.get_min().cloned() else { return };
            self.bytes -= record.bytes();
            self.by_number.remove(&number);
        }
    }

    fn are_within(&self, count_max: usize) -> bool {
        self.by_number.len() <= count_max && self.bytes <= count_max * RECORD_BYTES
    }
}

impl Audit {
    /// The number of records, and their size as the limits count it, bytes.
    pub(crate) fn len_and_bytes(&self) -> (usize, usize) {
        let Self { calls, refusals } = self;
        (calls.by_number.len() + refusals.by_number.len(), calls.bytes + refusals.bytes)
    }

    /// The number of the last record; 0 if there is none.
    pub fn last(&self) -> u64 {
        let last = [&self.calls, &self.refusals].map(|records| records.by_number.get_max());
        last.into_iter().flatten().map(|(number, _)| *number).max().unwrap_or(0)
    }

    /// The records with numbers below `before`, the newest first.
    pub fn before(&self, before: u64) -> impl Iterator<Item = (u64, &Arc<AuditRecord>)> {
        let [mut calls, mut refusals] = [&self.calls, &self.refusals]
            .map(|records| records.by_number.range(..before).rev().peekable());
        std::iter::from_fn(move || {
            let number = |next: Option<&(&u64, _)>| next.map(|(number, _)| **number);
            let is_call = number(calls.peek()) > number(refusals.peek());
            let next = if is_call { calls.next() } else { refusals.next() };
            next.map(|(number, record)| (*number, record))
        })
    }

    /// All records, each with its number, and whether it is a failed call among the refused ones.
    pub(crate) fn records(&self) -> impl Iterator<Item = (u64, &Arc<AuditRecord>, bool)> {
        let calls = self.calls.by_number.iter().map(|(number, record)| (*number, record, false));
        calls.chain(
            self.refusals
                .by_number
                .iter()
                .map(|(number, record)| (*number, record, !record.is_refusal())),
        )
    }

    /// Adds a record. Returns `false` if another one had its number.
    pub(crate) fn insert(
        &mut self,
        number: u64,
        record: Arc<AuditRecord>,
        is_failure: bool,
    ) -> bool {
        let records =
            if is_failure || record.is_refusal() { &mut self.refusals } else { &mut self.calls };
        records.insert(number, record)
    }

    /// Whether the audit is within its limits, and each record among its kind.
    pub(crate) fn is_valid(&self) -> bool {
        let kinds =
            [(&self.calls, AUDIT_CALLS_MAX, false), (&self.refusals, AUDIT_REFUSALS_MAX, true)];
        kinds.into_iter().all(|(records, count_max, are_refusals)| {
            let mut all = records.by_number.values();
            let bytes: usize = records.by_number.values().map(|record| record.bytes()).sum();
            records.are_within(count_max)
                && records.bytes == bytes
                && all.all(
                    |record| if are_refusals { record.has_failed() } else { !record.is_refusal() },
                )
        })
    }
}

impl State {
    /// Calls of operators, and refused calls.
    pub fn audit(&self) -> &Audit {
        &self.audit
    }

    /// Adds records to the audit, and drops the oldest beyond the limits.
    pub(crate) fn record(&mut self, records: &[AuditRecord]) -> CommandReply {
        for record in records {
            let is_failure = self.version >= Version::SEVENTH && record.has_failed();
            self.audit.insert(self.audit.last() + 1, Arc::new(record.clone()), is_failure);
            self.audit.calls.drop_beyond(AUDIT_CALLS_MAX);
            self.audit.refusals.drop_beyond(AUDIT_REFUSALS_MAX);
        }
        CommandReply::Audited(CallEffect::First)
    }
}

#[cfg(test)]
mod tests;
