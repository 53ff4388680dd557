//! S18: no panic, no unexpected exit.

use std::collections::BTreeSet;

use super::{ExitRecord, LogErrorRecord, StatusSample};
use crate::{
    bounds::ms,
    checker::{CheckerResult, CheckerResultBuilder, Promise},
};

/// Checks S18. Errors in logs are only counted, because nodes also report lost peers.
#[derive(Debug, Default)]
pub(super) struct PanicChecker {
    seen: BTreeSet<String>,
    finding: CheckerResultBuilder,
}

impl PanicChecker {
    pub(super) fn is_violated(&self) -> bool {
        self.finding.is_violated()
    }

    pub(super) fn on_sample(&mut self, StatusSample { node, .. }: &StatusSample) {
        if !self.seen.contains(node) {
            self.seen.insert(node.clone());
            self.finding.counts.add("nodes");
        }
    }

    pub(super) fn on_end(&mut self, ExitRecord { t, node, how }: &ExitRecord) {
        self.finding.counts.add("unexpected ends");
        let sentence = format!("{node} ended by itself, found at {} ms: {how}", ms(*t));
        self.finding.violate(&[], sentence);
    }

    pub(super) fn on_log_error(
        &mut self,
        LogErrorRecord { node, is_panic, text, .. }: &LogErrorRecord,
    ) {
        if *is_panic {
            self.finding.counts.add("panics");
            self.finding.violate(&[], format!("{node}: {text}"));
        } else {
            self.finding.counts.add("errors in logs");
        }
    }

    pub(super) fn finish(self) -> CheckerResult {
        let untested = self.seen.is_empty().then(|| "no node was seen alive".to_owned());
        self.finding.close(Promise::S18, untested)
    }
}

#[cfg(test)]
mod tests {
    use super::{super::record::tests::sample, *};
    use crate::checker::Verdict;

    fn judge(act: impl FnOnce(&mut PanicChecker)) -> Verdict {
        let mut judge = PanicChecker::default();
        judge.on_sample(&sample("n1"));
        act(&mut judge);
        judge.finish().verdict
    }

    fn complaint(is_panic: bool) -> LogErrorRecord {
        LogErrorRecord { t: 1, node: "n1".to_owned(), is_panic, text: "oh".to_owned() }
    }

    #[test]
    fn a_panic_and_an_exit_are_violations_and_an_error_is_counted() {
        let ended = ExitRecord { t: 1, node: "n1".to_owned(), how: "exit status: 101".to_owned() };
        assert!(matches!(judge(|judge| judge.on_end(&ended)), Verdict::Violated(_)));
        let panicked = judge(|judge| judge.on_log_error(&complaint(true)));
        assert!(matches!(panicked, Verdict::Violated(_)));
        assert_eq!(judge(|judge| judge.on_log_error(&complaint(false))), Verdict::Valid);
    }

    #[test]
    fn where_nobody_lived_nothing_is_proved() {
        assert!(matches!(PanicChecker::default().finish().verdict, Verdict::Unknown { .. }));
    }
}
