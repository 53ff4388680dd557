//! Feeds a command its payload, and collects its output.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use serde_json::value::RawValue;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _},
    sync::watch,
    task::JoinHandle,
    time::timeout,
};

use super::{
    child::Child,
    logs::LogSource,
    output::{self, Inspector, SharedStdoutStderr, SharedWriter, StdoutCapture, Tee},
    result::ScanResult,
    secrets::{Secrets, StreamMasker},
    terminal::OutputTail,
};

/// How long a command's output is passed on after the command has ended. It may have no reader, and processes that the
/// command started may keep it open forever.
pub(super) const OUTPUT_TIMEOUT: Duration = Duration::from_secs(1);

/// The tasks that write a command's stdin and read its output.
pub(super) struct StdioTasks {
    feed: JoinHandle<()>,
    stdout: OutputStream<Tee<StdoutCapture>>,
    stderr: OutputStream<Tee<OutputTail>>,
    pub(super) both: Arc<Mutex<OutputTail>>,
}

impl StdioTasks {
    pub(super) fn new(
        child: &mut Child,
        payload: Box<RawValue>,
        outputs: &SharedStdoutStderr,
        secrets: &Secrets,
        logs: Option<[LogSource; 2]>,
    ) -> Self {
        let [stdout_log, stderr_log] = logs.map_or([None, None], |logs| logs.map(Some));
        let (mut stdin, stdout, stderr) = child.pipes().expect("they were asked for");
        let both = Arc::new(Mutex::new(output::tail()));
        let (printed, tail) = (StdoutCapture::new(), output::tail());
        Self {
            // Ignores errors, because a command may leave its payload unread.
            feed: tokio::spawn(async move {
                drop(stdin.write_all(payload.get().as_bytes()).await);
            }),
            stdout: OutputStream::pass(
                stdout,
                &outputs.stdout,
                Tee { inspector: printed, both: both.clone(), log: stdout_log },
                secrets.mask(),
            ),
            stderr: OutputStream::pass(
                stderr,
                &outputs.stderr,
                Tee { inspector: tail, both: both.clone(), log: stderr_log },
                secrets.mask(),
            ),
            both,
        }
    }

    /// The end of stdout and stderr together, as printed so far.
    pub(super) fn output(&self) -> String {
        self.both.lock().expect("nothing panics while it is locked").end()
    }

    /// The result in the command's stdout, and the ends of its stdout and its stderr.
    pub(super) async fn end(self) -> (ScanResult, String, String) {
        let Self { feed, stdout, stderr, .. } = self;
        feed.abort();
        let printed = stdout.taken(|tee| (tee.inspector.found(), tee.inspector.tail.end()));
        let ((found, output), stderr) =
            tokio::join!(printed, stderr.taken(|tee| tee.inspector.end()));
        (found, output, stderr)
    }
}

/// An output stream that is both passed on and inspected.
struct OutputStream<L> {
    passing: JoinHandle<()>,
    inspector: Arc<Mutex<L>>,
    /// Dropping this ends the passing on.
    goes_on: watch::Sender<()>,
}

impl<L: Inspector + Send + 'static> OutputStream<L> {
    fn pass(
        from: impl AsyncRead + Send + Unpin + 'static,
        to: &SharedWriter<impl AsyncWrite + Send + Unpin + 'static>,
        inspector: L,
        mask: StreamMasker,
    ) -> Self {
        let inspector = Arc::new(Mutex::new(inspector));
        let (looking, to) = (Arc::clone(&inspector), Arc::clone(to));
        let (goes_on, over) = watch::channel(());
        let passing =
            tokio::spawn(async move { output::pass(from, to, &looking, mask, over).await });
        Self { passing, inspector, goes_on }
    }

    /// Waits for the stream's end, and returns what `take` reads from the inspected output. Stops waiting if the stream
    /// is held open or its copy isn't read for too long.
    async fn taken<T>(self, take: impl FnOnce(&mut L) -> T) -> T {
        let Self { mut passing, inspector, goes_on } = self;
        if timeout(OUTPUT_TIMEOUT, &mut passing).await.is_err() {
            drop(goes_on);
            // The stream then ends at once, unless processes that the command started keep printing.
            drop(timeout(OUTPUT_TIMEOUT, &mut passing).await);
        }
        passing.abort();
        take(&mut inspector.lock().expect("nothing panics while it is locked"))
    }
}
