//! Runs the command of a step, and separates its value from its log.

use std::{
    ffi::OsString,
    io::{self, Write},
    process::{self, ExitStatus, Stdio},
};

use serde::de::IgnoredAny;
use serde_json::Deserializer;
use state::SAVED_VALUE_BYTES_MAX;
use tokio::{io::AsyncReadExt as _, net::unix::pipe::Receiver, process::Command, time::timeout};

use super::job::ScriptJob;
use crate::worker::{
    attempt_dir::AttemptDir,
    output::{Inspector as _, StdoutCapture, end_of},
    result::ScanResult,
    secrets::Secrets,
    stdio::OUTPUT_TIMEOUT,
    terminal::OutputTail,
};

/// How much of a log is saved, bytes. It also fits a step's error, beside the exit code.
const TAIL_BYTES: usize = 1000;
/// How much of stderr is kept for masking, bytes. A secret that has lost its beginning wouldn't be recognized.
const UNMASKED_TAIL_BYTES: usize = 64 << 10;

/// What a step does with its command's stdout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StdoutUse {
    /// The script reads it, so it is held back until it is saved.
    Value,
    /// Only the worker reads it, so it is passed on line by line.
    Log,
    /// It goes to stderr, and isn't saved.
    Unused,
}

/// The command of a step.
pub struct StepCommand<'a> {
    /// The program and its arguments.
    pub words: &'a [OsString],
    /// What to do with its stdout.
    pub stdout: StdoutUse,
}

/// How the command of a step has ended.
pub struct StepOutput {
    /// Its exit status.
    pub status: ExitStatus,
    /// The part of stdout to save. It is cut one byte after the limit of a saved value.
    pub value: Vec<u8>,
    /// Whether it has passed JSON on to the worker.
    pub has_result: bool,
    stderr: String,
}

impl StepOutput {
    /// The masked end of stderr.
    pub fn stderr(&self, secrets: &Secrets) -> String {
        end_of(&secrets.masked(&self.stderr), TAIL_BYTES).to_owned()
    }
}

impl StepCommand<'_> {
    /// Runs it in the script's process group, so that the worker stops both.
    pub async fn run(&self, job: &ScriptJob<'_>) -> io::Result<StepOutput> {
        let is_log = self.stdout == StdoutUse::Log;
        let mut child = Command::new(&self.words[0])
            .args(&self.words[1..])
            .env(AttemptDir::IN_STEP_VARIABLE, (job.local.depth + 1).to_string())
            .stdout(if self.stdout == StdoutUse::Unused {
                io::stderr().into()
            } else {
                Stdio::piped()
            })
            .stderr(Stdio::piped())
            .spawn()?;
        let stdout = child
            .stdout
            .take()
            .map(|child_stdout| Receiver::from_owned_fd(child_stdout.into_owned_fd()?));
        let stderr = child
            .stderr
            .take()
            .map(|child_stderr| Receiver::from_owned_fd(child_stderr.into_owned_fd()?));
        let (mut stdout, mut stderr) =
            (OutputPipe(stdout.transpose()?), OutputPipe(stderr.transpose()?));
        let mut value = Vec::new();
        let mut log = StdoutCapture::new();
        let mut errors = OutputTail::new(UNMASKED_TAIL_BYTES);
        let mut held = Vec::new();
        let print = |text: &[u8]| {
            if !text.is_empty() {
                let _lock = job.local.lock_stdout();
                forward(io::stdout(), text);
            }
        };
        let mut on_stdout = |piece: &[u8]| {
            value.extend(piece.iter().take(SAVED_VALUE_BYTES_MAX + 1 - value.len()));
            if is_log {
                log.inspect(piece, piece);
                held.extend_from_slice(piece);
                let bytes = finished_bytes(&held);
                print(held.drain(..bytes).as_slice());
            }
        };
        let mut on_stderr = |piece: &[u8]| {
            errors.take(piece);
            forward(io::stderr(), piece);
        };
        let mut read =
            async || tokio::try_join!(stdout.read(&mut on_stdout), stderr.read(&mut on_stderr));
        tokio::select! {
            read = read() => drop(read?),
            _ = child.wait() => {}
        }
        timeout(OUTPUT_TIMEOUT, read()).await.ok().transpose()?;
        drop(stderr);
        if stdout.0.is_some() && !is_log {
            (job.warn)(
                "this step waits for a background process that holds its stdout; redirect that process's output",
            );
            stdout.read(&mut on_stdout).await?;
        }
        print(&held);
        let found = log.found();
        let has_result = found.result.is_some();
        if is_log && value.len() > TAIL_BYTES && !may_be_part_of_result(&value) {
            value = replayed_part(&log.tail.end(), found).unwrap_or(value);
        }
        Ok(StepOutput { status: child.wait().await?, value, has_result, stderr: errors.end() })
    }
}

/// The length of a log without its unfinished line or JSON value, which the output of a parallel step must not split.
fn finished_bytes(log: &[u8]) -> usize {
    let mut finished = 0;
    loop {
        let mut values = Deserializer::from_slice(&log[finished..]).into_iter::<IgnoredAny>();
        let from = match values.next() {
            Some(Ok(_)) => finished + values.byte_offset(),
            Some(Err(error)) if !error.is_eof() => finished,
            _ => break,
        };
        let Some(end) = log[from..].iter().position(|byte| b"\r\n".contains(byte)) else { break };
        finished = from + end + if log[from + end..].starts_with(b"\r\n") { 2 } else { 1 };
    }
    if log.len() - finished > SAVED_VALUE_BYTES_MAX { log.len() } else { finished }
}

/// The command continues even if nothing reads its log.
fn forward(mut to: impl Write, piece: &[u8]) {
    drop(to.write_all(piece).and_then(|()| to.flush()));
}

/// A command's stdout or stderr; `None` after its end.
struct OutputPipe(Option<Receiver>);

impl OutputPipe {
    /// Reads to the end. Safe to cancel.
    async fn read(&mut self, mut take: impl FnMut(&[u8])) -> io::Result<()> {
        let mut piece = Vec::with_capacity(64 << 10);
        while let Some(pipe) = &mut self.0 {
            piece.clear();
            match pipe.read_buf(&mut piece).await? {
                0 => self.0 = None,
                _ => take(&piece),
            }
        }
        Ok(())
    }
}

impl Drop for OutputPipe {
    /// Leaves a reader behind, so that SIGPIPE kills neither a background server nor a command that cleans up.
    fn drop(&mut self) {
        if let Some(Ok(pipe)) = self.0.take().map(Receiver::into_blocking_fd) {
            drop(process::Command::new("cat").stdin(pipe).stdout(io::stderr()).spawn());
        }
    }
}

/// Whether a script could build its result around this output, as in `echo [; queue step …; echo ]`.
fn may_be_part_of_result(output: &[u8]) -> bool {
    // A line break can't be inside a string.
    let starts_with_text = |line: &[u8]| {
        let mut unquoted = line.iter().take_while(|byte| **byte != b'"');
        unquoted.any(|byte| byte.is_ascii_alphabetic() && !b"truefalsnE".contains(byte))
    };
    output.len() <= SAVED_VALUE_BYTES_MAX
        && !output.split(|byte| *byte == b'\n').skip(1).any(starts_with_text)
        && !output.windows(3).any(|bytes| bytes == b"}\n{")
}

/// The part of a log that gives the job the same result: its last JSON value, or else its last line.
fn replayed_part(tail: &str, found: ScanResult) -> Option<Vec<u8>> {
    let part = match found {
        ScanResult { result: Some(result), .. } => format!("{result}\n"),
        ScanResult { problem: Some(_), .. } => return None,
        _ => format!("… {}\n", end_of(tail.lines().last().unwrap_or_default(), TAIL_BYTES)),
    };
    Some(part.into_bytes())
}
