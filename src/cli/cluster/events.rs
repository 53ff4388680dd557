//! `queue events`: prints events live, one per line.

use clap::Args;
use quorate_client::{EventsRequest, StreamItem};
use state::{JobId, QueueName};
use wire::{AuditedCall, Event, EventType};

use super::audit;
use crate::{
    cli::{
        base::{Exit, Failure},
        output::{
            reader::while_stdout_is_read,
            report::{StdoutState, cannot_print, print_stderr, print_to_reader, serde_name},
            times::in_utc,
        },
        session::Session,
    },
    config::Format,
};

const NOTES: &str = "\
Examples:
  queue events --types leader_elected,host_*    changes of the leader and of members
  queue events --queue mail --types job_failed -o jsonl

Each server reports the events that it sees. If the server stops responding, the command fails
over to the next server in --addr and says so on stderr. A `gap` event means that events are missing.";

/// Follow events live: changes of jobs, members and the leader.
#[derive(Debug, Args)]
#[command(after_help = NOTES)]
pub(crate) struct EventsArgs {
    /// Show only events of these types, comma-separated; `job_*` matches all types with that prefix.
    #[arg(long, value_name = "TYPE,…", value_delimiter = ',')]
    types: Vec<String>,
    /// Show only job events of these queues, comma-separated.
    #[arg(long = "queue", value_name = "QUEUE,…", value_delimiter = ',', value_parser = QueueName::parse)]
    queues: Vec<QueueName>,
    /// Continue after the event with this id.
    #[arg(long, value_name = "ID")]
    after: Option<String>,
    /// Stop after this many events.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
}

impl EventsArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        while_stdout_is_read(Box::pin(self.follow(session))).await
    }

    async fn follow(self, session: &Session) -> Result<Exit, Failure> {
        let Self { types, queues, after, limit } = self;
        let mut events = session.client.events(EventsRequest { types, queues, after });
        let mut has_lost = false;
        let mut printed = 0;
        loop {
            match events.next().await? {
                StreamItem::Listening { address } if has_lost => {
                    let address = session.credentials.with_scheme(&address);
                    print_stderr(&format!("note: now listening to {address}\n"));
                }
                StreamItem::Listening { .. } => {}
                StreamItem::Lost { address, reason } => {
                    let address = session.credentials.with_scheme(&address);
                    print_stderr(&format!("note: lost the connection to {address}: {reason}\n"));
                    has_lost = true;
                }
                StreamItem::Event { event, json } => {
                    let line = line(session.style.format, &event, json);
                    let reader = print_to_reader(&line).map_err(|error| cannot_print(&error))?;
                    printed += 1;
                    if reader == StdoutState::Gone || limit.is_some_and(|limit| printed >= limit) {
                        return Ok(Exit::OK);
                    }
                }
            }
        }
    }
}

fn line(format: Format, event: &Event, json: String) -> String {
    let (at, name) = (in_utc(event.at_ms), type_name(event, &json));
    let (subject, details) = (subject(event), details(event).join(" "));
    let line = match format {
        Format::Json | Format::Jsonl => json,
        Format::Plain => format!("{at} {name} {subject} {details}"),
        Format::Table => format!(" {at}  {name:<17}  {subject:<26}  {details}"),
    };
    format!("{}\n", line.trim_end())
}

/// Returns the name of the event's type, even if only a newer server knows it.
fn type_name(event: &Event, json: &str) -> String {
    if event.event_type != EventType::Other {
        return event.event_type.as_str().to_owned();
    }
    let fields: serde_json::Value = serde_json::from_str(json).unwrap_or_default();
    fields["type"].as_str().unwrap_or("-").to_owned()
}

/// Returns the job, member, leader or caller that the event is about.
fn subject(event: &Event) -> &str {
    if let Some(call) = &event.call {
        return call.caller.as_deref().unwrap_or("-");
    }
    let job = event.work_id.as_ref().map(JobId::as_str);
    let member = event.node_id.as_deref().filter(|_| job.is_none());
    job.or(member).or(event.leader_id.as_deref()).unwrap_or("-")
}

fn details(event: &Event) -> Vec<String> {
    let worker = event.node_id.as_ref().filter(|_| event.work_id.is_some());
    let number = |name: &str, value: Option<u64>| value.map(|value| format!("{name}={value}"));
    let text = |name: &str, value: Option<&str>| value.map(|value| format!("{name}={value}"));
    let details = [
        text("queue", event.queue.as_ref().map(QueueName::as_str)),
        text("state", event.state.as_ref().map(serde_name).as_deref()),
        number("attempt", event.attempt.map(u64::from)),
        text("worker", worker.map(String::as_str)),
        number("token", event.token.map(|token| token.0)),
        text("end", event.end.as_ref().map(serde_name).as_deref()),
        text("kind", event.kind.as_ref().map(serde_name).as_deref()),
        number("incarnation", event.incarnation),
        number("term", event.term),
        text("cause", event.cause.as_deref()),
        number("gap_ms", event.gap_ms),
        text("reason", event.reason.as_deref()),
        number("missed", event.missed),
        number("rev", event.rev.map(|rev| rev.0)),
    ];
    let of_call = event.call.iter().flat_map(|call| {
        let AuditedCall { from, method, path, status, .. } = &**call;
        let status = number("status", status.map(u64::from));
        let known = [format!("from={from}"), format!("call={method} {path}")];
        known.into_iter().chain(status).chain(audit::details(call))
    });
    details.into_iter().flatten().chain(of_call).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn formatted(format: Format, json: &str) -> String {
        line(format, &serde_json::from_str(json).unwrap(), json.to_owned())
    }

    #[test]
    fn an_event_is_one_line_in_every_format() {
        let json = r#"{"id":"a-1","type":"job_claimed","at_ms":1700000000123,"work_id":"j","queue":"q",
            "state":"claimed","rev":9,"attempt":2,"token":9,"node_id":"w1"}"#;
        let json = json.replace("\n            ", "");
        let plain = "2023-11-14T22:13:20.123Z job_claimed j queue=q state=claimed attempt=2 worker=w1 \
                     token=9 rev=9\n";
        assert_eq!(formatted(Format::Plain, &json), plain);
        assert_eq!(formatted(Format::Jsonl, &json), format!("{json}\n"));
        assert_eq!(formatted(Format::Json, &json), format!("{json}\n"));
        let table = formatted(Format::Table, &json);
        assert!(table.starts_with(" 2023-11-14T22:13:20.123Z  job_claimed        j  "), "{table}");
    }

    #[test]
    fn a_member_a_leader_and_a_gap_are_shown_with_what_is_known_of_them() {
        for (json, line) in [
            (
                r#"{"id":"a-1","type":"host_suspect","at_ms":0,"node_id":"n2","kind":"voter","incarnation":5}"#,
                "1970-01-01T00:00:00.000Z host_suspect n2 kind=voter incarnation=5\n",
            ),
            (
                r#"{"id":"a-1","type":"leader_elected","at_ms":0,"leader_id":"n1","term":4,"gap_ms":17,"cause":"crash"}"#,
                "1970-01-01T00:00:00.000Z leader_elected n1 term=4 cause=crash gap_ms=17\n",
            ),
            (
                r#"{"id":"a-1","type":"gap","at_ms":0,"reason":"too_slow","missed":3,"rev":8}"#,
                "1970-01-01T00:00:00.000Z gap - reason=too_slow missed=3 rev=8\n",
            ),
            (
                r#"{"id":"a-1","type":"moon_rose","at_ms":0}"#,
                "1970-01-01T00:00:00.000Z moon_rose -\n",
            ),
        ] {
            assert_eq!(formatted(Format::Plain, json), line);
        }
    }
}
