//! The bytes of commands that travel together.

use bytes::Bytes;
use state::Command;

use super::standby::{self, JobKind};
use crate::node::common::codec;

/// Commands in one buffer, encoded as in a log entry.
#[derive(Debug, Clone, Default)]
pub(crate) struct CommandList {
    bytes: Vec<u8>,
    /// Where each command ends.
    ends: Vec<usize>,
    /// The new jobs that waiting claims can probably get at once, by kind.
    pub(super) due_jobs: Vec<(JobKind, u32)>,
}

impl CommandList {
    /// `encoded_bytes` is the command's [`codec::command_bytes`].
    pub(super) fn push(&mut self, command: &Command, encoded_bytes: usize) {
        self.bytes.reserve(encoded_bytes);
        codec::append_command(&mut self.bytes, command);
        self.ends.push(self.bytes.len());
        standby::count_due_jobs(command, &mut self.due_jobs);
    }

    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let starts = [0].into_iter().chain(self.ends.iter().copied());
        starts.zip(&self.ends).map(|(start, end)| &self.bytes[start..*end])
    }

    /// A copy of each command, for a message to the leader.
    pub(super) fn to_vec(&self) -> Vec<Bytes> {
        self.iter().map(Bytes::copy_from_slice).collect()
    }
}
