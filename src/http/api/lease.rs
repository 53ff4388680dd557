//! `GET /lease/status`: the leader's contact with its quorum.

use crate::{
    http::{
        answer::{Failure, Reply},
        call::Call,
    },
    wire::{Follower, Freshness, LeaseOf, LeaseQuery, LeaseStatus, Reads},
};

pub(super) async fn status(call: Call) -> Result<Reply, Failure> {
    let handle = &call.server.handle;
    let contact = match LeaseQuery::parse(call.query.as_deref())?.of {
        Some(LeaseOf::Leader) => handle.contact_of_leader().await,
        _ => handle.contact(),
    };
    let followers = contact.peers.into_iter().map(|progress| Follower {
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
