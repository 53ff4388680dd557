//! Reads the servers' own metrics: the resources that they used, their open claims, and which server leads.

use hyper::{Method, Uri};
use quorate_client::Dialer;

use super::{Plan, callers::refusal, connection::Connection, run::BenchError};

/// The resources that the plan's servers together have used so far, or between two readings.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct ClusterResourceUsage {
    /// CPU time, s.
    pub cpu_seconds: f64,
    /// Fsyncs of the Raft logs.
    pub log_fsyncs: f64,
    /// Bytes written to the Raft logs.
    pub log_bytes: f64,
    /// Entries in the Raft log of one server, because all servers have the same entries.
    pub entries: f64,
    /// The number of voters in the cluster, including those that the plan doesn't list.
    pub voters: f64,
}

impl ClusterResourceUsage {
    /// Reads the metrics of every server.
    pub(super) async fn read(plan: &Plan) -> Result<Self, BenchError> {
        let mut sum = Self::default();
        let dialer = plan.dialer();
        for server in &plan.servers {
            let text = metrics(plan, &dialer, server).await?;
            let unreachable = |why| BenchError::Unreachable { server: server.clone(), why };
            let value = |name| {
                value(&text, name).ok_or_else(|| unreachable(format!("GET /metrics has no {name}")))
            };
            sum.cpu_seconds += value("queue_cpu_seconds_total")?;
            sum.log_fsyncs += value("queue_log_syncs_total")?;
            sum.log_bytes += value("queue_log_written_bytes_total")?;
            sum.entries = sum.entries.max(value("queue_raft_last_log_index")?);
            sum.voters = sum.voters.max(value("queue_raft_voters").unwrap_or(0.0));
        }
        Ok(sum)
    }

    pub(super) fn since(self, before: Self) -> Self {
        Self {
            cpu_seconds: self.cpu_seconds - before.cpu_seconds,
            log_fsyncs: self.log_fsyncs - before.log_fsyncs,
            log_bytes: self.log_bytes - before.log_bytes,
            entries: self.entries - before.entries,
            voters: self.voters,
        }
    }
}

/// The number of claims that are open at all servers together; `None` if a server doesn't report it.
pub(super) async fn open_claims(plan: &Plan) -> Option<f64> {
    let (dialer, mut sum) = (plan.dialer(), 0.0);
    for server in &plan.servers {
        sum += value(&metrics(plan, &dialer, server).await.ok()?, "queue_claims_under_way")?;
    }
    Some(sum)
}

/// The index of the leader, if it is among the plan's servers.
pub(super) async fn leader_index(plan: &Plan) -> Result<Option<usize>, BenchError> {
    let dialer = plan.dialer();
    for (index, server) in plan.servers.iter().enumerate() {
        let text = metrics(plan, &dialer, server).await?;
        if value(&text, "queue_raft_is_leader").is_some_and(|leads| leads > 0.0) {
            return Ok(Some(index));
        }
    }
    Ok(None)
}

async fn metrics(plan: &Plan, dialer: &Dialer, server: &Uri) -> Result<String, BenchError> {
    let mut connection = Connection::to(server, dialer.clone(), plan.access_token.as_ref());
    let unreachable = |why| BenchError::Unreachable { server: server.clone(), why };
    let response = connection.call(Method::GET, "/metrics", String::new()).await;
    let (status, body) = response.map_err(unreachable)?;
    if !status.is_success() {
        let denied = BenchError::denied_by(&body);
        return Err(denied.unwrap_or_else(|| unreachable(refusal(status, &body).0)));
    }
    Ok(String::from_utf8_lossy(&body).into_owned())
}

/// The value of a series without labels.
fn value(text: &str, name: &str) -> Option<f64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_series_is_found_by_its_whole_name() {
        let text =
            "# TYPE queue_log_syncs counter\nqueue_log_syncs_total_x 1\nqueue_log_syncs_total 42\n";
        assert_eq!(value(text, "queue_log_syncs_total"), Some(42.0));
        assert_eq!(value(text, "queue_log"), None);
    }
}
