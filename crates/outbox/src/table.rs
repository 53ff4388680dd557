//! The relay's statements. None looks into a job, because PostgreSQL's JSON operators fail on `\u0000`.

use std::collections::BTreeSet;

use tokio_postgres::types::Type;

use crate::{Error, database::Connection};

/// The most bytes that are read at once. This is the largest payload, and as much again for its options.
const READ_BYTES_MAX: usize = 2 << 20;
/// The table's size changes faster than its statistics, so the planner would often read all of it.
const USE_INDEXES: &str = "SET LOCAL enable_seqscan = off; SET LOCAL enable_bitmapscan = off; SET LOCAL enable_sort = off";
/// Fails unless rows can be deleted. Otherwise their jobs would be added again and again.
const CHECK_WRITES: &str = "DELETE FROM quorate_outbox WHERE false; \
    UPDATE quorate_outbox SET id = id, waits_for = waits_for, error = error WHERE false";
/// Reads the jobs up to a size. `pg_column_size` needn't read a value, but is its compressed size. Texts keep the database's
/// encoding, because a failed conversion must affect only its own row.
const READ: &str = "
    SELECT seq::bigint, xmin::text, convert_to(left(id::text, 200), encoding),
        CASE WHEN pg_column_size(job) <= $3 AND octet_length(job::text) <= $3 THEN convert_to(job::text, encoding) END,
        waits_for = $2 AND error IS NULL, encoding IN ('UTF8', 'SQL_ASCII')
    FROM quorate_outbox, (SELECT (SELECT getdatabaseencoding()) AS encoding) AS database
    WHERE seq = ANY($1) ORDER BY quorate_outbox.seq";

/// A row of the outbox.
pub(crate) struct OutboxRow {
    pub(crate) seq: i64,
    /// Changes with each update.
    version: String,
    pub(crate) id: String,
    /// `None` if it exceeds [`READ_BYTES_MAX`].
    pub(crate) job: Option<Vec<u8>>,
}

/// Checks that the table exists, and that the user may relay its rows. Returns its full name.
pub(crate) async fn check(database: &Connection) -> Result<String, Error> {
    database.begin(CHECK_WRITES).await?;
    database.check_row_security(&["r", "w", "d"]).await?;
    let name = database.table_name().await?;
    database.execute("COMMIT").await.map(|()| name)
}

/// A transaction on the outbox.
pub(crate) struct Transaction<'a>(&'a Connection);

impl<'a> Transaction<'a> {
    pub(crate) async fn begin(database: &'a Connection) -> Result<Self, Error> {
        database.begin(USE_INDEXES).await.map(|()| Self(database))
    }

    pub(crate) async fn commit(self) -> Result<(), Error> {
        self.0.execute("COMMIT").await
    }

    /// Renews the lock, or fails if it is lost.
    pub(crate) async fn keep_alive(&self) -> Result<(), Error> {
        self.0.execute("SELECT 1").await
    }

    /// Returns the first held queue whose name sorts after `name`.
    pub(crate) async fn held_after(&self, name: &str) -> Result<Option<String>, Error> {
        let sql = "SELECT (SELECT waits_for FROM quorate_outbox WHERE waits_for > $1 AND error IS NULL ORDER BY 1 LIMIT 1)";
        self.0.value(sql, &[(&name, Type::TEXT)]).await
    }

    /// Returns those of these queues that have held rows.
    pub(crate) async fn held_among(&self, names: &[&str]) -> Result<BTreeSet<String>, Error> {
        let sql = "SELECT array(SELECT name FROM unnest($1) AS name, LATERAL (
            SELECT FROM quorate_outbox WHERE waits_for = name AND error IS NULL LIMIT 1) AS held)";
        self.0
            .value::<Vec<String>>(sql, &[(&names, Type::TEXT_ARRAY)])
            .await
            .map(BTreeSet::from_iter)
    }

    /// Lists the oldest rows with this `waits_for`.
    pub(crate) async fn list(&self, waits_for: &str, limit: usize) -> Result<Vec<i64>, Error> {
        // With `=`, the planner could use the primary key, and pass over all held and rejected rows.
        let sql = format!(
            "SELECT array(SELECT seq::bigint FROM quorate_outbox AS outbox WHERE waits_for BETWEEN $1 AND $1 AND error IS NULL
                ORDER BY waits_for, outbox.seq LIMIT {limit})"
        );
        self.0.value(&sql, &[(&waits_for, Type::TEXT)]).await
    }

    /// Reads the first of these listed rows: fewer if they are large, and none if another relay has handled some.
    pub(crate) async fn read(
        &self,
        waits_for: &str,
        mut seqs: &[i64],
    ) -> Result<Vec<OutboxRow>, Error> {
        let rows = loop {
            let each = i32::try_from(READ_BYTES_MAX / seqs.len()).expect("it is at most 2 MiB");
            let (list, size) = ((&seqs as _, Type::INT8_ARRAY), (&each as _, Type::INT4));
            let rows = self.0.query(READ, &[list, (&waits_for, Type::TEXT), size]).await?;
            if rows.iter().filter(|row| row.get(4)).count() < seqs.len() {
                return Ok(Vec::new());
            }
            match rows.iter().position(|row| row.get::<_, Option<&[u8]>>(3).is_none()) {
                Some(large) if seqs.len() > 1 => seqs = &seqs[..large.max(seqs.len() / 2)],
                _ => break rows,
            }
        };
        let is_utf8 = rows.iter().all(|row| row.get(5));
        let rows = rows.iter().map(|row| OutboxRow {
            seq: row.get(0),
            version: row.get(1),
            id: String::from_utf8_lossy(row.try_get(2).unwrap_or_default()).into_owned(),
            job: row.get(3),
        });
        let mut rows: Vec<OutboxRow> = rows.collect();
        for job in rows.iter_mut().filter_map(|row| row.job.as_mut()) {
            if !is_utf8 && !job.is_ascii() {
                *job = self.convert(job).await?;
            }
        }
        Ok(rows)
    }

    /// Converts a text to UTF-8. If that is impossible, returns invalid UTF-8.
    async fn convert(&self, text: &[u8]) -> Result<Vec<u8>, Error> {
        self.0.execute("SAVEPOINT conversion").await?;
        let sql = "SELECT convert($1, getdatabaseencoding(), 'UTF8')";
        let converted = match self.0.value(sql, &[(&text, Type::BYTEA)]).await {
            Err(Error::Invalid(_)) => vec![0xff],
            converted => converted?,
        };
        self.0.execute("ROLLBACK TO conversion; RELEASE conversion").await.map(|()| converted)
    }

    /// Takes the lock that lets only one relay work. Only small results may follow: no timeout ends a transaction that is
    /// sending to a frozen relay.
    pub(crate) async fn try_lock(&self) -> Result<bool, Error> {
        // The first key is "quor" in ASCII.
        let sql =
            "SELECT pg_try_advisory_xact_lock(1903521650, 'quorate_outbox'::regclass::oid::int)";
        self.0.value(sql, &[]).await
    }

    /// Locks rows, so that nothing can delay their deletion. Returns whether all are locked, and unchanged since their read.
    pub(crate) async fn lock_rows(
        &self,
        rows: &[OutboxRow],
        may_wait: bool,
    ) -> Result<bool, Error> {
        let seqs: Vec<i64> = rows.iter().map(|row| row.seq).collect();
        let lock = if may_wait { "FOR UPDATE" } else { "FOR UPDATE SKIP LOCKED" };
        let sql = format!(
            "SELECT array(SELECT xmin::text FROM quorate_outbox WHERE seq = ANY($1) ORDER BY seq {lock})"
        );
        let seqs = [(&seqs as _, Type::INT8_ARRAY)];
        let ((), versions) = tokio::try_join!(biased; self.0.execute(CHECK_WRITES), self.0.value::<Vec<String>>(&sql, &seqs))?;
        Ok(versions.iter().eq(rows.iter().map(|row| &row.version)))
    }

    /// Whether a row before `seq` is still waiting with one of these ids.
    pub(crate) async fn has_older(&self, seq: i64, ids: &[&str]) -> Result<bool, Error> {
        let sql = "SELECT count(*) FILTER (WHERE seq < $1 AND error IS NULL) > 0 FROM quorate_outbox WHERE id = ANY($2)";
        self.0.value(sql, &[(&seq, Type::INT8), (&ids, Type::TEXT_ARRAY)]).await
    }

    pub(crate) async fn delete(&self, seqs: &[i64]) -> Result<(), Error> {
        let sql = "DELETE FROM quorate_outbox WHERE seq = ANY($1)";
        self.0.query(sql, &[(&seqs, Type::INT8_ARRAY)]).await.map(drop)
    }

    /// Makes rows wait for a queue. Stores their jobs' ids, so that [`Self::has_older`] finds them.
    pub(crate) async fn hold(&self, queue: &str, seqs: &[i64], ids: &[&str]) -> Result<(), Error> {
        let sql = "UPDATE quorate_outbox SET waits_for = $1, id = $3[array_position($2, seq)] WHERE seq = ANY($2) AND waits_for <> $1";
        self.0
            .query(
                sql,
                &[(&queue, Type::TEXT), (&seqs, Type::INT8_ARRAY), (&ids, Type::TEXT_ARRAY)],
            )
            .await
            .map(drop)
    }

    /// Marks a row as rejected, and logs that.
    pub(crate) async fn reject(&self, seq: i64, error: &str) -> Result<(), Error> {
        // The error can quote the job, and the database may be unable to store some characters.
        let escaped = error.chars().take(500).map(|character| match character {
            ' '..='~' => character.to_string(),
            _ => character.escape_default().to_string(),
        });
        let error: String = escaped.collect();
        tracing::error!(seq, "rejected a row: {error}");
        let sql = "UPDATE quorate_outbox SET error = $2, waits_for = '' WHERE seq = $1";
        self.0.query(sql, &[(&seq, Type::INT8), (&error, Type::TEXT)]).await.map(drop)
    }
}
