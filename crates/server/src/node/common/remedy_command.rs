//! Renders the `queue` commands that messages recommend, so that they can be pasted into a shell as they are.

use std::{borrow::Cow, fmt};

use raft::Peer;

/// A command line, shown in backticks. Values stay values, also if they start with `-` or have characters that a shell expands.
#[derive(Debug, Clone)]
#[must_use]
pub struct RemedyCommand {
    verb: &'static str,
    arguments: Vec<String>,
    options: Vec<String>,
}

impl RemedyCommand {
    /// `queue VERB`.
    pub const fn new(verb: &'static str) -> Self {
        Self { verb, arguments: Vec::new(), options: Vec::new() }
    }

    /// `queue VERB ARGUMENT`.
    pub fn on(verb: &'static str, argument: &(impl ToString + ?Sized)) -> Self {
        Self::new(verb).argument(argument)
    }

    /// Adds a positional argument.
    pub fn argument(mut self, argument: &(impl ToString + ?Sized)) -> Self {
        self.arguments.push(argument.to_string());
        self
    }

    /// `queue VERB NAME --peer-addr ADDRESS`.
    pub(crate) fn on_peer(verb: &'static str, peer: &Peer) -> Self {
        Self::on(verb, &peer.label).option("--peer-addr", &peer.address)
    }

    /// Adds an option with a value.
    pub fn option(self, name: &str, value: &(impl ToString + ?Sized)) -> Self {
        let value = value.to_string();
        let separator = if value.starts_with('-') { '=' } else { ' ' };
        self.flag(&format!("{name}{separator}{}", shell_word(&value)))
    }

    /// Adds fixed text, such as `--all`.
    pub fn flag(mut self, text: &str) -> Self {
        self.options.push(format!(" {text}"));
        self
    }
}

impl fmt::Display for RemedyCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (verb, options) = (self.verb, self.options.concat());
        let arguments: String =
            self.arguments.iter().flat_map(|argument| [" ".into(), shell_word(argument)]).collect();
        if self.arguments.iter().any(|argument| argument.starts_with('-')) {
            write!(f, "`queue {verb}{options} --{arguments}`")
        } else {
            write!(f, "`queue {verb}{arguments}{options}`")
        }
    }
}

fn shell_word(text: &str) -> Cow<'_, str> {
    let is_plain =
        |character: char| character.is_ascii_alphanumeric() || "._-:/".contains(character);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.into();
    }
    format!("'{}'", text.replace('\'', r"'\''")).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_become_neither_flags_nor_shell_syntax() {
        let display =
            |name, value| RemedyCommand::on("verb", name).option("--to", value).to_string();
        assert_eq!(display("n1", "h:1"), "`queue verb n1 --to h:1`");
        assert_eq!(display("--all", "-x"), "`queue verb --to=-x -- --all`");
        assert_eq!(display("it's $x", "[::1]:1"), r"`queue verb 'it'\''s $x' --to '[::1]:1'`");
    }
}
