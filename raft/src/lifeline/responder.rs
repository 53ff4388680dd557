//! The listening end of one lifeline. It only responds.

use std::sync::Arc;

use tokio::task::JoinSet;

use crate::{
    codec,
    consensus::in_scope,
    lifeline::{
        Lifelines,
        message::{LeaderQuery, LeaderQueryReply, Pong},
        suspicion::QUERY_TIMEOUT,
    },
    transport::frame::{self, Frame, FrameError, FrameKind, FrameReader, FrameWriter, WRITE_BYTES},
};

/// The most questions that one connection may have open. Real peers never reach this limit.
const QUESTIONS_MAX: usize = 16;

impl Lifelines {
    /// Responds to pings and questions on one connection until it ends, on the lifelines' own thread.
    pub(crate) async fn respond(
        self: Arc<Self>,
        reader: FrameReader,
        writer: FrameWriter,
    ) -> Result<(), FrameError> {
        let lifelines = self.clone();
        let answering =
            self.executor.spawn(async move { lifelines.respond_locally(reader, writer).await });
        let mut answering = AbortOnDrop(answering);
        (&mut answering.0).await.unwrap_or(Err(FrameError::Closed))
    }

    async fn respond_locally(
        self: Arc<Self>,
        reader: FrameReader,
        writer: FrameWriter,
    ) -> Result<(), FrameError> {
        let (mut reader, mut writer) = frame::adopt(&*self.dialer.net, reader, writer)?;
        let mut in_hand = JoinSet::new();
        loop {
            let has_queued = writer.has_queued();
            let is_full = writer.queued_bytes() >= WRITE_BYTES;
            tokio::select! { biased;
                flushed = writer.flush(), if has_queued => flushed?,
                Some(done) = in_hand.join_next(), if !in_hand.is_empty() => {
                    let Ok((id, response)): Result<(u64, Option<LeaderQueryReply>), _> = done else { continue };
                    match response {
                        Some(response) => writer.queue(FrameKind::Reply, id, &response)?,
                        None => writer.queue_raw(FrameKind::Expired, id, &[])?,
                    }
                }
                frame = reader.next(), if in_hand.len() < QUESTIONS_MAX && !is_full => {
                    let Frame { kind, id, body } = frame?;
                    match kind {
                        FrameKind::Ping => {
                            writer.queue(FrameKind::Pong, id, &Pong { opened_in: self.opened_in })?;
                        }
                        FrameKind::AskLeader => {
                            let question = codec::decode(&body)?;
                            let lifelines = self.clone();
                            in_hand.spawn(in_scope(async move {
                                (id, lifelines.respond_to_query(question).await)
                            }));
                        }
                        other => return Err(FrameError::UnknownKind(other as u8)),
                    }
                }
            }
        }
    }

    /// Responds to a question about a leader. Returns `None` if the response isn't ready in time.
    async fn respond_to_query(&self, question: LeaderQuery) -> Option<LeaderQueryReply> {
        let LeaderQuery { term, leader, last_log_id } = question;
        let state = self.election_state(QUERY_TIMEOUT).await?;
        let has_contact =
            leader == self.me || self.detector().suspicion_reason(leader, term).is_none();
        if !has_contact && state.last_log_id >= last_log_id {
            // This voter's log is at least as long as the asker's, so it is the better candidate,
            // and may not have noticed the failure yet.
            self.alert.notify_one();
        }
        Some(LeaderQueryReply {
            has_contact,
            vote: state.vote.into(),
            last_log_id: state.last_log_id,
        })
    }
}

/// A task on another runtime, which is aborted when the task that waits for it ends.
struct AbortOnDrop<T>(tokio::task::JoinHandle<T>);

impl<T> Drop for AbortOnDrop<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}
