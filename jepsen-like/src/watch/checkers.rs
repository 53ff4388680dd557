//! The checkers of all records besides the clients' calls.

use super::{
    Record, WriteGapsByFaultRow, a1_no_false_alarm::FalseAlarmChecker,
    l4_failover_errors::FailoverErrorChecker, liveness::LivenessChecker,
    s16_replicas_agree::ReplicaAgreementChecker, s17_one_leader::SingleLeaderChecker,
    s18_no_panic::PanicChecker, s21_schedule_runs::ScheduleRunsChecker,
    s22_time_limits::TimeLimitChecker, s23_revocation::RevokedTokenChecker,
    s24_audit_log::AuditLogChecker, s25_stays_up::StaysUpChecker,
    s27_unique_keys::UniqueKeyChecker, s28_within_share_limits::ShareLimitChecker,
    s31_messages_arrive::SqsDeliveryChecker, s32_saves_stay::SavedValueChecker,
    u1_data_preserved::DataPreservedChecker, u2_carry_over::CarryOverChecker,
    u3_no_failed_requests::FailedRequestChecker,
};
use crate::{
    checker::CheckerResult,
    history::{EventKind, Operation, OperationKind},
};

/// Takes the records of a history, and its acknowledged writes.
#[derive(Debug, Default)]
pub(crate) struct RecordCheckers {
    has_any: bool,
    agree: ReplicaAgreementChecker,
    leader: SingleLeaderChecker,
    panics: PanicChecker,
    errors: FailoverErrorChecker,
    liveness: LivenessChecker,
    stock: DataPreservedChecker,
    heirs: CarryOverChecker,
    requests: FailedRequestChecker,
    times: ScheduleRunsChecker,
    waits: TimeLimitChecker,
    revoked: RevokedTokenChecker,
    audit: AuditLogChecker,
    up: StaysUpChecker,
    keys: UniqueKeyChecker,
    shares: ShareLimitChecker,
    messages: SqsDeliveryChecker,
    saves: SavedValueChecker,
    alarms: FalseAlarmChecker,
}

impl RecordCheckers {
    pub(crate) fn on_record(&mut self, record: Record) {
        self.has_any = true;
        match record {
            Record::Sample(sample) => {
                self.agree.on_sample(&sample);
                self.leader.on_sample(&sample);
                self.panics.on_sample(&sample);
            }
            Record::Fault(fault) => {
                if self.alarms.is_detected_rollback(&fault) {
                    self.agree.excuse_since(fault.t);
                    self.leader.excuse_since(fault.t);
                }
                self.liveness.faults.push(fault);
            }
            Record::Alarm(alarm) => self.alarms.alarms.push(alarm),
            Record::Ended(ended) => {
                self.panics.on_end(&ended);
                self.up.on_end(&ended);
            }
            Record::Complaint(complaint) => self.panics.on_log_error(&complaint),
            Record::Drained(drained) => self.liveness.drained = Some(drained),
            Record::Stock(stock) => self.stock.on_fixture(stock),
            Record::Heir(heir) => self.heirs.on_carry_over(&heir),
            Record::Times(times) => self.times.on_times(&times),
            Record::Waits(waits) => self.waits.on_waits(&waits),
            Record::Revoked(revoked) => self.revoked.on_revoked(&revoked),
            Record::Audited(audited) => self.audit.on_audited(&audited),
            Record::Expected(expected) => self.up.on_expected(expected),
            Record::Key(key) => self.keys.on_key(&key),
            Record::Share(share) => self.shares.on_share(&share),
            Record::Messages(sent) => self.messages.on_messages(&sent),
            Record::Resumed(job) => self.saves.on_job(&job),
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

    pub(crate) fn gaps(&self) -> Vec<WriteGapsByFaultRow> {
        self.liveness.table()
    }

    /// Without records in the history there are no findings.
    pub(crate) fn finish(self) -> Vec<CheckerResult> {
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
            .chain(self.saves.finish())
            .chain(liveness)
            .chain(upgrade.into_iter().flatten())
            .chain([self.alarms.finish(&self.liveness)])
            .collect()
    }
}
