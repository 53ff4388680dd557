//! An open-loop writer that measures availability: it sends an add every few milliseconds, without waiting for earlier
//! responses. So its record shows the true length of a stall.

use std::{
    cell::RefCell,
    collections::VecDeque,
    net::SocketAddr,
    rc::Rc,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    time::{Duration, Instant},
};

use jepsen_like::{watch::WriteGaps, workload::Call};
use serde_json::json;
use tokio::{task::JoinSet, time::sleep_until};

use super::{
    PAYLOAD_BYTES,
    caller::{CallOutcome, ClientContext, RecordingClient, idle_max},
};
use crate::{background::BackgroundThread, exit::RunError, recorder::Recorder};

/// The interval at which each open connection is used again. It is shorter than the idle limit, so that a write needn't
/// connect, and longer than most stalls, so that every waiting write has a connection.
fn round() -> Duration {
    idle_max() * 4 / 5
}

/// A running writer. It writes through one node.
pub(crate) struct ProbeWriter {
    pub(crate) node: String,
    writes: Arc<Mutex<Vec<ProbeWrite>>>,
    background: BackgroundThread,
}

/// One write. Times are ns of the history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ProbeWrite {
    pub(crate) due: u64,
    pub(crate) sent: u64,
    /// When its response arrived, or it was known that none would.
    pub(crate) ended: u64,
    /// The name of its failure, if it wasn't acknowledged.
    pub(crate) failure: Option<String>,
}

/// The pauses between the acknowledgements that there were by this time.
pub(crate) fn pauses(writes: &[ProbeWrite], until: u64) -> WriteGaps {
    let acknowledged = writes.iter().filter(|write| write.failure.is_none());
    WriteGaps::of(acknowledged.map(|write| write.ended).filter(|ended| *ended <= until))
}

/// When the first write was acknowledged that was sent after this.
pub(crate) fn first_after(writes: &[ProbeWrite], sent: u64) -> Option<u64> {
    let later = writes.iter().filter(|write| write.failure.is_none() && write.sent > sent);
    later.map(|write| write.ended).min()
}

impl ProbeWriter {
    /// Starts it; when this returns its connections are open and its first write is due. The names of its jobs begin with
    /// `prefix`.
    pub(crate) fn start(
        recorder: &Arc<Recorder>,
        node: (String, SocketAddr),
        every: Duration,
        prefix: String,
    ) -> Result<Self, RunError> {
        let label = node.0.clone();
        let context = Arc::new(ClientContext { prefix, ..ClientContext::new(recorder, [node], 0) });
        let writes = Arc::<Mutex<Vec<ProbeWrite>>>::default();
        let (connected, is_connected) = mpsc::channel();
        let written = Arc::clone(&writes);
        let background = BackgroundThread::start_async("writer", move |is_over| async move {
            let mut idle = VecDeque::new();
            for number in 0..(round().as_millis() / every.as_millis().max(1)).max(1) {
                let number = usize::try_from(number).expect("few");
                let mut caller = RecordingClient::new(&context, number, every);
                if !caller.connect().await {
                    return;
                }
                idle.push_back(caller);
            }
            let _ = connected.send(());
            write_on_time(&context, every, &written, idle, &is_over).await;
        })?;
        let failed = || RunError::Cluster(format!("the writer cannot connect to {label}"));
        is_connected.recv().map_err(|_| failed())?;
        Ok(Self { node: label, writes, background })
    }

    /// Calls a function with the writes so far.
    pub(crate) fn inspect<T>(&self, inspect: impl FnOnce(&[ProbeWrite]) -> T) -> T {
        inspect(&self.writes.lock().expect("the writer does not panic under this lock"))
    }

    /// Sends nothing more, waits for the responses, and gives all writes.
    pub(crate) fn finish(self) -> Vec<ProbeWrite> {
        self.background.finish();
        std::mem::take(&mut self.writes.lock().expect("the writer does not panic under this lock"))
    }
}

async fn write_on_time(
    context: &Arc<ClientContext>,
    every: Duration,
    writes: &Arc<Mutex<Vec<ProbeWrite>>>,
    idle: VecDeque<RecordingClient>,
    is_over: &AtomicBool,
) {
    let (begun, kept) = (Instant::now(), idle.len());
    let idle = Rc::new(RefCell::new(idle));
    let mut under_way = JoinSet::new();
    for number in 0_u32.. {
        let due = begun + every * number;
        sleep_until(due.into()).await;
        if is_over.load(Ordering::Relaxed) {
            break;
        }
        let (due, sent) = (context.recorder.at(due), context.recorder.at(Instant::now()));
        // Takes the connection that was idle for the longest time, so that none is idle for long.
        let next = idle.borrow_mut().pop_front();
        let mut caller = next.unwrap_or_else(|| RecordingClient::new(context, kept, every));
        let add = Call::add(
            "failover",
            &format!("{}{number}", context.prefix),
            json!({"payload": "x".repeat(PAYLOAD_BYTES)}),
        );
        let (idle, writes) = (Rc::clone(&idle), Arc::clone(writes));
        under_way.spawn_local(async move {
            let failure = match caller.attempt(&add).await {
                CallOutcome::Ok(_) => None,
                CallOutcome::Fail(why) | CallOutcome::Info(why) => Some(why),
            };
            let write = ProbeWrite { due, sent, ended: caller.ended, failure };
            writes.lock().expect("nobody panics under this lock").push(write);
            let mut idle = idle.borrow_mut();
            if idle.len() < kept {
                idle.push_back(caller);
            }
        });
        while under_way.try_join_next().is_some() {}
    }
    while under_way.join_next().await.is_some() {}
}

#[cfg(test)]
mod tests {
    use super::*;

    // A write that was under way when a fault came may be acknowledged after it: it says nothing of how soon the
    // cluster took new ones.
    #[test]
    fn the_first_write_after_a_fault_was_sent_under_it() {
        let write = |sent, ended| ProbeWrite { due: sent, sent, ended, failure: None };
        let failed = ProbeWrite { failure: Some("503 no_leader".to_owned()), ..write(110, 120) };
        let writes = [write(95, 104), write(101, 103), write(106, 140), write(111, 139), failed];
        assert_eq!(first_after(&writes, 105), Some(139));
        assert_eq!(first_after(&writes[..2], 105), None);
        assert_eq!(pauses(&writes, 139).last(), Some(139));
    }
}
