//! Finds access tokens that are in use and expire soon.

use std::time::Duration;

use state::{AccessControl, TokenName, TokenRecord, WallMs};

use super::{
    observations::Observations,
    problem::{Problem, ProblemCode, Severity},
    text::{short, span},
};
use crate::node::common::RemedyCommand;

const HOUR_MS: u64 = 3_600_000;
/// A token is in use for this long after a call, ms. Some programs run once a month.
const IN_USE_MS: u64 = 35 * 24 * HOUR_MS;
/// The shortest and the longest time between the warning and a token's end, ms. Between them, it is a fifth of the token's time.
const NOTICE_MS: (u64, u64) = (HOUR_MS, 14 * 24 * HOUR_MS);
/// The most tokens that a problem names.
const NAMED_MAX: usize = 5;

/// The end of an access token that is in use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenExpiry {
    /// The token's name.
    pub name: TokenName,
    /// The time until it expires, ms.
    pub left_ms: u64,
    /// The time from which its replacement is overdue.
    due: WallMs,
}

impl TokenExpiry {
    /// The ends of all tokens that are in use and expire, the earliest first.
    pub fn all(access: &AccessControl, now: WallMs) -> Vec<Self> {
        let mut ends: Vec<_> = access.tokens().filter_map(|token| Self::new(token, now)).collect();
        ends.sort_by_key(|end| end.left_ms);
        ends
    }

    fn new(token: &TokenRecord, WallMs(now): WallMs) -> Option<Self> {
        let (WallMs(end), WallMs(used)) = token.expires_at.zip(token.last_used_at)?;
        let notice_ms =
            (end.saturating_sub(token.created_at.0) / 5).clamp(NOTICE_MS.0, NOTICE_MS.1);
        (now.saturating_sub(used) < IN_USE_MS).then(|| Self {
            name: token.name.clone(),
            left_ms: end.saturating_sub(now),
            due: WallMs(end.saturating_sub(notice_ms)).max(token.created_at),
        })
    }
}

pub(super) fn problems(observations: &Observations) -> Option<Problem> {
    let due: Vec<_> =
        observations.token_ends.iter().filter(|end| end.due <= observations.now).collect();
    let left = |end: &TokenExpiry| span(Duration::from_millis(end.left_ms));
    let first = *due.first()?;
    let name = first.name.to_string();
    let named = due.iter().take(NAMED_MAX).map(|end| format!("{} in {}", end.name, left(end)));
    let more = match due.len().saturating_sub(NAMED_MAX) {
        0 => String::new(),
        more => format!(", and {more} more"),
    };
    let text = format!(
        "Access tokens that are in use expire soon: {}{more}. Their calls will then be refused.",
        named.collect::<Vec<_>>().join(", ")
    );
    let remedy = format!(
        "`queue token list` shows its rights. Create a token with another name and the same rights, and give it to the programs. \
         Then run {}.",
        RemedyCommand::on("token revoke", &name)
    );
    let headline = format!("The access token {} expires in {}", short(&name), left(first));
    let subject = if due.len() == 1 { &*name } else { "" };
    let problem = Problem::new(
        ProblemCode::TokenExpiring,
        Severity::Warning,
        subject,
        &headline,
        text,
        remedy,
    );
    let times = || due.iter().map(|end| end.due);
    Some(problem.dated(times().min(), times().max()))
}

#[cfg(test)]
mod tests {
    use state::{Permission, SecretHash};

    use super::{super::observations::tests::seen_by, *};

    #[test]
    fn only_a_token_in_use_near_its_end_is_reported() {
        const DAY: u64 = 24;
        // The token is created at hour 0.
        let is_reported = |end: Option<u64>, used: Option<u64>, now: u64| {
            let at = |hour| WallMs(hour * HOUR_MS);
            let token = TokenRecord {
                name: TokenName::parse("mailer").unwrap(),
                permission: Permission::default(),
                secret: SecretHash([0; 32]),
                created_at: at(0),
                expires_at: end.map(at),
                last_used_at: used.map(at),
                is_exposed: false,
            };
            let token_ends = TokenExpiry::new(&token, at(now)).into_iter().collect();
            problems(&Observations { token_ends, now: at(now), ..seen_by("n1", ["n1"]) }).is_some()
        };
        for (end, due) in [(90 * DAY, 76 * DAY), (10 * DAY, 8 * DAY), (3, 2)] {
            assert!(!is_reported(Some(end), Some(due - 1), due - 1), "{end}");
            assert!(is_reported(Some(end), Some(due - 1), due), "{end}");
            assert!(!is_reported(Some(end), None, due), "it was never used");
        }
        assert!(is_reported(Some(90 * DAY), Some(49 * DAY), 80 * DAY), "a monthly program");
        assert!(!is_reported(Some(90 * DAY), Some(DAY), 80 * DAY), "it is no longer used");
        assert!(!is_reported(None, Some(DAY), DAY));
    }
}
