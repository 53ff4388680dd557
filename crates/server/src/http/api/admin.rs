//! Calls with which an operator manages one node: `POST /admin/shutdown`, `GET` and `POST
//! /admin/config`, `POST /admin/snapshot`, `POST /admin/compact`, `GET /admin/backup`,
//! `POST /admin/backup/confirm`.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use hyper::{
    StatusCode,
    body::Frame,
    header::{CONTENT_DISPOSITION, HeaderValue},
};
use state::{JobId, Rev};
use tokio::{task::spawn_blocking, time::timeout};
use wire::{
    ApiError, BackupQuery, Code, CompactResponse, ConfigChange, ConfigResponse,
    ConfirmBackupResponse, Freshness, ShutdownResponse, SnapshotResponse,
};

use crate::{
    http::{
        call::{BackupCall, OperatorCall, consistency},
        connection::BackupResponse,
        reply::{self, Failure, Reply, Response},
    },
    node::{
        Backup, CompactionError, DamagedPayloads, Handle, NotAppliedReason, RemedyCommand,
        Unavailable,
    },
};

/// The media type of a backup.
pub(super) const OCTETS: &str = "application/octet-stream";
/// How long the call waits for the files of a reload, which may be on a hung mount.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the call waits for a snapshot. After that its outcome is unknown, and the node still
/// writes the snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_mins(1);
/// How long the call waits for a compaction. After that its outcome is unknown, and the node continues.
const COMPACT_TIMEOUT: Duration = Duration::from_mins(10);
/// When a caller should repeat a failed compaction, ms. Each attempt writes a snapshot.
const COMPACT_RETRY_AFTER_MS: u64 = 60_000;
/// How long a confirmation waits until the time of the backup is on disk.
const SAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// Stops the process. The server sends this response before it stops.
pub(super) async fn shutdown(call: OperatorCall) -> Result<Reply, Failure> {
    call.0.no_query()?;
    let operator = call.operator()?;
    tracing::info!("stopping: received POST /admin/shutdown");
    operator.shut_down();
    let node_id = call.0.server.handle.status().raft.me.label;
    let body = ShutdownResponse { status: "shutting_down".to_owned(), node_id };
    Ok(Reply::ok(&body).with_status(StatusCode::ACCEPTED).seen(Freshness::Stale))
}

pub(super) async fn config(call: OperatorCall) -> Result<Reply, Failure> {
    call.0.no_query()?;
    let settings = call.operator()?.settings();
    Ok(Reply::ok(&ConfigResponse { settings }).seen(Freshness::Stale))
}

pub(super) async fn change_config(mut call: OperatorCall) -> Result<Reply, Failure> {
    let values = ConfigChange::parse(&call.0.body_alone()?)?;
    let operator = call.operator()?;
    operator.change(&values)?;
    let settings = operator.settings();
    Ok(Reply::ok(&ConfigResponse { settings }).seen(Freshness::Stale))
}

pub(super) async fn reload(call: OperatorCall) -> Result<Reply, Failure> {
    call.0.no_query()?;
    let control = std::sync::Arc::clone(call.operator()?);
    let reloading = timeout(RELOAD_TIMEOUT, spawn_blocking(move || control.reload()));
    let Ok(Ok(reloaded)) = reloading.await else { return Err(Unavailable::OutcomeUnknown.into()) };
    Ok(Reply::ok(&reloaded?).seen(Freshness::Stale))
}

pub(super) async fn snapshot(call: OperatorCall) -> Result<Reply, Failure> {
    call.0.no_query()?;
    let handle = &call.0.server.handle;
    let written = timeout(SNAPSHOT_TIMEOUT, handle.snapshot()).await;
    let log_index = written.map_err(|_| Unavailable::OutcomeUnknown)??;
    let node_id = handle.status().raft.me.label;
    let body = SnapshotResponse { status: "written".to_owned(), node_id, log_index };
    Ok(Reply::ok(&body).seen(Freshness::Stale))
}

pub(super) async fn compact(call: OperatorCall) -> Result<Reply, Failure> {
    call.0.no_query()?;
    let handle = &call.0.server.handle;
    let Ok(compacted) = timeout(COMPACT_TIMEOUT, handle.compact(call.0.hold)).await else {
        let error =
            "The compaction hasn't finished yet. It continues, and the server logs its result.";
        return Err(ApiError::new(Code::OutcomeUnknown, error).into());
    };

    if let Err(reason) = compacted? {
        let code = match reason {
            CompactionError::NoSpace => Code::DiskFull,
            CompactionError::Failed(_) => Code::NotReady,
        };
        let error = format!("Data of discarded jobs may remain: {reason}. Try again later.");
        return Err(ApiError::new(code, error)
            .with("retry_after_ms", COMPACT_RETRY_AFTER_MS)
            .into());
    }

    let node_id = handle.status().raft.me.label;
    let body = CompactResponse { status: "compacted".to_owned(), node_id };
    Ok(Reply::ok(&body).seen(Freshness::Stale))
}

pub(super) async fn backup(call: BackupCall) -> Result<Response, Failure> {
    let call = call.0;
    let BackupQuery { freshness, skip_damaged, confirm, .. } =
        BackupQuery::parse(call.query.as_deref())?;
    if !skip_damaged
        && let (count @ 1.., jobs) = call.server.handle.unrepaired_payloads(1).await
        && let Some(job) = jobs.first().map(JobId::as_str)
    {
        let change = RemedyCommand::on("change", job).flag("--payload @PAYLOAD");
        let error = format!(
            "No backup: the payload of job {job} is damaged, and no server that answers has a good copy. Give it its payload \
             again ({change}), or cancel it. Jobs like this: {count}. To back up \
             everything else, use `queue backup --skip-damaged FILE`."
        );
        return Err(ApiError::new(Code::WrongState, error).with("work_id", job).into());
    }
    let damaged = if skip_damaged { DamagedPayloads::Skip } else { DamagedPayloads::Refuse };
    let backup = call.server.handle.backup(consistency(freshness), call.hold, damaged).await;
    let backup = backup.map_err(refusal_of_backup)?;
    let Rev(rev) = backup.rev();
    let disposition = format!("attachment; filename=\"queue-{rev}.backup\"");
    let disposition = HeaderValue::from_str(&disposition).expect("it is ASCII");
    let counts_at = (!confirm).then(|| call.server.handle.clone());
    let body = BackupBody { backup, counts_at, has_yielded: false, has_ended: false };
    let mut response = reply::stream(OCTETS, body, Some(Rev(rev)));
    response.headers_mut().insert(CONTENT_DISPOSITION, disposition);
    response.extensions_mut().insert(BackupResponse);
    Ok(response)
}

fn refusal_of_backup(reason: Unavailable) -> Failure {
    let Unavailable::NotApplied(NotAppliedReason::Overloaded { retry_after_ms }) = reason else {
        return reason.into();
    };
    let error = "No backup: this server is still sending another backup, or is overloaded. Try again later, or use another server.";
    ApiError::new(Code::RateLimited, error).with("retry_after_ms", retry_after_ms).into()
}

/// Counts a backup as complete. The socket's buffers take all of a small backup, so only the client knows whether it was stored.
pub(super) async fn confirm_backup(call: BackupCall) -> Result<Reply, Failure> {
    call.0.no_query()?;
    let handle = &call.0.server.handle;
    _ = timeout(SAVE_TIMEOUT, handle.complete_backup()).await;
    let body = ConfirmBackupResponse {
        status: "confirmed".to_owned(),
        node_id: handle.status().raft.me.label,
        unreachable: handle.voters_silent_in_backup(),
    };
    Ok(Reply::ok(&body).seen(Freshness::Stale))
}

/// A backup as a response's body of unknown length. An error ends the body early and closes the
/// connection.
#[derive(Debug)]
struct BackupBody {
    backup: Backup,
    /// The node at which the backup counts as complete after its last piece; `None` if the client will confirm it.
    counts_at: Option<Handle>,
    has_yielded: bool,
    has_ended: bool,
}

impl Drop for BackupBody {
    fn drop(&mut self) {
        if self.has_yielded && !self.has_ended {
            tracing::warn!(
                "a backup is incomplete: its client disconnected or paused for too long, or this server is stopping"
            );
        }
    }
}

impl hyper::body::Body for BackupBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        // Lets hyper send the head. It would drop that after an early error, and the server would seem to be down.
        if !std::mem::replace(&mut self.has_yielded, true) {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let piece = ready!(self.backup.poll_piece(context));
        if !matches!(piece, Some(Ok(_))) {
            self.has_ended = true;
            match (&piece, self.counts_at.take()) {
                (Some(Err(error)), _) => tracing::warn!(%error, "a backup failed"),
                (_, Some(handle)) => drop(handle.complete_backup()),
                (_, None) => {}
            }
        }
        Poll::Ready(piece.map(|piece| piece.map(Frame::data)))
    }
}
