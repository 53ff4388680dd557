//! Events: `GET /events`.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::{AttemptEnd, JobId, JobState, QueueName, Rev, Token, WorkType};

use super::{
    ApiError, AuditedCall, MemberKind,
    fields::Fields,
    query::{self, NonStringParameters},
};

const KINDS: NonStringParameters =
    NonStringParameters { lists: &["types", "queue"], repeated: &[], numbers: &[] };

macro_rules! types {
    ($($(#[doc = $doc:literal])* $name:ident $text:literal;)*) => {
        /// The type of an event.
        #[derive(
            Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
        )]
        pub enum EventType {
            $($(#[doc = $doc])* #[serde(rename = $text)] $name,)*
            /// An event type of a newer server.
            #[serde(other)]
            #[schemars(skip)]
            Other,
        }

        impl EventType {
            /// All types that servers of this version send.
            pub const ALL: &'static [Self] = &[$(Self::$name),*];

            /// The type's name.
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$name => $text,)* Self::Other => "other" }
            }
        }
    };
}

types! {
    /// The cluster has a new leader.
    LeaderElected "leader_elected";
    /// A server or worker joined, came back, or responds again.
    HostOnline "host_online";
    /// A server or worker doesn't respond. It counts as offline if that lasts.
    HostSuspect "host_suspect";
    /// A server or worker failed or left.
    HostOffline "host_offline";
    /// The job was added.
    JobAdded "job_added";
    /// The job is no longer blocked, and is delayed.
    JobScheduled "job_scheduled";
    /// Workers can claim the job now: its delay is over, or the last job that it waited for has ended.
    JobPending "job_pending";
    /// A worker claimed the job.
    JobClaimed "job_claimed";
    /// The worker started the job.
    JobStarted "job_started";
    /// The job is completed.
    JobCompleted "job_completed";
    /// An attempt failed. Another attempt follows.
    JobRetrying "job_retrying";
    /// The worker returned the job to its queue.
    JobReleased "job_released";
    /// The lease expired. Another attempt follows.
    JobLeaseExpired "job_lease_expired";
    /// The worker failed or restarted. Another attempt follows.
    JobWorkerDown "job_worker_down";
    /// The job failed permanently.
    JobFailed "job_failed";
    /// The job was cancelled, or its queue was purged.
    JobCancelled "job_cancelled";
    /// No worker claimed the job within `expires_in_ms`.
    JobExpired "job_expired";
    /// The finished job was retried.
    JobRetried "job_retried";
    /// An operator changed the cluster, or a server refused a call. Only sent if `types` names it in full, to callers that may
    /// use `GET /audit`.
    Audit "audit";
    /// Events are missing here.
    Gap "gap";
}

/// The query of `GET /events`.
#[derive(Debug, Clone, PartialEq, Eq, Default, JsonSchema)]
pub struct EventsQuery {
    /// Only events of these types, comma-separated or repeated. `job_*` stands for all types that begin with
    /// `job_`. Default: all except `audit`.
    #[schemars(with = "Vec<String>")]
    pub types: BTreeSet<EventType>,
    /// Only jobs of these queues, comma-separated or repeated. Doesn't affect events that aren't about jobs. Default:
    /// all.
    #[schemars(rename = "queue")]
    pub queues: BTreeSet<QueueName>,
    /// Continues after the event with this id. The header `Last-Event-ID` has precedence.
    pub after: Option<String>,
}

impl EventsQuery {
    /// Reads the query.
    pub fn parse(query: Option<&str>) -> Result<Self, ApiError> {
        let parameters = query::parameters(query.unwrap_or_default(), KINDS)?;
        let mut fields = Fields::from_parameters(&parameters)?;
        let patterns: Vec<String> =
            fields.value("types", "names of types, such as \"job_*\"")?.unwrap_or_default();
        let read = Self {
            types: types(&patterns)?,
            queues: fields.names("queue", QueueName::parse)?.into_iter().collect(),
            after: fields.value("after", "the id of an event")?,
        };
        fields.finish_of::<Self>().map(|()| read)
    }

    /// Whether the client requested this event.
    pub fn wants(&self, event_type: EventType, queue: Option<&QueueName>) -> bool {
        let is_usual = self.types.is_empty() && event_type != EventType::Audit;
        let is_type = is_usual || self.types.contains(&event_type);
        let is_queue =
            self.queues.is_empty() || queue.is_none_or(|queue| self.queues.contains(queue));
        event_type == EventType::Gap || (is_type && is_queue)
    }
}

/// The types that match these patterns.
fn types(patterns: &[String]) -> Result<BTreeSet<EventType>, ApiError> {
    let mut types = BTreeSet::new();
    for pattern in patterns {
        let fits = |event_type: &&EventType| match pattern.strip_suffix('*') {
            Some(beginning) => {
                **event_type != EventType::Audit && event_type.as_str().starts_with(beginning)
            }
            None => event_type.as_str() == pattern,
        };
        let fitting: Vec<_> = EventType::ALL.iter().filter(fits).collect();
        types.extend(fitting.iter().copied());
        if fitting.is_empty() {
            let known: Vec<_> = EventType::ALL.iter().map(|known| known.as_str()).collect();
            let reason =
                format!("has the unknown type `{pattern}`; the types are {}", known.join(", "));
            return Err(ApiError::invalid("types", reason));
        }
    }
    Ok(types)
}

/// An event: the `data` of a server-sent event. Fields without a value are absent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Event {
    /// The event's id. To continue after this event, send the id as `after` or `Last-Event-ID` to the same server.
    pub id: String,
    /// What happened.
    #[serde(rename = "type")]
    pub event_type: EventType,
    /// When it happened, in ms since the Unix epoch. Events of jobs have the time of the leader's clock, others that of
    /// the responding server.
    pub at_ms: u64,
    /// `job_*`: the job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub work_id: Option<JobId>,
    /// `job_*`: the job's queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<QueueName>,
    /// `job_*`: the job's type.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub work_type: Option<WorkType>,
    /// `job_*`: the job's new state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<JobState>,
    /// `job_*`: the revision of the change. `gap`: the revision that the server had applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rev: Option<Rev>,
    /// `job_*` about an attempt: its number, from 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempt: Option<u32>,
    /// `job_*` about an attempt: its token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<Token>,
    /// `job_*` about an attempt that has ended: how it ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end: Option<AttemptEnd>,
    /// `host_*`: the server or worker. `job_*` about an attempt: the worker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_id: Option<String>,
    /// `host_*`: the kind of member, as in `GET /peers`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<MemberKind>,
    /// `host_*`: a number that grows when the member restarts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incarnation: Option<u64>,
    /// `leader_elected`: the new leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader_id: Option<String>,
    /// `leader_elected`: the Raft term.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub term: Option<u64>,
    /// `leader_elected`: how long the server had no contact with a leader, in ms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gap_ms: Option<u64>,
    /// `leader_elected`: why the leader changed, as in `GET /election/status`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// `gap`: why events are missing: `too_slow`, `too_old`, `other_run`, `snapshot` or `overrun`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// `gap`: the id of the last event before the gap. Absent when the server itself missed the events.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
    /// `gap`: how many events are missing, of all types; absent if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missed: Option<u64>,
    /// `audit`: the call.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub call: Option<Box<AuditedCall>>,
}

impl Event {
    /// An event without any further fields.
    pub fn new(id: String, event_type: EventType, at_ms: u64) -> Self {
        Self {
            id,
            event_type,
            at_ms,
            work_id: None,
            queue: None,
            work_type: None,
            state: None,
            rev: None,
            attempt: None,
            token: None,
            end: None,
            node_id: None,
            kind: None,
            incarnation: None,
            leader_id: None,
            term: None,
            gap_ms: None,
            cause: None,
            reason: None,
            after: None,
            missed: None,
            call: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(query: &str) -> Result<EventsQuery, ApiError> {
        EventsQuery::parse(Some(query))
    }

    #[test]
    fn a_star_stands_for_all_that_begin_so() {
        let read = parse("types=host_*,leader_elected&types=job_expired").unwrap();
        let names: Vec<_> = read.types.iter().map(|event_type| event_type.as_str()).collect();
        let expected =
            ["leader_elected", "host_online", "host_suspect", "host_offline", "job_expired"];
        assert_eq!(names, expected);
        assert_eq!(parse("types=*").unwrap().types.len(), EventType::ALL.len() - 1);
        assert_eq!(EventsQuery::parse(None).unwrap(), EventsQuery::default());
    }

    #[test]
    fn what_is_not_known_is_named() {
        for (query, field) in [
            ("types=job_lost", "types"),
            ("types=x*", "types"),
            ("types=other", "types"),
            ("queue=a%20b", "queue"),
            ("limit=1", "limit"),
        ] {
            assert_eq!(parse(query).unwrap_err().details["field"], field, "{query}");
        }
        let error = parse("types=job_lost").unwrap_err().error;
        assert!(error.contains("job_lost") && error.contains("job_added"), "{error}");
    }

    #[test]
    fn a_queue_is_a_filter_of_jobs_and_a_gap_passes_every_filter() {
        let [mail, other] = ["mail", "other"].map(|name| QueueName::parse(name).unwrap());
        let query = parse("queue=mail,more").unwrap();
        assert!(query.wants(EventType::JobAdded, Some(&mail)));
        assert!(!query.wants(EventType::JobAdded, Some(&other)));
        assert!(query.wants(EventType::HostOnline, None));
        let query = parse("queue=mail&types=job_added").unwrap();
        assert!(!query.wants(EventType::HostOnline, None));
        assert!(!query.wants(EventType::JobFailed, Some(&mail)));
        assert!(query.wants(EventType::Gap, None));
    }

    #[test]
    fn the_audit_is_only_sent_to_those_who_name_it() {
        assert!(parse("types=job_added,audit").unwrap().wants(EventType::Audit, None));
        for query in ["", "types=*", "types=job_added", "queue=mail"] {
            assert!(!parse(query).unwrap().wants(EventType::Audit, None), "{query}");
        }
        assert_eq!(parse("types=aud*").unwrap_err().details["field"], "types");
    }

    #[test]
    fn a_type_is_on_the_wire_what_its_name_is_and_a_newer_one_is_read() {
        for event_type in EventType::ALL {
            assert_eq!(serde_json::to_value(event_type).unwrap(), event_type.as_str());
        }
        let newer = r#"{"id": "x", "type": "job_moved", "at_ms": 1, "to": "q"}"#;
        let read: Event = serde_json::from_str(newer).unwrap();
        assert_eq!(read.event_type, EventType::Other);
    }

    #[test]
    fn an_event_has_what_it_is_about_and_nothing_else() {
        let event = Event { missed: Some(3), ..Event::new("a-1".into(), EventType::Gap, 7) };
        let json = serde_json::to_string(&event).unwrap();
        assert_eq!(json, r#"{"id":"a-1","type":"gap","at_ms":7,"missed":3}"#);
    }
}
