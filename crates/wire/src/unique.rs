//! `unique` and `on_duplicate` of a job.

use state::{KEY_BYTES_MAX, TAGS_MAX, UNIQUE_TAG};

use super::{AddRequest, ApiError, fields::Fields};

/// Takes both fields, and checks them against the other fields of `job`.
pub(super) fn unique(fields: &mut Fields<'_>, job: &mut AddRequest) -> Result<(), ApiError> {
    let expected = format_args!("a string of 1 to {KEY_BYTES_MAX} bytes");
    job.unique = fields.value("unique", expected)?;
    job.on_duplicate = fields.value("on_duplicate", "\"skip\", \"follow\" or \"replace\"")?;
    let reason = match &job.unique {
        None if job.on_duplicate.is_some() => {
            return Err(ApiError::invalid(
                "on_duplicate",
                "requires `unique`; send both or neither",
            ));
        }
        Some(key) if !(1..=KEY_BYTES_MAX).contains(&key.len()) => format!("must be {expected}"),
        Some(_) if !job.depends_on.is_empty() => {
            "can't be combined with `depends_on`; send one of them".to_owned()
        }
        Some(_) if job.tags.contains_key(UNIQUE_TAG) => {
            format!("is stored as the tag `{UNIQUE_TAG}`; remove that tag from `tags`")
        }
        Some(_) if job.tags.len() >= TAGS_MAX => {
            format!("is stored as a tag; send at most {} other `tags`", TAGS_MAX - 1)
        }
        _ => return Ok(()),
    };
    Err(ApiError::invalid("unique", reason))
}
