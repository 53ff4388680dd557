//! The audit before and after the faults: no node may lose or repeat a call in it (S24).

use hyper::Method;
use jepsen_like::watch::{AuditRetentionRecord, Record};
use serde_json::Value;

use crate::{cluster::Cluster, exit::RunError, recorder::Recorder};

const AUDIT: &str = "/audit?limit=1000";
/// How many later calls may push a call out.
const KEPT: u64 = 10_000;
/// The fields that tell the calls apart.
const FIELDS: [&str; 5] = ["number", "at_ms", "node_id", "method", "path"];

/// The calls that the audit has before the faults, once it has the end of this access token.
pub(crate) fn begin(cluster: &Cluster, token: &str) -> Result<Vec<Value>, RunError> {
    let path = format!("/tokens/{token}");
    cluster.eventually("the audit has the end of an access token", || {
        let audit = audit(cluster, 0, AUDIT)?;
        let calls = audit["calls"].as_array()?;
        let has_end = calls.iter().any(|call| call["path"] == path.as_str());
        has_end.then(|| calls.iter().filter(|call| !is_refused(call)).map(named).collect())
    })
}

/// Writes down how many of these calls each node still has, except for those that others may have pushed out.
pub(crate) fn finish(
    cluster: &Cluster,
    recorder: &Recorder,
    before: &[Value],
) -> Result<(), RunError> {
    let number = |call: &Value| call[0].as_u64().unwrap_or(0);
    let next = before.iter().map(number).max().unwrap_or(0) + 1;
    for (index, node) in cluster.nodes.iter().enumerate() {
        let read = |path: &str| {
            let audit = cluster.eventually("the audit is read", || audit(cluster, index, path))?;
            let calls = audit["calls"].as_array().into_iter().flatten();
            Ok::<Vec<_>, RunError>(calls.map(named).collect())
        };
        let last = read(AUDIT)?.first().map_or(0, number);
        let found = read(&format!("{AUDIT}&after={next}"))?;
        let expected = before.iter().filter(|call| number(call) + KEPT > last);
        let times = |call: &Value| found.iter().filter(|it| *it == call).count();
        let kept = expected.clone().filter(|call| times(call) == 1).count();
        let (node, calls) = (node.label.clone(), expected.count());
        recorder.watch(|t| Some(Record::Audited(AuditRetentionRecord { t, node, calls, kept })));
    }
    Ok(())
}

/// Asks a node from its own machine, because other machines need a token for the audit.
fn audit(cluster: &Cluster, node: usize, path: &str) -> Option<Value> {
    let response = cluster.call_locally(node, (Method::GET, path), &Value::Null)?;
    response.is_ok().then(|| response.json())
}

fn is_refused(call: &Value) -> bool {
    call["status"] == 401 || call["status"] == 403
}

fn named(call: &Value) -> Value {
    FIELDS.iter().map(|field| call[*field].clone()).collect()
}
