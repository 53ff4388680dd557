//! The text of `queue --help`, with the commands in groups.

use clap::{
    Subcommand as _,
    builder::{StyledStr, Styles},
};

use super::args::Command;

/// The commands that act on the job whose script runs them.
pub(super) const SCRIPT_COMMANDS: &[&str] =
    &["step", "checkpoint", "sleep", "receive", "gather", "continue-as-new", "changed"];

/// The groups. Every command is in one of them.
const GROUPS: &[(&str, &[&str])] = &[
    ("Start here", &["dev", "setup", "serve", "run", "worker", "completions"]),
    (
        "Jobs",
        &[
            "add", "schedule", "get", "logs", "why", "children", "list", "count", "errors",
            "history", "cancel", "retry", "discard", "change", "move", "send", "wake", "outbox",
        ],
    ),
    ("In a job's script", SCRIPT_COMMANDS),
    ("For your own workers", &["claim", "heartbeat", "complete", "fail", "release"]),
    (
        "Queues and workers",
        &[
            "queues",
            "shares",
            "usage",
            "set-queue",
            "delete-queue",
            "pause",
            "resume",
            "purge",
            "dead-letters",
            "retention",
            "workers",
            "drain",
            "undrain",
        ],
    ),
    (
        "Cluster",
        &[
            "status",
            "top",
            "dashboard",
            "leader",
            "transfer",
            "can-stop",
            "members",
            "events",
            "add-voter",
            "remove-voter",
            "replace-voter",
            "token",
            "close",
            "open",
            "audit",
            "reload",
            "compact",
            "keygen",
            "ca",
            "backup",
            "restore",
            "bench",
        ],
    ),
];

/// Returns the template of the help text.
pub(super) fn template() -> StyledStr {
    let verbs = Command::augment_subcommands(clap::Command::new("queue"));
    let header = *Styles::default().get_header();
    let groups = GROUPS.iter().map(|(title, names)| {
        let lines: String = names.iter().filter_map(|name| line(&verbs, name)).collect();
        format!("\n{header}{title}:{header:#}\n{lines}")
    });
    let groups: String = groups.collect();
    let text = "{about-with-newline}{usage-heading} {usage}\n";
    format!("{text}{groups}\n{header}Options:{header:#}\n{{options}}{{after-help}}").into()
}

fn line(verbs: &clap::Command, name: &str) -> Option<String> {
    let about = verbs.find_subcommand(name)?.get_about()?;
    Some(format!("  {name:<15} {about}\n"))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn the_options_have_a_heading_and_no_markup_is_shown() {
        for help in [Cli::command().render_help(), Cli::command().render_long_help()] {
            let help = help.to_string();
            assert!(help.contains("\n\nOptions:\n  ") && !help.contains('`'), "{help}");
        }
    }

    #[test]
    fn every_verb_is_in_one_group() {
        let verbs = Command::augment_subcommands(clap::Command::new("queue"));
        let displayed = verbs.get_subcommands().filter(|verb| !verb.is_hide_set());
        for verb in displayed.map(clap::Command::get_name) {
            let groups = GROUPS.iter().filter(|(_, names)| names.contains(&verb)).count();
            assert_eq!(groups, 1, "src/cli/help.rs has a place for `{verb}`");
        }
    }
}
