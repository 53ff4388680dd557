//! Calls for the audit. Some refused ones are so large that few fit.

use rand::{RngExt, SeedableRng, rngs::StdRng};
use state::{Action, AuditRecord, Rev, WallMs};

use super::Generator;

impl Generator {
    /// Draws from a generator of its own, so that the other commands of a seed stay as they are.
    pub(super) fn audit(&self) -> Action {
        let mut rng = StdRng::seed_from_u64(self.wall);
        let records = (0..rng.random_range(0..4)).map(|_| record(self.wall, &mut rng));
        Action::Audit(records.collect())
    }
}

fn record(wall: u64, rng: &mut StdRng) -> AuditRecord {
    let status = [Some(200), Some(409), None, Some(401), Some(403)][rng.random_range(0..5)];
    let is_large = matches!(status, Some(401 | 403)) && rng.random_bool(0.3);
    AuditRecord {
        at: WallMs(wall),
        node: "n1".into(),
        caller: rng.random_bool(0.5).then(|| "t".into()),
        from: "10.0.0.1".into(),
        forwarded_for: None,
        call: "POST /queues/a/purge".into(),
        details: is_large.then(|| "x".repeat(150_000).into()),
        status,
        code: None,
        rev: Some(Rev(7)),
        left_out: 0,
    }
}
