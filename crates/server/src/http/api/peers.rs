//! `GET /peers`, `GET /gossip/peers`: the members that gossip knows.

use std::collections::BTreeMap;

use wire::{
    ApiError, Code, Freshness, GossipKeysResponse, MemberKind, MemberState, PeerMember,
    PeersResponse,
};

use crate::{
    http::{
        call::Call,
        reply::{Failure, Reply},
    },
    node::{self, Consistency, Gossip, Member, MemberMetadata, MemberRole},
};

pub(super) async fn peers(call: Call) -> Result<Reply, Failure> {
    call.no_query()?;
    let handle = &call.server.handle;
    let gossip = handle.gossip();
    let members = gossip.iter().flat_map(Gossip::members);
    let (now_ms, free_bytes) = (handle.wall_ms(), handle.free_bytes());
    let peers: Vec<PeerMember> = members.map(|member| peer(member, now_ms, &free_bytes)).collect();
    let body = PeersResponse {
        node_id: handle.status().raft.me.label,
        gossip: gossip.is_some(),
        cluster: gossip.as_ref().map(|gossip| gossip.cluster().to_owned()),
        profile: gossip.as_ref().map(|gossip| gossip.profile().as_str().to_owned()),
        count: peers.len(),
        peers,
    };
    Ok(Reply::ok(&body).seen(Freshness::Stale))
}

/// The keys are as good as those of the servers, so only callers get them who could end leases anyway.
pub(super) async fn gossip_keys(call: Call) -> Result<Reply, Failure> {
    call.no_query()?;
    let handle = &call.server.handle;
    let keyring = || handle.gossip().and_then(|gossip| gossip.keyring());
    let check = || {
        let error =
            "This call requires encryption, and an access token that may claim jobs of all queues.";
        call.caller
            .may_gossip(&handle.access())
            .then_some(())
            .ok_or_else(|| ApiError::new(Code::Forbidden, error))
    };
    check()?;
    if keyring().is_some() {
        // A server that is cut off would return keys that the others no longer use.
        handle.read(Consistency::Linearizable, call.hold, |_| ()).await?;
    }
    let keyring = keyring();
    // The token may have ended meanwhile, and then these are the keys that it must not get.
    check()?;
    let keys = keyring.map(|keyring| keyring.lines()).unwrap_or_default();
    Ok(Reply::ok(&GossipKeysResponse { keys }).seen(Freshness::Stale))
}

fn peer(member: Member, now_ms: u64, free_bytes: &BTreeMap<String, u64>) -> PeerMember {
    let is_node = member.kind != Some(MemberRole::Worker);
    let metadata = member.metadata.as_ref();
    let field = |text: fn(&MemberMetadata) -> &String| {
        metadata.map(text).filter(|text| !text.is_empty()).cloned()
    };
    PeerMember {
        state: state(member.state),
        kind: member.kind.map(kind),
        incarnation: member.incarnation,
        gossip_addr: member.address.to_string(),
        peer_addr: field(|metadata| &metadata.raft_address),
        http_addr: field(|metadata| &metadata.http_address),
        session: metadata
            .filter(|metadata| metadata.kind == MemberRole::Worker)
            .map(|metadata| metadata.session),
        version: field(|metadata| &metadata.version),
        labels: metadata.map(|metadata| metadata.labels.clone()).unwrap_or_default(),
        rtt_us: member.rtt_us,
        free_bytes: free_bytes.get(&member.name).copied().filter(|_| is_node),
        since_at_ms: member.since_wall_ms,
        since_ms_ago: now_ms.saturating_sub(member.since_wall_ms),
        is_self: member.is_self,
        node_id: member.name,
    }
}

fn state(state: node::MemberState) -> MemberState {
    match state {
        node::MemberState::Alive => MemberState::Alive,
        node::MemberState::Suspect => MemberState::Suspect,
        node::MemberState::Down => MemberState::Down,
    }
}

pub(super) fn kind(kind: MemberRole) -> MemberKind {
    match kind {
        MemberRole::Voter => MemberKind::Voter,
        MemberRole::Learner => MemberKind::Learner,
        MemberRole::Worker => MemberKind::Worker,
        MemberRole::Fresh => MemberKind::Fresh,
    }
}
