//! `queue audit`: lists who changed the cluster, and which calls were refused.

use clap::Args;
use quorate_client::Answer;
use wire::{AuditResponse, AuditedCall};

use crate::cli::{
    base::{Exit, Failure},
    input::clock_time::moment,
    output::{
        pages::{PagePrinter, items_of, page_size},
        report::{Cell, CommandOutput, StdoutState, Table},
        times::{dated, in_utc, now_ms},
    },
    session::Session,
};

const EXAMPLES: &str = "\
Examples:
  queue audit --since 2h
  queue audit --limit 10000 -o jsonl > audit.jsonl
  queue events --types audit        # follow new calls

Run this on a server's own machine, or with a token for `admin`.";

/// Show who changed the cluster, and which calls were refused; the latest first.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct AuditArgs {
    /// Show only calls since this time, such as 2h (ago), 03:00 or 2026-12-21.
    #[arg(long, value_name = "TIME", value_parser = moment)]
    since: Option<u64>,
    /// Show at most this many calls.
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    limit: u64,
}

impl AuditArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let mut pages = PagePrinter::new(session.style, "calls");
        let (mut after, mut left) = (None, self.limit);
        loop {
            let response = session.client.audit(self.since, after, page_size(left)).await?;
            let AuditResponse { count, next, rev, .. } = response.value;
            left = left.saturating_sub(count as u64);
            let page = report(&response);
            if next.is_none() || left == 0 {
                let count = self.limit - left;
                let rest = serde_json::json!({"count": count, "next": next, "rev": rev});
                let note = next.map(|_| "There are more: --limit shows them.");
                pages.finish(&page, &rest, note)?;
                return Ok(Exit::OK);
            }
            after = next;
            if pages.print(&page)? == StdoutState::Gone {
                return Ok(Exit::OK);
            }
        }
    }
}

fn report(response: &Answer<AuditResponse>) -> CommandOutput {
    let (calls, now_ms) = (&response.value.calls, now_ms());
    let table = Table::list(
        ["AT", "CALLER", "FROM", "STATUS", "CALL", "REV", "DETAILS"],
        calls.iter().map(|call| row(call, now_ms)),
    );
    CommandOutput {
        json: response.body.clone(),
        items: Some(items_of(&response.body, "calls")),
        plain: calls.iter().map(line).collect(),
        table: table.without_usual(&[]),
    }
}

fn row(call: &AuditedCall, now_ms: u64) -> [Cell; 7] {
    let status = status(call);
    let is_good = call.status.is_some_and(|status| status < 400);
    [
        dated(call.at_ms, now_ms).into(),
        caller(call).into(),
        (&call.from).into(),
        if is_good { status.into() } else { Cell::bad(status) },
        format!("{} {}", call.method, call.path).into(),
        call.rev.map_or(String::new(), |rev| rev.0.to_string()).into(),
        Cell::filling(details(call).join(" ")),
    ]
}

/// Formats a call for scripts: `AT STATUS CALLER FROM METHOD PATH KEY=VALUE…`.
fn line(call: &AuditedCall) -> String {
    let at = in_utc(call.at_ms);
    let AuditedCall { from, method, path, .. } = call;
    let (status, caller, details) = (status(call), caller(call), details(call).join(" "));
    let line = format!("{at} {status} {caller} {from} {method} {path} {details}");
    line.trim_end().to_owned()
}

fn caller(call: &AuditedCall) -> &str {
    call.caller.as_deref().unwrap_or("-")
}

/// Returns the status; `?` if the client left before the response.
fn status(call: &AuditedCall) -> String {
    call.status.map_or("?".to_owned(), |status| status.to_string())
}

/// Returns what else is known of a call, as `KEY=VALUE`.
pub(super) fn details(call: &AuditedCall) -> Vec<String> {
    let text = |name: &str, text: Option<&String>| text.map(|text| format!("{name}={text}"));
    let left_out = Some(call.left_out).filter(|count| *count > 0);
    let known = [
        text("code", call.code.as_ref()),
        text("forwarded_for", call.forwarded_for.as_ref()),
        left_out.map(|count| format!("left_out={count}")),
    ];
    let value = |value: &serde_json::Value| match value {
        serde_json::Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    let fields = call.details.iter().map(|(name, found)| format!("{name}={}", value(found)));
    fields.chain(known.into_iter().flatten()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_is_one_line_for_scripts() {
        let call = |json: &str| line(&serde_json::from_str(json).unwrap());
        let purge = r#"{"number":3,"at_ms":0,"node_id":"n1","caller":"ops","from":"10.0.0.1","method":"PUT",
            "path":"/queues/mail","details":{"max_jobs":5,"paused":true},"status":200,"rev":9}"#;
        let expected =
            "1970-01-01T00:00:00.000Z 200 ops 10.0.0.1 PUT /queues/mail max_jobs=5 paused=true";
        assert_eq!(call(purge), expected);
        let refused = r#"{"number":4,"at_ms":0,"node_id":"n1","caller":null,"from":"10.0.0.9","method":"GET",
            "path":"/tokens","status":null,"code":"forbidden","left_out":7}"#;
        let expected =
            "1970-01-01T00:00:00.000Z ? - 10.0.0.9 GET /tokens code=forbidden left_out=7";
        assert_eq!(call(refused), expected);
    }
}
