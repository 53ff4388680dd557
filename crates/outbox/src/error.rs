//! Database errors, with their remedies.

use tokio_postgres::error::SqlState;

/// The reason why the outbox can't be used. No message contains the password.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The connection string, a file that it names, or a stored text is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The database or the table doesn't exist.
    #[error("{0}")]
    Missing(String),
    /// The password is wrong.
    #[error("{0}")]
    Password(String),
    /// The user lacks a privilege, or the server's certificate isn't trusted.
    #[error("{0}")]
    Denied(String),
    /// Any other error. A retry may succeed.
    #[error("{0}")]
    Unavailable(String),
}

impl Error {
    /// Explains an error on the connection of `user` to `server`.
    pub(crate) fn explain(error: &tokio_postgres::Error, server: &str, user: &str) -> Self {
        let cause = match (error.as_db_error(), std::error::Error::source(error)) {
            (Some(error), _) => error.message().to_owned(),
            (None, Some(source)) => format!("{error}: {source}"),
            (None, None) => error.to_string(),
        };
        let text = format!("PostgreSQL at {server}: {cause}");
        let is = |code: SqlState| error.code() == Some(&code);
        // PgBouncer uses one code for all of its errors, and the driver has none.
        let says = |words: &str| cause.contains(words);
        if is(SqlState::INVALID_PASSWORD)
            || says("authentication failed")
            || says("password missing")
        {
            Self::Password(format!(
                "{text}. Put the password of {user} into PGPASSWORD, or percent-encoded into the URL"
            ))
        } else if is(SqlState::INVALID_AUTHORIZATION_SPECIFICATION) {
            Self::Denied(format!("{text}. Check the user, `sslmode` and the server's pg_hba.conf"))
        } else if is(SqlState::INSUFFICIENT_PRIVILEGE) && says("quorate_outbox") {
            Self::Denied(format!(
                "{text}. Run: GRANT SELECT, UPDATE, DELETE ON quorate_outbox TO {user}"
            ))
        } else if is(SqlState::INSUFFICIENT_PRIVILEGE) {
            Self::Denied(format!("{text}. Use GRANT to give {user} that privilege"))
        } else if is(SqlState::UNDEFINED_TABLE) || is(SqlState::UNDEFINED_COLUMN) {
            Self::Missing(format!(
                "{text}. Create the table with `queue outbox schema | psql URL`. If it is in another schema, add \
                 `schema=NAME` to the relay's URL, and grant {user} USAGE on that schema"
            ))
        } else if is(SqlState::INVALID_CATALOG_NAME) || says("no such database") {
            Self::Missing(format!("{text}. Check the database's name in the URL"))
        } else if says("UnsupportedCertVersion") {
            Self::Denied(format!(
                "{text}. The server's certificate is X.509 v1. Issue a v3 certificate: give `openssl x509 -req` an -extfile \
                 with the line subjectAltName=DNS:HOST"
            ))
        } else if says("HandshakeFailure") {
            Self::Unavailable(format!(
                "{text}. The relay requires TLS 1.2 or newer, and a server key of the type RSA, P-256, P-384 or Ed25519"
            ))
        } else if says("invalid peer certificate") {
            Self::Denied(format!(
                "{text}. `sslrootcert` must name the CA of the server's certificate. If its subjectAltName lacks \
                 this host, use sslmode=verify-ca"
            ))
        } else if is(SqlState::UNTRANSLATABLE_CHARACTER) {
            Self::Invalid(text)
        } else if is(SqlState::QUERY_CANCELED) {
            Self::Unavailable(format!("{text}. Another transaction may have locked quorate_outbox"))
        } else {
            Self::Unavailable(text)
        }
    }
}
