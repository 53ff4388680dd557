//! The log version of the replicated state, as a node reports it.

use serde_json::Value;

/// `"log_version": {"in_force": 1, "known": 2, "waits_for": "n3 holds it"}` of `GET /status`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct LogVersionStatus {
    /// The log version in force.
    pub(super) in_force: u64,
    /// The newest that the node's build knows.
    pub(super) known: u64,
    /// The reason why the newest version isn't in force, as the node reports it.
    waits_for: Option<String>,
}

impl LogVersionStatus {
    /// A build that reports no log version has version 1.
    pub(super) fn of(status: &Value) -> Self {
        let told = &status["log_version"];
        let version = |field: &str| told[field].as_u64().unwrap_or(1);
        let waits_for = told["waits_for"].as_str().map(str::to_owned);
        Self { in_force: version("in_force"), known: version("known"), waits_for }
    }

    /// Why the node doesn't follow this version yet; `None` if it does.
    pub(super) fn lack(&self, newest: u64) -> Option<String> {
        let waits = self.waits_for.as_ref().map(|what| format!(", and waits for {what}"));
        let (in_force, waits) = (self.in_force, waits.unwrap_or_default());
        (in_force < newest).then(|| format!("follows rules {in_force}, not {newest}{waits}"))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_build_without_a_word_on_it_is_of_version_1() {
        let rules = LogVersionStatus::of(&json!({"term": 3}));
        assert_eq!((rules.in_force, rules.known, rules.lack(1)), (1, 1, None));
    }

    #[test]
    fn what_is_waited_for_is_told() {
        let told = json!({"log_version": {"in_force": 1, "known": 3, "waits_for": "n2"}});
        let rules = LogVersionStatus::of(&told);
        assert_eq!(rules.known, 3);
        assert_eq!(rules.lack(3).unwrap(), "follows rules 1, not 3, and waits for n2");
        assert_eq!(rules.lack(1), None);
    }
}
