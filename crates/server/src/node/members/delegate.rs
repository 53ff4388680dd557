//! The interface between gossip and the process that it represents: a node or a command worker.

use tokio::sync::watch;

use super::{MemberMetadata, MemberRole};

/// The process that gossips, as far as gossip needs it: provides the metadata to publish, and receives news
/// of the members. The calls must not block, because they are made between two datagrams.
pub(in crate::node) trait GossipDelegate: Send + Sync + 'static {
    /// The current metadata of the process.
    fn metadata(&self) -> MemberMetadata;

    /// The kind of the member with this name, from the process's own knowledge. `metadata` is the member's
    /// metadata. `None` if the process doesn't know the member, so that only its metadata counts.
    fn kind_of(&self, name: &str, metadata: Option<&MemberMetadata>) -> Option<MemberRole>;

    /// Further addresses of nodes that it knows, `host:port`, besides the seeds that it was configured
    /// with.
    fn addresses(&self) -> Vec<String>;

    /// Reports that the member with this name didn't acknowledge a probe of this process. Reports by other
    /// members are not passed on.
    fn on_suspect(&self, name: &str);

    /// The addresses of the nodes that gossip knows and that aren't down, `host:port`. Called when they
    /// have changed.
    fn on_nodes(&self, addresses: Vec<String>);
}

/// A command worker. Its metadata only changes with its session, and it ignores news of the members.
pub(super) struct WorkerDelegate {
    pub(super) metadata: MemberMetadata,
    pub(super) session: watch::Receiver<u64>,
}

impl GossipDelegate for WorkerDelegate {
    fn metadata(&self) -> MemberMetadata {
        MemberMetadata { session: *self.session.borrow(), ..self.metadata.clone() }
    }

    fn kind_of(&self, _name: &str, _said: Option<&MemberMetadata>) -> Option<MemberRole> {
        None
    }

    fn addresses(&self) -> Vec<String> {
        vec![]
    }

    fn on_suspect(&self, _name: &str) {}

    fn on_nodes(&self, _addresses: Vec<String>) {}
}
