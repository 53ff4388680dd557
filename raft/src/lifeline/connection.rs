//! The dialling end of one lifeline. It pings the peer, and reconnects at once after the connection closes.

use std::{collections::BTreeMap, future::Future, io, sync::Arc, time::Duration};

use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep_until},
};

use crate::{
    Peer, codec,
    lifeline::{
        Lifelines,
        message::{LeaderQuery, LeaderQueryReply, Pong},
    },
    transport::{
        frame::{FrameError, FrameKind},
        hello::{ConnectionPurpose, RefusalReason},
        link::{DialError, PeerConnection},
        redial::ReconnectBackoff,
    },
};

/// The minimum duration of a useful lifeline. If two processes claim to be the same voter, they close each other's
/// lifelines; without this limit they would reconnect without a pause.
const USEFUL_LIFETIME_MIN: Duration = Duration::from_millis(50);
/// The most unanswered pings. Without this limit, a peer that hangs would find thousands of pings when it resumes.
const PINGS_MAX: u32 = 16;

/// How many ticks pass between two pings to a peer that this voter doesn't follow. Only the silence of a leader counts, so
/// the other connections just have to be ready.
const IDLE_PING_TICKS: u64 = 16;

/// A query for the peer at the other end, with the channel for its reply.
pub(super) struct PendingQuery {
    pub(super) query: LeaderQuery,
    /// Dropped if there will be no response.
    pub(super) reply: oneshot::Sender<LeaderQueryReply>,
}

/// Keeps a lifeline to `peer` open until the future is dropped.
pub(super) async fn keep(
    lifelines: Arc<Lifelines>,
    peer: Peer,
    mut asks: mpsc::Receiver<PendingQuery>,
) {
    let mut redial = ReconnectBackoff::new(&lifelines.dialer, &peer, ConnectionPurpose::Lifeline);
    loop {
        declining(&mut asks, sleep_until(redial.due())).await;
        redial.on_dial();
        let dialled = Instant::now();
        let on_connected = || lifelines.detector().on_connected(peer.id);
        let opening = lifelines.dialer.dial_with_long_timeout(
            &peer,
            ConnectionPurpose::Lifeline,
            on_connected,
        );
        match declining(&mut asks, opening).await {
            Ok(link) => {
                let (opened, mut has_answered) = (Instant::now(), false);
                let ended = serve(&lifelines, &peer, (link, dialled), &mut asks, &mut has_answered);
                let ended = ended.await;
                lifelines.prepare_to_succeed(Some(peer.id));
                tracing::debug!(peer = %peer.label, ?ended, "a lifeline ended");
                if has_answered && opened.elapsed() >= USEFUL_LIFETIME_MIN {
                    redial.on_success();
                } else {
                    redial.on_hang_up();
                }
            }
            Err(error) => {
                tracing::debug!(peer = %peer.label, %error, "no lifeline");
                log_dial_error(&lifelines, &peer, &error);
                redial.on_failure(&error);
            }
        }
    }
}

/// Waits for `work`. Questions that arrive meanwhile are dropped unanswered.
async fn declining<F: Future>(asks: &mut mpsc::Receiver<PendingQuery>, work: F) -> F::Output {
    let mut work = std::pin::pin!(work);
    loop {
        tokio::select! { biased;
            done = &mut work => return done,
            Some(ask) = asks.recv() => drop(ask),
        }
    }
}

fn log_dial_error(lifelines: &Lifelines, peer: &Peer, error: &DialError) {
    match error {
        DialError::Io(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            lifelines.detector().on_refused(peer.id);
            lifelines.wake.notify_one();
        }
        DialError::Refused(RefusalReason::NoLifeline) => {
            lifelines.detector().on_no_lifeline(peer.id);
        }
        _ => {}
    }
}

/// Sends pings and questions until the connection ends, or until the peer hasn't answered for twice the silence limit.
/// A new connection recovers faster after a partition, because TCP retransmits at ever longer intervals.
async fn serve(
    lifelines: &Arc<Lifelines>,
    peer: &Peer,
    (mut link, dialled): (PeerConnection, Instant),
    asks: &mut mpsc::Receiver<PendingQuery>,
    has_answered: &mut bool,
) -> Result<(), FrameError> {
    let limit = lifelines.detector().limit();
    let mut ticks = lifelines.ticks.subscribe();
    let mut requested = BTreeMap::new();
    let mut next_id = 1_u64;
    let (mut unanswered, mut is_answered) = (0, false);
    // Until pongs provide a measurement, assume that a round trip takes as long as opening the connection did.
    let mut trip_ticks =
        lifelines.detector().ticks_in(dialled.elapsed().min(lifelines.dialer.deadline));
    // A ping's id is its time, µs, and the pong repeats it.
    let stamp = || u64::try_from(dialled.elapsed().as_micros()).unwrap_or(u64::MAX);
    link.writer.queue_raw(FrameKind::Ping, stamp(), &[])?;
    loop {
        let has_queued = link.writer.has_queued();
        tokio::select! { biased;
            frame = link.reader.next() => {
                let frame = frame?;
                match frame.kind {
                    FrameKind::Pong => {
                        let Pong { opened_in } = codec::decode(&frame.body)?;
                        let took = Duration::from_micros(stamp().saturating_sub(frame.id));
                        let round_trip = lifelines.dialer.round_trips.record(peer.id, took, Instant::now());
                        let mut detector = lifelines.detector();
                        if let Some(round_trip) = round_trip {
                            trip_ticks = detector.on_round_trip(peer.id, round_trip);
                        }
                        detector.on_pong(peer.id, opened_in);
                        // Keep pinging at the full rate until the round-trip time is known.
                        (*has_answered, is_answered, unanswered) = (true, round_trip.is_some(), 0);
                    }
                    FrameKind::Reply => {
                        let reply_sender: Option<oneshot::Sender<LeaderQueryReply>> = requested.remove(&frame.id);
                        if let Some(sender) = reply_sender {
                            // The caller may have given up.
                            let _ = sender.send(codec::decode(&frame.body)?);
                        }
                    }
                    FrameKind::Expired => drop(requested.remove(&frame.id)),
                    other => return Err(FrameError::UnknownKind(other as u8)),
                }
            }
            Some(PendingQuery { query, reply }) = asks.recv() => {
                requested.retain(|_, reply_sender| !reply_sender.is_closed());
                link.writer.queue(FrameKind::AskLeader, next_id, &query)?;
                requested.insert(next_id, reply);
                next_id += 1;
            }
            flushed = link.writer.flush(), if has_queued => flushed?,
            ticked = ticks.changed() => {
                ticked.map_err(|_| FrameError::Closed)?;
                let rests = is_answered && !ticks.borrow().is_multiple_of(IDLE_PING_TICKS);
                let follows = lifelines.follows(peer.id);
                if rests && !follows {
                    lifelines.detector().on_ping_skipped(peer.id);
                    continue;
                }
                is_answered = false;
                unanswered += 1;
                let is_under_way = !follows && (2..=trip_ticks + 1).contains(&unanswered);
                if unanswered <= PINGS_MAX + trip_ticks && !is_under_way {
                    link.writer.queue_raw(FrameKind::Ping, stamp(), &[])?;
                }
                // A leader's pongs follow each other closely at any distance, and the probe needs a round trip itself.
                if unanswered == limit.div_ceil(2) + if follows { 0 } else { trip_ticks } {
                    lifelines.probe(peer);
                    lifelines.prepare_to_succeed(Some(peer.id));
                }
                if unanswered >= 2 * limit + trip_ticks {
                    return Err(FrameError::Idle);
                }
            }
        }
    }
}
