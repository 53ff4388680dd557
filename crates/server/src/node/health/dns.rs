//! Detects a DNS resolver that is slow or fails, on this node and on the others. The cluster keeps working with the last known
//! addresses, so nothing else would show it until an address changes.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use raft::{AddressCache, LookupStatus, Peer, PeerId};
use tokio::time::{Instant, sleep};

use super::HealthMonitor;
use crate::node::peers::{Request, Response};

/// How often to check and to ask the other nodes, and how long each may take to respond.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long another node's response counts.
const REPORT_TTL: Duration = Duration::from_secs(5);
/// A look-up that takes this long is slow, ms.
const SLOW_MS: u64 = 500;
/// The problem begins and ends after this many checks in a row. Names are looked up every five seconds, so a single
/// look-up changes nothing.
const CHECKS_IN_A_ROW: u32 = 8;

/// Knows which nodes have a DNS problem.
#[derive(Debug, Default)]
pub(crate) struct DnsMonitor(Mutex<DnsReports>);

#[derive(Debug, Default)]
struct DnsReports {
    own: DebouncedProblem,
    /// The problems of other nodes, and when they reported them.
    others: BTreeMap<PeerId, (Instant, LookupStatus)>,
}

/// A problem that begins and ends only when its checks agree for a while.
#[derive(Debug, Default)]
struct DebouncedProblem {
    reported: Option<LookupStatus>,
    /// How many checks in a row have contradicted `reported`.
    contradicted: u32,
}

impl DebouncedProblem {
    /// Takes the result of a check. Returns whether the problem has begun or ended.
    fn update(&mut self, found: Option<LookupStatus>) -> bool {
        let agrees = found.is_some() == self.reported.is_some();
        self.contradicted += 1;
        let flips = !agrees && self.contradicted >= CHECKS_IN_A_ROW;
        if agrees || flips {
            *self = Self { reported: found, contradicted: 0 };
        }
        flips
    }
}

impl DnsMonitor {
    /// A look-up that shows this node's problem, if it has one.
    pub(crate) fn own(&self) -> Option<LookupStatus> {
        self.lock().own.reported.clone()
    }

    /// The same for another node.
    pub(crate) fn get(&self, peer: PeerId) -> Option<LookupStatus> {
        let (at, lookup) = self.lock().others.get(&peer).cloned()?;
        (at.elapsed() < REPORT_TTL).then_some(lookup)
    }

    fn check(&self, found: Option<LookupStatus>) {
        let mut reports = self.lock();
        reports.others.retain(|_, (at, _)| at.elapsed() < REPORT_TTL);
        if !reports.own.update(found) {
            return;
        }
        if let Some(LookupStatus { name, took_ms, error }) = reports.own.reported.clone() {
            let error = error.as_deref();
            tracing::warn!(name, took_ms, error, "DNS is slow or fails: run `queue status`");
        } else {
            tracing::info!("DNS works again");
        }
    }

    fn lock(&self) -> MutexGuard<'_, DnsReports> {
        self.0.lock().expect("nothing panics while the reports are locked")
    }
}

/// A look-up that shows a problem of the resolver. Takes the last look-up of each peer's name, and whether the peer responds.
/// Kubernetes and Docker remove the name of a stopped server, so such a name counts only if no other name works either.
fn bad_lookup(peers: Vec<(Option<LookupStatus>, bool)>) -> Option<LookupStatus> {
    let is_bad = |lookup: &LookupStatus| lookup.error.is_some() || lookup.took_ms >= SLOW_MS;
    let are_all_bad = peers.iter().all(|(lookup, _)| lookup.as_ref().is_some_and(is_bad));
    let counted = peers.into_iter().filter(|(_, responds)| *responds || are_all_bad);
    counted.filter_map(|(lookup, _)| lookup).find(is_bad)
}

/// Checks this node's look-ups and asks for those of the others, until the future is dropped. The others are asked, because a
/// node without DNS may be unable to call them.
pub(super) async fn watch(health: Arc<HealthMonitor>, me: Peer, cache: AddressCache) {
    let (monitor, request) = (health.dns(), Request::Dns.encode());
    loop {
        sleep(CHECK_INTERVAL).await;
        let peers = health.peers.all();
        let responds = |peer: &Peer| health.get(peer.id).is_some_and(|record| !record.is_silent());
        let lookups = peers.iter().map(|peer| (cache.status(&peer.address), responds(peer)));
        monitor.check(bad_lookup(lookups.collect()));
        if peers.iter().chain([&me]).all(|peer| peer.address.parse::<SocketAddr>().is_ok()) {
            continue;
        }
        let mut requests = health.peers.request_from_each(peers, &request, RESPONSE_TIMEOUT);
        while let Some(Ok((peer, response))) = requests.join_next().await {
            match response {
                Ok(Response::Dns(Some(lookup))) => {
                    monitor.lock().others.insert(peer.id, (Instant::now(), lookup));
                }
                Ok(Response::Dns(None)) => {
                    monitor.lock().others.remove(&peer.id);
                }
                Ok(_) | Err(_) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lookup(took_ms: u64, error: Option<&str>) -> LookupStatus {
        LookupStatus { name: "n2:8771".to_owned(), took_ms, error: error.map(str::to_owned) }
    }

    #[test]
    fn the_missing_name_of_a_stopped_server_is_no_dns_problem() {
        let good = Some(lookup(SLOW_MS - 1, None));
        let (slow, failed) = (Some(lookup(SLOW_MS, None)), Some(lookup(1, Some("unknown"))));
        assert_eq!(bad_lookup(vec![]), None);
        assert_eq!(bad_lookup(vec![(failed.clone(), false), (good.clone(), true)]), None);
        assert_eq!(bad_lookup(vec![(failed.clone(), false), (None, true)]), None);
        assert_eq!(bad_lookup(vec![(good, true), (slow.clone(), true)]), slow);
        assert_eq!(bad_lookup(vec![(failed.clone(), false), (slow, false)]), failed);
    }

    #[test]
    fn a_short_change_neither_begins_nor_ends_the_problem() {
        let mut problem = DebouncedProblem::default();
        let mut after = |checks: u32, is_bad: bool| {
            for _ in 0..checks {
                problem.update(is_bad.then(|| lookup(SLOW_MS, None)));
            }
            problem.reported.is_some()
        };
        for is_bad in [true, false] {
            assert_eq!(after(CHECKS_IN_A_ROW - 1, is_bad), !is_bad);
            assert_eq!(after(1, !is_bad), !is_bad);
            assert_eq!(after(CHECKS_IN_A_ROW - 1, is_bad), !is_bad);
            assert_eq!(after(1, is_bad), is_bad);
        }
    }
}
