//! The output of jobs. Each attempt has one stream of bytes, named by the job's id and the attempt's token.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::{AttemptEnd, JobId, JobState, Rev, Token, WorkerId};

use super::{
    ApiError, Item,
    fields::{Fields, missing},
    jobs::work_id,
    query,
    settle::{finish, report},
};

/// The most text in one `POST /work/logs`, bytes.
pub const LOG_WRITE_BYTES_MAX: usize = 256 << 10;
/// The largest offset. With the text after it, it is still exact in every JSON parser.
const OFFSET_MAX: u64 = 1 << 52;

/// `POST /work/logs`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct WriteLogsRequest {
    /// Up to 1000 pieces of output, with 256 KiB of text in all.
    pub items: Vec<LogItem>,
}

/// A piece of an attempt's output.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(extend("required" = ["work_id", "token", "offset", "text"]))]
pub struct LogItem {
    /// The job's id.
    pub work_id: JobId,
    /// The token from the claim's response. It is accepted after its lease has ended, too.
    pub token: Token,
    /// How many bytes of UTF-8 the attempt has printed before this text.
    pub offset: u64,
    /// The output.
    pub text: String,
    /// Whether the attempt's output ends with this text, so that readers need not wait for more. Default: `false`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub last: bool,
}

impl WriteLogsRequest {
    /// Reads a body.
    pub fn parse(body: &[u8]) -> Result<Self, ApiError> {
        report(body, |mut fields| {
            let items = fields.items("items")?;
            finish::<Self>(fields)?;
            let items = items.ok_or_else(|| missing("items", "a list of pieces of output"))?;
            let items = items.into_iter().enumerate().map(|(index, raw)| {
                let item = Fields::from_raw(raw).and_then(LogItem::from_fields);
                item.map_err(|problem| problem.at("items", index))
            });
            let items: Vec<LogItem> = items.collect::<Result<_, _>>()?;
            match items.iter().map(|item| item.text.len()).sum() {
                ..=LOG_WRITE_BYTES_MAX => Ok(Self { items }),
                bytes => Err(ApiError::too_large("items", bytes, LOG_WRITE_BYTES_MAX)),
            }
        })
    }
}

impl LogItem {
    fn from_fields(mut fields: Fields<'_>) -> Result<Self, ApiError> {
        let (work_id, token) = (work_id(&mut fields)?, fields.token()?);
        let (offset, text) = (fields.integer("offset", 0..=OFFSET_MAX)?, fields.text("text"));
        let last = fields.value("last", "true or false")?.unwrap_or(false);
        finish::<Self>(fields)?;
        Ok(Self {
            work_id,
            token,
            offset: offset
                .ok_or_else(|| missing("offset", "the number of bytes before this text"))?,
            text: text.ok_or_else(|| missing("text", "the output"))?,
            last,
        })
    }
}

/// The response to `POST /work/logs`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct WriteLogsResponse {
    /// The result or the error of each piece, in the same order.
    pub items: Vec<Item<LogReceipt>>,
    /// The revision that the server has applied.
    pub rev: Rev,
}

/// The result for one piece of output.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogReceipt {
    /// Whether a server has the piece. A dropped piece may be sent again later.
    pub status: LogStatus,
    /// After `dropped`: a human-readable reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// Whether a piece of output was stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LogStatus {
    /// A server has it.
    Stored,
    /// It exceeded a limit, or no server stored it in time.
    Dropped,
}

/// The query of `GET /work/logs/{work_id}`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, JsonSchema)]
pub struct LogsQuery {
    /// Reads only the attempt with this token. Default: all attempts, oldest first.
    pub token: Option<Token>,
    /// Begins at this byte of that attempt's output. Requires `token`.
    pub offset: Option<u64>,
    /// Begins this many stored bytes before the end.
    pub tail_bytes: Option<u64>,
}

impl LogsQuery {
    /// Reads a query.
    pub fn parse(query: Option<&str>) -> Result<Self, ApiError> {
        let kinds = query::NonStringParameters {
            numbers: &["token", "offset", "tail_bytes"],
            ..query::NonStringParameters::default()
        };
        let parameters = query::parameters(query.unwrap_or_default(), kinds)?;
        let mut fields = Fields::from_parameters(&parameters)?;
        let token = fields.has("token").then(|| fields.token()).transpose()?;
        let offset = fields.integer("offset", 0..=2 * OFFSET_MAX - 1)?;
        let tail_bytes = fields.integer("tail_bytes", 0..=2 * OFFSET_MAX - 1)?;
        fields.finish_of::<Self>()?;
        match (token, offset, tail_bytes) {
            (_, Some(_), Some(_)) => Err(ApiError::invalid(
                "tail_bytes",
                "can't be combined with `offset`; send one of them",
            )),
            (None, Some(_), _) => Err(missing("token", "the attempt's token with `offset`")),
            _ => Ok(Self { token, offset, tail_bytes }),
        }
    }
}

/// The response to `GET /work/logs/{work_id}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogsResponse {
    /// The job's id.
    pub work_id: JobId,
    /// The job's state. Absent if only its output is left.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<JobState>,
    /// All attempts that the job's history or its output has, oldest first.
    pub attempts: Vec<LogAttempt>,
    /// Up to 1 MiB of output, ordered by token and offset. It is untrusted text.
    pub pieces: Vec<LogPiece>,
    /// The parts before and between these pieces that no responding server has.
    pub gaps: Vec<LogGap>,
    /// The servers that didn't respond. They may have more of the output.
    pub unreachable: Vec<String>,
    /// The query that continues this response. Absent if nothing more is stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<LogPosition>,
    /// The revision that the server has applied.
    pub rev: Rev,
}

/// An attempt, and the length of its output.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogAttempt {
    /// The number of the attempt, from 1.
    pub attempt: u32,
    /// The token of the attempt.
    pub token: Token,
    /// The worker that held the job.
    pub node_id: WorkerId,
    /// When the worker got the job, in ms since the Unix epoch.
    pub claimed_at_ms: u64,
    /// How the attempt ended. Absent while it runs, and if the job's history no longer has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end: Option<AttemptEnd>,
    /// The offset after its last stored byte. 0 if it has no output.
    pub bytes: u64,
    /// Whether more output may arrive: the attempt runs, or has ended in the last 3 s and its output isn't complete.
    pub live: bool,
}

/// A contiguous part of an attempt's output.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogPiece {
    /// The token of the attempt.
    pub token: Token,
    /// The position of its first byte.
    pub offset: u64,
    /// The output.
    pub text: String,
}

/// A missing part of an attempt's output.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogGap {
    /// The token of the attempt.
    pub token: Token,
    /// The position of its first byte.
    pub offset: u64,
    /// Its length.
    pub bytes: u64,
}

/// A position in a job's output.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogPosition {
    /// The token of the attempt.
    pub token: Token,
    /// The position in that attempt's output, bytes.
    pub offset: u64,
}

impl From<LogPosition> for LogsQuery {
    fn from(LogPosition { token, offset }: LogPosition) -> Self {
        Self { token: Some(token), offset: Some(offset), tail_bytes: None }
    }
}

/// The response to `DELETE /work/logs/{work_id}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeleteLogsResponse {
    /// Always `deleted`.
    pub status: String,
    /// The job's id.
    pub work_id: JobId,
    /// The servers that didn't confirm it. They may still have output, so repeat the call when they are back.
    pub unreachable: Vec<String>,
    /// The revision that the server has applied.
    pub rev: Rev,
}
