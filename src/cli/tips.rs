//! Tips for usage errors that come from the habits of other job queues.

use std::ffi::OsString;

use clap::{
    CommandFactory as _,
    error::{ContextKind, ContextValue, ErrorKind},
};

use super::args::Cli;

/// Other programs' commands and flags, and ours. The first one that exists at that place is suggested.
const SYNONYMS: &[(&[&str], &[&str])] = &[
    (&["add", "create", "enqueue", "push", "submit", "call"], &["add", "set", "create"]),
    (&["put", "publish", "produce", "insert"], &["add", "set", "create"]),
    (&["dequeue", "pop", "pull", "poll", "fetch", "take", "reserve", "lease"], &["claim"]),
    (&["ack", "acknowledge", "done", "finish", "succeed"], &["complete"]),
    (&["nack", "nak", "reject", "bury"], &["fail"]),
    (&["requeue", "unclaim", "abandon", "snooze"], &["release"]),
    (&["extend", "renew", "touch", "keepalive"], &["heartbeat"]),
    (&["consume", "subscribe", "process"], &["worker"]),
    (&["jobs", "tasks", "ls", "peek"], &["list"]),
    (&["show", "describe", "result", "job"], &["get"]),
    (&["revoke", "remove", "delete", "rm", "kill"], &["cancel", "delete", "revoke"]),
    (&["erase", "forget"], &["discard"]),
    (&["beat", "cron"], &["schedule"]),
    (&["inspect", "stats", "info"], &["status"]),
    (&["flower", "ui"], &["dashboard"]),
    (&["--countdown"], &["--delay"]),
    (&["--eta", "--run-at"], &["--at", "--delay"]),
    (&["--lines"], &["--read-as"]),
    (&["--delimiter"], &["--separator"]),
    (&["--retries", "--max-retries", "--attempts"], &["--max-attempts"]),
    (&["--backoff", "--retry-backoff"], &["--retry-for"]),
    (&["--time-limit", "--soft-time-limit", "--job-timeout"], &["--run-max"]),
    (&["--job-id", "--jobId", "--task-id"], &["--id"]),
    (&["--args", "--kwargs", "--data"], &["--payload"]),
    (&["--name", "--hostname"], &["--worker", "--type"]),
    (&["--task"], &["--type"]),
    (&["--ttl"], &["--expires-in"]),
    (&["-c", "--threads", "--processes"], &["--concurrency"]),
    (&["-Q", "--queues"], &["--queue"]),
    (&["--batch"], &["--burst"]),
];

const PYTHON_WORKER: &str = "`queue worker` runs a command for each job; to run Python tasks, use `quorate worker tasks:app`";

/// Replaces clap's suggestions if the mistake is a known one.
pub(super) fn with_tip(mut error: clap::Error, arguments: &[OsString]) -> clap::Error {
    if let Some(tip) = error.use_stderr().then(|| tip(&error, arguments)).flatten() {
        error.remove(ContextKind::SuggestedSubcommand);
        error.remove(ContextKind::SuggestedArg);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

fn tip(error: &clap::Error, arguments: &[OsString]) -> Option<String> {
    let root = Cli::command();
    let command = arguments
        .iter()
        .skip(1)
        .fold(&root, |command, word| command.find_subcommand(word).unwrap_or(command));
    let text = |kind| error.get(kind).map(ToString::to_string);
    let word = text(ContextKind::InvalidSubcommand).or_else(|| text(ContextKind::InvalidArg))?;
    let names_app = match error.kind() {
        ErrorKind::ValueValidation => {
            word.starts_with("[QUEUE]") && text(ContextKind::InvalidValue)?.contains(':')
        }
        ErrorKind::MissingRequiredArgument => word.contains("<CMD>"),
        _ => word == "-A" || word == "--app",
    };
    if command.get_name() == "worker" && names_app {
        return Some(PYTHON_WORKER.to_owned());
    }
    let exists = |name: &&&str| match name.strip_prefix("--") {
        Some(flag) => command.get_arguments().any(|arg| {
            arg.get_long_and_visible_aliases().is_some_and(|aliases| aliases.contains(&flag))
        }),
        None => command.find_subcommand(name).is_some(),
    };
    let (_, ours) = SYNONYMS.iter().find(|(theirs, _)| theirs.contains(&word.as_str()))?;
    Some(format!("use '{}'", ours.iter().find(exists)?))
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[test]
    fn other_queues_words_lead_to_ours() {
        for (line, tip) in [
            ("queue enqueue", "use 'add'"),
            ("queue push mail {}", "use 'add'"),
            ("queue publish mail {}", "use 'add'"),
            ("queue dequeue mail", "use 'claim'"),
            ("queue pop", "use 'claim'"),
            ("queue ack a 12", "use 'complete'"),
            ("queue nack a 12", "use 'fail'"),
            ("queue requeue a 12", "use 'release'"),
            ("queue extend a 12", "use 'heartbeat'"),
            ("queue consume mail", "use 'worker'"),
            ("queue -o json jobs", "use 'list'"),
            ("queue show a", "use 'get'"),
            ("queue schedule add x", "use 'set'"),
            ("queue token rm x", "use 'revoke'"),
            ("queue add --countdown=5", "use '--delay'"),
            ("queue worker -c 4 -- true", "use '--concurrency'"),
            ("queue worker tasks:app", "quorate worker"),
            ("queue worker tasks.py", "quorate worker"),
            ("queue -A tasks worker", "quorate worker"),
        ] {
            let words: Vec<OsString> = line.split(' ').map(Into::into).collect();
            let error = with_tip(Cli::try_parse_from(&words).unwrap_err(), &words).to_string();
            assert!(error.contains(tip), "{line}: {error}");
        }
    }
}
