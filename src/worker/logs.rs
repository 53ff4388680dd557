//! Sends the output of a worker's commands to the servers, in the background. No job ever waits for it.

mod buffer;

use std::{
    mem,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use quorate_client::Client;
use tokio::{
    sync::{Notify, watch},
    task::JoinSet,
    time::{Instant, sleep, sleep_until, timeout, timeout_at},
};
use wire::{
    BATCH_ITEMS_MAX, GrantedWork, Item, LOG_WRITE_BYTES_MAX, LogItem, LogStatus, WriteLogsRequest,
};

use self::buffer::LogBuffer;
use super::secrets::Secrets;

/// How often the output of running commands is sent.
const INTERVAL: Duration = Duration::from_secs(1);
/// For this long after a request, the output of a command that has ended waits for that of others, to share the next request.
const GATHER: Duration = Duration::from_millis(10);
/// The pause after a request without a response.
const FAILED_PAUSE: Duration = Duration::from_millis(200);
/// The pause after a server has dropped output. Sending on at once would only use up its CPU.
const DROPPED_PAUSE: Duration = Duration::from_millis(100);
/// The pause after the servers have refused a request.
const REFUSED_PAUSE: Duration = Duration::from_secs(10);
/// How long a worker that ends tries to send the rest.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the unsent output of an ended command is kept, and how much of it for all commands, bytes.
const ENDED_KEPT_FOR: Duration = Duration::from_mins(10);
const ENDED_BYTES_MAX: usize = 64 << 20;

/// How often in a row the servers may drop the output of an ended command, before it is given up. That takes half a minute, or a
/// second when the worker ends.
const DROPS_MAX: u32 = 8;
const CLOSING_DROPS_MAX: u32 = 3;

type SharedBuffer = Arc<Mutex<LogBuffer>>;

/// The sending task of one worker.
pub(super) struct LogSender {
    logs: JobLogs,
    is_closing: watch::Sender<bool>,
    task: JoinSet<()>,
}

/// Takes the output of attempts. Clones share the buffers.
#[derive(Clone, Default)]
pub(super) struct JobLogs(Arc<Buffers>);

#[derive(Default)]
struct Buffers {
    /// The buffers that the sender hasn't taken over yet.
    new: Mutex<Vec<SharedBuffer>>,
    ended: Notify,
}

/// The stdout or stderr of one attempt. The attempt's output ends when both are dropped.
pub(super) struct LogSource {
    logs: JobLogs,
    buffer: SharedBuffer,
    index: usize,
}

impl LogSender {
    pub(super) fn start(client: Client) -> Self {
        let (logs, (is_closing, closing)) = (JobLogs::default(), watch::channel(false));
        let mut task = JoinSet::new();
        task.spawn(send(client, logs.clone(), closing));
        Self { logs, is_closing, task }
    }

    pub(super) fn logs(&self) -> JobLogs {
        self.logs.clone()
    }

    /// Sends what is left, for a few seconds at most.
    pub(super) async fn close(mut self) {
        self.is_closing.send_replace(true);
        drop(timeout(FLUSH_TIMEOUT, self.task.join_next()).await);
    }
}

impl JobLogs {
    /// Begins an attempt's output. Returns the sources for its stdout and its stderr.
    pub(super) fn begin(&self, work: &GrantedWork, secrets: &Secrets) -> [LogSource; 2] {
        let buffer = LogBuffer::new(work.work_id.clone(), work.token, secrets);
        let buffer = Arc::new(Mutex::new(buffer));
        lock(&self.0.new).push(Arc::clone(&buffer));
        [0, 1].map(|index| LogSource { logs: self.clone(), buffer: Arc::clone(&buffer), index })
    }
}

impl LogSource {
    pub(super) fn take(&self, printed: &[u8]) {
        lock(&self.buffer).take(self.index, printed);
    }
}

impl Drop for LogSource {
    fn drop(&mut self) {
        if lock(&self.buffer).end(self.index) {
            self.logs.0.ended.notify_one();
        }
    }
}

/// Sends output until the worker closes and nothing is left that the servers would take.
async fn send(client: Client, logs: JobLogs, mut closing: watch::Receiver<bool>) {
    let (mut buffers, mut tick_at) = (Vec::<SharedBuffer>::new(), Instant::now() + INTERVAL);
    let (mut paused_until, mut is_refused) = (Instant::now(), false);
    let mut gathers_until = Instant::now();
    loop {
        let (now, is_closing) = (Instant::now(), *closing.borrow_and_update());
        buffers.extend(mem::take(&mut *lock(&logs.0.new)));
        if now >= tick_at {
            for buffer in &buffers {
                lock(buffer).tick();
            }
            tick_at = now + INTERVAL;
        }
        let drops_max = match (is_refused, is_closing) {
            (true, _) if now < paused_until => 0,
            (_, true) => CLOSING_DROPS_MAX,
            _ => DROPS_MAX,
        };
        forget_ended(&mut buffers, drops_max);
        if is_closing && (buffers.is_empty() || now < paused_until) {
            return;
        }
        let (items, sent) =
            if now < paused_until { Default::default() } else { request(&mut buffers) };
        if items.is_empty() {
            let retry_at = buffers
                .iter()
                .filter_map(|buffer| lock(buffer).retry_at().filter(|at| *at > now))
                .min();
            tokio::select! {
                biased;
                Ok(()) = closing.changed() => {}
                () = logs.0.ended.notified() => if !is_closing { drop(timeout_at(gathers_until, closing.changed()).await) },
                () = sleep_until(retry_at.map_or(tick_at, |at| at.min(tick_at))) => {}
            }
            continue;
        }
        gathers_until = now + GATHER;
        let request = WriteLogsRequest { items };
        // A request may take seconds, and the buffers of commands that end meanwhile must stay bounded.
        let mut response = std::pin::pin!(client.write_logs(&request));
        let response = loop {
            if let Ok(response) = timeout(INTERVAL, &mut response).await {
                break response;
            }
            buffers.extend(mem::take(&mut *lock(&logs.0.new)));
            forget_ended(&mut buffers, DROPS_MAX);
        };
        match response {
            Ok(response) => {
                let mut has_dropped = false;
                for ((buffer, item), receipt) in
                    sent.iter().zip(&request.items).zip(response.value.items)
                {
                    match receipt {
                        Item::Done(log_receipt) if log_receipt.status == LogStatus::Stored => {
                            lock(buffer).on_stored(item);
                        }
                        Item::Done(_) => {
                            lock(buffer).on_dropped();
                            has_dropped = true;
                        }
                        Item::Refused(_) => lock(buffer).abandon(),
                    }
                }
                if has_dropped {
                    sleep(DROPPED_PAUSE).await;
                }
            }
            Err(error) => {
                is_refused = !(error.may_still_get_response() || error.is_unauthorized());
                paused_until =
                    Instant::now() + if is_refused { REFUSED_PAUSE } else { FAILED_PAUSE };
            }
        }
    }
}

/// Removes the buffers that are done, and the oldest of ended commands beyond the limits.
fn forget_ended(buffers: &mut Vec<SharedBuffer>, drops_max: u32) {
    buffers.retain(|buffer| {
        let buffer = lock(buffer);
        let is_hopeless =
            |at: Instant| at.elapsed() > ENDED_KEPT_FOR || buffer.drops() >= drops_max;
        !(buffer.is_done() || buffer.ended_at().is_some_and(is_hopeless))
    });
    let ended = |buffer: &SharedBuffer| {
        let buffer = lock(buffer);
        buffer.ended_at().map(|at| (at, buffer.memory_bytes()))
    };
    let mut bytes: usize = buffers.iter().filter_map(ended).map(|(_, bytes)| bytes).sum();
    if bytes > ENDED_BYTES_MAX {
        buffers.sort_by_cached_key(ended);
        buffers.retain(|buffer| {
            let excess = ended(buffer).filter(|_| bytes > ENDED_BYTES_MAX);
            bytes = bytes.saturating_sub(excess.map_or(0, |(_, bytes)| bytes));
            excess.is_none()
        });
    }
}

/// The items of the next request, and their buffers.
fn request(buffers: &mut [SharedBuffer]) -> (Vec<LogItem>, Vec<SharedBuffer>) {
    buffers.sort_by_cached_key(|buffer| lock(buffer).send_priority());
    let mut free_bytes = LOG_WRITE_BYTES_MAX;
    let items = buffers.iter().filter_map(|buffer| {
        let item = lock(buffer).next_item(free_bytes)?;
        free_bytes -= item.text.len();
        Some((item, Arc::clone(buffer)))
    });
    items.take(BATCH_ITEMS_MAX).unzip()
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}
