//! S31: a message sent through the SQS API is delivered once per visibility timeout, until it is deleted. The messages
//! of a FIFO group are delivered in order.
//!
//! Times are ns on the clock of the events.

use serde::{Deserialize, Serialize};

use crate::checker::{CheckerResult, CheckerResultBuilder, Promise};

const AGAIN: &str = "received again";
const IN_TURN: &str = "waited for their turn";

/// The messages of one sender, after receivers have deleted all that they could get.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SqsSenderRecord {
    /// When the queues were empty.
    pub t: u64,
    /// Whether they are one group of a FIFO queue.
    pub is_group: bool,
    /// Whether a late delete also ends a message that has moved to the dead letters, as since log version 7.
    #[serde(default)]
    pub deletes_dead_letters: bool,
    /// In the order of their sends. Each began after the one before was acknowledged.
    pub messages: Vec<Message>,
}

/// One message, and the calls about it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// Its body, which no other has.
    pub body: String,
    /// The id in the response to its send; `None` if there was no response.
    pub id: Option<String>,
    /// The receives that got it.
    #[serde(default)]
    pub receives: Vec<ReceiveOrDeleteCall>,
    /// The deletes that were sent.
    #[serde(default)]
    pub deletes: Vec<ReceiveOrDeleteCall>,
}

/// A receive or a delete, with its retries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceiveOrDeleteCall {
    /// The queue that it named.
    pub queue: String,
    /// The id of the message, as it was received.
    pub id: String,
    /// When it was first sent.
    pub asked: u64,
    /// When it succeeded; `None`: never.
    pub answered: Option<u64>,
}

/// Checks S31.
#[derive(Debug, Default)]
pub(super) struct SqsDeliveryChecker {
    finding: CheckerResultBuilder,
    is_shown: bool,
}

impl SqsDeliveryChecker {
    pub(super) fn on_messages(&mut self, sent: &SqsSenderRecord) {
        self.is_shown = true;
        sent.messages.iter().for_each(|message| self.judge(message, sent.deletes_dead_letters));
        for pair in sent.messages.windows(2).filter(|_| sent.is_group) {
            self.judge_order(&pair[0], &pair[1]);
        }
    }

    fn judge(&mut self, message: &Message, deletes_dead_letters: bool) {
        let Message { id, receives, deletes, .. } = message;
        self.finding.counts.add("messages");
        let Some(first) = receives.first() else {
            if id.is_some() {
                self.violate(message, "its send was acknowledged, but nobody received it");
            }
            return;
        };
        if receives.iter().any(|receive| receive.id != *id.as_ref().unwrap_or(&first.id)) {
            self.violate(message, "it has two ids, so a retry added it again");
        }
        let is_deleted = |receive: &ReceiveOrDeleteCall| {
            let is_before =
                |delete: &ReceiveOrDeleteCall| delete.answered.is_some_and(|at| at < receive.asked);
            deletes.iter().any(|delete| {
                (deletes_dead_letters || delete.queue == receive.queue) && is_before(delete)
            })
        };
        if receives.iter().any(is_deleted) {
            self.violate(message, "it was received after its delete was acknowledged");
        }
        if deletes.is_empty() {
            self.violate(message, "nobody deleted it, but it didn't come again");
        }
        if receives.iter().any(|receive| receive.queue != first.queue) {
            self.finding.counts.add("dead letters");
        }
        receives[1..].iter().for_each(|_| self.finding.counts.add(AGAIN));
    }

    fn judge_order(&mut self, earlier: &Message, later: &Message) {
        let Some(got) = later.receives.iter().filter_map(|receive| receive.answered).min() else {
            return;
        };
        let is_ended = earlier.deletes.iter().any(|delete| delete.asked < got);
        if !is_ended || earlier.receives.iter().any(|receive| receive.asked > got) {
            self.violate(later, &format!("it was received before {} was deleted", earlier.body));
        } else if earlier.receives.len() > 1 {
            self.finding.counts.add(IN_TURN);
        }
    }

    fn violate(&mut self, message: &Message, sentence: &str) {
        self.finding.violate(&[], format!("message {}: {sentence}", message.body));
    }

    /// Returns `None` for a history without messages.
    pub(super) fn finish(self) -> Option<CheckerResult> {
        let untested =
            [AGAIN, IN_TURN].into_iter().find(|count| self.finding.counts.get(count) == 0);
        let untested = untested.map(|count| format!("0 {count}"));
        self.is_shown.then(|| self.finding.close(Promise::S31, untested))
    }
}
