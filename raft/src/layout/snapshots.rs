//! The metadata of a snapshot, stored in its file and sent to the peer that receives it, and the peer's response.
//!
//! ```text
//!   SnapshotMeta       last: Option<LogId> │ StoredMembership │ [TermSpan]
//!   StoredMembership   Option<LogId> │ Membership
//!   SnapshotResponse   Vote
//! ```

use serde::{Deserialize, Serialize};

use super::{LogId, Vote, entries::Membership};
use crate::{codec::DecodeError, consensus::types, history::TermSpan};

/// The metadata of a snapshot: the last entry that it includes, and the configuration at that
/// point.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotMeta {
    /// The last entry that the snapshot includes.
    pub(crate) last_log_id: Option<LogId>,
    /// The configuration at that point.
    last_membership: StoredMembership,
    /// The terms up to that entry. Builds from before [`crate::StateMachine::HISTORY_SINCE`] have an empty string here, which has the
    /// same bytes as an empty list.
    pub(crate) terms: Vec<TermSpan>,
}

/// A configuration and the entry that it comes from. The entry is `None` before there is any.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct StoredMembership {
    /// The position of that entry.
    log_id: Option<LogId>,
    membership: Membership,
}

impl From<&types::SnapshotMeta> for SnapshotMeta {
    fn from(meta: &types::SnapshotMeta) -> Self {
        let openraft::SnapshotMeta { last_log_id, last_membership } = meta;
        let last_membership = StoredMembership {
            log_id: last_membership.log_id().map(Into::into),
            membership: last_membership.membership().into(),
        };
        Self { last_log_id: last_log_id.map(Into::into), last_membership, terms: Vec::new() }
    }
}

impl TryFrom<SnapshotMeta> for types::SnapshotMeta {
    type Error = DecodeError;

    /// Fails if the configuration is invalid.
    fn try_from(meta: SnapshotMeta) -> Result<Self, DecodeError> {
        let SnapshotMeta { last_log_id, last_membership, terms: _ } = meta;
        let StoredMembership { log_id, membership } = last_membership;
        let log_id = log_id.map(Into::into);
        Ok(Self {
            last_log_id: last_log_id.map(Into::into),
            last_membership: types::StoredMembership::new(log_id, membership.try_into()?),
        })
    }
}

/// The response to a snapshot. The peer has installed it unless its vote is higher than the sender's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotResponse {
    /// The peer's vote.
    vote: Vote,
}

impl From<types::SnapshotResponse> for SnapshotResponse {
    fn from(response: types::SnapshotResponse) -> Self {
        let openraft::raft::SnapshotResponse { vote } = response;
        Self { vote: vote.into() }
    }
}

impl From<SnapshotResponse> for types::SnapshotResponse {
    fn from(SnapshotResponse { vote }: SnapshotResponse) -> Self {
        Self { vote: vote.into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // openraft hides the fields of a stored configuration. Claim: it has exactly the fields that
    // are encoded.
    #[test]
    fn every_field_of_a_stored_configuration_is_encoded() {
        let stored = types::StoredMembership::default();
        let membership = types::Membership::default();
        let expected = format!("StoredMembership {{ log_id: None, membership: {membership:?} }}");
        assert_eq!(format!("{stored:?}"), expected);
    }
}
