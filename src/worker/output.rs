//! The output of a command: passes it on as it arrives, and inspects it.

use std::sync::{Arc, Mutex};

use tokio::{
    io::{self, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, Stderr, Stdout},
    sync::watch,
};
use wire::RESULT_BYTES_MAX;

use super::{
    logs::LogSource,
    result::{ResultScanner, ScanResult},
    secrets::StreamMasker,
    terminal::{LineFilter, OutputTail},
};

/// The most bytes to read at a time.
const PIECE_BYTES: usize = 16 << 10;
/// How much of the end of a command's output to keep, bytes.
const TAIL_BYTES: usize = 4 << 10;

/// This process's stdout and stderr, which all its commands share. So a stream that nobody reads blocks one
/// thread, and not a thread for each command.
#[derive(Debug, Clone)]
pub(super) struct SharedStdoutStderr {
    pub(super) stdout: SharedWriter<Stdout>,
    pub(super) stderr: SharedWriter<Stderr>,
}

pub(super) type SharedWriter<W> = Arc<tokio::sync::Mutex<W>>;

impl SharedStdoutStderr {
    pub(super) fn from_process() -> Self {
        let (stdout, stderr) = (io::stdout(), io::stderr());
        Self { stdout: Arc::new(stdout.into()), stderr: Arc::new(stderr.into()) }
    }
}

/// The inspected stdout of a command.
#[derive(Debug)]
pub(super) struct StdoutCapture {
    lines: LineFilter,
    result: ResultScanner,
    pub(super) tail: OutputTail,
}

impl StdoutCapture {
    pub(super) fn new() -> Self {
        Self { lines: LineFilter::default(), result: ResultScanner::default(), tail: tail() }
    }

    /// Ends the search for a result and returns it.
    pub(super) fn found(&mut self) -> ScanResult {
        self.result.take(&self.lines.rest());
        self.result.end()
    }
}

/// A buffer that keeps the end of a command's output.
pub(super) fn tail() -> OutputTail {
    OutputTail::new(TAIL_BYTES)
}

/// The end of a text, at most `bytes_max` long, beginning with a complete character.
pub(super) fn end_of(text: &str, bytes_max: usize) -> &str {
    let mut from = text.len().saturating_sub(bytes_max);
    while !text.is_char_boundary(from) {
        from += 1;
    }
    &text[from..]
}

/// Inspects a stream while it is passed on.
pub(super) trait Inspector {
    /// Takes a piece as the command printed it, and the output that is ready to be shown, with secrets masked.
    fn inspect(&mut self, printed: &[u8], masked: &[u8]);
}

impl Inspector for StdoutCapture {
    fn inspect(&mut self, printed: &[u8], masked: &[u8]) {
        self.lines.take(printed, RESULT_BYTES_MAX, |line| self.result.take(line));
        self.tail.take(masked);
    }
}

impl Inspector for OutputTail {
    fn inspect(&mut self, _: &[u8], masked: &[u8]) {
        self.take(masked);
    }
}

/// Inspects a stream, and adds it to `both`, which has the output of stdout and stderr in the order in which it
/// arrived, and to the job's log.
pub(super) struct Tee<L> {
    pub(super) inspector: L,
    pub(super) both: Arc<Mutex<OutputTail>>,
    pub(super) log: Option<LogSource>,
}

impl<L: Inspector> Inspector for Tee<L> {
    fn inspect(&mut self, printed: &[u8], masked: &[u8]) {
        self.inspector.inspect(printed, masked);
        self.both.lock().expect("nothing panics while it is locked").take(masked);
        if let Some(log) = &self.log {
            log.take(masked);
        }
    }
}

/// Passes a stream on until it ends. If the reader is gone, the command still continues. Once the sender of
/// `over` is dropped, output that is already there is inspected, but no longer passed on.
pub(super) async fn pass<L: Inspector>(
    mut from: impl AsyncRead + Unpin,
    to: SharedWriter<impl AsyncWrite + Unpin>,
    inspector: &Mutex<L>,
    mut mask: StreamMasker,
    mut over: watch::Receiver<()>,
) {
    let mut piece = vec![0; PIECE_BYTES];
    let mut goes_on = true;
    loop {
        let read = tokio::select! {
            biased;
            read = from.read(&mut piece) => read,
            _ = over.changed() => Ok(0),
        };
        let printed = &piece[..read.unwrap_or(0)];
        let masked = if printed.is_empty() { mask.rest() } else { mask.take(printed) };
        inspector.lock().expect("nothing panics while it is locked").inspect(printed, &masked);
        let passed_on = async {
            if masked.is_empty() {
                return true;
            }
            let mut to = to.lock().await;
            to.write_all(&masked).await.is_ok() && to.flush().await.is_ok()
        };
        goes_on = goes_on
            && tokio::select! {
                biased;
                passed_on = passed_on => passed_on,
                _ = over.changed() => false,
            };
        if printed.is_empty() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    // Situation: a command has ended, and nobody reads the worker's output. Claim: its result is still found, at
    // the end of all its output.
    #[tokio::test]
    async fn a_result_is_found_behind_output_that_nobody_takes() {
        let (_nobody, to) = io::duplex(1);
        let printed = "x\n".repeat(PIECE_BYTES) + "{}\n";
        let (mut command, from) = io::duplex(printed.len());
        let inspector = Mutex::new(StdoutCapture::new());
        let (goes_on, over) = watch::channel(());
        let passing = pass(from, Arc::new(to.into()), &inspector, StreamMasker::default(), over);
        tokio::pin!(passing);
        command.write_all(printed.as_bytes()).await.unwrap();
        assert!(timeout(Duration::from_millis(50), &mut passing).await.is_err(), "it stalls");
        // `command` stays open, as if a process that the command started kept the output open.
        drop(goes_on);
        timeout(Duration::from_secs(20), passing).await.expect("it ends");
        assert_eq!(inspector.lock().unwrap().found().result.unwrap().get(), "{}");
    }

    #[test]
    fn the_end_of_a_text_begins_with_a_whole_character() {
        assert_eq!((end_of("a\u{1f600}b", 4), end_of("ab", 4)), ("b", "ab"));
    }
}
