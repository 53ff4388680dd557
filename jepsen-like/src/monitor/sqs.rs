//! SQS API clients that run beside the others (S31): senders to a standard and a FIFO queue, and receivers that delete
//! most messages. They leave some, return some, and delete some late. Each call is retried at the next node, as by an
//! SDK behind a proxy.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use jepsen_like::{
    random::SeededRng,
    watch::{Message, ReceiveOrDeleteCall, Record, SqsSenderRecord},
};
use serde_json::{Value, json};

use super::{drain_progress::DrainProgress, failover_client::FailoverClient};
use crate::{
    background::BackgroundThread,
    cluster::{Cluster, ControlClient},
    exit::RunError,
    recorder::Recorder,
};

/// The queues. All jobs have the name of the first as their type.
pub(super) const STANDARD: &str = "sqs";
pub(super) const FIFO: &str = "sqs.fifo";
pub(super) const DEAD: &str = "sqs-dead";
/// The queue of each sender. A sender to the FIFO queue is one group.
const SENDERS: [&str; 3] = [STANDARD, FIFO, FIFO];
const RECEIVERS: usize = 2;
/// The pause after a send, and after a round of receives.
const SEND_PAUSE: Duration = Duration::from_millis(200);
const RECEIVE_PAUSE: Duration = Duration::from_millis(40);
/// A late delete comes after the visibility timeout of a second.
const LATE: Duration = Duration::from_millis(1_200);
/// How long a new cluster may take to switch to its latest log version.
const SWITCH: Duration = Duration::from_secs(10);

/// The running clients.
pub(crate) struct SqsTraffic {
    senders: Vec<BackgroundThread<Vec<Message>>>,
    receivers: Vec<BackgroundThread<BTreeMap<String, Message>>>,
    /// What the threads that have ended noted: the messages of each sender, and the calls by the message's body.
    sent: Vec<Vec<Message>>,
    calls: Vec<BTreeMap<String, Message>>,
    last: SqsClient,
}

struct SqsClient {
    api: FailoverClient,
    recorder: Arc<Recorder>,
    name: String,
    made: u64,
    random: SeededRng,
    calls: BTreeMap<String, Message>,
}

impl SqsTraffic {
    /// Creates the queues and starts the threads, which send this access token. Returns `None` for a release without
    /// the SQS API.
    pub(crate) fn start(
        cluster: &Cluster,
        recorder: &Arc<Recorder>,
        token: Option<&String>,
        seed: u64,
    ) -> Result<Option<Self>, RunError> {
        let nodes: Vec<SocketAddr> = cluster.nodes.iter().map(|node| node.http).collect();
        let client = |number: usize| {
            let control = ControlClient::new()?.with_token(token.cloned());
            Ok::<_, RunError>(SqsClient {
                api: FailoverClient::new(control, nodes.clone(), number),
                recorder: Arc::clone(recorder),
                name: format!("d{number}"),
                made: 0,
                random: SeededRng::of(seed.rotate_left(7) ^ number as u64),
                calls: BTreeMap::new(),
            })
        };
        let mut last = client(SENDERS.len() + RECEIVERS)?;
        let redrive = json!({"deadLetterTargetArn": DEAD, "maxReceiveCount": 2}).to_string();
        for (queue, redrive) in [(DEAD, ""), (STANDARD, &redrive), (FIFO, "")] {
            let create = json!({"QueueName": queue, "Attributes": {"VisibilityTimeout": "1", "RedrivePolicy": redrive}});
            let begun = Instant::now();
            let exists = cluster.eventually("a queue of SQS is created", || {
                let (is_ok, response) = last.call("CreateQueue", &create)?;
                (is_ok || response["__type"].is_null() || begun.elapsed() > SWITCH).then_some(is_ok)
            })?;
            if !exists {
                return Ok(None);
            }
        }
        let (mut senders, mut receivers) = (vec![], vec![]);
        for (number, queue) in SENDERS.into_iter().enumerate() {
            let client = client(number)?;
            senders.push(BackgroundThread::start("sender", move |is_over| {
                client.send(queue, &is_over)
            })?);
        }
        for number in 0..RECEIVERS {
            let client = client(SENDERS.len() + number)?;
            receivers
                .push(BackgroundThread::start("receiver", move |is_over| client.work(&is_over))?);
        }
        Ok(Some(Self { senders, receivers, sent: vec![], calls: vec![], last }))
    }

    /// Ends the threads.
    pub(crate) fn stop(&mut self) {
        let ended = "no SQS client panics";
        self.sent.extend(self.senders.drain(..).map(|sender| sender.finish().expect(ended)));
        self.calls.extend(self.receivers.drain(..).map(|receiver| receiver.finish().expect(ended)));
    }

    /// Deletes the messages that still wait, and records all. The cluster must be healed.
    pub(crate) fn finish(mut self) {
        self.stop();
        for queue in [STANDARD, FIFO, DEAD] {
            self.last.empty(queue);
        }
        self.calls.push(self.last.calls);
        for (mut messages, queue) in self.sent.into_iter().zip(SENDERS) {
            for message in &mut messages {
                for calls in self.calls.iter_mut().filter_map(|calls| calls.remove(&message.body)) {
                    message.receives.extend(calls.receives);
                    message.deletes.extend(calls.deletes);
                }
            }
            let is_group = queue == FIFO;
            self.last.recorder.watch(|t| {
                Some(Record::Messages(SqsSenderRecord {
                    t,
                    is_group,
                    deletes_dead_letters: true,
                    messages,
                }))
            });
        }
    }
}

impl SqsClient {
    /// Makes a new call. Returns whether it succeeded, and the response.
    fn call(&mut self, action: &str, body: &Value) -> Option<(bool, Value)> {
        self.made += 1;
        self.retry(action, body)
    }

    fn retry(&mut self, action: &str, body: &Value) -> Option<(bool, Value)> {
        let (target, id) = (format!("AmazonSQS.{action}"), format!("{}-{}", self.name, self.made));
        self.api.ask_with("/", &[("x-amz-target", &target), ("amz-sdk-invocation-id", &id)], body)
    }

    /// Sends one message after the other, each until it is acknowledged.
    fn send(mut self, queue: &str, is_over: &AtomicBool) -> Vec<Message> {
        let mut sent = vec![];
        while !is_over.load(Relaxed) {
            self.made += 1;
            let mut message =
                Message { body: format!("{}-{}", self.name, self.made), ..Message::default() };
            let request = json!({"QueueUrl": queue, "MessageBody": message.body, "MessageGroupId": self.name,
                "MessageDeduplicationId": message.body});
            while message.id.is_none() && !is_over.load(Relaxed) {
                let response = self.retry("SendMessage", &request).unwrap_or_default().1;
                message.id = response["MessageId"].as_str().map(str::to_owned);
                std::thread::sleep(SEND_PAUSE);
            }
            sent.push(message);
        }
        sent
    }

    fn work(mut self, is_over: &AtomicBool) -> BTreeMap<String, Message> {
        let mut late = vec![];
        while !is_over.load(Relaxed) {
            for queue in [STANDARD, FIFO, DEAD] {
                for message in self.receive(queue) {
                    // A message of a group that waits for its timeout holds up the others, so that is rarer.
                    match self.random.below(if queue == FIFO { 20 } else { 8 }) {
                        0 => {}
                        1 => late.push((Instant::now() + LATE, queue, message)),
                        2 | 3 => {
                            let now = json!({"QueueUrl": queue, "ReceiptHandle": message["ReceiptHandle"], "VisibilityTimeout": 0});
                            self.call("ChangeMessageVisibility", &now);
                        }
                        _ => self.delete(queue, &message),
                    }
                }
            }
            for (_, queue, message) in late.extract_if(.., |(due, ..)| *due <= Instant::now()) {
                self.delete(queue, &message);
            }
            std::thread::sleep(RECEIVE_PAUSE);
        }
        self.calls
    }

    fn empty(&mut self, queue: &str) {
        let counts = [
            "ApproximateNumberOfMessages",
            "ApproximateNumberOfMessagesNotVisible",
            "ApproximateNumberOfMessagesDelayed",
        ];
        let mut leftovers = DrainProgress::new(Instant::now());
        while !leftovers.are_stuck(Instant::now()) {
            let messages = self.receive(queue);
            if messages.is_empty() {
                let count = json!({"QueueUrl": queue, "AttributeNames": counts});
                let response = self.call("GetQueueAttributes", &count).unwrap_or_default().1;
                if counts.iter().all(|name| response["Attributes"][name] == "0") {
                    return;
                }
                std::thread::sleep(RECEIVE_PAUSE);
            }
            for message in messages {
                self.delete(queue, &message);
                leftovers.on_job(message["Body"].to_string(), Instant::now());
            }
        }
    }

    fn receive(&mut self, queue: &str) -> Vec<Value> {
        let asked = self.recorder.now();
        let receive = json!({"QueueUrl": queue, "MaxNumberOfMessages": 10});
        let mut response = self.call("ReceiveMessage", &receive).unwrap_or_default().1;
        let messages = response.get_mut("Messages").map(Value::take).unwrap_or_default();
        let messages: Vec<Value> = serde_json::from_value(messages).unwrap_or_default();
        for message in &messages {
            let (calls, call) = self.noted(queue, message, asked, true);
            calls.receives.push(call);
        }
        messages
    }

    fn delete(&mut self, queue: &str, message: &Value) {
        let asked = self.recorder.now();
        let delete = json!({"QueueUrl": queue, "ReceiptHandle": message["ReceiptHandle"]});
        let is_ok = self.call("DeleteMessage", &delete).is_some_and(|(is_ok, _)| is_ok);
        let (calls, call) = self.noted(queue, message, asked, is_ok);
        calls.deletes.push(call);
    }

    /// The calls about a message so far, and the one that has just ended.
    fn noted(
        &mut self,
        queue: &str,
        message: &Value,
        asked: u64,
        is_ok: bool,
    ) -> (&mut Message, ReceiveOrDeleteCall) {
        let [body, id] =
            ["Body", "MessageId"].map(|name| message[name].as_str().unwrap_or_default().to_owned());
        let call = ReceiveOrDeleteCall {
            queue: queue.to_owned(),
            id,
            asked,
            answered: is_ok.then(|| self.recorder.now()),
        };
        (self.calls.entry(body).or_default(), call)
    }
}
