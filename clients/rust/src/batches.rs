//! Sends requests of the same kind together in batches. Each request gets its own response.

use std::{
    collections::VecDeque,
    future::Future,
    slice,
    sync::{Arc, Mutex},
};

use tokio::sync::oneshot;

use super::{Client, ClientError, shared_claims::UndeliveredJob};
use crate::wire::{
    AddBatchRequest, AddBatchResponse, AddRequest, AddedItem, BATCH_ITEMS_MAX, ClaimRequest,
    CompleteBatchRequest, CompleteBatchResponse, CompleteRequest, Item, SettleResponse, Work,
};

/// The most batches in flight. The next batch fills meanwhile. Limits of one and three batches were equally
/// fast.
pub(super) const IN_FLIGHT: usize = 2;
/// The most JSON in one batch, bytes, unless a single request has more. Servers accept at least 8 MiB by
/// default.
const BATCH_BYTES: usize = 4 << 20;
/// A batch of unrelated adds ends at this size, because other clients' calls wait behind each request, bytes.
const PIECE_BYTES: usize = 256 << 10;

/// A request that can be sent in a batch.
pub(super) trait Batchable: Sized + Send + Sync + 'static {
    /// The response to one request.
    type Answer: Send + 'static;

    /// The approximate length of the request's JSON, bytes.
    fn bytes(&self) -> usize;

    /// Whether the request is an add whose place among the others doesn't matter.
    fn is_unrelated_add(&self) -> bool {
        false
    }

    /// Whether the request may refer to an earlier one, so that it must not overtake a batch in flight.
    fn needs_earlier(&self) -> bool {
        false
    }

    /// Sends these requests as one batch. Returns a response for each request, in the same order.
    fn send(
        client: &Client,
        requests: &[Self],
    ) -> impl Future<Output = Result<Vec<Item<Self::Answer>>, ClientError>> + Send;
}

impl Batchable for AddRequest {
    type Answer = AddedItem;

    fn bytes(&self) -> usize {
        self.payload.as_ref().map_or(0, |payload| payload.get().len())
    }

    fn is_unrelated_add(&self) -> bool {
        !self.is_related()
    }

    fn needs_earlier(&self) -> bool {
        !self.depends_on.is_empty()
    }

    async fn send(client: &Client, jobs: &[Self]) -> Result<Vec<Item<AddedItem>>, ClientError> {
        let items: Vec<&Self> = jobs.iter().collect();
        let batch = AddBatchRequest { items, atomic: false, request_id: None };
        let response = client.post::<AddBatchResponse>("/work/add_batch", &batch).await?;
        Ok(response.value.items)
    }
}

impl Batchable for CompleteRequest {
    type Answer = SettleResponse;

    fn bytes(&self) -> usize {
        let result = self.result.as_ref().map_or(0, |result| result.get().len());
        result + self.then.iter().map(Batchable::bytes).sum::<usize>()
    }

    async fn send(
        client: &Client,
        requests: &[Self],
    ) -> Result<Vec<Item<SettleResponse>>, ClientError> {
        let batch = CompleteBatchRequest { items: requests.iter().collect::<Vec<&Self>>() };
        let response = client.post::<CompleteBatchResponse>("/work/complete_batch", &batch).await?;
        Ok(response.value.items)
    }
}

/// A completion whose caller also wants its next job.
pub(super) struct CompleteAndClaim {
    pub(super) complete: CompleteRequest,
    pub(super) claim: ClaimRequest,
}

impl Batchable for CompleteAndClaim {
    type Answer = (SettleResponse, UndeliveredJob);

    fn bytes(&self) -> usize {
        self.complete.bytes()
    }

    /// Claims a job for each request with the same claim as the first. The others get no job, so their callers claim
    /// again.
    async fn send(
        client: &Client,
        requests: &[Self],
    ) -> Result<Vec<Item<Self::Answer>>, ClientError> {
        let [first, ..] = requests else { return Ok(Vec::new()) };
        let is_alike = |request: &Self| request.claim == first.claim;
        let max = requests.iter().filter(|request| is_alike(request)).count();
        let claim = ClaimRequest { max: u32::try_from(max).ok(), ..first.claim.clone() };
        let items = requests.iter().map(|request| &request.complete).collect::<Vec<_>>();
        let batch = CompleteBatchRequest { items };
        let response = client.end_and_claim("/work/complete_batch", &batch, claim).await?;
        let (CompleteBatchResponse { items, .. }, jobs): (_, Vec<Work>) = response;
        // A job that no caller gets is released.
        let mut grants = jobs
            .into_iter()
            .map(|work| UndeliveredJob::new(client, Some(work)))
            .collect::<VecDeque<_>>();
        let responses = items.into_iter().zip(requests).map(|(item, request)| match item {
            Item::Done(ended) => {
                let grant = if is_alike(request) { grants.pop_front() } else { None };
                Item::Done((ended, grant.unwrap_or_else(|| UndeliveredJob::new(client, None))))
            }
            Item::Refused(refusal) => Item::Refused(refusal),
        });
        Ok(responses.collect())
    }
}

type ReplySender<R> = oneshot::Sender<Result<<R as Batchable>::Answer, ClientError>>;

/// The requests of one kind that wait for the next batch.
pub(super) struct Batcher<R: Batchable> {
    waiting: Mutex<BatcherState<R>>,
}

struct BatcherState<R: Batchable> {
    requests: VecDeque<(R, ReplySender<R>)>,
    in_flight: usize,
}

impl<R: Batchable> Default for Batcher<R> {
    fn default() -> Self {
        Self { waiting: Mutex::new(BatcherState { requests: VecDeque::new(), in_flight: 0 }) }
    }
}

impl<R: Batchable> std::fmt::Debug for Batcher<R> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Line").finish_non_exhaustive()
    }
}

impl<R: Batchable> Batcher<R> {
    /// Sends a request with the next batch, and waits for the request's own response.
    pub(super) async fn send_request(
        self: &Arc<Self>,
        client: &Client,
        request: R,
    ) -> Result<R::Answer, ClientError> {
        let (reply, response) = oneshot::channel();
        if self.push(request, reply) {
            tokio::spawn(send_batches(Arc::clone(self), client.clone()));
        }
        response.await.unwrap_or_else(|_| {
            Err(ClientError::Unknown { reason: "the program is ending".to_owned() })
        })
    }

    /// Adds a request. Returns whether the caller must start another task that sends batches.
    fn push(&self, request: R, reply: ReplySender<R>) -> bool {
        let mut waiting = self.waiting.lock().expect("no holder of this lock panics");
        waiting.requests.push_back((request, reply));
        let has_slot = waiting.in_flight < IN_FLIGHT;
        waiting.in_flight += usize::from(has_slot);
        has_slot
    }

    /// The next batch; `None` if the task that sends batches must end: no request waits, or the next is left to the other task.
    fn take(&self) -> Option<(Vec<R>, Vec<ReplySender<R>>)> {
        let mut waiting = self.waiting.lock().expect("no holder of this lock panics");
        let (mut bytes, is_alone) = (0, waiting.in_flight == 1);
        let fits = |(position, (request, _)): &(usize, &(R, ReplySender<R>))| {
            bytes += request.bytes();
            (*position == 0 || bytes <= BATCH_BYTES) && (is_alone || !request.needs_earlier())
        };
        let mut count =
            waiting.requests.iter().take(BATCH_ITEMS_MAX).enumerate().take_while(fits).count();
        let requests = waiting.requests.iter().take(count).map(|(request, _)| request);
        if bytes > PIECE_BYTES && requests.clone().all(R::is_unrelated_add) {
            let starts = requests
                .scan(0, |sum, request| Some(std::mem::replace(sum, *sum + request.bytes())));
            count = starts.take_while(|start| *start < PIECE_BYTES).count();
        }
        if count == 0 {
            waiting.in_flight -= 1;
            return None;
        }
        Some(waiting.requests.drain(..count).unzip())
    }
}

/// Sends batches until no request waits.
async fn send_batches<R: Batchable>(line: Arc<Batcher<R>>, client: Client) {
    while let Some((requests, replies)) = line.take() {
        let responses = send(&client, &requests).await;
        for (reply, response) in replies.into_iter().zip(responses) {
            // The caller may have stopped waiting.
            let _ = reply.send(response);
        }
    }
}

/// Sends a batch. Returns a response for each of its requests.
async fn send<R: Batchable>(
    client: &Client,
    requests: &[R],
) -> Vec<Result<R::Answer, ClientError>> {
    let error = match R::send(client, requests).await {
        Ok(items) if items.len() == requests.len() => {
            return items.into_iter().map(parse_response).collect();
        }
        Ok(items) => ClientError::Unknown {
            reason: format!("{} answers came to {} requests", items.len(), requests.len()),
        },
        Err(error) => error,
    };
    if requests.len() == 1 || error.may_still_get_response() {
        return requests.iter().map(|_| Err(error.clone())).collect();
    }
    // One request may have caused the refusal of the whole batch. So send each request alone, to get its own
    // response.
    let mut responses = Vec::with_capacity(requests.len());
    for request in requests {
        responses.extend(Box::pin(send(client, slice::from_ref(request))).await);
    }
    responses
}

fn parse_response<A>(item: Item<A>) -> Result<A, ClientError> {
    match item {
        Item::Done(response) => Ok(response),
        Item::Refused(refusal) => Err(ClientError::Api(Box::new(refusal.alone()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unrelated_adds_go_in_small_batches() {
        for (group, count) in [(None, 3), ("g".parse().ok(), 9)] {
            let (batcher, payload) =
                (Batcher::default(), serde_json::value::to_raw_value(&"x".repeat(100_000)).ok());
            for job in vec![AddRequest { payload, group, ..AddRequest::default() }; 9] {
                batcher.push(job, oneshot::channel().0);
            }
            assert_eq!(batcher.take().unwrap().0.len(), count);
        }
    }

    #[test]
    fn an_add_with_dependencies_waits_for_the_batch_in_flight() {
        let batcher = Batcher::default();
        let add = |depends_on| {
            batcher.push(AddRequest { depends_on, ..AddRequest::default() }, oneshot::channel().0)
        };
        let take = || batcher.take().map(|batch| batch.0.len());
        assert_eq!((add(vec![]), take()), (true, Some(1)));
        assert_eq!((add(vec!["parent".parse().unwrap()]), take()), (true, None));
        // The first task has its response.
        assert_eq!((take(), take()), (Some(1), None));
    }
}
