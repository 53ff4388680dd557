//! `queue shares`: lists the shares of a queue that are paused or at a limit.

use clap::Args;
use quorate_client::Answer;
use serde_json::json;
use state::{QueueName, ShareName};
use wire::{LimitedShare, SharesResponse};

use crate::cli::{
    base::{Exit, Failure},
    input::filter::FilterArgs,
    output::{
        pages::{PagePrinter, items_of},
        report::{CommandOutput, StdoutState, Table, for_people, print_stderr, shortened},
    },
    session::Session,
};

const EXAMPLES: &str = "\
Examples:
  queue shares mail
  queue list mail --share shop-7       show the jobs of one share
  queue resume mail --share shop-7     end its pause and free its rate";

/// The most characters of a share's name in a table.
const NAME_MAX: usize = 128;

/// List the shares (tenants) of a queue that are paused or at a limit; prints the names.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct SharesArgs {
    /// Name of the queue.
    #[arg(value_name = "QUEUE", value_parser = QueueName::parse)]
    queue: QueueName,
}

impl SharesArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<Exit, Failure> {
        let (mut pages, mut count, mut after) =
            (PagePrinter::new(session.style, "shares"), 0, None);
        loop {
            let response = session.client.limited_shares(&self.queue, after.as_ref()).await?;
            count += response.value.count;
            if response.value.next.is_none() {
                let rest = json!({"count": count, "next": null, "rev": response.value.rev});
                pages.finish(
                    &report(&response),
                    &rest,
                    (count == 0).then_some("no share is paused or at a limit"),
                )?;
                return Ok(Exit::OK);
            }
            if pages.print(&report(&response))? == StdoutState::Gone {
                return Ok(Exit::OK);
            }
            after = response.value.next;
        }
    }
}

fn report(response: &Answer<SharesResponse>) -> CommandOutput {
    let shares = &response.value.shares;
    let row = |limited_share: &LimitedShare| {
        let reasons = [
            limited_share.paused_for_ms.map(|ms| format!("paused for {}", for_people(ms))),
            limited_share.rate_resets_in_ms.map(|ms| format!("at its rate for {}", for_people(ms))),
            limited_share.max_leased.map(|limit| format!("at its concurrency of {limit}")),
        ];
        [
            shortened(limited_share.share.as_str(), NAME_MAX).into(),
            reasons.into_iter().flatten().collect::<Vec<_>>().join(", ").into(),
        ]
    };
    CommandOutput {
        json: response.body.clone(),
        items: Some(items_of(&response.body, "shares")),
        plain: shares.iter().map(|limited_share| limited_share.share.to_string()).collect(),
        table: Table::list(["SHARE", "STATE"], shares.iter().map(row)),
    }
}

/// Prints a hint if a queue has no job of a share, because the name may be misspelt.
pub(super) async fn warn_if_unknown(session: &Session, queue: &QueueName, share: &ShareName) {
    let mut request = FilterArgs::default().request(Some(queue.clone()), Vec::new());
    (request.limit, request.past.share) = (1, Some(share.clone()));
    if session
        .client
        .list(&request)
        .await
        .is_ok_and(|page| page.value.items.is_empty() && page.value.next.is_none())
    {
        print_stderr(&format!(
            "hint: queue {queue} has no job of this share. The pause applies to jobs that are added later.\n"
        ));
    }
}
