//! The needs of jobs, and the capacity of workers.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{ApiError, TAGS_MAX, fields::Fields};

/// The longest name and text, bytes.
const TEXT_BYTES_MAX: usize = 256;

/// The needs of a job, by name.
pub type Needs = BTreeMap<String, Need>;
/// The capacity of a worker, by name.
pub type Capacity = BTreeMap<String, Resource>;

/// A need of a job: an amount or a kind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum Need {
    /// An amount that the worker's other jobs must leave free.
    Amount(u64),
    /// A kind that the worker must have.
    Kind(String),
}

/// A part of a worker's capacity: an amount that its jobs share, or kinds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
#[schemars(rename = "Has")]
pub enum Resource {
    /// An amount that all jobs of the worker share.
    Amount(u64),
    /// One kind.
    Kind(String),
    /// Several kinds.
    Kinds(Vec<String>),
}

/// Reads the needs of a job.
pub(super) fn needs(fields: &mut Fields<'_>) -> Result<Needs, ApiError> {
    let needs: Needs = entries(fields, "needs", "whole numbers and texts")?;
    let texts = needs.values().filter_map(|need| match need {
        Need::Kind(kind) => Some(kind),
        Need::Amount(_) => None,
    });
    are_short("needs", needs.keys().chain(texts)).map(|()| needs)
}

/// Reads the capacity of a worker.
pub(super) fn capacity(fields: &mut Fields<'_>) -> Result<Capacity, ApiError> {
    let capacity: Capacity =
        entries(fields, "capacity", "whole numbers, texts and lists of texts")?;
    let texts = capacity.values().flat_map(|has| match has {
        Resource::Amount(_) => &[][..],
        Resource::Kind(kind) => std::slice::from_ref(kind),
        Resource::Kinds(kinds) => kinds,
    });
    are_short("capacity", capacity.keys().chain(texts)).map(|()| capacity)
}

fn entries<T: DeserializeOwned>(
    fields: &mut Fields<'_>,
    name: &str,
    of: &str,
) -> Result<BTreeMap<String, T>, ApiError> {
    let expected = format_args!("an object of at most {TAGS_MAX} {of}, such as {{\"cores\": 4}}");
    let entries = fields.value::<BTreeMap<String, T>>(name, expected)?.unwrap_or_default();
    if entries.len() > TAGS_MAX {
        return Err(ApiError::invalid(name, format!("must be {expected}")));
    }
    Ok(entries)
}

fn are_short<'text>(
    name: &str,
    mut texts: impl Iterator<Item = &'text String>,
) -> Result<(), ApiError> {
    if texts.any(|text| text.len() > TEXT_BYTES_MAX) {
        let reason = format!("must have names and texts of at most {TEXT_BYTES_MAX} bytes");
        return Err(ApiError::invalid(name, reason));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::{AddRequest, ClaimKind, ClaimRequest, Need, Resource};

    fn add(body: &str) -> Result<AddRequest, String> {
        AddRequest::parse(body.as_bytes()).map_err(|error| error.error)
    }

    fn claim(body: &str) -> Result<ClaimRequest, String> {
        ClaimRequest::parse(ClaimKind::One, body.as_bytes(), None).map_err(|error| error.error)
    }

    #[test]
    fn needs_and_capacities_are_written_as_people_think_of_them() {
        let job = add(r#"{"payload":1,"needs":{"vram_gb":24,"gpu":"a100"}}"#).unwrap();
        assert_eq!(job.needs["vram_gb"], Need::Amount(24));
        assert_eq!(job.needs["gpu"], Need::Kind("a100".into()));
        let claim = claim(r#"{"node_id":"w","capacity":{"vram_gb":80,"gpu":["a100","h100"]}}"#);
        let capacity = claim.unwrap().capacity;
        assert_eq!(capacity["vram_gb"], Resource::Amount(80));
        assert_eq!(capacity["gpu"], Resource::Kinds(vec!["a100".into(), "h100".into()]));
    }

    #[test]
    fn what_is_no_amount_and_no_text_is_refused_by_its_field() {
        for needs in ["[4]", r#"{"cores":1.5}"#, r#"{"cores":-1}"#, r#"{"cores":null}"#] {
            let error = add(&format!(r#"{{"payload":1,"needs":{needs}}}"#)).unwrap_err();
            assert!(error.starts_with("`needs` must be an object of at most 16"), "{error}");
        }
        let error = claim(r#"{"node_id":"w","capacity":"8 cores"}"#).unwrap_err();
        assert!(error.starts_with("`capacity` must be an object"), "{error}");
    }

    // Situation: a program written for the released build has a payload with such names. Claim: it stays a payload.
    #[test]
    fn the_short_form_keeps_what_it_was() {
        let job = add(r#"{"needs":{"cores":4},"private":true,"depends_min":1,"run_max_ms":5}"#);
        let job = job.unwrap();
        assert!(job.needs.is_empty() && job.private.is_none());
        assert!(job.payload.unwrap().get().contains("\"cores\""));
        assert!(job.hint.unwrap().contains("`needs`"), "its writer may have meant the other thing");
    }
}
