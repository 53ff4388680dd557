//! The invariants that must hold inside the replicas after every step, whatever the clients see (guarantees S16, S17).

use std::collections::BTreeMap;

use raft::{PeerId, Role, Status};

use crate::schedule::{HOSTS, HostIndex};

/// Checks the invariants against the earlier observations of the replicas.
#[derive(Debug, Default)]
pub struct Oracle {
    /// How many voters there always are; `None` where they change.
    voters: Option<usize>,
    /// Who led each term.
    leaders: BTreeMap<u64, PeerId>,
    /// The hash chain at each applied index, and the first host that had it.
    hashes: BTreeMap<u64, (u128, HostIndex)>,
    last: [LastReplicaState; HOSTS.len()],
    /// The last index that was ever on each host's disk.
    held: [u64; HOSTS.len()],
    /// How many applied indexes two replicas or more have agreed on.
    pub agreed: u64,
    /// The newest snapshot of any replica.
    pub snapshot_index: u64,
}

/// Whether a host's writes are durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskHealth {
    /// It is, once fsynced.
    Works,
    /// The power is off, and the host does not know it yet.
    Dead,
}

/// The last observed state of a replica.
#[derive(Debug, Clone, Copy, Default)]
struct LastReplicaState {
    life: u64,
    /// The replica's id: a host that lost its disk is another replica.
    id: PeerId,
    /// Whatever the replica showed.
    term: u64,
    commit: u64,
    applied: u64,
    /// The applied index and its hash that were compared last.
    compared: Option<(u64, u128)>,
    /// The term it showed while its disk worked: it survives a crash. A term beyond it was never on the
    /// disk, and so was never sent to a peer.
    stored_term: u64,
}

impl Oracle {
    /// `voters`: how many there always are, if nobody asks for a change.
    pub fn new(voters: Option<usize>) -> Self {
        Self { voters, ..Self::default() }
    }

    /// Takes the status of a replica. `life` counts the starts of its host, which loses its memory in
    /// between; `disk` says whether its disk works as far as is known.
    ///
    /// # Errors
    /// What is wrong, for people.
    pub fn on_status(
        &mut self,
        place: HostIndex,
        life: u64,
        raft: &Status,
        disk: DiskHealth,
    ) -> Result<(), String> {
        let host = HOSTS[place];
        if raft.me.id == 0 {
            return Ok(());
        }
        let last = &mut self.last[place];
        if last.id != raft.me.id {
            *last = LastReplicaState { life, id: raft.me.id, ..LastReplicaState::default() };
        } else if last.life != life {
            let (id, stored_term) = (last.id, last.stored_term);
            *last = LastReplicaState {
                life,
                id,
                term: stored_term,
                stored_term,
                ..LastReplicaState::default()
            };
        }
        let voters = raft.voters.len();
        if voters > 0 && self.voters.is_some_and(|always| always != voters) {
            return Err(format!("{host} knows {voters} voters, and nobody asked for a change"));
        }
        for (name, before, after) in [
            ("term", last.term, raft.term),
            ("commit index", last.commit, raft.commit_index),
            ("applied index", last.applied, raft.applied_index),
        ] {
            if after < before {
                return Err(format!("the {name} of {host} went back from {before} to {after}"));
            }
        }
        (last.term, last.commit, last.applied) = (raft.term, raft.commit_index, raft.applied_index);
        if disk == DiskHealth::Works && raft.failure.is_none() {
            last.stored_term = raft.term;
        }
        self.snapshot_index = self.snapshot_index.max(raft.snapshot_index);
        self.check_leader(raft)
    }

    fn check_leader(&mut self, raft: &Status) -> Result<(), String> {
        if raft.role != Role::Leader {
            return Ok(());
        }
        let known = *self.leaders.entry(raft.term).or_insert(raft.me.id);
        if known == raft.me.id {
            Ok(())
        } else {
            Err(format!("term {} has two leaders: {known} and {}", raft.term, raft.me.id))
        }
    }

    /// Takes the last index that is on a host's disk.
    pub fn on_synced(&mut self, place: HostIndex, index: u64) {
        self.held[place] = self.held[place].max(index);
    }

    /// What is called committed is on the disks of a majority (Raft §5.3). Of all replicas at one moment, so that it is
    /// asked when each was looked at; where voters change it is not asked.
    ///
    /// # Errors
    /// It is not.
    pub fn check_committed(&self) -> Result<(), String> {
        let Some(voters) = self.voters else { return Ok(()) };
        let committed = self.last.iter().map(|last| last.commit).max().unwrap_or(0);
        let holders = self.held.iter().filter(|held| **held >= committed).count();
        if committed == 0 || holders * 2 > voters {
            return Ok(());
        }
        Err(format!(
            "index {committed} is called committed, and {holders} of {voters} disks have it"
        ))
    }

    /// Takes a replica's hash chain at an index that it has applied.
    ///
    /// # Errors
    /// Two replicas differ at one index.
    pub fn on_hash(&mut self, place: HostIndex, index: u64, hash: u128) -> Result<(), String> {
        if self.last[place].compared.replace((index, hash)) == Some((index, hash)) {
            return Ok(());
        }
        let (known, first) = *self.hashes.entry(index).or_insert((hash, place));
        if known != hash {
            let (one, other) = (HOSTS[first], HOSTS[place]);
            return Err(format!("{one} and {other} differ at applied index {index}"));
        }
        self.agreed += u64::from(first != place);
        Ok(())
    }

    /// How many terms have had a leader.
    pub fn terms_led(&self) -> usize {
        self.leaders.len()
    }
}

#[cfg(test)]
mod tests {
    use raft::Peer;

    use super::*;

    fn status(id: PeerId, role: Role, term: u64, applied_index: u64) -> Status {
        let me = Peer { id, ..Peer::default() };
        Status { me, role, term, applied_index, ..Status::default() }
    }

    #[test]
    fn two_leaders_of_one_term_are_seen_and_of_two_terms_are_not() {
        let mut oracle = Oracle::default();
        let leader = |id, term| status(id, Role::Leader, term, 0);
        assert_eq!(oracle.on_status(0, 1, &leader(11, 3), DiskHealth::Works), Ok(()));
        assert_eq!(oracle.on_status(1, 1, &leader(12, 4), DiskHealth::Works), Ok(()));
        assert!(oracle.on_status(2, 1, &leader(13, 4), DiskHealth::Works).is_err());
    }

    #[test]
    fn a_term_that_was_stored_does_not_go_back_at_a_restart() {
        let mut oracle = Oracle::default();
        let follower = |term| status(11, Role::Follower, term, 0);
        oracle.on_status(0, 1, &follower(3), DiskHealth::Works).unwrap();
        // Shown after the power was cut: never stored, and never sent.
        oracle.on_status(0, 1, &follower(4), DiskHealth::Dead).unwrap();
        assert_eq!(oracle.on_status(0, 2, &follower(3), DiskHealth::Works), Ok(()));
        assert!(oracle.on_status(0, 3, &follower(2), DiskHealth::Works).is_err());
    }

    #[test]
    fn what_is_applied_goes_back_only_at_a_restart() {
        let mut oracle = Oracle::default();
        let follower = |applied| status(11, Role::Follower, 1, applied);
        oracle.on_status(0, 1, &follower(9), DiskHealth::Works).unwrap();
        assert_eq!(oracle.on_status(0, 2, &follower(5), DiskHealth::Works), Ok(()));
        assert!(oracle.on_status(0, 2, &follower(4), DiskHealth::Works).is_err());
    }

    #[test]
    fn what_no_majority_has_is_not_committed() {
        let mut oracle = Oracle::new(Some(3));
        let mut look = |place: HostIndex, commit_index, synced| {
            let id = 11 + place as PeerId;
            let me = Peer { id, ..Peer::default() };
            let raft = Status { me, commit_index, ..Status::default() };
            oracle.on_status(place, 1, &raft, DiskHealth::Works).unwrap();
            oracle.on_synced(place, synced);
            oracle.check_committed()
        };
        assert_eq!(look(0, 0, 5), Ok(()));
        assert_eq!(look(1, 0, 4), Ok(()));
        assert_eq!(look(0, 4, 5), Ok(()));
        assert!(look(0, 5, 5).is_err());
        assert_eq!(look(2, 0, 5), Ok(()), "it was held by then");
    }

    #[test]
    fn replicas_that_differ_at_one_index_are_seen() {
        let mut oracle = Oracle::default();
        assert_eq!(oracle.on_hash(0, 7, 1), Ok(()));
        assert_eq!(oracle.on_hash(1, 8, 2), Ok(()));
        assert_eq!(oracle.on_hash(1, 7, 1), Ok(()));
        assert!(oracle.on_hash(2, 8, 3).is_err());
        assert_eq!(oracle.agreed, 1);
    }
}
