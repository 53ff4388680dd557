//! `queue token`: access tokens that all servers of the cluster accept.

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use quorate_client::{Answer, Trust};
use serde_json::json;
use state::{self, QueuePattern, TokenName};
use wire::{
    AwsKeyResponse, CreateTokenRequest, CreateTokenResponse, RevokeTokenResponse, TokenInfo,
    TokensResponse,
};

use crate::{
    cli::{
        base::{Exit, Failure},
        input,
        output::{
            pages::items_of,
            report::{Cell, CommandOutput, Table, print_stderr, serde_name},
            times::{dated, from_now, now_ms},
        },
        session::Session,
    },
    config,
};

const EXAMPLES: &str = "\
Examples:
  queue token create mailer --scope work --expires 90d > token
  QUEUE_ACCESS_TOKEN_FILE=token queue worker -- ./send
  QUEUE_ACCESS_TOKEN_FILE=token queue token aws > sqs.env
  queue token revoke mailer

Create, list and revoke tokens on a server, as a user who can read the cluster key, or with a token for `admin`.";

/// Create, list and revoke access tokens.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct TokenArgs {
    #[command(subcommand)]
    verb: TokenCommand,
}

#[derive(Debug, Subcommand)]
enum TokenCommand {
    /// Create an access token; prints its secret, which is shown only once.
    Create(CreateArgs),
    /// List all access tokens, without their secrets; prints the names.
    List,
    /// Revoke an access token: the servers reject it from now on.
    Revoke(NameArg),
    /// Print your own access token for the cluster's new key. Run it while the servers still have the old key, too.
    Repin,
    /// Print your own access token as an AWS access key, for programs that use SQS.
    Aws,
}

#[derive(Debug, Args)]
struct NameArg {
    /// Name of the token.
    #[arg(value_name = "NAME", value_parser = name)]
    name: TokenName,
}

#[derive(Debug, Args)]
struct CreateArgs {
    #[command(flatten)]
    of: NameArg,
    /// Grant these scopes; comma-separated or repeated.
    #[arg(long, required = true, value_enum, value_delimiter = ',', value_name = "SCOPE")]
    scope: Vec<Scope>,
    /// Limit the token to this queue, or to all that match `mail*`; comma-separated or repeated.
    #[arg(long, value_delimiter = ',', value_name = "QUEUE", value_parser = QueuePattern::parse)]
    queue: Vec<QueuePattern>,
    /// Rate-limit the token to this many requests per second on each server. Heartbeats and calls that end a job are exempt.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    requests_per_second: Option<u32>,
    /// Rate-limit the token to this many bytes per second on each server.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    bytes_per_second: Option<u64>,
    /// Expire the token after this time, such as 90d [default: never].
    #[arg(long, value_name = "DURATION", value_parser = config::duration)]
    expires: Option<Duration>,
}

/// What a token allows.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum Scope {
    /// Read everything, payloads included.
    Read,
    /// Add jobs.
    Add,
    /// Claim jobs, and complete, fail or release them.
    Claim,
    /// Cancel, retry and change jobs, and manage queues, schedules and workers.
    Manage,
    /// Read, add, claim and change single jobs, which is what most programs and workers need.
    Work,
    /// Do everything, from any machine.
    Admin,
    /// Only run `queue backup`, from any machine. A backup contains all jobs.
    Backup,
    /// Only read `/metrics`, which shows no data of jobs.
    Metrics,
}

impl From<Scope> for state::Scope {
    fn from(scope: Scope) -> Self {
        match scope {
            Scope::Read => Self::Read,
            Scope::Add => Self::Add,
            Scope::Claim => Self::Claim,
            Scope::Manage => Self::Manage,
            Scope::Work => Self::Work,
            Scope::Admin => Self::Admin,
            Scope::Backup => Self::Backup,
            Scope::Metrics => Self::Metrics,
        }
    }
}

impl TokenArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let client = &session.client;
        let report = match self.verb {
            TokenCommand::Create(args) => {
                let is_wide = |scope: &Scope| matches!(scope, Scope::Manage | Scope::Admin);
                if !args.queue.is_empty() && args.scope.iter().any(is_wide) {
                    print_stderr(
                        "note: with --queue, a token only reaches its own queues, jobs and schedules, whatever its scopes. It can't manage workers, tokens or the cluster\n",
                    );
                }
                created(&client.create_token(args.request()).await?)
            }
            TokenCommand::List => listed(&client.tokens().await?),
            TokenCommand::Revoke(NameArg { name }) => revoked(&client.revoke_token(&name).await?),
            TokenCommand::Repin => repinned(session).await?,
            TokenCommand::Aws => aws_key(&client.aws_key().await?),
        };
        session.end(&report, Exit::OK)
    }
}

impl CreateArgs {
    fn request(self) -> CreateTokenRequest {
        CreateTokenRequest {
            name: self.of.name,
            scopes: self.scope.into_iter().map(Into::into).collect(),
            queues: self.queue,
            requests_per_second: self.requests_per_second,
            bytes_per_second: self.bytes_per_second,
            expires_in_ms: self.expires.map(input::milliseconds),
            secret: None,
            request_id: None,
        }
    }
}

fn created(response: &Answer<CreateTokenResponse>) -> CommandOutput {
    let CreateTokenResponse { name, secret, .. } = &response.value;
    CommandOutput {
        json: response.body.clone(),
        items: None,
        plain: vec![secret.as_str().to_owned()],
        table: Table::from_pairs([
            ("token", Cell::from(name)),
            ("secret", secret.as_str().into()),
            (
                "next",
                "store the secret in a file for --access-token-file; nothing shows it again".into(),
            ),
        ]),
    }
}

fn aws_key(response: &Answer<AwsKeyResponse>) -> CommandOutput {
    let AwsKeyResponse { access_key_id, secret_access_key } = &response.value;
    let variables =
        [("AWS_ACCESS_KEY_ID", access_key_id), ("AWS_SECRET_ACCESS_KEY", secret_access_key)];
    CommandOutput {
        json: response.body.clone(),
        items: None,
        plain: variables.iter().map(|(name, value)| format!("{name}={value}")).collect(),
        table: Table::from_pairs(variables.map(|(name, value)| (name, Cell::from(value.as_str())))),
    }
}

/// Replaces the pin in the user's token. The old pin vouches for the server that names the new one.
async fn repinned(session: &Session) -> Result<CommandOutput, Failure> {
    let Some(token) = session.own_token.as_ref().filter(|token| token.pin().is_some()) else {
        return Err(Failure::usage(
            "access_token_file: name the file of a `q1_` token, or set QUEUE_ACCESS_TOKEN",
        ));
    };
    let Ok(Trust::Authorities(authorities)) = Trust::parse(&session.client.authorities().await?)
    else {
        return Err(Failure::new(
            Exit::FAILED,
            "bad_answer",
            "`GET /ca` answered no certificate: check --addr",
        ));
    };
    let repinned = token.with_pin(&tls::pin_of(&authorities[0]));
    let is_changed = repinned != *token;
    let next = if is_changed {
        "store it in place of the old one, and restart its programs"
    } else {
        "nothing: it has the pin of the server's first key"
    };
    Ok(CommandOutput {
        json: json!({ "secret": repinned, "changed": is_changed }).to_string().into(),
        items: None,
        plain: vec![repinned.as_str().to_owned()],
        table: Table::from_pairs([
            ("secret", Cell::from(repinned.as_str())),
            ("next", next.into()),
        ]),
    })
}

/// Parses the name of a token. A token itself is refused, because the audit and the servers' logs show names.
fn name(text: &str) -> Result<TokenName, String> {
    if config::secrets::is_token(text) {
        return Err("is a token, not its name: `queue token list` shows the names".to_owned());
    }
    TokenName::parse(text).map_err(|error| error.to_string())
}

fn listed(response: &Answer<TokensResponse>) -> CommandOutput {
    let (tokens, now_ms) = (&response.value.tokens, now_ms());
    CommandOutput {
        json: response.body.clone(),
        items: Some(items_of(&response.body, "tokens")),
        plain: tokens.iter().map(|token| token.name.to_string()).collect(),
        table: Table::list(
            ["TOKEN", "SCOPES", "QUEUES", "CREATED", "EXPIRES", "LAST USED"],
            tokens.iter().map(|token| row(token, now_ms)),
        ),
    }
}

fn row(token: &TokenInfo, now_ms: u64) -> [Cell; 6] {
    let scopes: Vec<&str> = token.scopes.iter().map(|scope| scope.as_str()).collect();
    let expires = token.expires_at_ms.map_or("never".to_owned(), |at_ms| dated(at_ms, now_ms));
    let queues: Vec<&str> = token.queues.iter().map(QueuePattern::as_str).collect();
    let used = token.last_used_at_ms.map_or("never".to_owned(), |at_ms| from_now(at_ms, now_ms));
    [
        (&token.name).into(),
        scopes.join(", ").into(),
        if queues.is_empty() { "all".into() } else { queues.join(", ").into() },
        dated(token.created_at_ms, now_ms).into(),
        expires.into(),
        if token.exposed { Cell::bad(format!("{used}; exposed")) } else { used.into() },
    ]
}

fn revoked(response: &Answer<RevokeTokenResponse>) -> CommandOutput {
    let RevokeTokenResponse { status, name, .. } = &response.value;
    let done = serde_name(status);
    CommandOutput {
        json: response.body.clone(),
        items: None,
        plain: vec![done.clone()],
        table: Table::from_pairs([("token", Cell::from(name)), ("status", done.into())]),
    }
}
