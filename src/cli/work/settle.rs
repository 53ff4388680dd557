//! The arguments that the commands for a claimed job share.

use std::time::Duration;

use clap::Args;
use state::{JobId, PAUSE_MS_MAX, Token};

use crate::{
    cli::{base::Failure, input, session::Session},
    config::ProcessEnvironment,
    worker::Secrets,
};

const NO_JOB: &str = "no job was given: pass the ID and TOKEN that `queue claim` printed. It prints nothing, and exits with 8, \
                      if there is no job to claim";
const SEVERAL_JOBS: &str = "too many arguments: pass the ID and TOKEN of one job. A result or an error needs its flag, \
                            --result or --error. For several jobs, run the command once for \
                            each line, as in: queue claim --max 10 | while read -r job; do queue complete \"$job\"; done";

/// The arguments that name a claimed job. They never come from the environment: in a job's script, an empty `$(queue claim)`
/// would then mean the script's own job.
#[derive(Debug, Args)]
pub(super) struct ClaimedJobArgs {
    /// Id of the job, or `ID TOKEN` as one argument.
    #[arg(value_name = "ID")]
    first_word: Option<String>,
    /// Fencing token that `queue claim` printed after the id.
    #[arg(value_name = "TOKEN")]
    second_word: Option<String>,
    /// Further words, which get a better error than the parser's.
    #[arg(hide = true)]
    further_words: Vec<String>,
    /// The fencing token as a flag.
    #[arg(long, value_name = "TOKEN", value_parser = token)]
    token: Option<Token>,
}

/// A job, and the token of its claim.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ClaimedJob {
    pub(super) work_id: JobId,
    pub(super) token: Token,
}

impl ClaimedJobArgs {
    /// Reads a line of `queue claim`, whether or not the shell has split it.
    pub(super) fn job(&self) -> Result<ClaimedJob, Failure> {
        let arguments = self.first_word.iter().chain(&self.second_word).chain(&self.further_words);
        let words: Vec<&str> = arguments.flat_map(|argument| argument.split_whitespace()).collect();
        let (id, token_word) = match words[..] {
            [] => return Err(Failure::usage(NO_JOB)),
            [first, ..] if first.starts_with('{') => {
                return Err(Failure::usage(
                    "expected ID and TOKEN, not JSON: run `queue claim` with `-o plain`",
                ));
            }
            [id] => (id, None),
            // The server refuses the token of a job that `queue claim` marked as lost.
            [id, token] | [id, token, "lost"] => (id, Some(token)),
            _ => return Err(Failure::usage(SEVERAL_JOBS)),
        };

        let work_id =
            JobId::parse(id).map_err(|problem| Failure::usage(format!("ID {problem}")))?;
        let positional_token = token_word.map(token).transpose().map_err(|_| {
            Failure::usage("TOKEN must be the number that `queue claim` printed after the id")
        })?;
        match (positional_token, self.token) {
            (Some(positional), Some(flag)) if positional != flag => Err(Failure::usage(format!(
                "two different tokens were given, {} and --token {}: pass only one",
                positional.0, flag.0
            ))),
            (Some(token), _) | (None, Some(token)) => Ok(ClaimedJob { work_id, token }),
            (None, None) => Err(Failure::usage(
                "TOKEN is missing: pass the number that `queue claim` printed after the id, or \"$QUEUE_TOKEN\" in a job's script",
            )),
        }
    }
}

fn token(text: &str) -> Result<Token, std::num::ParseIntError> {
    text.parse().map(Token)
}

/// The secrets to mask in an error, a reason or progress, which others can read.
pub(super) fn secrets(session: &Session) -> Secrets {
    session.secrets(&ProcessEnvironment::current())
}

/// Reads the value of `--pause-share` or `--pause-queue`.
pub(super) fn pause(text: &str) -> Result<Duration, String> {
    input::duration_within(text, 1..=PAUSE_MS_MAX)
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches as _};

    use super::*;

    fn job(words: &[&str]) -> Result<ClaimedJob, Failure> {
        let command = ClaimedJobArgs::augment_args(Command::new("complete").no_binary_name(true));
        let matches = command.try_get_matches_from(words).unwrap();
        ClaimedJobArgs::from_arg_matches(&matches).unwrap().job()
    }

    #[test]
    fn the_token_follows_the_id_or_is_a_flag() {
        for words in [
            &["a", "12"][..],
            &["a 12"],
            &["a 12\r\n"],
            &["a", "12", "lost"],
            &["a", "--token", "12"],
            &["--token", "12", "a"],
            &["a", "12", "--token", "12"],
        ] {
            let expected = ClaimedJob { work_id: JobId::parse("a").unwrap(), token: Token(12) };
            assert_eq!(job(words), Ok(expected), "{words:?}");
        }
    }

    #[test]
    fn anything_but_one_job_with_one_token_is_refused_with_the_cause() {
        for (words, cause) in [
            (&[][..], "no job was given"),
            (&[""], "no job was given"),
            (&["--token", "12"], "no job was given"),
            (&["a"], "TOKEN is missing"),
            (&["a", ""], "TOKEN is missing"),
            (&["a", "b"], "TOKEN must be the number"),
            (&["a/b", "12"], "ID must be"),
            (&["a", "12", "--token", "13"], "two different tokens"),
            (&["a", "12", "b", "13"], "once for each line"),
            (&["a", "12", "oops"], "--error"),
            (&["a 12\nb 13"], "once for each line"),
            (&["{\"work\":", "null}"], "-o plain"),
        ] {
            let failure = job(words).unwrap_err();
            assert!(failure.is("usage") && failure.message().contains(cause), "{failure:?}");
        }
    }
}
