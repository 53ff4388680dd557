//! Writes the log to stderr in a separate thread, so that a slow or missing reader or a full disk never blocks
//! or stops the server. Lines that stderr doesn't accept are lost and counted.
//!
//! If stderr is the journal of systemd, each line begins with its priority (sd-daemon(3)), so that `journalctl -p warning`
//! finds warnings.

use std::{
    fmt::{Debug, Formatter},
    io::{self, ErrorKind, Write},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc::{Receiver, SyncSender, sync_channel},
    },
    thread,
    time::Duration,
};

use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// How many lines may wait to be written. Further lines are lost.
const WAITING_MAX: usize = 4096;
/// The pause between two attempts to write to a full, non-blocking stderr.
const FULL_PAUSE: Duration = Duration::from_millis(10);

/// Accepts lines. Never blocks and never fails.
#[derive(Clone)]
pub(super) struct LogWriter {
    waiting: SyncSender<LogMessage>,
    lost: Arc<AtomicU64>,
    is_journal: bool,
}

enum LogMessage {
    Text(Vec<u8>),
    /// The sender waits until all earlier lines are written.
    Mark(SyncSender<()>),
}

impl Debug for LogWriter {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LogLines").field("lost", &self.lost).finish_non_exhaustive()
    }
}

impl LogWriter {
    /// Starts a thread that writes lines to `to`, and ends with the last clone of this. If the system provides
    /// no thread, all lines are lost.
    pub(super) fn start(to: impl Write + Send + 'static, is_journal: bool) -> Self {
        let (waiting, lines) = sync_channel(WAITING_MAX);
        let lost = Arc::new(AtomicU64::new(0));
        let drain = WriterThread { to, is_torn: false, lost: Arc::clone(&lost) };
        drop(thread::Builder::new().name("log".to_owned()).spawn(move || drain.run(&lines)));
        Self { waiting, lost, is_journal }
    }

    /// Whether the lines go to the journal, which adds the time itself.
    pub(super) fn is_journal(&self) -> bool {
        self.is_journal
    }

    /// Queues the lines of an error.
    pub(super) fn error(&self, text: &str) {
        let priority = priority(Level::ERROR);
        let lines = text.split_inclusive('\n');
        let marked = || lines.flat_map(|line| [priority, line]).collect::<String>();
        self.line(if self.is_journal { marked() } else { text.to_owned() }.into());
    }

    /// Queues one line, including its line break.
    pub(super) fn line(&self, text: Vec<u8>) {
        if self.waiting.try_send(LogMessage::Text(text)).is_err() {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Waits until all queued lines are written or lost, but no longer than this.
    pub(super) fn flush(&self, timeout: Duration) {
        let (written, is_written) = sync_channel(1);
        // If there is no space for the mark, the writer is stuck, and waiting wouldn't help.
        if self.waiting.try_send(LogMessage::Mark(written)).is_ok() {
            _ = is_written.recv_timeout(timeout);
        }
    }
}

/// The priority of a line in the journal.
fn priority(level: Level) -> &'static str {
    match level {
        Level::ERROR => "<3>",
        Level::WARN => "<4>",
        Level::INFO => "<6>",
        Level::DEBUG | Level::TRACE => "<7>",
    }
}

/// Accepts the events of one level.
pub(super) struct LevelWriter {
    lines: LogWriter,
    level: Level,
}

/// `tracing` writes each event at once, as one line.
impl Write for LevelWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.lines.line(if self.lines.is_journal {
            // A space follows the time, which the journal's lines don't have.
            [priority(self.level).as_bytes(), line.trim_ascii_start()].concat()
        } else {
            line.to_vec()
        });
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl MakeWriter<'_> for LogWriter {
    type Writer = LevelWriter;

    fn make_writer(&self) -> LevelWriter {
        LevelWriter { lines: self.clone(), level: Level::INFO }
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> LevelWriter {
        LevelWriter { lines: self.clone(), level: *event.level() }
    }
}

/// The part that runs in the thread.
struct WriterThread<W> {
    to: W,
    /// Whether the last line may be incomplete.
    is_torn: bool,
    lost: Arc<AtomicU64>,
}

impl<W: Write> WriterThread<W> {
    fn run(mut self, lines: &Receiver<LogMessage>) {
        while let Ok(line) = lines.recv() {
            match line {
                LogMessage::Text(text) => self.write(&text),
                // The waiting thread may have given up.
                LogMessage::Mark(written) => drop(written.try_send(())),
            }
        }
    }

    fn write(&mut self, line: &[u8]) {
        let torn: &[u8] = if self.is_torn { b"\n" } else { b"" };
        if self.write_whole(torn).and_then(|()| self.write_whole(line)).is_err() {
            self.is_torn = true;
            self.lost.fetch_add(1, Ordering::Relaxed);
            return;
        }
        self.is_torn = false;
        let lost = self.lost.swap(0, Ordering::Relaxed);
        if lost > 0 {
            tracing::warn!(lost, "log lines are missing here, because stderr didn't accept them");
        }
    }

    fn write_whole(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            match self.to.write(bytes) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(written) => bytes = &bytes[written..],
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                // The parent process may have made a shared terminal or pipe non-blocking.
                Err(error) if error.kind() == ErrorKind::WouldBlock => thread::sleep(FULL_PAUSE),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Mutex, mpsc};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(20);

    /// A writer with a scripted result for each write. It records the bytes that it accepted.
    struct ScriptedWriter {
        results: Receiver<io::Result<usize>>,
        taken: Arc<Mutex<Vec<u8>>>,
    }

    impl Write for ScriptedWriter {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let most =
                self.results.recv().map_err(|_| io::Error::from(ErrorKind::BrokenPipe))??;
            let taken = &bytes[..bytes.len().min(most)];
            self.taken.lock().unwrap().extend_from_slice(taken);
            Ok(taken.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// The result of a write.
    type Answers = mpsc::Sender<io::Result<usize>>;

    fn scripted() -> (LogWriter, Answers, Arc<Mutex<Vec<u8>>>) {
        let ((response, responses), taken) = (mpsc::channel(), Arc::default());
        let to = ScriptedWriter { results: responses, taken: Arc::clone(&taken) };
        (LogWriter::start(to, false), response, taken)
    }

    #[test]
    fn a_line_is_written_whole_however_slowly_it_is_taken() {
        let (lines, response, taken) = scripted();
        for taken in [Ok(2), Err(ErrorKind::WouldBlock), Err(ErrorKind::Interrupted), Ok(9)] {
            response.send(taken.map_err(io::Error::from)).unwrap();
        }
        lines.line(b"hello\n".to_vec());
        lines.flush(TIMEOUT);
        assert_eq!(*taken.lock().unwrap(), b"hello\n");
    }

    #[test]
    fn the_journal_gets_the_priority_of_each_line() {
        let (mut lines, response, taken) = scripted();
        lines.is_journal = true;
        (0..3).for_each(|_| response.send(Ok(99)).unwrap());
        LevelWriter { lines: lines.clone(), level: Level::WARN }
            .write_all(b"  WARN slow\n")
            .unwrap();
        lines.error("error: one\nerror: two\n");
        lines.line(b"hello\n".to_vec());
        lines.flush(TIMEOUT);
        let expected = "<4>WARN slow\n<3>error: one\n<3>error: two\nhello\n";
        assert_eq!(String::from_utf8_lossy(&taken.lock().unwrap()), expected);
    }

    // Situation: a log file's disk is full in the middle of a line, and has space again later.
    #[test]
    fn a_line_that_failed_is_counted_and_the_next_one_begins_anew() {
        let (lines, response, taken) = scripted();
        for taken in [Ok(3), Err(ErrorKind::StorageFull), Ok(1), Ok(9)] {
            response.send(taken.map_err(io::Error::from)).unwrap();
        }
        lines.line(b"first\n".to_vec());
        lines.flush(TIMEOUT);
        assert_eq!(lines.lost.load(Ordering::Relaxed), 1);
        lines.line(b"second\n".to_vec());
        lines.flush(TIMEOUT);
        assert_eq!(*taken.lock().unwrap(), b"fir\nsecond\n");
        assert_eq!(lines.lost.load(Ordering::Relaxed), 0, "it was told");
    }

    #[test]
    fn lines_that_nobody_takes_are_lost_and_hold_nobody_up() {
        let (lines, response, taken) = scripted();
        for _ in 0..3 * WAITING_MAX {
            lines.line(b"x\n".to_vec());
        }
        // The thread may hold one more.
        let lost = usize::try_from(lines.lost.load(Ordering::Relaxed)).unwrap();
        assert!((2 * WAITING_MAX - 1..=2 * WAITING_MAX).contains(&lost), "{lost}");
        lines.flush(Duration::ZERO);
        drop(response);
        assert!(taken.lock().unwrap().is_empty());
    }
}
