//! The shape of the command line.

use std::{path::PathBuf, sync::LazyLock};

use clap::{Args, Parser, Subcommand};

use super::{completions, help, man_pages};
use crate::cli::{
    access::{ca, close, keygen, token},
    cluster::{
        audit, backup, bench, can_stop, compact, dashboard, dev, events, leader, members, reload,
        restore, serve, setup, status, top, transfer, voters,
    },
    input::setting_args::ClientArgs,
    jobs::{
        add, cancel, change, children, count, discard, errors, get, history, list, logs, outbox,
        retry, schedule, send, wake, why,
    },
    queues::{dead_letters, operate, queues, retention, set_queue, shares, usage},
    work::{
        claim, complete, fail, gossip, heartbeat, release,
        resume::{changed, checkpoint, gather, restart, step, wait},
        run, worker, workers,
    },
};

const EXAMPLES: &str = "\
Exit codes: 0 ok, 1 failed, 2 usage error, 3 not found, 4 conflict or lost lease, 5 unavailable or
timed out, 6 denied, 7 the awaited job didn't complete, 8 nothing to claim, 9 the job was released,
10 a wait timed out, 130 interrupted.
To begin:
  queue serve                       start a server on this machine
  queue add mail '{\"to\": \"a\"}'      add a job, and print its id
  queue worker -- cat               run a command for each job
  queue get ID                      show a job and its result";

/// Returns the text of `queue --version`. Nodes of different builds can form a cluster if their log versions
/// match.
fn version() -> &'static str {
    static TEXT: LazyLock<String> =
        LazyLock::new(|| format!("{} (log version {})", env!("CARGO_PKG_VERSION"), state::VERSION));
    &TEXT
}

/// Add jobs, run them on workers, and operate the replicated servers that keep them.
#[derive(Debug, Parser)]
#[command(name = "queue", version = version(), after_help = EXAMPLES, max_term_width = 100)]
#[command(help_template = help::template())]
pub struct Cli {
    #[command(flatten)]
    pub(super) global: GlobalArgs,
    #[command(subcommand)]
    pub(super) command: Command,
}

/// Options of every command.
#[derive(Debug, Default, Args)]
#[command(next_help_heading = "Common options")]
pub(super) struct GlobalArgs {
    #[command(flatten)]
    pub(super) settings: ClientArgs,
    #[arg(help = "Configuration file, .toml or .yaml [env: QUEUE_CONFIG]")]
    #[arg(long, global = true, value_name = "FILE", hide_short_help = true)]
    pub(super) config: Option<PathBuf>,
}

/// The commands.
#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Start a server; without options, a ready-to-use single-node cluster.
    ///
    /// You can also set each option with an environment variable (`--node-id`: `QUEUE_NODE_ID`) or in the file that
    /// `--config` names (`node_id`); `config/example.toml` describes all settings.
    Serve(Box<serve::ServeArgs>),
    /// Set up this server: write its settings and the cluster's key, and start it.
    Setup(setup::SetupArgs),
    /// Start a test cluster on this machine, and kill or restart its servers with a key.
    Dev(dev::DevArgs),
    /// Run a command as a job and exit with its status.
    ///
    /// Uses the server at `--addr`; if none responds, starts a temporary one.
    Run(run::RunArgs),
    /// Add a job, a file of jobs, or a batch.
    Add(add::AddArgs),
    /// Run a command or call a URL for each job, until stopped.
    Worker(Box<worker::WorkerArgs>),
    /// Claim jobs; prints the id and the token of each.
    Claim(claim::ClaimArgs),
    /// Mark a claimed job as completed.
    Complete(complete::CompleteArgs),
    /// Report that a claimed job failed; it is retried while it has attempts left.
    Fail(fail::FailArgs),
    /// Release a claimed job to its queue without using an attempt.
    Release(release::ReleaseArgs),
    /// Extend the lease of a claimed job.
    Heartbeat(heartbeat::HeartbeatArgs),
    /// Run a command and save its stdout; later attempts print that instead.
    Step(step::StepArgs),
    /// Print the job's last checkpoint, or save a new one.
    Checkpoint(checkpoint::CheckpointArgs),
    /// Release the job for a time, without using an attempt.
    Sleep(wait::SleepArgs),
    /// Release a workflow until a message comes, and print the message.
    Receive(wait::ReceiveArgs),
    /// Run child jobs, release the job until they finish, and print their outcomes.
    Gather(gather::GatherArgs),
    /// Restart a workflow with a new state, and forget its steps and waits.
    ContinueAsNew(restart::RestartArgs),
    /// Name the steps that a deploy has added, removed or renamed.
    Changed(changed::ChangedArgs),
    /// Send a message to a workflow's mailbox.
    Send(send::SendArgs),
    /// End a job's sleep early.
    Wake(wake::WakeArgs),
    /// Cancel jobs.
    Cancel(cancel::CancelArgs),
    /// Change the priority, delay, queue, tags or payload of jobs.
    Change(change::ChangeArgs),
    /// Move jobs to another queue.
    Move(change::MoveArgs),
    /// Show a job, or wait until it has ended.
    Get(get::GetArgs),
    /// Explain why a job, or a queue's next job, isn't running.
    Why(why::WhyArgs),
    /// List the children of a job or a batch, with their outcomes.
    Children(children::ChildrenArgs),
    /// List jobs, oldest first.
    List(list::ListArgs),
    /// Count jobs.
    Count(count::CountArgs),
    /// Show the errors of failed jobs, the most frequent first.
    Errors(errors::ErrorsArgs),
    /// Show or follow a job's output.
    Logs(logs::LogsArgs),
    /// Manage cron and interval schedules: set, list, next, pause, run, …
    Schedule(schedule::ScheduleArgs),
    /// Add jobs in PostgreSQL transactions: schema, relay, status.
    Outbox(outbox::OutboxArgs),
    /// Run failed or other finished jobs again.
    ///
    /// Prints the job ids if you give one id or only `--queue`, and otherwise the number of jobs. A terminal shows the number.
    Retry(retry::RetryArgs),
    /// Erase finished jobs and their data.
    Discard(discard::DiscardArgs),
    /// Show finished jobs, the latest first.
    ///
    /// Older jobs come from the archive of the server that responds, which may not have all of them.
    History(history::HistoryArgs),
    /// Show problems and how to fix them, the state of the cluster, and job counts.
    Status(status::StatusArgs),
    /// Show a live view of problems, errors, rates and queues.
    Top(top::TopArgs),
    /// Serve the cluster's dashboard to your browser.
    ///
    /// Prints the address to open, and serves the dashboard there with the permissions of your access token, until
    /// Ctrl-C.
    Dashboard(dashboard::DashboardArgs),
    /// Show which server is the leader.
    Leader(leader::LeaderArgs),
    /// Show which servers and workers are alive.
    Members(members::MembersArgs),
    /// Follow events live: changes of jobs, members and the leader.
    Events(events::EventsArgs),
    /// Transfer leadership to another server.
    Transfer(transfer::TransferArgs),
    /// Check whether a server can be stopped without an outage.
    CanStop(can_stop::CanStopArgs),
    /// Add a voter to the cluster.
    AddVoter(voters::AddVoterArgs),
    /// Remove a voter from the cluster.
    RemoveVoter(voters::RemoveVoterArgs),
    /// Replace a voter whose data is lost.
    ReplaceVoter(voters::ReplaceVoterArgs),
    /// Create a key that encrypts the gossip, or the connections between servers.
    Keygen(keygen::KeygenArgs),
    /// Print the certificate of the cluster's CA.
    ///
    /// While the cluster key is being replaced, this prints a certificate for each key.
    Ca(ca::CaArgs),
    /// Create, list and revoke access tokens.
    Token(token::TokenArgs),
    /// Close the cluster: every call then requires encryption and an access token.
    Close(close::CloseArgs),
    /// Open a closed cluster again to calls without an access token.
    ///
    /// The servers' settings then decide which calls need a token, as before `queue close`.
    Open(close::OpenArgs),
    /// Show who changed the cluster, and which calls were refused.
    Audit(audit::AuditArgs),
    /// Reload a server's configuration, access tokens and gossip keys.
    ///
    /// Run this on the server's own machine; no request fails meanwhile. If a file has an error, nothing changes.
    /// Settings that only a restart can change are listed. This reloads every server in `--addr`, and fails if any of
    /// them doesn't reload.
    Reload(reload::ReloadArgs),
    /// Remove the data of discarded jobs from the servers' files.
    Compact(compact::CompactArgs),
    /// Back up all jobs, queues and schedules to a file.
    ///
    /// Run this on a server's own machine. The backup contains every write that was acknowledged before. An
    /// existing FILE is replaced only after the new backup is complete, checked and on disk. `queue restore`
    /// creates a cluster from it. The cluster key isn't in the backup: keep a copy of it, too.
    Backup(backup::BackupArgs),
    /// Create a new cluster from a backup.
    ///
    /// Use the same options, variables and configuration file as for `queue serve`. Stop the old cluster first.
    /// Changes after the backup are lost. Workers that claimed a job before the backup can still complete it.
    Restore(Box<restore::RestoreArgs>),
    /// Benchmark a cluster's throughput and latency.
    Bench(bench::BenchArgs),
    /// Show all queues with their limits, or one queue.
    Queues(queues::QueuesArgs),
    /// List the shares that are paused or at a limit.
    Shares(shares::SharesArgs),
    /// Show jobs, failures and run time by queue, type or share.
    Usage(usage::UsageArgs),
    /// Set a queue's limits; creates the queue if needed.
    SetQueue(set_queue::SetQueueArgs),
    /// Delete a queue that has no unfinished jobs.
    DeleteQueue(operate::DeleteQueueArgs),
    /// Pause a queue, or one share of it: workers get no more of its jobs.
    Pause(operate::PauseArgs),
    /// Resume a paused queue or share.
    Resume(operate::ResumeArgs),
    /// Cancel all unfinished jobs of a queue.
    Purge(operate::PurgeArgs),
    /// Show or change how many failed jobs are kept beyond an hour.
    DeadLetters(dead_letters::DeadLettersArgs),
    /// Show or change how long finished jobs and their ids are kept.
    Retention(retention::RetentionArgs),
    /// Show all workers, or one.
    Workers(workers::WorkersArgs),
    /// Stop giving a worker new jobs.
    Drain(workers::DrainArgs),
    /// Give a drained worker new jobs again.
    Undrain(workers::UndrainArgs),
    /// Print the completion script for your shell.
    Completions(completions::CompletionsArgs),
    /// Gossip as a worker until stdin ends. Prints nothing.
    #[command(hide = true)]
    Gossip(gossip::GossipCommandArgs),
    /// Write the man pages.
    #[command(hide = true)]
    ManPages(man_pages::ManPagesArgs),
    /// Removed; use `queue receive`.
    #[command(hide = true)]
    WaitFor(wait::WaitForArgs),
    /// Removed; use `queue send` or `queue wake`.
    #[command(hide = true)]
    Signal(wake::SignalArgs),
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn the_command_line_is_sound() {
        Cli::command().debug_assert();
    }

    #[test]
    fn global_flags_become_settings() {
        let words = ["queue", "leader", "--addr", "a:1", "-o", "jsonl", "--color", "never"];
        let cli = Cli::try_parse_from(words).unwrap();
        let expected = [("addr", "a:1"), ("output", "jsonl"), ("color", "never")];
        assert_eq!(cli.global.settings.flags, expected.map(|(key, value)| (key, value.to_owned())));
    }

    #[test]
    fn every_verb_takes_an_output_format() {
        let mut command = Cli::command();
        command.build();
        for verb in command.get_subcommands().filter(|verb| verb.get_name() != "help") {
            let formats =
                verb.get_arguments().find(|argument| argument.get_long() == Some("output"));
            assert!(formats.is_some(), "{}", verb.get_name());
        }
    }

    #[test]
    fn the_help_of_backup_says_that_the_key_is_not_included() {
        let help = Cli::try_parse_from(["queue", "backup", "--help"]).unwrap_err().to_string();
        let words: Vec<_> = help.split_whitespace().collect();
        assert!(words.join(" ").contains("The cluster key isn't in the backup"), "{help}");
    }

    #[test]
    fn a_wrong_flag_is_usage_with_a_hint() {
        let error = Cli::try_parse_from(["queue", "add", "--priorty", "3"]).unwrap_err();
        assert_eq!(error.exit_code(), 2);
        assert!(error.to_string().contains("--priority"), "{error}");
    }
}
