//! `GET /events`: streams the events of jobs, hosts and leaders as server-sent events (WHATWG HTML §9.2).
//!
//! Each stream has its own task, which listens and passes chunks to the response's body through a channel that holds
//! one chunk. A client that reads nothing only blocks its own task. It falls behind in the node's ring of events, and
//! is notified of the gap. Each chunk has a deadline, as every response does; a stream without new events has none.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use hyper::{
    HeaderMap,
    body::Frame,
    header::{ACCEPT, CACHE_CONTROL, HeaderName, HeaderValue},
};
use state::{QueueName, QueueRestriction, Transition, TransitionKind};
use tokio::{sync::mpsc, time::timeout};
use wire::{ApiError, Code, Event, EventType, EventsQuery};

use super::{audit, peers::kind};
use crate::{
    http::{
        call::{AdmittedRequest, Call, FromRequest, all_queues_needed, check_local, scopes::ADMIN},
        reply::{self, Failure, Response},
        shared::AllowedAdminOrigin,
    },
    node::{
        self, EventId, EventKind, LeaderChange, Listener, MemberChange, MemberState,
        NotAppliedReason, Unavailable,
    },
};

/// The media type of a stream of events.
pub(super) const EVENT_STREAM: &str = "text/event-stream";
const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
/// Asks proxies (nginx) not to buffer events.
const X_ACCEL_BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");
/// How long a client waits before it reconnects after its stream has ended, ms.
const RETRY_MS: u64 = 1_000;

/// A request for events, and whether it comes from this machine.
pub(super) struct SubscribeRequest {
    headers: HeaderMap,
    is_local: Result<(), ApiError>,
    call: Call,
}

impl FromRequest for SubscribeRequest {
    async fn from_request(arrival: AdmittedRequest) -> Result<Self, Failure> {
        let (headers, is_local) = (arrival.request.headers().clone(), check_local(&arrival));
        Ok(Self { headers, is_local, call: Call::from_request(arrival).await? })
    }
}

pub(super) async fn events(listening: SubscribeRequest) -> Result<Response, Failure> {
    let SubscribeRequest { headers, is_local, call } = listening;
    let query = EventsQuery::parse(call.query.as_deref())?;
    for queue in &query.queues {
        call.filters_within(Some(queue))?;
    }
    if query.types.contains(&EventType::Audit) {
        call.caller.require_scope(ADMIN)?;
        if call.limits().is_some() {
            return Err(all_queues_needed().into());
        }
        if call.caller.admin_origin == AllowedAdminOrigin::Machine {
            is_local?;
        }
    }
    let after = after(&headers, &query)?;
    let (pieces, body) = mpsc::channel(1);
    let slot = call.server.wait_limits.listeners.take(&call.caller);
    match slot.and_then(|slot| Ok((slot, call.server.handle.listen(after)?))).map_err(refused) {
        Ok((slot, listener)) => {
            let heartbeat = call.server.limits.event_heartbeat;
            let fed = feed(listener, query, call.restriction(), pieces, heartbeat);
            tokio::spawn(async move {
                fed.await;
                drop(slot);
            });
        }
        // A browser's `EventSource` never reconnects after a status other than 200. So it gets a stream that ends at
        // once, and then reconnects.
        Err(failure) if failure.error.retryable && is_event_source(&headers) => {
            let pause = failure.error.retry_after_ms().unwrap_or(RETRY_MS);
            let piece = format!(": {}\nretry: {pause}\n\n", failure.error.error);
            pieces.try_send(piece.into()).expect("the channel is empty");
        }
        Err(failure) => return Err(failure),
    }
    let mut response = reply::stream(EVENT_STREAM, EventBody(body), None);
    let headers = response.headers_mut();
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(X_ACCEL_BUFFERING, HeaderValue::from_static("no"));
    Ok(response)
}

/// Whether the request accepts only a stream of events (WHATWG HTML §9.2.3).
fn is_event_source(headers: &HeaderMap) -> bool {
    headers.get(ACCEPT).is_some_and(|accepted| accepted == EVENT_STREAM)
}

/// The failure for a client that can't listen, because too many others do.
fn refused(unavailable: Unavailable) -> Failure {
    let Unavailable::NotApplied(NotAppliedReason::TooManyWaiters { retry_after_ms }) = unavailable
    else {
        return unavailable.into();
    };
    let error = "This node has too many event listeners. Listen at another node, which has the same jobs' events, or \
                 try again later.";
    ApiError::new(Code::TooManyWaiters, error).with("retry_after_ms", retry_after_ms).into()
}

/// The id of the event to continue after. The header wins: a browser sends it when it reconnects, and it is then newer
/// than the id in the original address.
fn after(headers: &HeaderMap, query: &EventsQuery) -> Result<Option<EventId>, ApiError> {
    let parse = |field: &str, text: &str| {
        let invalid = || ApiError::invalid(field, "must be the `id` of an event");
        EventId::parse(text).map(Some).ok_or_else(invalid)
    };
    let header = headers.get(LAST_EVENT_ID).filter(|id| !id.is_empty());
    match (header, query.after.as_deref()) {
        (Some(id), _) => parse("Last-Event-ID", id.to_str().unwrap_or_default()),
        (None, Some(id)) => parse("after", id),
        (None, None) => Ok(None),
    }
}

/// Sends the requested events until the client disconnects or the node stops.
async fn feed(
    mut listener: Listener,
    query: EventsQuery,
    restriction: Option<QueueRestriction>,
    pieces: mpsc::Sender<Bytes>,
    heartbeat: Duration,
) {
    let matches = |kind: &EventKind| {
        query.wants(type_of(kind), queue_of(kind))
            && restriction.as_ref().is_none_or(|restriction| is_within(restriction, kind))
    };
    let render = |event: node::Event| {
        let mut event = event_to_wire(event);
        // That number includes the events of all queues.
        if restriction.is_some() {
            event.missed = None;
        }
        rendered(&event)
    };

    // Sends an id at the start, so that a client that is cut off before the first event misses no events.
    let mut piece = format!("retry: {RETRY_MS}\nid: {}\n\n", listener.position());
    loop {
        let taken = tokio::select! {
            taken = pieces.send(piece.into()) => taken,
            () = listener.ended() => return,
        };
        if taken.is_err() {
            return;
        }
        let next = tokio::select! {
            next = timeout(heartbeat, listener.next(&matches)) => next,
            () = pieces.closed() => return,
        };
        piece = match next {
            Ok(Some(events)) => events.into_iter().map(&render).collect(),
            Ok(None) => return,
            // The id also moves past events that the client didn't request, so that a reconnect doesn't search them
            // again.
            Err(_) => format!(": nothing new\nid: {}\n\n", listener.position()),
        };
    }
}

/// Whether a token for these queues may see an event. Hosts include the workers of all queues.
fn is_within(restriction: &QueueRestriction, kind: &EventKind) -> bool {
    match kind {
        EventKind::Job(transition) => restriction.has(&transition.queue),
        EventKind::LeaderElected(_) | EventKind::Gap(_) => true,
        EventKind::Host(_) | EventKind::Audit(..) => false,
    }
}

fn rendered(event: &Event) -> String {
    let json = serde_json::to_string(event).expect("an event has string keys and serializes");
    format!("id: {}\nevent: {}\ndata: {json}\n\n", event.id, event.event_type.as_str())
}

fn type_of(kind: &EventKind) -> EventType {
    match kind {
        EventKind::LeaderElected(_) => EventType::LeaderElected,
        EventKind::Gap(_) => EventType::Gap,
        EventKind::Audit(..) => EventType::Audit,
        EventKind::Host(host) => match host.state {
            MemberState::Alive => EventType::HostOnline,
            MemberState::Suspect => EventType::HostSuspect,
            MemberState::Down => EventType::HostOffline,
        },
        EventKind::Job(transition) => match transition.kind {
            TransitionKind::Added => EventType::JobAdded,
            TransitionKind::Scheduled => EventType::JobScheduled,
            TransitionKind::Pending => EventType::JobPending,
            TransitionKind::Claimed => EventType::JobClaimed,
            TransitionKind::Started => EventType::JobStarted,
            TransitionKind::Completed => EventType::JobCompleted,
            TransitionKind::Retrying => EventType::JobRetrying,
            TransitionKind::Released => EventType::JobReleased,
            TransitionKind::LeaseExpired => EventType::JobLeaseExpired,
            TransitionKind::WorkerDown => EventType::JobWorkerDown,
            TransitionKind::Failed => EventType::JobFailed,
            TransitionKind::Cancelled => EventType::JobCancelled,
            TransitionKind::Expired => EventType::JobExpired,
            TransitionKind::Retried => EventType::JobRetried,
        },
    }
}

fn queue_of(kind: &EventKind) -> Option<&QueueName> {
    match kind {
        EventKind::Job(transition) => Some(&transition.queue),
        EventKind::LeaderElected(_)
        | EventKind::Host(_)
        | EventKind::Gap(_)
        | EventKind::Audit(..) => None,
    }
}

fn event_to_wire(event: node::Event) -> Event {
    let wire_event = Event::new(event.id.to_string(), type_of(&event.kind), event.at_ms);
    match event.kind {
        EventKind::LeaderElected(LeaderChange { term, leader, gap_ms, cause, at_ms: _ }) => Event {
            leader_id: Some(leader),
            term: Some(term),
            gap_ms: Some(gap_ms),
            cause: Some(cause.as_str().to_owned()),
            ..wire_event
        },
        EventKind::Host(host) => host_event(host, wire_event),
        EventKind::Job(transition) => job_event(transition, wire_event),
        EventKind::Audit(number, call) => {
            let call = Some(Box::new(audit::present(number, &call)));
            Event { call, ..wire_event }
        }
        EventKind::Gap(gap) => Event {
            reason: Some(gap.reason.as_str().to_owned()),
            after: gap.after.map(|id| id.to_string()),
            missed: gap.missed,
            rev: Some(gap.rev),
            ..wire_event
        },
    }
}

fn host_event(host: MemberChange, wire_event: Event) -> Event {
    Event {
        node_id: Some(host.name),
        kind: host.kind.map(kind),
        incarnation: Some(host.incarnation),
        ..wire_event
    }
}

fn job_event(transition: Transition, wire_event: Event) -> Event {
    let Transition { job, queue, work_type, state, rev, attempt, .. } = transition;
    let wire_event = Event {
        work_id: Some(job),
        queue: Some(queue),
        work_type: Some(work_type),
        state: Some(state),
        rev: Some(rev),
        ..wire_event
    };
    let Some(attempt) = attempt else { return wire_event };
    Event {
        attempt: Some(attempt.number),
        token: Some(attempt.token),
        node_id: Some(attempt.worker.as_str().to_owned()),
        end: attempt.end,
        ..wire_event
    }
}

/// A response's body of unknown length, which ends when the channel closes.
#[derive(Debug)]
struct EventBody(mpsc::Receiver<Bytes>);

impl hyper::body::Body for EventBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        self.0.poll_recv(context).map(|piece| piece.map(|piece| Ok(Frame::data(piece))))
    }
}
