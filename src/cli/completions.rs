//! `queue completions`: prints shell completion scripts.

use clap::{Args, CommandFactory as _};
use clap_complete::{Shell, generate};
use serde_json::json;

use super::args::Cli;
use crate::cli::{
    base::{Exit, Failure},
    output::report::{cannot_print, print},
    session::Session,
};

const EXAMPLES: &str = "\
Examples:
  queue completions bash >~/.local/share/bash-completion/completions/queue
  queue completions zsh >~/.zfunc/_queue          # needs `fpath+=~/.zfunc` before `compinit`
  queue completions fish >~/.config/fish/completions/queue.fish
  queue man-pages ~/.local/share/man/man1         # for `man queue-add`";

/// Print the completion script for your shell.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct CompletionsArgs {
    /// Your shell.
    #[arg(value_name = "SHELL")]
    shell: Shell,
}

impl CompletionsArgs {
    pub(super) fn run(&self, session: &Session) -> Result<Exit, Failure> {
        let script = script(self.shell);
        let text = if session.style.is_json() {
            json!({"shell": self.shell.to_string(), "script": script}).to_string() + "\n"
        } else {
            script
        };
        print(&text).map_err(|error| cannot_print(&error))?;
        Ok(Exit::OK)
    }
}

fn script(shell: Shell) -> String {
    let mut script = Vec::new();
    generate(shell, &mut Cli::command(), "queue", &mut script);
    String::from_utf8_lossy(&script).into_owned()
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum as _;

    use super::*;

    #[test]
    fn every_shells_script_knows_every_verb_and_a_flag() {
        for shell in Shell::value_variants() {
            let script = script(*shell);
            let verbs = Cli::command();
            for verb in verbs.get_subcommands().map(clap::Command::get_name) {
                assert!(script.contains(verb), "{shell}: {verb}");
            }
            assert!(script.contains("max-attempts"), "{shell}");
        }
    }
}
