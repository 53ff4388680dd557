//! Reads the state of the outbox, and finds its problems.

use serde::Serialize;

use crate::{Database, Error};

/// A row that has waited longer is a problem.
const AGE_MS_MAX: u64 = 60_000;
const TOTALS: &str = "
    SELECT count(*) FILTER (WHERE error IS NULL), count(error),
        (1000 * extract(epoch FROM clock_timestamp() - min(created_at) FILTER (WHERE error IS NULL)))::bigint
    FROM quorate_outbox";
const HELD: &str =
    "SELECT left(waits_for, 200), count(*), min(seq)::bigint, count(*) OVER () FROM quorate_outbox
    WHERE waits_for > '' AND error IS NULL GROUP BY waits_for ORDER BY min(seq) LIMIT 100";
const ERRORS: &str = "SELECT seq::bigint, left(error, 1000) FROM quorate_outbox WHERE error IS NOT NULL ORDER BY seq LIMIT 10";

/// The state of an outbox.
#[derive(Debug, Default, Serialize)]
pub struct Status {
    /// The table's name, with its database and schema.
    pub table: String,
    /// The number of rows that wait for a relay, including held rows.
    pub waiting: i64,
    /// The number of rejected rows.
    pub rejected: i64,
    /// The age of the oldest waiting row.
    pub oldest_age_ms: Option<u64>,
    /// The number of held queues.
    pub held_queues: i64,
    /// The 100 held queues with the oldest rows.
    pub held: Vec<HeldQueue>,
    /// The ten oldest rejected rows.
    pub errors: Vec<RejectedRow>,
    /// What needs attention, with the remedy.
    pub problems: Vec<String>,
}

/// A queue whose rows wait until the cluster accepts the oldest.
#[derive(Debug, Serialize)]
pub struct HeldQueue {
    /// The queue's name.
    pub queue: String,
    /// The number of its rows.
    pub rows: i64,
    /// The primary key of its oldest row, which the others wait for.
    pub seq: i64,
}

/// A row that isn't sent again until its error is cleared.
#[derive(Debug, Serialize)]
pub struct RejectedRow {
    /// The row's primary key.
    pub seq: i64,
    /// Why it was rejected.
    pub error: String,
}

impl Status {
    /// Reads the state. This requires only the privilege `SELECT`.
    pub async fn read(database: &Database) -> Result<Self, Error> {
        let (connection, mut status) = (database.connect(false).await?, Self::default());
        connection.begin("").await?;
        for row in connection.query(TOTALS, &[]).await? {
            (status.waiting, status.rejected) = (row.get(0), row.get(1));
            status.oldest_age_ms =
                row.get::<_, Option<i64>>(2).map(|ms| ms.try_into().unwrap_or(0));
        }
        for row in connection.query(HELD, &[]).await? {
            status.held.push(HeldQueue { queue: row.get(0), rows: row.get(1), seq: row.get(2) });
            status.held_queues = row.get(3);
        }
        for row in connection.query(ERRORS, &[]).await? {
            status.errors.push(RejectedRow { seq: row.get(0), error: row.get(1) });
        }
        connection.check_row_security(&["r"]).await?;
        status.table = connection.table_name().await?;
        if connection.value("SELECT pg_is_in_recovery()", &[]).await? {
            status.problems.push(
                "This is a replica, which may lack rows. Check the primary instead.".to_owned(),
            );
        }
        connection.execute("COMMIT").await?;
        if let Some(age_ms) = status.oldest_age_ms.filter(|ms| *ms > AGE_MS_MAX) {
            let age = wire::for_people(age_ms);
            status.problems.push(format!(
                "A row has waited for {age}. Check that `queue outbox relay` is running; its log says why rows wait."
            ));
        }
        if status.rejected > 0 {
            let problem = "Rows were rejected. Delete them, or fix the cause and run: \
                UPDATE quorate_outbox SET error = NULL WHERE error IS NOT NULL";
            status.problems.push(problem.to_owned());
        }
        Ok(status)
    }
}
