//! Shows output like a terminal: progress bars have their last state, and colours leave no trace.

use std::collections::VecDeque;

/// The effect of a piece of output.
enum Action<'output> {
    Text(&'output [u8]),
    NewLine,
    /// The text that follows replaces the line.
    Return,
    Backspace,
    Up(usize),
    Down(usize),
}

/// The position in an escape sequence, which may arrive in several pieces.
#[derive(Debug, Clone, Copy, Default)]
enum EscapeParseState {
    #[default]
    Text,
    Escape,
    /// `ESC [`, with its last number.
    Sequence(usize),
    /// The text of a title, a link or a similar sequence.
    Title,
}

impl EscapeParseState {
    /// Reads a piece of output from this position on.
    fn read<'output>(&mut self, mut piece: &'output [u8], mut on: impl FnMut(Action<'output>)) {
        while let Some(&byte) = piece.first() {
            let mut read = 1;
            *self = match (*self, byte) {
                // Sequences such as `ESC ( B` have one more character.
                (Self::Text | Self::Title, b'\x1b') | (Self::Escape, b' '..=b'/') => Self::Escape,
                // No sequence contains a line break, so a sequence without an end costs at most one line.
                (_, b'\n') => {
                    on(Action::NewLine);
                    Self::Text
                }
                (Self::Text, b'\r') => {
                    on(Action::Return);
                    Self::Text
                }
                (Self::Text, b'\x08') => {
                    on(Action::Backspace);
                    Self::Text
                }
                (Self::Text, _) if is_text(byte) => {
                    read = piece.iter().position(|byte| !is_text(*byte)).unwrap_or(piece.len());
                    on(Action::Text(&piece[..read]));
                    Self::Text
                }
                (Self::Escape, b']' | b'P' | b'X' | b'^' | b'_') => Self::Title,
                (Self::Sequence(number), b'0'..=b'9') => {
                    Self::Sequence((number * 10 + usize::from(byte - b'0')).min(LINES_MAX))
                }
                (Self::Sequence(number), b'@'..=b'~') => {
                    match byte {
                        b'A' | b'F' => on(Action::Up(number.max(1))),
                        b'B' | b'E' => on(Action::Down(number.max(1))),
                        _ => {}
                    }
                    Self::Text
                }
                (Self::Escape, b'[') | (Self::Sequence(_), _) => Self::Sequence(0),
                (Self::Title, byte) if byte != b'\x07' => Self::Title,
                (Self::Text | Self::Escape | Self::Title, _) => Self::Text,
            };
            piece = &piece[read..];
        }
    }
}

/// More lines than any terminal has.
const LINES_MAX: usize = 1000;

const fn is_text(byte: u8) -> bool {
    byte == b'\t' || (byte >= b' ' && byte != b'\x7f')
}

const fn is_inside_character(byte: u8) -> bool {
    byte & 0xc0 == 0x80
}

#[derive(Debug, Default)]
struct Line {
    bytes: Vec<u8>,
    is_returned: bool,
}

impl Line {
    fn take(&mut self, step: &Action<'_>) {
        match step {
            Action::Text(text) => {
                if std::mem::take(&mut self.is_returned) {
                    self.bytes.clear();
                }
                self.bytes.extend_from_slice(text);
            }
            Action::Return => self.is_returned = true,
            Action::Backspace => while self.bytes.pop().is_some_and(is_inside_character) {},
            Action::NewLine | Action::Up(_) | Action::Down(_) => {}
        }
    }
}

/// The end of a command's output.
#[derive(Debug)]
pub(super) struct OutputTail {
    bytes_max: usize,
    escape_position: EscapeParseState,
    lines: VecDeque<Line>,
    /// The index of the line that is being written.
    row: usize,
    /// The bytes of all lines, and of the line breaks between them.
    bytes: usize,
}

impl OutputTail {
    pub(super) fn new(bytes_max: usize) -> Self {
        let lines = VecDeque::from([Line::default()]);
        Self { bytes_max, escape_position: EscapeParseState::default(), lines, row: 0, bytes: 0 }
    }

    pub(super) fn take(&mut self, piece: &[u8]) {
        let mut escape_position = self.escape_position;
        escape_position.read(piece, |step| self.step(&step));
        self.escape_position = escape_position;
    }

    fn step(&mut self, step: &Action<'_>) {
        match step {
            Action::NewLine => {
                self.down(1);
                self.lines[self.row].is_returned = true;
            }
            Action::Down(lines) => self.down(*lines),
            Action::Up(lines) => self.row = self.row.saturating_sub(*lines),
            _ => {
                let line = &mut self.lines[self.row];
                self.bytes -= line.bytes.len();
                line.take(step);
                self.bytes += line.bytes.len();
            }
        }
        while let Some(excess @ 1..) = self.bytes.checked_sub(self.bytes_max) {
            let first = &mut self.lines[0].bytes;
            if first.len() < excess {
                self.bytes -= first.len() + 1;
                self.lines.pop_front();
                self.row = self.row.saturating_sub(1);
            } else {
                // The remaining text must begin with a complete character.
                let inside = first[excess..].iter().take(3);
                let inside = inside.take_while(|byte| is_inside_character(**byte)).count();
                first.drain(..excess + inside);
                self.bytes -= excess + inside;
            }
        }
    }

    fn down(&mut self, lines: usize) {
        self.row += lines;
        while self.lines.len() <= self.row {
            self.lines.push_back(Line::default());
            self.bytes += 1;
        }
    }

    pub(super) fn text(&self) -> String {
        let lines: Vec<&[u8]> = self.lines.iter().map(|line| &*line.bytes).collect();
        String::from_utf8_lossy(&lines.join(&b'\n')).into_owned()
    }

    /// The text without surrounding white space.
    pub(super) fn end(&self) -> String {
        self.text().trim().to_owned()
    }
}

/// A text as a terminal shows it, without colours and other control characters.
pub fn strip_control_characters(text: &str) -> String {
    let mut screen = OutputTail::new(usize::MAX);
    screen.take(text.as_bytes());
    screen.text()
}

/// Passes on complete lines as a terminal shows them. A line that exceeds `bytes_max` comes in parts.
#[derive(Debug, Default)]
pub(super) struct LineFilter {
    escape_position: EscapeParseState,
    line: Line,
}

impl LineFilter {
    pub(super) fn take(&mut self, piece: &[u8], bytes_max: usize, mut on: impl FnMut(&[u8])) {
        let line = &mut self.line;
        self.escape_position.read(piece, |step| {
            line.take(&step);
            let is_whole = matches!(step, Action::NewLine);
            if is_whole {
                line.bytes.push(b'\n');
            }
            if is_whole || line.bytes.len() > bytes_max {
                on(&line.bytes);
                *line = Line::default();
            }
        });
    }

    /// Returns the last line, which has no line break yet.
    pub(super) fn rest(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.line).bytes
    }
}

/// Turns output into plain text that only grows, so that it can be sent while a line is unfinished. A line that is redrawn, such
/// as a progress bar, appears once for each [`PlainText::flush`].
#[derive(Debug, Default)]
pub struct PlainText {
    escape_position: EscapeParseState,
    line: Line,
    /// The state of the unfinished line that was passed on last.
    passed: Vec<u8>,
}

impl PlainText {
    /// A longer line can no longer be redrawn as a whole, bytes.
    const LINE_BYTES_MAX: usize = 64 << 10;

    /// Takes a piece of output, and returns the lines that it finishes.
    pub fn take(&mut self, piece: &[u8]) -> String {
        let (mut text, mut escape_position) = (String::new(), self.escape_position);
        escape_position.read(piece, |step| {
            self.line.take(&step);
            if matches!(step, Action::NewLine) {
                self.pass(self.line.bytes.len(), &mut text);
                text.push('\n');
                self.line.bytes.clear();
                self.passed.clear();
            } else if self.line.bytes.len() > Self::LINE_BYTES_MAX {
                text.push_str(&self.flush());
                self.line.bytes.drain(..self.passed.len());
                self.passed.clear();
            }
        });
        self.escape_position = escape_position;
        text
    }

    /// Returns what is new in the unfinished line, up to its last complete character.
    pub fn flush(&mut self) -> String {
        let incomplete =
            self.line.bytes.utf8_chunks().last().map_or(0, |utf8_chunk| utf8_chunk.invalid().len());
        let (length, mut text) = (self.line.bytes.len() - incomplete, String::new());
        self.pass(length, &mut text);
        self.passed = self.line.bytes[..length].to_vec();
        text
    }

    /// Returns the rest at the end of the output.
    pub fn end(self) -> String {
        let mut text = String::new();
        self.pass(self.line.bytes.len(), &mut text);
        text
    }

    /// Appends what the first `length` bytes of the line add to its last state. If they replace it, they get a new line.
    fn pass(&self, length: usize, text: &mut String) {
        let line = &self.line.bytes[..length];
        let new = line.strip_prefix(&self.passed[..]).unwrap_or_else(|| {
            text.push('\n');
            line
        });
        text.push_str(&String::from_utf8_lossy(new));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_text_has_a_progress_bar_once_per_flush_and_whole_characters() {
        let long = "é".repeat(100_000);
        for (pieces, expected) in [
            (vec![&b"1%\r2%"[..], b"", b"\r3%\r4%", b"\r\n"], "2%\n4%\n"),
            (vec![b"wait.", b".", b" \x1b[3", b"2mok\x1b[0m\n"], "wait.. ok\n"),
            (vec![b"Jos\xc3", b"\xa9 \xff", b"!\xf0"], "Jos\u{e9} \u{fffd}!\u{fffd}"),
            (long.as_bytes().chunks(70_001).collect(), &long),
        ] {
            let mut filter = PlainText::default();
            let text: String =
                pieces.iter().map(|piece| filter.take(piece) + &filter.flush()).collect();
            assert_eq!(text + &filter.end(), expected);
        }
    }

    #[test]
    fn output_is_as_a_terminal_shows_it() {
        for (printed, text) in [
            ("1%\r50%\r99%", "99%"),
            ("100 left\r9 left\r", "9 left"),
            ("one\r\ntwo\r\n", "one\ntwo\n"),
            ("\x1b[1;31mno\x1b[0m disk", "no disk"),
            ("\x1b]0;title\x07\x1b]8;;http://a\x1b\\link\x1b(B", "link"),
            ("\x1b]0;a title without an end\nb", "\nb"),
            ("|\x08/\x08-", "-"),
            ("\u{280b}\x08\u{2819}", "\u{2819}"),
            // Two bars, each redrawn in its own line.
            ("a 1%\n\rb 1%\x1b[A\ra 2%\n\rb 2%\x1b[A\ra 3%", "a 3%\nb 2%"),
            ("bell\x07 and\ttab", "bell and\ttab"),
        ] {
            assert_eq!(strip_control_characters(printed), text, "{printed:?}");
            let mut slow = OutputTail::new(1000);
            printed.as_bytes().chunks(1).for_each(|byte| slow.take(byte));
            assert_eq!(slow.text(), text, "{printed:?} byte by byte");
        }
    }

    #[test]
    fn a_screen_keeps_the_end_in_whole_characters() {
        let mut screen = OutputTail::new(100);
        screen.take(&[b'x'; 300]);
        screen.take(b"why\n");
        assert!(screen.text().len() == 100 && screen.text().ends_with("xwhy\n"));
        screen.take("\u{1f600}".repeat(99).as_bytes());
        assert_eq!(screen.text(), "\u{1f600}".repeat(25));
        screen.take(b"x\nJos\xe9 \xf0\x9f");
        assert!(screen.text().ends_with("x\nJos\u{fffd} \u{fffd}"));
        (0..999).for_each(|number| screen.take(format!("{number}\n").as_bytes()));
        assert!(screen.text().len() == 100 && screen.text().ends_with("\n998\n"));
    }
}
