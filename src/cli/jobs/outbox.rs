//! `queue outbox`: adds the jobs that applications insert into a PostgreSQL table.

use std::time::Duration;

use clap::{Args, Subcommand};
use outbox::{Database, Error, REQUEST_TIMEOUT, SCHEMA, Status};
use wire::for_people;

use crate::{
    cli::{
        base::{Exit, Failure, signals::Signals},
        output::report::{
            Cell, CommandOutput, OutputStyle, Table, cannot_print, print, print_stderr, readable,
        },
        server::logging,
        session::{Credentials, client},
    },
    config::{ClientConfig, LogFormat, ProcessEnvironment},
};

const EXAMPLES: &str = "\
Examples:
  export QUEUE_OUTBOX_DATABASE=postgresql://shop@localhost/shop PGPASSWORD=…
  queue outbox schema | psql \"$QUEUE_OUTBOX_DATABASE\"
  queue outbox relay
  queue outbox status --check

Your application inserts jobs into the table quorate_outbox, and a relay adds the committed ones.
In production, run two relays, and alert when the check fails.";

/// Add jobs in PostgreSQL transactions.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct OutboxArgs {
    #[arg(
        help = "PostgreSQL URL or key=value pairs; PGPASSWORD may have the password [env: QUEUE_OUTBOX_DATABASE]"
    )]
    #[arg(long, global = true, value_name = "URL")]
    database: Option<String>,
    #[command(subcommand)]
    command: OutboxCommand,
}

#[derive(Debug, Subcommand)]
enum OutboxCommand {
    /// Print the SQL that creates the table.
    Schema,
    /// Move committed jobs from the table to the cluster, until stopped.
    Relay,
    /// Show waiting and rejected rows, and held queues.
    Status {
        /// Exit with 1 if a row is rejected or has waited for over 60 s, or if the database is a replica.
        #[arg(long)]
        check: bool,
    },
}

impl OutboxArgs {
    pub(crate) fn run(
        self,
        config: &ClientConfig,
        environment: &ProcessEnvironment,
        style: OutputStyle,
    ) -> Result<Exit, Failure> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime =
            runtime.map_err(|error| Failure::new(Exit::FAILED, "runtime", error.to_string()))?;
        let ended = match self.command {
            OutboxCommand::Schema => {
                print(SCHEMA).map(|()| Exit::OK).map_err(|error| cannot_print(&error))
            }
            OutboxCommand::Relay => {
                runtime.block_on(relay(&self.database(environment)?, config, style))
            }
            OutboxCommand::Status { check } => {
                runtime.block_on(status(&self.database(environment)?, check, style))
            }
        };
        // Dropping it would wait for a DNS lookup that has timed out.
        runtime.shutdown_background();
        ended
    }

    fn database(&self, environment: &ProcessEnvironment) -> Result<Database, Failure> {
        let text =
            self.database.as_deref().or_else(|| environment.variable("QUEUE_OUTBOX_DATABASE"));
        let text = text.filter(|text| !text.trim().is_empty()).ok_or_else(|| {
            Failure::usage("name the database with --database postgresql://USER@HOST/NAME, or in QUEUE_OUTBOX_DATABASE")
        })?;
        Database::parse(text, &environment.variables)
            .map_err(|reason| failure(Error::Invalid(reason)))
    }
}

async fn relay(
    database: &Database,
    config: &ClientConfig,
    style: OutputStyle,
) -> Result<Exit, Failure> {
    let mut signals = Signals::new()?;
    let cluster = client(
        &config.addresses,
        REQUEST_TIMEOUT,
        Duration::ZERO,
        &Credentials::from_config(config)?,
    )?;
    let format = if style.is_json() { LogFormat::Json } else { LogFormat::Text };
    logging::start("outbox=info,quorate_client=warn", format, style);
    outbox::relay(database, &cluster, signals.next()).await.map_err(failure)?;
    Ok(Exit::OK)
}

async fn status(database: &Database, is_check: bool, style: OutputStyle) -> Result<Exit, Failure> {
    if let Some(warning) = database.warning().filter(|_| !style.is_json()) {
        print_stderr(&format!("warning: {}\n", readable(&warning)));
    }
    let status = Status::read(database).await.map_err(failure)?;
    let mut lines =
        vec![("waiting", status.waiting.to_string()), ("rejected", status.rejected.to_string())];
    lines.extend(status.oldest_age_ms.map(|ms| ("oldest", for_people(ms))));
    lines.extend((status.held_queues > 0).then(|| ("held_queues", status.held_queues.to_string())));
    lines.extend(status.held.iter().map(|held_queue| {
        (
            "held",
            format!(
                "{}: {} waiting, from seq {}",
                held_queue.queue, held_queue.rows, held_queue.seq
            ),
        )
    }));
    lines.extend(status.errors.iter().map(|rejected_row| {
        ("error", format!("seq {}: {}", rejected_row.seq, rejected_row.error))
    }));
    lines.extend(status.problems.iter().map(|problem| ("problem", problem.clone())));
    let output = CommandOutput {
        json: serde_json::to_vec(&status).expect("it has only text keys").into(),
        items: None,
        plain: lines.iter().map(|(name, text)| format!("{name} {}", readable(text))).collect(),
        table: Table::from_pairs([("table", status.table.clone())].into_iter().chain(lines).map(
            |(name, text)| (name, if name == "problem" { Cell::bad(text) } else { text.into() }),
        )),
    };
    output.print(style).map_err(|error| cannot_print(&error))?;
    Ok(if is_check && !status.problems.is_empty() { Exit::FAILED } else { Exit::OK })
}

fn failure(error: Error) -> Failure {
    match error {
        Error::Invalid(text) => Failure::usage(format!("database: {text}")),
        Error::Missing(text) => Failure::new(Exit::NOT_FOUND, "not_found", text),
        Error::Denied(text) | Error::Password(text) => {
            Failure::new(Exit::DENIED, "forbidden", text)
        }
        Error::Unavailable(text) => Failure::new(Exit::UNAVAILABLE, "unreachable", text),
    }
}
