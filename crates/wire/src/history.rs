//! Finished jobs: `GET /work/history`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::{JobState, Rev};

use super::{
    ApiError, Freshness, Job,
    fields::Fields,
    query::{self, NonStringParameters},
    read::freshness,
};

/// The default `limit`.
const LIMIT_DEFAULT: u64 = 100;
/// The maximum number of jobs in a response.
const LIMIT_MAX: u64 = 1000;
const KINDS: NonStringParameters =
    NonStringParameters { lists: &["status"], repeated: &[], numbers: &["limit"] };

/// The query of `GET /work/history`.
#[derive(Debug, Clone, PartialEq, Eq, JsonSchema)]
pub struct HistoryQuery {
    /// Only jobs that ended in one of these states, comma-separated or repeated. Default: all.
    #[schemars(rename = "status")]
    pub states: Vec<JobState>,
    /// The maximum number of jobs in the response. Default: 100.
    #[schemars(range(min = 1, max = LIMIT_MAX))]
    pub limit: usize,
    /// Whether the response includes all acknowledged changes (`linearizable`) or may be older (`stale`). Default:
    /// `linearizable`.
    #[schemars(rename = "consistency", default)]
    pub freshness: Freshness,
}

impl HistoryQuery {
    /// Reads the query.
    pub fn parse(query: Option<&str>) -> Result<Self, ApiError> {
        let parameters = query::parameters(query.unwrap_or_default(), KINDS)?;
        let mut fields = Fields::from_parameters(&parameters)?;
        let limit = fields.integer("limit", 1..=LIMIT_MAX)?.unwrap_or(LIMIT_DEFAULT);
        let read = Self {
            states: states(&mut fields)?,
            limit: usize::try_from(limit).expect("the range was checked"),
            freshness: freshness(&mut fields)?,
        };
        fields.finish_of::<Self>().map(|()| read)
    }
}

fn states(fields: &mut Fields<'_>) -> Result<Vec<JobState>, ApiError> {
    let expected = "one or more of completed, failed, cancelled, expired";
    let states = fields.value::<Vec<JobState>>("status", expected)?.unwrap_or_default();
    if states.iter().all(|state| state.is_terminal()) {
        Ok(states)
    } else {
        Err(ApiError::invalid("status", format!("must be {expected}")))
    }
}

/// The response to `GET /work/history`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct HistoryResponse {
    /// The finished jobs, the latest first: those of the last hour, then those in the archive of the responding server.
    pub history: Vec<Job>,
    /// The number of jobs in the response.
    pub count: usize,
    /// Why the archive could not be read; absent if it could.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive_unavailable: Option<String>,
    /// The revision of this response.
    pub rev: Rev,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_history_names_its_states_and_its_length() {
        let all = HistoryQuery { states: vec![], limit: 100, freshness: Freshness::Linearizable };
        assert_eq!(HistoryQuery::parse(None).unwrap(), all);
        let query = "status=failed,expired&limit=7&status=cancelled&consistency=stale";
        let read = HistoryQuery::parse(Some(query)).unwrap();
        let states = vec![JobState::Failed, JobState::Expired, JobState::Cancelled];
        assert_eq!(read, HistoryQuery { states, limit: 7, freshness: Freshness::Stale });
        for (query, field) in [
            ("status=pending", "status"),
            ("status=failed,bad", "status"),
            ("limit=0", "limit"),
            ("limit=1001", "limit"),
            ("limit=x", "limit"),
            ("queue=a", "queue"),
        ] {
            assert_eq!(HistoryQuery::parse(Some(query)).unwrap_err().details["field"], field);
        }
    }
}
