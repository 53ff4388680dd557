//! Prints a job's output without control characters, or collects it for JSON.

use state::Token;
use wire::{LogAttempt, LogGap};

use crate::{
    cli::{
        base::Failure,
        output::report::{
            StdoutState, cannot_print, print_stderr, print_to_reader, readable, serde_name,
        },
    },
    worker::PlainText,
};

/// How much of the end of the printed output is remembered, bytes.
const RECENT_BYTES: usize = 16 << 10;

pub(super) struct LogPrinter {
    /// For JSON: the output and its gaps so far.
    collected: Option<(String, Vec<LogGap>)>,
    filter: PlainText,
    /// The attempt whose header was printed last.
    token: Option<Token>,
    /// The end of the output so far.
    recent: String,
    stdout: StdoutState,
}

impl LogPrinter {
    pub(super) fn new(is_json: bool) -> Self {
        Self {
            collected: is_json.then(Default::default),
            filter: PlainText::default(),
            token: None,
            recent: String::new(),
            stdout: StdoutState::There,
        }
    }

    /// Prints an attempt's header, unless the last output was of this attempt.
    pub(super) fn attempt(&mut self, attempt: &LogAttempt) -> Result<(), Failure> {
        if self.token.replace(attempt.token) != Some(attempt.token) {
            self.end_line()?;
            let LogAttempt { attempt, token, node_id, end, live, .. } = attempt;
            let end = end.map(|end| serde_name(&end).replace('_', " "));
            let end = end.or(live.then(|| "running".to_owned())).map(|end| format!(": {end}"));
            let worker = readable(node_id.as_str());
            self.print_note(&format!(
                "--- attempt {attempt} on {worker} (token {}){}",
                token.0,
                end.unwrap_or_default()
            ));
        }
        Ok(())
    }

    pub(super) fn text(&mut self, text: &str) -> Result<(), Failure> {
        let plain = self.filter.take(text.as_bytes()) + &self.filter.flush();
        self.write(&readable(&plain))
    }

    pub(super) fn gap(&mut self, gap: LogGap) -> Result<(), Failure> {
        self.end_line()?;
        self.print_note(&format!("… {} missing …", size(gap.bytes)));
        if let Some((_, gaps)) = &mut self.collected {
            gaps.push(gap);
        }
        Ok(())
    }

    /// Prints a line that isn't the job's output.
    pub(super) fn print_note(&self, line: &str) {
        if self.collected.is_none() {
            print_stderr(&format!("{line}\n"));
        }
    }

    /// Ends an unfinished line, so that unrelated text doesn't continue it.
    pub(super) fn end_line(&mut self) -> Result<(), Failure> {
        self.filter = PlainText::default();
        self.write(if self.is_empty() || self.recent.ends_with('\n') { "" } else { "\n" })
    }

    fn write(&mut self, text: &str) -> Result<(), Failure> {
        if text.is_empty() {
            return Ok(());
        }
        self.recent.push_str(text);
        let old = self.recent.floor_char_boundary(self.recent.len().saturating_sub(RECENT_BYTES));
        self.recent.drain(..old);
        match &mut self.collected {
            Some((output, _)) => output.push_str(text),
            None => self.stdout = print_to_reader(text).map_err(|error| cannot_print(&error))?,
        }
        Ok(())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.recent.is_empty()
    }

    pub(super) fn recent(&self) -> &str {
        &self.recent
    }

    /// Prints output from the job's progress and error, and says so before the first of it.
    pub(super) fn fallback(&mut self, text: &str) -> Result<(), Failure> {
        if self.is_empty() && !text.is_empty() {
            self.print_note(
                "--- no output is stored; these are the last lines in the job's progress and error",
            );
        }
        self.text(text)
    }

    /// Whether the reader of stdout is gone.
    pub(super) fn is_closed(&self) -> bool {
        self.stdout == StdoutState::Gone
    }

    /// For JSON: the output and its gaps.
    pub(super) fn into_collected(self) -> Option<(String, Vec<LogGap>)> {
        self.collected
    }
}

fn size(bytes: u64) -> String {
    let unit = [(1_000_000_000, "GB"), (1_000_000, "MB"), (1000, "kB")]
        .into_iter()
        .find(|entry| bytes >= entry.0);
    match unit {
        Some((unit, name)) => format!("{}.{} {name}", bytes / unit, bytes % unit * 10 / unit),
        None if bytes == 1 => "1 byte".to_owned(),
        None => format!("{bytes} bytes"),
    }
}
