//! The newest payloads in memory: those that wait for the disk, and some that were just written.

use std::collections::VecDeque;

use bytes::Bytes;
use state::Rev;

/// The newest payloads, in the order of their revisions.
#[derive(Debug, Default)]
pub(super) struct RecentPayloads {
    pub(super) payloads: VecDeque<(Rev, Bytes)>,
    /// How many of them are in a file, from the first on.
    written: usize,
    written_bytes: usize,
    waiting_bytes: usize,
}

impl RecentPayloads {
    /// Adds payloads. Returns how many bytes now wait for the disk.
    pub(super) fn add(&mut self, payloads: Vec<(Rev, Bytes)>) -> usize {
        self.waiting_bytes += payloads.iter().map(|payload| payload.1.len()).sum::<usize>();
        self.payloads.extend(payloads);
        self.waiting_bytes
    }

    pub(super) fn get(&self, rev: Rev) -> Option<Bytes> {
        let index = self.payloads.binary_search_by_key(&rev, |recent| recent.0).ok()?;
        Some(self.payloads[index].1.clone())
    }

    pub(super) fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    pub(super) fn waiting_count(&self) -> usize {
        self.payloads.len() - self.written
    }

    /// The first payloads that wait for the disk, about this many bytes.
    pub(super) fn waiting(&self, batch_bytes: usize) -> Vec<(Rev, Bytes)> {
        let mut bytes = 0;
        let waiting = self.payloads.range(self.written..).take_while(|payload| {
            let has_room = bytes < batch_bytes;
            bytes += payload.1.len();
            has_room
        });
        waiting.cloned().collect()
    }

    /// Forgets the payloads that wait for the disk, unless they are needed.
    pub(super) fn retain_waiting(&mut self, is_needed: impl Fn(Rev) -> bool) {
        let mut waiting = self.payloads.split_off(self.written);
        waiting.retain(|payload| is_needed(payload.0));
        self.waiting_bytes = waiting.iter().map(|payload| payload.1.len()).sum();
        self.payloads.append(&mut waiting);
    }

    /// Notes that the next payloads are in a file. Forgets the oldest written payloads beyond `bytes_max`.
    pub(super) fn on_written(&mut self, count: usize, bytes_max: usize) {
        let written = self.payloads.range(self.written..self.written + count);
        let bytes: usize = written.map(|payload| payload.1.len()).sum();
        self.written += count;
        self.written_bytes += bytes;
        self.waiting_bytes -= bytes;
        while self.written_bytes > bytes_max
            && let Some((_, payload)) = self.payloads.pop_front()
        {
            self.written -= 1;
            self.written_bytes -= payload.len();
        }
    }
}
