//! Creates a cluster whose state machine starts as a copy of another cluster's.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Write},
};

use openraft::Membership;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{
    driver::CELL,
    promise::{BootstrapRecord, BootstrapState},
};
use crate::{
    Environment, OpenError, Options, Peer, PeerId, codec,
    consensus::types::{LogId, SnapshotMeta, StoredMembership},
    directory::{DataDirectory, Identity},
    layout,
    open::GROUP,
    snapshots::SnapshotStore,
};

/// Makes [`Options::data_dir`] the directory of the only voter of a new cluster. The voter's machine starts with the
/// state that `write` writes in the format of [`crate::StateMachine::write`]. A replica that is opened there leads at
/// once, regardless of [`crate::BootstrapMode`] in its options, and other voters can be added to it. Blocks until the disk
/// is done.
///
/// # Errors
/// [`OpenError::WrongDirectory`] if the directory isn't empty; it is unchanged then. Otherwise the errors of
/// [`crate::Replica::open`]. After these, the directory still counts as fresh, unless one of the last two steps failed,
/// which write very little. In that case it belongs to a cluster that never starts, and must be emptied.
pub fn begin_with_copy(
    options: &Options,
    environment: Environment,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> Result<(), OpenError> {
    options.validate()?;
    let Environment { disk, seed, .. } = environment;
    let mut rng = StdRng::seed_from_u64(seed);
    let expected = Identity {
        peer_id: rng.random_range(1..=PeerId::MAX),
        cluster: options.cluster.clone(),
        cluster_id: 0,
        group_id: GROUP,
        label: options.label.clone(),
    };
    let dir = &options.data_dir;
    let failed =
        |source| OpenError::Io { action: format!("cannot write to {}", dir.display()), source };
    let not_empty = || {
        let reason = "the directory isn't empty; a new cluster needs an empty directory".to_owned();
        OpenError::WrongDirectory { dir: dir.clone(), reason }
    };
    let directory = match DataDirectory::open(disk.clone(), dir, expected) {
        Err(OpenError::DataLost { .. }) => return Err(not_empty()),
        opened => opened?,
    };
    let snapshots = SnapshotStore::open(disk.clone(), &directory.snapshots_dir())?;
    let has_log = !disk.list(&directory.log_dir()).map_err(failed)?.is_empty();
    if has_log || snapshots.latest().is_some() || directory.read_cell(CELL)?.is_some() {
        return Err(not_empty());
    }
    let id = directory.identity().peer_id;
    let me = Peer { id, label: options.label.clone(), address: options.advertise.clone() };
    let meta = codec::encode(&layout::SnapshotMeta::from(&first_entry_of(me)));
    let mut writer = snapshots.begin(meta.into(), None).map_err(failed)?;
    write(&mut writer).map_err(failed)?;
    let snapshot = writer.finish().map_err(failed)?;
    let state =
        BootstrapState::Member { cluster_id: rng.random_range(1..=u64::MAX), founded: None };
    let record = BootstrapRecord { state, ..BootstrapRecord::default() };
    directory.write_cell(CELL, &codec::encode(&record)).map_err(failed)?;
    snapshots.keep(&snapshot).map_err(failed)
}

/// Returns the metadata of a snapshot that covers only the first entry of a log, which names the voters.
fn first_entry_of(voter: Peer) -> SnapshotMeta {
    let first = Some(LogId::new_term_index(0, 0));
    let voters = vec![BTreeSet::from([voter.id])];
    let membership = Membership::new(voters, BTreeMap::from([(voter.id, voter)]));
    let membership = membership.expect("every voter has its address");
    SnapshotMeta { last_log_id: first, last_membership: StoredMembership::new(first, membership) }
}
