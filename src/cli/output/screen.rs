//! The terminal of `queue dev` and `queue top`: reads keys as they are pressed, and redraws the screen in place.

use std::{
    io::{self, Read as _},
    thread,
};

use clap::builder::styling::{AnsiColor, Style};
use rustix::{
    process::getpgrp,
    termios::{
        InputModes, LocalModes, OptionalActions, Termios, tcgetattr, tcgetpgrp, tcgetwinsize,
        tcsetattr,
    },
};
use tokio::sync::mpsc;

use super::report::{StdoutState, print_to_reader};

/// The byte that the terminal sends for Ctrl-C while it makes no signal of it.
pub(crate) const CTRL_C: u8 = 3;
/// … and for Ctrl-D.
pub(crate) const CTRL_D: u8 = 4;
const ESCAPE: u8 = 27;

/// A terminal that shows text in place. Dropping it restores the terminal.
pub(crate) struct Screen {
    before: Termios,
    /// The text above the picture.
    title: String,
    /// The picture on the screen.
    displayed: String,
    /// The size of the terminal when that was drawn: lines, columns.
    size: (u16, u16),
}

impl Screen {
    /// Takes over the terminal at stdin and stdout, and prints `title`.
    pub(crate) fn open(title: String) -> io::Result<Self> {
        let before = tcgetattr(io::stdin())?;
        let mut keys = before.clone();
        // Keys make no signals either: the servers would get them, too, and Ctrl-Z would leave the terminal in
        // this mode.
        keys.local_modes -= LocalModes::ICANON | LocalModes::ECHO | LocalModes::ISIG;
        // Ctrl-S would stop this process in the middle of a picture.
        keys.input_modes -= InputModes::IXON;
        tcsetattr(io::stdin(), OptionalActions::Now, &keys)?;
        let screen = Self { before, title, displayed: String::new(), size: size() };
        print_to_reader(&format!("\x1b[?25l{}", screen.title))?;
        Ok(screen)
    }

    /// Replaces the shown picture. If nothing changed, nothing is written, because writing would clear the
    /// user's text selection.
    pub(crate) fn draw(&mut self, picture: &str) -> io::Result<StdoutState> {
        let size = size();
        if picture == self.displayed && size == self.size {
            return Ok(StdoutState::There);
        }
        let lines = |text: &str| text.lines().count().min(usize::from(size.0).max(2) - 1);
        let begin = match self.displayed.as_str() {
            // The terminal rewrapped its lines, so their positions are unknown.
            _ if size != self.size => format!("\x1b[2J\x1b[H{}", self.title),
            "" => String::new(),
            displayed => format!("\x1b[{}F", lines(displayed)),
        };
        let new = picture.lines().take(lines(picture)).map(|line| format!("{line}\x1b[K\n"));
        // Long lines are cut, not wrapped.
        let text = format!("{begin}\x1b[?7l{}\x1b[J\x1b[?7h", new.collect::<String>());
        (self.displayed, self.size) = (picture.to_owned(), size);
        print_to_reader(&text)
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // Both fail if the terminal was closed.
        drop(print_to_reader("\x1b[?25h"));
        _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.before);
    }
}

/// Applies colors, if the terminal shows them.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Colorizer {
    pub(crate) is_colored: bool,
}

impl Colorizer {
    pub(crate) fn good(self, text: &str) -> String {
        self.styled(AnsiColor::Green.on_default(), text)
    }

    pub(crate) fn bad(self, text: &str) -> String {
        self.styled(AnsiColor::Red.on_default(), text)
    }

    pub(crate) fn busy(self, text: &str) -> String {
        self.styled(AnsiColor::Yellow.on_default(), text)
    }

    pub(crate) fn bold(self, text: &str) -> String {
        self.styled(Style::new().bold(), text)
    }

    fn styled(self, style: Style, text: &str) -> String {
        if self.is_colored { format!("{style}{text}{style:#}") } else { text.to_owned() }
    }
}

/// Whether this process may read the terminal at stdin: a process started with `&` may not.
pub(crate) fn is_in_foreground() -> bool {
    tcgetpgrp(io::stdin()).is_ok_and(|group| group == getpgrp())
}

/// Returns lines and columns; the maximum if the terminal doesn't know its size.
pub(crate) fn size() -> (u16, u16) {
    let size = tcgetwinsize(io::stdout()).map(|size| (size.ws_row, size.ws_col));
    size.ok().filter(|(lines, _)| *lines > 0).unwrap_or((u16::MAX, u16::MAX))
}

/// Sends each key as it is pressed, until the terminal is closed.
pub(crate) fn keys() -> mpsc::Receiver<u8> {
    let (sender, keys) = mpsc::channel(16);
    // A plain thread ends with the process. One of the runtime would keep the process until the next key.
    thread::spawn(move || {
        let mut pressed = [0; 64];
        while let Ok(count @ 1..) = io::stdin().read(&mut pressed) {
            // Arrow keys and the like are an escape followed by letters and digits, which mean nothing here.
            let keys = if pressed[0] == ESCAPE { &[] } else { &pressed[..count] };
            if keys.iter().any(|key| sender.blocking_send(*key).is_err()) {
                return;
            }
        }
    });
    keys
}
