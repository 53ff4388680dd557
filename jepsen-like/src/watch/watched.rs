//! The checkers of all records besides the clients' calls.

use super::{
    GapRow, Record, l4_slow_not_failed::SlowNotFailed, liveness::Liveness,
    s16_replicas_agree::ReplicasAgree, s17_one_leader::OneLeader, s18_no_panic::NoPanic,
    s21_each_time_once::EachTimeOnce, s22_waits_end::WaitsEnd, s23_revoked_ends::RevokedEnds,
    s24_audit_stays::AuditStays, s25_stays_up::StaysUp, s27_one_for_each_key::OneForEachKey,
    s28_within_share_limits::WithinShareLimits, s31_messages_arrive::MessagesArrive,
    u1_stock_stands::StockStands, u2_heirs_serve::HeirsServe, u3_none_fails::NoneFails,
};
use crate::{
    checker::Finding,
    history::{EventKind, Operation, OperationKind},
};

/// Takes the records of a history, and its acknowledged writes.
#[derive(Debug, Default)]
pub(crate) struct Watched {
    has_any: bool,
    agree: ReplicasAgree,
    leader: OneLeader,
    panics: NoPanic,
    errors: SlowNotFailed,
    liveness: Liveness,
    stock: StockStands,
    heirs: HeirsServe,
    requests: NoneFails,
    times: EachTimeOnce,
    waits: WaitsEnd,
    revoked: RevokedEnds,
    audit: AuditStays,
    up: StaysUp,
    keys: OneForEachKey,
    shares: WithinShareLimits,
    messages: MessagesArrive,
}

impl Watched {
    pub(crate) fn on_record(&mut self, record: Record) {
        self.has_any = true;
        match record {
            Record::Sample(sample) => {
                self.agree.on_sample(&sample);
                self.leader.on_sample(&sample);
                self.panics.on_sample(&sample);
            }
            Record::Fault(fault) => self.liveness.faults.push(fault),
            Record::Ended(ended) => {
                self.panics.on_end(&ended);
                self.up.on_end(&ended);
            }
            Record::Complaint(complaint) => self.panics.on_complaint(&complaint),
            Record::Drained(drained) => self.liveness.drained = Some(drained),
            Record::Stock(stock) => self.stock.on_stock(stock),
            Record::Heir(heir) => self.heirs.on_heir(&heir),
            Record::Times(times) => self.times.on_times(&times),
            Record::Waits(waits) => self.waits.on_waits(&waits),
            Record::Revoked(revoked) => self.revoked.on_revoked(&revoked),
            Record::Audited(audited) => self.audit.on_audited(&audited),
            Record::Expected(expected) => self.up.on_expected(expected),
            Record::Key(key) => self.keys.on_key(&key),
            Record::Share(share) => self.shares.on_share(&share),
            Record::Messages(sent) => self.messages.on_messages(&sent),
        }
    }

    pub(crate) fn on_completion(&mut self, operation: &Operation) {
        // A claim that found nothing is a read.
        let is_write = !operation.invoke.f.is_read()
            && (operation.invoke.f != OperationKind::Claim || operation.completion.job.is_some());
        if is_write && operation.kind() == EventKind::Ok {
            self.liveness.pauses.on_acknowledged(operation.completion.t);
        }
        self.errors.on_completion(operation);
        // Calls after the clients belong to the harness.
        if self.liveness.drained.is_none() {
            self.requests.on_completion(operation);
        }
    }

    /// Whether a promise is already broken.
    pub(crate) fn is_violated(&self) -> bool {
        self.leader.is_violated() || self.panics.is_violated() || self.up.is_violated()
    }

    pub(crate) fn gaps(&self) -> Vec<GapRow> {
        self.liveness.table()
    }

    /// Without records in the history there are no findings.
    pub(crate) fn finish(self) -> Vec<Finding> {
        if !self.has_any {
            return vec![];
        }
        let mut liveness = self.liveness.findings();
        liveness.extend(self.errors.finish(&self.liveness.faults));
        liveness.sort_by_key(|finding| finding.promise);
        let safety = [self.agree.finish(), self.leader.finish(), self.panics.finish()];
        let upgrade =
            [self.stock.finish(), self.heirs.finish(), self.requests.finish(&self.liveness.faults)];
        safety
            .into_iter()
            .chain(self.times.finish())
            .chain(self.waits.finish())
            .chain(self.revoked.finish())
            .chain(self.audit.finish())
            .chain(self.up.finish())
            .chain(self.keys.finish())
            .chain(self.shares.finish())
            .chain(self.messages.finish())
            .chain(liveness)
            .chain(upgrade.into_iter().flatten())
            .collect()
    }
}
