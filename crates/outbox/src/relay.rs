//! The relay's loop: polls for new rows, revisits held queues, and retries through outages.

use std::{cell::Cell, time::Duration};

use quorate_client::{Client, ClientError};
use tokio::time::{Instant, sleep, sleep_until};

use crate::{
    Database, Error,
    batch::{self, BatchOutcome},
    database::Connection,
    table::{self, Transaction},
};

/// The timeout that the relay's client should have. Other relays wait for the lock meanwhile.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The most rows per transaction, and so the most that are sent again after a crash.
const BATCH_ROWS: usize = 200;
const LISTED_MAX: usize = 20_000;
/// How long a stopping relay may take to finish its batch.
const STOP_TIMEOUT: Duration = Duration::from_secs(6);
/// How often the table is checked again. Reads alone would miss a primary that has turned read-only, or a new policy.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long the password may be refused. A supervisor can then restart the relay with the new one.
const PASSWORD_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a lasting problem is logged.
const REPEAT_AFTER: Duration = Duration::from_secs(30);

/// Moves the outbox's rows to the cluster until `stop` is ready.
///
/// # Errors
/// If the first connection shows a mistake in the setup, or the password has changed. Other errors are logged and retried.
pub async fn relay(
    database: &Database,
    cluster: &Client,
    stop: impl Future<Output = ()>,
) -> Result<(), Error> {
    if let Some(warning) = database.warning() {
        tracing::warn!("{warning}");
    }
    let relay = Relay { database, cluster, is_stopping: Cell::new(false) };
    let stopped = async {
        stop.await;
        relay.is_stopping.set(true);
        sleep(STOP_TIMEOUT).await;
    };
    tokio::select! {
        result = relay.run() => result,
        () = stopped => Ok(()),
    }
}

#[derive(Debug, thiserror::Error)]
enum Outage {
    #[error(transparent)]
    Database(#[from] Error),
    #[error("can't add jobs: {0}")]
    Cluster(#[from] ClientError),
}

struct Relay<'a> {
    database: &'a Database,
    cluster: &'a Client,
    is_stopping: Cell<bool>,
}

impl Relay<'_> {
    async fn run(&self) -> Result<(), Error> {
        let (mut open, mut has_connected, mut refused_since) = (None, false, None);
        let mut logged: Option<(String, Instant)> = None;
        while !self.is_stopping.get() {
            let attempt = async {
                let connection = match &mut open {
                    Some(connection) => connection,
                    none => none.insert(self.database.connect(true).await?),
                };
                let name = table::check(connection).await?;
                (has_connected, refused_since) = (true, None);
                // A relay that can't add must leave the lock to one that can.
                self.cluster.add_unless_full(&[]).await?;
                let on_success = || {
                    tracing::info!(
                        "relaying jobs from PostgreSQL at {}, table {name}",
                        connection.server
                    );
                    logged = None;
                };
                self.poll(connection, on_success).await
            };
            let Err(outage) = attempt.await else { break };
            let text = outage.to_string();
            if let Outage::Database(error) = outage {
                let is_password = matches!(error, Error::Password(_));
                refused_since = is_password.then(|| refused_since.unwrap_or_else(Instant::now));
                let has_changed = refused_since.is_some_and(|at| at.elapsed() >= PASSWORD_TIMEOUT);
                if has_changed || !has_connected && !matches!(error, Error::Unavailable(_)) {
                    return Err(error);
                }
                open = None;
            }
            if logged.as_ref().is_none_or(|(last, at)| *last != text || at.elapsed() > REPEAT_AFTER)
            {
                tracing::warn!("{}; retrying", text.trim_end_matches('.'));
                logged = Some((text, Instant::now()));
            }
            sleep(PAUSE_MAX).await;
        }
        Ok(())
    }

    /// Gives new rows and held rows a batch in turn, so that neither can block the other.
    async fn poll(&self, connection: &Connection, on_success: impl FnOnce()) -> Result<(), Outage> {
        let (mut new, mut held) = (Backlog::new(String::new(), BATCH_ROWS), HeldQueues::new());
        let (mut on_success, mut checked_at) = (Some(on_success), Instant::now());
        while !self.is_stopping.get() {
            if checked_at.elapsed() >= CHECK_INTERVAL {
                table::check(connection).await?;
                checked_at = Instant::now();
            }
            if new.due <= Instant::now() {
                new.relay_batch(connection, self.cluster).await?;
            }
            if held.due() <= Instant::now() {
                held.advance(connection, self.cluster).await?;
            }
            if let Some(on_success) = on_success.take_if(|_| held.current.is_none()) {
                on_success();
            }
            let due = new.due.min(held.due());
            if due > Instant::now() {
                sleep_until(due).await;
            }
        }
        Ok(())
    }
}

/// The rows with one value of `waits_for`.
struct Backlog {
    waits_for: String,
    /// The oldest rows in one snapshot. A listing passes over all deleted rows until they are vacuumed, so one listing per batch
    /// would take quadratic time.
    listed: Vec<i64>,
    /// The length of the next listing. It grows while this relay makes progress.
    limit: usize,
    /// The most rows of the next batch. Large rows lower it.
    batch_rows: usize,
    due: Instant,
}

enum Turn {
    /// There are no rows, or somebody else has changed or locked them.
    Idle,
    /// Another relay has the lock.
    Contended,
    Sent(BatchOutcome),
}

impl Backlog {
    fn new(waits_for: String, limit: usize) -> Self {
        Self { waits_for, listed: Vec::new(), limit, batch_rows: BATCH_ROWS, due: Instant::now() }
    }

    /// Relays the oldest rows in one transaction.
    async fn relay_batch(
        &mut self,
        connection: &Connection,
        cluster: &Client,
    ) -> Result<Turn, Outage> {
        let table = Transaction::begin(connection).await?;
        let began = Instant::now();
        if self.listed.is_empty() {
            self.listed = table.list(&self.waits_for, self.limit).await?;
            self.limit = (10 * self.listed.len()).clamp(BATCH_ROWS, LISTED_MAX);
        }
        let (mut turn, mut pause) =
            (Turn::Idle, (10 * began.elapsed()).clamp(PAUSE_MIN, PAUSE_MAX));
        if !self.listed.is_empty() {
            let next = &self.listed[..self.listed.len().min(self.batch_rows)];
            let rows = table.read(&self.waits_for, next).await?;
            let is_free = table.try_lock().await?;
            if is_free {
                pause = Duration::ZERO;
            }
            // An operator who edits a held row must not delay other queues.
            let may_wait = self.waits_for.is_empty();
            if is_free && !rows.is_empty() && table.lock_rows(&rows, may_wait).await? {
                let fitting =
                    if rows.len() < next.len() { rows.len() } else { 2 * self.batch_rows };
                self.batch_rows = fitting.min(BATCH_ROWS);
                self.listed.drain(..rows.len());
                turn = Turn::Sent(batch::send(&table, cluster, &self.waits_for, rows).await?);
            } else {
                turn = if is_free { Turn::Idle } else { Turn::Contended };
                (self.listed, self.limit) = (Vec::new(), BATCH_ROWS);
            }
        }
        table.commit().await?;
        self.due = Instant::now() + pause;
        match turn {
            Turn::Sent(BatchOutcome { outage: Some(error), .. }) => Err(error.into()),
            turn => Ok(turn),
        }
    }
}

/// Visits the held queues in rounds, by name.
struct HeldQueues {
    /// The queue that is being visited, and since when.
    current: Option<(Backlog, Instant)>,
    next_round: Instant,
    /// The pause after this round. It is short while jobs are accepted, so that the workers of a small queue stay busy.
    pause: Duration,
    /// Rounds that begin after this time log why queues are held.
    next_report: Instant,
}

impl HeldQueues {
    fn new() -> Self {
        let now = Instant::now();
        Self { current: None, next_round: now, pause: PAUSE_MAX, next_report: now }
    }

    fn due(&self) -> Instant {
        self.current.as_ref().map_or(self.next_round, |(backlog, _)| backlog.due)
    }

    /// Relays a batch of the current queue. Moves on if that queue is empty or still full, or has had a second.
    async fn advance(&mut self, connection: &Connection, cluster: &Client) -> Result<(), Outage> {
        let must_report = self.next_report <= self.next_round;
        if let Some((backlog, since)) = &mut self.current {
            match backlog.relay_batch(connection, cluster).await? {
                Turn::Idle => {}
                Turn::Contended => return Ok(()),
                Turn::Sent(outcome) => {
                    if outcome.has_added {
                        self.pause = PAUSE_MIN;
                    }
                    match outcome.still_held {
                        Some(reason) if must_report => {
                            tracing::warn!(
                                "holding the rows of queue {}: {reason}",
                                backlog.waits_for
                            );
                        }
                        None if since.elapsed() < PAUSE_MAX => return Ok(()),
                        _ => {}
                    }
                }
            }
        }
        let table = Transaction::begin(connection).await?;
        let next =
            table.held_after(self.current.as_ref().map_or("", |entry| &entry.0.waits_for)).await?;
        table.commit().await?;
        let now = Instant::now();
        self.current = next.map(|name| (Backlog::new(name, 1), now));
        if self.current.is_none() {
            (self.next_round, self.pause) = (now + self.pause, PAUSE_MAX.min(2 * self.pause));
            if must_report {
                self.next_report = now + REPEAT_AFTER;
            }
        }
        Ok(())
    }
}
