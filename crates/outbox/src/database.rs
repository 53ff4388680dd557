//! Connections to PostgreSQL. They have no session state and no named statements, which transaction pooling would break.

use std::{collections::BTreeMap, error::Error as _, time::Duration};

use tokio::{task::JoinHandle, time::timeout};
use tokio_postgres::{
    Client, Config, Row,
    config::{SslMode, TargetSessionAttrs},
    error::SqlState,
    types::{FromSql, ToSql, Type},
};

use crate::{Error, parameters, tls::TlsSettings};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Longer than the server's timeout, because an abandoned statement would keep its connection slot.
const CALL_TIMEOUT: Duration = Duration::from_secs(12);
const BEGIN: &str = "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL statement_timeout = '10s'; \
    SET LOCAL idle_in_transaction_session_timeout = '10s'; SET LOCAL jit = off";
/// Row-level security hides rows without an error, so that a full outbox would look empty.
const MAY_HIDE_ROWS: &str = "
    SELECT row_security_active('quorate_outbox') AND coalesce(NOT bool_or(polpermissive AND is_open)
        OR bool_or(NOT polpermissive AND NOT is_open), true)
    FROM pg_policy, LATERAL (SELECT pg_get_expr(polqual, polrelid) = 'true' AS is_open) AS policy
    WHERE polrelid = 'quorate_outbox'::regclass AND polcmd IN ('*', $1::\"char\")
        AND EXISTS (SELECT FROM unnest(polroles) AS role WHERE role = 0 OR pg_has_role(role, 'USAGE'))";

/// The settings for connecting to the database that has the outbox.
#[derive(Debug)]
pub struct Database {
    /// Each host's name for messages, and its settings. The driver would wait forever at a host that hangs.
    servers: Vec<(String, Config)>,
    tls: TlsSettings,
    begin: String,
    /// The names of the parameters that have no effect.
    ignored: Vec<String>,
}

impl Database {
    /// Parses a connection string. libpq's environment variables, such as `PGPASSWORD`, supply what it lacks.
    pub fn parse(text: &str, variables: &BTreeMap<String, String>) -> Result<Self, String> {
        let (mut parameters, ignored) = parameters::parse(text, variables)?;
        let tls = TlsSettings::take(&mut parameters, variables.get("HOME"))?;
        // Only PostgreSQL parses a list of schemas, so that it picks the same table as for the application.
        let path = parameters.remove("search_path");
        let exact = |names: String| names.split(',').map(quoted).collect::<Vec<_>>().join(",");
        let path = parameters.remove("schema").map(exact).or(path);
        let begin = path.map_or(BEGIN.to_owned(), |path| {
            let path = path.replace('\\', r"\\").replace('\'', "''");
            format!("{BEGIN}; SELECT set_config('search_path', E'{path}', true)")
        });
        parameters.entry("application_name".into()).or_insert_with(|| "quorate-outbox".into());
        let addresses = parameters.remove("hostaddr");
        let hosts = parameters.remove("host").or_else(|| addresses.clone());
        let mut addresses = addresses.iter().flat_map(|list| list.split(','));
        let hosts = hosts.unwrap_or_else(|| "/var/run/postgresql,/tmp".to_owned());
        let ports = parameters.remove("port").unwrap_or_default();
        let pairs = parameters.iter().map(|(key, value)| {
            format!("{key}='{}'", value.replace('\\', r"\\").replace('\'', r"\'"))
        });
        let shared = pairs.collect::<Vec<_>>().join(" ").parse::<Config>().map_err(|error| {
            format!("{}; correct or remove it", error.source().unwrap_or(&error))
        })?;
        let servers = hosts.split(',').zip(ports.split(',').cycle()).map(|(host, port)| {
            let port = if port.is_empty() { 5432 } else { port.parse().ok()? };
            let mut config = shared.clone();
            let mode = if host.starts_with('/') { SslMode::Disable } else { tls.mode };
            config.host(host).port(port).ssl_mode(mode);
            if let Some(address) = addresses.next() {
                config.hostaddr(address.parse().ok()?);
            }
            Some((format!("{host}:{port}"), config))
        });
        let servers = servers
            .collect::<Option<_>>()
            .ok_or("port must be a number up to 65535, and hostaddr an IP address")?;
        Ok(Self { servers, tls, begin, ignored })
    }

    /// Names the parameters that have no effect, if there are any.
    pub fn warning(&self) -> Option<String> {
        let names = self.ignored.join(", ");
        (!names.is_empty()).then(|| format!("ignoring these parameters of the database: {names}"))
    }

    /// Connects to the first host that responds. Accepts a replica only if it is the only host, and not with `must_write`.
    pub(crate) async fn connect(&self, must_write: bool) -> Result<Connection, Error> {
        let mut errors = Vec::new();
        for (server, config) in &self.servers {
            let mut config = config.clone();
            if must_write || self.servers.len() > 1 {
                config.target_session_attrs(TargetSessionAttrs::ReadWrite);
            }
            let limit = config.get_connect_timeout().copied().unwrap_or(CONNECT_TIMEOUT);
            // This applies to each IP address, and leaves time for the next.
            config.connect_timeout(limit / 3);
            let connected = timeout(limit, self.connect_to(server, config)).await;
            match connected.unwrap_or_else(|_| Err(timed_out(server))) {
                Err(Error::Unavailable(error)) => errors.push(error),
                connected => return connected,
            }
        }
        Err(Error::Unavailable(errors.join("; ")))
    }

    async fn connect_to(&self, server: &str, mut config: Config) -> Result<Connection, Error> {
        let tls = self.tls.connector().map_err(Error::Invalid)?;
        let user = config.get_user().map_or("USER".to_owned(), quoted);
        let mut connected = config.connect(tls.clone()).await;
        // pg_hba.conf may allow only plaintext.
        if config.get_ssl_mode() == SslMode::Prefer
            && matches!(&connected, Err(error) if error.code() == Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION))
        {
            connected = config.ssl_mode(SslMode::Disable).connect(tls).await.or(connected);
        }
        let (client, driver) = connected.map_err(|error| Error::explain(&error, server, &user))?;
        let (server, begin) = (server.to_owned(), self.begin.clone());
        Ok(Connection { client, driver: tokio::spawn(driver), server, user, begin })
    }
}

fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

fn timed_out(server: &str) -> Error {
    Error::Unavailable(format!("PostgreSQL at {server} did not respond in time"))
}

/// An open connection. Drop it after an error, which also rolls back its transaction.
pub(crate) struct Connection {
    client: Client,
    driver: JoinHandle<Result<(), tokio_postgres::Error>>,
    pub(crate) server: String,
    user: String,
    begin: String,
}

impl Connection {
    /// Begins a transaction with timeouts, and runs `statements` in it.
    pub(crate) async fn begin(&self, statements: &str) -> Result<(), Error> {
        self.execute(&format!("{}; {statements}", self.begin)).await
    }

    pub(crate) async fn execute(&self, statements: &str) -> Result<(), Error> {
        self.call(self.client.batch_execute(statements)).await
    }

    pub(crate) async fn query(
        &self,
        statement: &str,
        parameters: &[(&(dyn ToSql + Sync), Type)],
    ) -> Result<Vec<Row>, Error> {
        self.call(self.client.query_typed(statement, parameters)).await
    }

    /// Returns the result of a query that has one row and one column.
    pub(crate) async fn value<T: for<'row> FromSql<'row>>(
        &self,
        statement: &str,
        parameters: &[(&(dyn ToSql + Sync), Type)],
    ) -> Result<T, Error> {
        self.call(async { self.client.query_typed_one(statement, parameters).await?.try_get(0) })
            .await
    }

    /// Returns the table's name with its database and schema.
    pub(crate) async fn table_name(&self) -> Result<String, Error> {
        let sql = "SELECT format('%I.%s.%I', current_database(), relnamespace::regnamespace, relname) FROM pg_class
            WHERE oid = 'quorate_outbox'::regclass";
        self.value(sql, &[]).await
    }

    /// Fails if policies may hide rows from one of these commands, which have the letters of `pg_policy.polcmd`.
    pub(crate) async fn check_row_security(&self, commands: &[&str]) -> Result<(), Error> {
        for command in commands {
            if self.value(MAY_HIDE_ROWS, &[(command, Type::TEXT)]).await? {
                let Self { server, user, .. } = self;
                return Err(Error::Denied(format!(
                    "PostgreSQL at {server}: row-level security may hide rows. Exempt {user} from restrictive policies, \
                     and run: CREATE POLICY relay ON quorate_outbox TO {user} USING (true)"
                )));
            }
        }
        Ok(())
    }

    async fn call<T>(
        &self,
        call: impl Future<Output = Result<T, tokio_postgres::Error>>,
    ) -> Result<T, Error> {
        let result = timeout(CALL_TIMEOUT, call).await.map_err(|_| timed_out(&self.server))?;
        result.map_err(|error| Error::explain(&error, &self.server, &self.user))
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        // Otherwise the driver would keep waiting for the response to a call that timed out.
        self.driver.abort();
    }
}
