//! Child jobs and batches: `POST /work/children` and `GET /work/children/{work_id}`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use state::{self, CHILDREN_MAX, JobId, JobState, QueueName, Rev, StepName, Token};

use super::{
    AddRequest, ApiError, BATCH_ITEMS_MAX, PAGE_MAX,
    fields::{Batch, BatchItem, Fields, missing},
    jobs::{add_item, work_id},
    query::{self, NonStringParameters},
    queues::limit,
    schema::with_worker,
    settle::finish,
};

/// The name of a batch's set, and the default name of other sets.
pub const SET_NAME_DEFAULT: &str = "items";
/// The longest digest, bytes.
const DIGEST_BYTES_MAX: usize = 64;

/// `POST /work/children`: one page of a job's children, or of a batch.
#[derive(Debug, Clone, Serialize, JsonSchema)]
#[schemars(rename = "AddChildrenRequest", transform = with_worker, extend("required" = ["work_id", "total"]))]
pub struct AddChildrenRequest<Item = AddRequest> {
    /// The id of the parent or the batch.
    pub work_id: JobId,
    /// The parent's fencing token. Without it, the call creates or continues a batch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<Token>,
    /// With `token`: the name of the set, under which the parent waits for it. Default: `items`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<StepName>,
    /// The number of children in all pages.
    #[schemars(range(max = CHILDREN_MAX))]
    pub total: u32,
    /// A hash of all items, up to 64 bytes. It keeps the pages of different lists apart.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = DIGEST_BYTES_MAX))]
    pub digest: Option<String>,
    /// The index of the first item. The server skips the items that it has, and adds none after a gap. Default: 0.
    #[schemars(range(max = CHILDREN_MAX))]
    pub offset: u32,
    /// The children, each with the fields of `POST /work/add` except `work_id`, `unique`, `group` and `depends_on`.
    #[schemars(length(max = BATCH_ITEMS_MAX))]
    pub items: Vec<Item>,
    /// Without `token`: the batch's own queue. Default: `default`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue: Option<QueueName>,
}

impl AddChildrenRequest {
    /// Reads a body.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        let Batch { items, mut fields } = Batch::from_body(body)?;
        let items = items.unwrap_or_default().into_iter();
        let items = items.map(BatchItem::into_fields).enumerate().map(add_item);
        let page = Self {
            work_id: work_id(&mut fields)?,
            token: fields.has("token").then(|| fields.token()).transpose()?,
            name: fields.name("name", StepName::parse)?,
            total: index(&mut fields, "total")?
                .ok_or_else(|| missing("total", "the number of children in all pages"))?,
            digest: fields.value("digest", "a string")?,
            offset: index(&mut fields, "offset")?.unwrap_or(0),
            items: items.collect::<Result<_, _>>()?,
            queue: fields.name("queue", QueueName::parse)?,
        };
        finish::<Self>(fields)?;
        page.check().map(|()| page)
    }

    fn check(&self) -> Result<(), ApiError> {
        if self.digest.as_ref().is_some_and(|digest| digest.len() > DIGEST_BYTES_MAX) {
            return Err(ApiError::invalid(
                "digest",
                format!("must be at most {DIGEST_BYTES_MAX} bytes"),
            ));
        }
        if self.token.is_some() && self.queue.is_some() {
            return Err(ApiError::invalid(
                "queue",
                "is only for batches; give each item its own `queue`",
            ));
        }
        if self.token.is_none()
            && self.name.as_ref().is_some_and(|name| name.as_str() != SET_NAME_DEFAULT)
        {
            return Err(ApiError::invalid(
                "name",
                "requires `token`; a batch's set is always `items`",
            ));
        }
        if u64::from(self.offset) + self.items.len() as u64 > self.total.into() {
            return Err(ApiError::invalid(
                "total",
                "must be at least `offset` plus the number of items",
            ));
        }
        let named = self.items.iter().position(|item| item.work_id.is_some());
        let reason =
            "isn't allowed for a child, whose index already makes a repeat safe; leave it out";
        named.map_or(Ok(()), |index| Err(ApiError::invalid("work_id", reason).at("items", index)))
    }
}

fn index(fields: &mut Fields<'_>, name: &str) -> Result<Option<u32>, ApiError> {
    Ok(fields.integer(name, 0..=CHILDREN_MAX.into())?.and_then(|number| number.try_into().ok()))
}

/// The response to `POST /work/children`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AddChildrenResponse {
    /// The id of the parent or the batch.
    pub work_id: JobId,
    /// The set's name.
    pub name: StepName,
    /// The set's total. It differs from the request's only if a parent replays a set that has all its children.
    pub total: u32,
    /// The number of added children: the `offset` of the next page. A queue's limits may let in only part of a page.
    pub added: u32,
    /// The set's digest; absent if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    /// The revision of this response.
    pub rev: Rev,
}

/// The numbers of a set's children.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ChildCounts {
    /// All children, including those that aren't added yet.
    pub total: u32,
    /// The children that were added.
    pub added: u32,
    /// The added children that haven't finished.
    pub unfinished: u32,
    /// The children that have completed.
    pub completed: u32,
    /// The children that have failed.
    pub failed: u32,
    /// The children that were cancelled.
    pub cancelled: u32,
    /// The children that have expired.
    pub expired: u32,
}

impl ChildCounts {
    /// The children that have failed, were cancelled or have expired.
    pub fn unsuccessful(&self) -> u32 {
        self.failed + self.cancelled + self.expired
    }
}

impl From<state::ChildCounts> for ChildCounts {
    fn from(counts: state::ChildCounts) -> Self {
        let state::ChildCounts { total, added, unfinished, completed, failed, cancelled, expired } =
            counts;
        Self { total, added, unfinished, completed, failed, cancelled, expired }
    }
}

/// A set of children.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ChildrenSummary {
    /// The set's name.
    pub name: StepName,
    /// The numbers of its children.
    #[serde(flatten)]
    pub counts: ChildCounts,
}

/// The `value` of the wait for a set, once all children have finished.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ChildrenValue {
    /// The numbers of the children.
    #[serde(flatten)]
    pub counts: ChildCounts,
    /// The set's digest; absent if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    /// All rows, if they fit in 1 KiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub items: Option<Vec<ChildRow>>,
}

/// The state of a child, as its parent sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ChildState {
    /// The child waits or runs.
    Unfinished,
    /// The child has completed.
    Completed,
    /// The child has failed.
    Failed,
    /// The child was cancelled.
    Cancelled,
    /// The child has expired.
    Expired,
}

impl ChildState {
    /// All states.
    pub const ALL: [Self; 5] =
        [Self::Unfinished, Self::Completed, Self::Failed, Self::Cancelled, Self::Expired];

    /// The job's final state; `None` for an unfinished child.
    pub fn end(self) -> Option<JobState> {
        match self {
            Self::Unfinished => None,
            Self::Completed => Some(JobState::Completed),
            Self::Failed => Some(JobState::Failed),
            Self::Cancelled => Some(JobState::Cancelled),
            Self::Expired => Some(JobState::Expired),
        }
    }

    /// The state's name in the API.
    pub fn as_str(self) -> &'static str {
        self.end().map_or("unfinished", JobState::as_str)
    }
}

impl From<Option<JobState>> for ChildState {
    fn from(end: Option<JobState>) -> Self {
        Self::ALL.into_iter().find(|state| state.end() == end).unwrap_or(Self::Unfinished)
    }
}

/// A child and its outcome.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ChildRow {
    /// The child's position in its set, from 0.
    pub index: u32,
    /// The child's id. `null` if a shortage has evicted the row.
    pub work_id: Option<JobId>,
    /// The child's state.
    pub state: ChildState,
    /// The result of a completed child, or `null`.
    pub result: Box<RawValue>,
    /// The first 256 bytes of a failed child's error, or `null`.
    pub error: Option<String>,
    /// Whether the child has completed, but its result couldn't be stored, or is no longer known.
    pub omitted: bool,
    /// With `omitted`: the cause, and how to avoid it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub omitted_reason: Option<String>,
}

/// The query of `GET /work/children/{work_id}`.
#[derive(Debug, Clone, Default, PartialEq, Eq, JsonSchema)]
pub struct ChildrenQuery {
    /// The set's name. Default: the job's newest set.
    pub name: Option<StepName>,
    /// Only children in one of these states, comma-separated or repeated.
    #[schemars(rename = "state", default)]
    pub states: Vec<ChildState>,
    /// Continues after the child with this index, usually an earlier page's `next`.
    pub after: Option<u32>,
    /// The maximum number of children on a page. Default: 100.
    #[schemars(range(min = 1, max = PAGE_MAX))]
    pub limit: Option<u32>,
    /// The token of the parent's current lease. Required without the scope `read`.
    pub token: Option<Token>,
}

impl ChildrenQuery {
    /// Reads a query.
    pub fn parse(query: Option<&str>) -> Result<Self, ApiError> {
        let kinds = NonStringParameters {
            lists: &["state"],
            repeated: &[],
            numbers: &["after", "limit", "token"],
        };
        let parameters = query::parameters(query.unwrap_or_default(), kinds)?;
        let mut fields = Fields::from_parameters(&parameters)?;
        let states = "`unfinished`, `completed`, `failed`, `cancelled` or `expired`";
        let query = Self {
            name: fields.name("name", StepName::parse)?,
            states: fields.value("state", states)?.unwrap_or_default(),
            after: index(&mut fields, "after")?,
            limit: limit(&mut fields)?,
            token: fields.has("token").then(|| fields.token()).transpose()?,
        };
        fields.finish_of::<Self>().map(|()| query)
    }
}

/// The response to `GET /work/children/{work_id}`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ChildrenResponse {
    /// The id of the parent or the batch.
    pub work_id: JobId,
    /// The set's name.
    pub name: StepName,
    /// The numbers of all its children, whatever the query is.
    pub counts: ChildCounts,
    /// The set's digest; absent if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    /// The children in input order, without those in queues that your access token isn't for. A page may be short or empty
    /// before the end.
    pub items: Vec<ChildRow>,
    /// The `after` of the next page; `null` at the end.
    pub next: Option<u32>,
    /// The revision of this response.
    pub rev: Rev,
}
