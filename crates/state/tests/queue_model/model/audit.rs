//! The audit, which came with version 5 of the log.

use state::{AuditRecord, CallEffect, CommandReply};

use super::{Model, Rule};

/// How many calls stay, and how many bytes of them; first those that were not refused.
const MOST: [(usize, usize); 2] = [(10_000, 4_000_000), (1_000, 400_000)];

impl Model {
    pub(super) fn enter_audit(&mut self, records: &[AuditRecord]) -> CommandReply {
        for record in records {
            let number = self.audit.last().map_or(1, |last| last.0 + 1);
            self.audit.push((number, record.clone()));
            if self.follows(Rule::FailedCallsCountAsRefused)
                && matches!(record.status, Some(400..=503))
            {
                self.failed_calls.push(number);
            }
            while !self.ignores(Rule::AuditIsBounded) && self.one_record_gone() {}
        }
        CommandReply::Audited(CallEffect::First)
    }

    fn one_record_gone(&mut self) -> bool {
        for (kind, (count_max, bytes_max)) in MOST.into_iter().enumerate() {
            let is_kind = |(number, record): &(u64, AuditRecord)| {
                (is_refused(record) || self.failed_calls.contains(number)) == (kind == 1)
            };
            let of_kind = || self.audit.iter().filter(|entry| is_kind(entry));
            let bytes: usize = of_kind().map(|(_, record)| size(record)).sum();
            if of_kind().count() > count_max || bytes > bytes_max {
                let first = self.audit.iter().position(is_kind).unwrap();
                self.audit.remove(first);
                self.encounter("call left the audit");
                return true;
            }
        }
        false
    }
}

fn is_refused(record: &AuditRecord) -> bool {
    matches!(record.status, Some(401 | 403))
}

fn size(record: &AuditRecord) -> usize {
    let length = |text: &Option<Box<str>>| text.as_ref().map_or(0, |text| text.len());
    let known = record.node.len() + record.from.len() + record.call.len();
    let rest = length(&record.caller) + length(&record.details) + length(&record.code);
    100 + known + rest + length(&record.forwarded_for)
}
