//! `GET /lease/status`: the leader's contact with its quorum.

use std::collections::BTreeMap;

use wire::{Follower, Freshness, LeaseOf, LeaseQuery, LeaseStatus, Reads, ServerFitness};

use crate::http::{
    call::Call,
    reply::{Failure, Reply},
};

pub(super) async fn status(call: Call) -> Result<Reply, Failure> {
    let handle = &call.server.handle;
    let query = LeaseQuery::parse(call.query.as_deref())?;
    // First, because it may wait for a dead server, and the ages in the contact must be current.
    let mut fitness =
        if query.fitness { handle.fitness_of_servers().await } else { BTreeMap::new() };
    let contact = match query.of {
        Some(LeaseOf::Leader) => handle.contact_of_leader().await,
        _ => handle.contact(),
    };
    let followers = contact.peers.into_iter().map(|progress| Follower {
        fitness: fitness.remove(&progress.label).map(|server_fitness| ServerFitness {
            obstacle: server_fitness.obstacle,
            start_error: server_fitness.start_error,
        }),
        node_id: progress.label,
        is_voter: progress.is_voter,
        match_index: progress.match_index,
        acknowledged_ms_ago: progress.acknowledged_ms_ago,
    });
    let body = LeaseStatus {
        followers: followers.collect(),
        node_id: contact.node,
        leader_id: contact.leader,
        is_leader: contact.is_leader,
        term: contact.term,
        quorum_acknowledged_ms_ago: contact.acknowledged_ms_ago,
        commit_index: contact.commit_index,
        reads: Reads::ReadIndex,
    };
    Ok(Reply::ok(&body).seen(Freshness::Stale))
}
