//! Finds out whom a closed cluster (TLS and tokens required) would lock out: servers without the cluster key, and clients
//! without an access token or without TLS.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use super::Handle;
use crate::node::peers::{InsecureAccess, InsecureCaller, Request, Response};

/// How long another server may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The servers and clients that a closed cluster would refuse.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct InsecureAccessReport {
    /// The servers, each with the reason.
    pub nodes: BTreeMap<String, &'static str>,
    /// The clients' machines, by address.
    pub callers: BTreeMap<IpAddr, InsecureCaller>,
    /// The servers that may have forgotten clients in a restart, each with how far back it knows them, ms.
    pub restarted: BTreeMap<String, u64>,
}

impl Handle {
    /// Notes a call from another machine, and whether a closed cluster would accept such calls.
    pub fn record_caller(&self, address: IpAddr, has_token: bool, is_encrypted: bool) {
        self.node().open_callers.record(address.to_canonical(), has_token, is_encrypted);
    }

    /// Asks all servers whom a closed cluster would lock out.
    pub async fn lockout(&self) -> InsecureAccessReport {
        let me = self.shared().replica.status().borrow().me.label.clone();
        let mut lockout = InsecureAccessReport::default();
        let own = &self.node().open_callers;
        lockout.restarted.extend(own.known_for_ms().map(|ms| (me.clone(), ms)));
        lockout.add(me, Ok(own.open_to()));
        let peers = &self.shared().peers;
        let mut requests =
            peers.request_from_each(peers.all(), &Request::CallersSince.encode(), RESPONSE_TIMEOUT);
        while let Some(Ok((peer, response))) = requests.join_next().await {
            let label = peer.label.clone();
            let open_to = match response {
                Ok(Response::CallersSince { open_to, known_for_ms }) => {
                    lockout.restarted.extend(known_for_ms.map(|ms| (label, ms)));
                    Ok(open_to)
                }
                Ok(_) | Err(_) => Err("doesn't answer"),
            };
            lockout.add(peer.label, open_to);
        }
        lockout
    }
}

impl InsecureAccessReport {
    fn add(&mut self, node: String, response: Result<InsecureAccess, &'static str>) {
        let reason = match response {
            Ok(open_to) => {
                for caller in open_to.callers {
                    let known = self.callers.entry(caller.address).or_insert(caller);
                    known.has_token &= caller.has_token;
                    known.is_encrypted &= caller.is_encrypted;
                    known.ms_ago = known.ms_ago.min(caller.ms_ago);
                }
                if open_to.has_cluster_key {
                    return;
                }
                "has no cluster key"
            }
            Err(reason) => reason,
        };
        self.nodes.insert(node, reason);
    }

    /// Whether everybody who uses the cluster now is known to go on.
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty() && self.callers.is_empty() && self.restarted.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_counts_as_open_if_any_server_says_so() {
        let address = [10, 0, 0, 1].into();
        let caller =
            |has_token| InsecureCaller { address, has_token, is_encrypted: true, ms_ago: 5 };
        let mut lockout = InsecureAccessReport::default();
        for has_token in [true, false, true] {
            let open_to =
                InsecureAccess { has_cluster_key: true, callers: vec![caller(has_token)] };
            lockout.add("n1".into(), Ok(open_to));
        }
        assert_eq!(lockout.callers[&address], caller(false));
        lockout.add("n2".into(), Err("doesn't answer"));
        assert_eq!(lockout.nodes.keys().collect::<Vec<_>>(), ["n2"]);
    }
}
