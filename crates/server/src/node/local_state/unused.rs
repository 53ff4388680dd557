//! Leaves a cluster of one that no client has used, when the settings name other servers.

use std::sync::Arc;

use state::{Action, Command};

use crate::node::common::codec;

/// See [`raft::leave_unused_cluster`].
///
/// # Errors
/// Those of [`raft::leave_unused_cluster`].
pub(crate) fn leave_unused_cluster(
    options: &raft::Options,
    disk: &Arc<dyn raft::Disk>,
) -> Result<bool, raft::OpenError> {
    let is_own = |command: &Command| match command {
        Command::SwitchVersion(_) | Command::BeginTerm(_) => true,
        Command::Operate(operation) => matches!(operation.action, Action::CloseCluster { .. }),
        _ => false,
    };
    raft::leave_unused_cluster(options, disk, |entry| {
        codec::decode_entry(entry).is_ok_and(|entry| entry.commands.iter().all(is_own))
    })
}
