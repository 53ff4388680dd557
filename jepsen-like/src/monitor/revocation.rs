//! Access tokens that are revoked before and after the faults, and the check that no node accepts them (S23).

use hyper::Method;
use jepsen_like::watch::{Record, RevokedTokenRecord};
use serde_json::json;

use crate::{cluster::Cluster, exit::RunError, recorder::Recorder};

/// The tokens, in the order in which they are revoked.
pub(crate) const NAMES: [&str; 2] = ["early", "late"];
const READ: &str = "/work/status";
const REFUSED: u16 = 401;
const NOT_FOUND: u16 = 404;

/// Creates both tokens, and revokes the first. `false` in a release without such tokens.
pub(crate) fn begin(cluster: &Cluster) -> Result<bool, RunError> {
    for name in NAMES {
        let create =
            json!({"name": name, "scopes": ["read"], "secret": secret(name), "request_id": name});
        let status = cluster.eventually("an access token is created", || {
            let response = cluster.call_locally(0, (Method::POST, "/tokens"), &create)?;
            (response.is_ok() || response.status == NOT_FOUND).then_some(response.status)
        })?;
        if status == NOT_FOUND {
            return Ok(false);
        }
    }
    revoke(cluster, NAMES[0]).map(|()| true)
}

/// Revokes the second token, and writes down whether each node refuses both.
pub(crate) fn finish(cluster: &Cluster, recorder: &Recorder) -> Result<(), RunError> {
    revoke(cluster, NAMES[1])?;
    for node in &cluster.nodes {
        for name in NAMES {
            let status = cluster.eventually("a revoked token is tried", || {
                // A node that responds to this has applied both revocations.
                cluster.control.get(node.http, READ)?;
                let status = cluster.control.status_with(node.http, READ, secret(name)).ok()?;
                (status < 300 || status == REFUSED).then_some(status)
            })?;
            let (node, token) = (node.label.clone(), name.to_owned());
            let is_refused = status == REFUSED;
            recorder.watch(|t| {
                Some(Record::Revoked(RevokedTokenRecord { t, node, token, is_refused }))
            });
        }
    }
    Ok(())
}

fn revoke(cluster: &Cluster, name: &str) -> Result<(), RunError> {
    let (path, body) = (format!("/tokens/{name}"), json!({"request_id": format!("{name}-end")}));
    cluster.eventually("an access token is revoked", || {
        let revoked = cluster.call_locally(0, (Method::DELETE, &path), &body)?;
        revoked.is_ok().then_some(())
    })
}

fn secret(name: &str) -> String {
    format!("q0_{name:-<32}")
}
