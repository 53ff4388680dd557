//! Receives a snapshot and passes it to openraft for installation. [`super::snapshot_client`] has a
//! diagram of the protocol.

use std::{io, sync::Arc, time::Duration};

use tokio::{sync::Mutex, time::sleep};

use crate::{
    PeerId, codec,
    consensus::{
        Raft,
        blocking::BlockingExecutor,
        log_store::LogStore,
        machine_store::MachineStore,
        types::{Snapshot, SnapshotMeta},
    },
    fence::Fence,
    layout,
    snapshots::SnapshotReceiver,
    transport::{
        frame::{Frame, FrameError, FrameKind, FrameReader, FrameWriter},
        snapshot_client::{CHUNK_DEADLINE, SnapshotBegin},
    },
};

/// How long the received part of a snapshot waits for its sender to continue.
const PARTIAL_KEPT: Duration = Duration::from_secs(30);

/// Receives one snapshot at a time. A second sender waits for the first.
pub(crate) struct SnapshotServer {
    raft: Raft,
    machine: MachineStore,
    log: LogStore,
    fence: Arc<Fence>,
    blocking: BlockingExecutor,
    /// The received part of a snapshot whose connection broke.
    partial: Mutex<Option<PartialSnapshot>>,
}

struct PartialSnapshot {
    from: PeerId,
    meta: layout::SnapshotMeta,
    length: u64,
    incoming: SnapshotReceiver,
}

impl PartialSnapshot {
    /// Returns whether this part belongs to the announced snapshot. Only the same snapshot from the
    /// same sender is sure to have the same bytes.
    fn is_of(&self, from: PeerId, begin: &SnapshotBegin) -> bool {
        self.from == from && self.meta == begin.meta && self.length == begin.length
    }
}

impl SnapshotServer {
    pub(crate) fn new(
        raft: Raft,
        machine: MachineStore,
        log: LogStore,
        fence: Arc<Fence>,
        blocking: BlockingExecutor,
    ) -> Self {
        Self { raft, machine, log, fence, blocking, partial: Mutex::new(None) }
    }

    /// Serves one connection, which transfers one snapshot.
    pub(crate) async fn serve(
        &self,
        from: PeerId,
        mut reader: FrameReader,
        mut writer: FrameWriter,
    ) -> Result<(), FrameError> {
        let received = |partial: &Option<PartialSnapshot>| {
            partial.as_ref().map(|partial_snapshot| partial_snapshot.incoming.received())
        };
        let before = received(&*self.partial.lock().await);
        let served = self.receive(from, &mut reader, &mut writer).await;
        drop((reader, writer));
        let after = received(&*self.partial.lock().await);
        if after.is_some() && after != before {
            // The sender may never come back, and the part takes space.
            sleep(PARTIAL_KEPT).await;
            let mut partial = self.partial.lock().await;
            if received(&partial) == after {
                *partial = None;
            }
        }
        served
    }

    async fn receive(
        &self,
        from: PeerId,
        reader: &mut FrameReader,
        writer: &mut FrameWriter,
    ) -> Result<(), FrameError> {
        let frame = reader.next().await?;
        if frame.kind != FrameKind::SnapshotBegin {
            return Err(FrameError::UnknownKind(frame.kind as u8));
        }
        let begin: SnapshotBegin = codec::decode(&frame.body)?;
        // Before any space is freed for it.
        if !self.fence.admits_snapshot(from, &begin.meta) {
            // A sender that is declined at once would purge its log, to send a smaller snapshot.
            sleep(CHUNK_DEADLINE).await;
            return Ok(());
        }
        let mut partial = self.partial.lock().await;
        if !partial.as_ref().is_some_and(|partial| partial.is_of(from, &begin)) {
            *partial = None;
            let last = SnapshotMeta::try_from(begin.meta.clone())?.last_log_id;
            let is_ahead = || last > self.log.last_id();
            let incoming = self
                .machine
                .receive(codec::encode(&begin.meta).into(), begin.length, is_ahead)
                .await?;
            let SnapshotBegin { meta, length, .. } = begin.clone();
            *partial = Some(PartialSnapshot { from, meta, length, incoming });
        }
        loop {
            let Some(at) = partial.as_ref() else { return Err(FrameError::Closed) };
            let (received, length) = (at.incoming.received(), at.length);
            writer.queue(FrameKind::SnapshotReceived, 0, &received)?;
            // If this fails before the next piece is written, the next attempt continues with the
            // part received so far.
            writer.flush().await?;
            let frame = if received < length { Some(reader.next().await?) } else { None };
            let Some(at) = partial.take() else { return Err(FrameError::Closed) };
            match frame {
                Some(frame) => *partial = Some(self.write(at, frame).await?),
                None => return self.install(from, begin, at.incoming, writer).await,
            }
        }
    }

    async fn write(
        &self,
        mut partial: PartialSnapshot,
        frame: Frame,
    ) -> Result<PartialSnapshot, FrameError> {
        let Frame { kind, id: offset, body } = frame;
        let received = partial.incoming.received();
        let fits = kind == FrameKind::SnapshotChunk
            && offset == received
            && body.len() as u64 <= partial.length - received;
        if !fits {
            return Err(FrameError::UnknownKind(kind as u8));
        }
        let written = move || partial.incoming.write_raw(offset, &body).map(|()| partial);
        Ok(self.blocking.run(written).await?)
    }

    async fn install(
        &self,
        from: PeerId,
        begin: SnapshotBegin,
        incoming: SnapshotReceiver,
        writer: &mut FrameWriter,
    ) -> Result<(), FrameError> {
        let SnapshotBegin { vote, meta, .. } = begin;

        // A snapshot that arrived damaged is requested again. openraft isn't notified, because it would
        // treat that as a failed disk. The snapshot becomes the newest only when openraft installs
        // it, because an old leader's snapshot must not replace a newer one.
        let snapshot = self.blocking.run(move || incoming.finish()).await?;
        if !self.machine.can_install(snapshot.len) {
            return Err(io::Error::from(io::ErrorKind::StorageFull).into());
        }
        // Another leader's entries may have been applied while it arrived.
        if !self.fence.admits_snapshot(from, &meta) {
            return Ok(());
        }
        let snapshot = Snapshot { meta: meta.try_into()?, snapshot };
        let installed = self.raft.install_full_snapshot(vote.into(), snapshot).await;
        let response = installed.map_err(|fatal| io::Error::other(fatal.to_string()))?;
        writer.queue(FrameKind::SnapshotInstalled, 0, &layout::SnapshotResponse::from(response))?;
        writer.flush().await
    }
}
