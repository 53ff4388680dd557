//! The entry point: parses the arguments, runs the command, returns the exit code.

use std::{
    ffi::OsString,
    future::Future,
    io::{self, Write as _},
    process::ExitCode,
};

use clap::{
    CommandFactory as _, Parser as _,
    error::{ContextKind, ContextValue},
};

use super::{
    args::{Cli, Command},
    help::SCRIPT_COMMANDS,
    tips::with_tip,
};
use crate::{
    cli::{
        base::{Exit, Failure},
        output::report::print_stderr,
        server::{SystemInterfaces, allocator, logging},
        session::{Session, style},
        work::resume::stop::{is_in_workflow, stop_workflow},
    },
    config::{
        Audience, ClientConfig, ProcessEnvironment, RawConfig,
        secrets::{self, SecretMasking},
    },
};

/// Runs the process: reads its arguments and environment once, runs the command and returns the exit code.
pub fn main() -> ExitCode {
    main_over(SystemInterfaces::system())
}

/// Does the same with another disk and other clocks beneath `serve`, for fault injection.
pub fn main_over(platform: SystemInterfaces) -> ExitCode {
    let arguments: Vec<OsString> = std::env::args_os().collect();
    if arguments.get(1).is_some_and(|command| command == "serve" || command == "add") {
        // Parsing the arguments would touch 4 MiB of huge pages, and an import 10 MiB more than it uses.
        allocator::stop_huge_pages();
    }
    let environment = ProcessEnvironment::current();
    let mut is_json = requests_json(&arguments);
    let is_workflow_call = || is_in_workflow(&environment) && may_be_script_command(&arguments);
    let ended = match Cli::try_parse_from(&arguments)
        .map_err(|error| with_tip(without_password(error), &arguments))
    {
        Ok(cli) => run(cli, &environment, platform, &mut is_json),
        Err(error) if error.use_stderr() && is_workflow_call() => {
            let text = secrets::masked(&error.to_string(), &environment, SecretMasking::Masked);
            Err(Failure::usage(text.trim_start_matches("error: ").trim_end().replace("\n\n", "\n")))
        }
        Err(error) if error.use_stderr() && is_json => Err(Failure::usage(first_paragraph(&error))),
        Err(error) => {
            let text = error.to_string();
            let masked = secrets::masked(&text, &environment, SecretMasking::Masked);
            if masked == text {
                // A closed pipe is no error: the reader saw enough of the help.
                drop(error.print());
            } else if error.use_stderr() {
                print_stderr(&masked);
            } else {
                drop(io::stdout().write_all(masked.as_bytes()));
            }
            return Exit(u8::try_from(error.exit_code()).unwrap_or(Exit::USAGE.0)).into();
        }
    };
    let ended = match ended {
        Err(failure) if failure.exit != Exit::WAIT_TIMED_OUT && is_workflow_call() => {
            block_on(stop_workflow(&environment, &failure))
        }
        ended => ended,
    };
    let (exit, last_words) = match ended {
        Ok(exit) => (exit, String::new()),
        Err(failure) => {
            // In other failures, 64 hexadecimal digits are rather the id of a job.
            let is_of_input = failure.is("usage") || failure.is("invalid_configuration");
            let keys = if is_of_input { SecretMasking::Masked } else { SecretMasking::Shown };
            (failure.exit, secrets::masked(&failure.render(is_json), &environment, keys))
        }
    };
    logging::end_with(&last_words);
    exit.into()
}

#[expect(clippy::too_many_lines, reason = "one line for each command")]
fn run(
    cli: Cli,
    environment: &ProcessEnvironment,
    platform: SystemInterfaces,
    is_json: &mut bool,
) -> Result<Exit, Failure> {
    let raw = RawConfig::load(
        Audience::Client,
        &cli.global.settings.flags,
        cli.global.config.as_deref(),
        environment,
    )?;
    let config = ClientConfig::resolve(&raw, environment)?;
    let style = style(&config, environment);
    *is_json = style.is_json();
    // These call no server, so they must work without a client's settings.
    let file = cli.global.config.as_deref();
    let command = match cli.command {
        Command::Serve(args) => return args.run(file, environment, style, platform),
        Command::Restore(args) => return args.run(file, environment, style, platform),
        Command::Backup(args) if args.is_local() => {
            return block_on(args.run_locally(style, platform));
        }
        Command::Ca(args) => return args.run(file, environment, style),
        Command::Keygen(args) => return args.run(style),
        // Only its relay calls a server.
        Command::Outbox(args) => return args.run(&config, environment, style),
        command => command,
    };
    let session = Session::new(&config, environment, style)?;
    let command = match command {
        Command::Run(args) => return args.run(&config, &session.credentials, environment),
        Command::Worker(args) => return args.run(&config, &session, environment),
        Command::Completions(args) => return args.run(&session),
        Command::ManPages(args) => return args.run(&session),
        // Ctrl-C ends it also while it waits for a response.
        Command::Setup(args) => return block_on(args.run(&session, environment)),
        command => command,
    };
    block_on(async {
        match command {
            Command::Serve(_)
            | Command::Restore(_)
            | Command::Ca(_)
            | Command::Run(_)
            | Command::Worker(_)
            | Command::Completions(_)
            | Command::ManPages(_)
            | Command::Keygen(_)
            | Command::Outbox(_)
            | Command::Setup(_) => {
                unreachable!("they need no runtime, or have one of their own")
            }
            Command::Add(args) => interruptible(args.run(&session)).await,
            Command::Claim(args) => interruptible(args.run(&session, environment)).await,
            Command::Complete(args) => interruptible(args.run(&session)).await,
            Command::Fail(args) => interruptible(args.run(&session)).await,
            Command::Release(args) => interruptible(args.run(&session)).await,
            Command::Heartbeat(args) => interruptible(args.run(&session)).await,
            Command::Step(args) => args.run(&session, environment).await,
            Command::Checkpoint(args) => args.run(&session, environment).await,
            Command::Sleep(args) => args.run(&session, environment).await,
            Command::WaitFor(args) => args.run(&session, environment).await,
            Command::Receive(args) => {
                args.run(&session, environment, &cli.global.settings.flags).await
            }
            Command::Gather(args) => {
                args.run(&session, environment, &cli.global.settings.flags).await
            }
            Command::ContinueAsNew(args) => args.run(&session, environment).await,
            Command::Changed(args) => args.run(&session, environment).await,
            Command::Send(args) => interruptible(args.run(&session)).await,
            Command::Wake(args) => interruptible(args.run(&session)).await,
            Command::Signal(args) => Err(args.failure()),
            Command::Cancel(args) => interruptible(args.run(&session)).await,
            Command::Get(args) => interruptible(args.run(&session)).await,
            Command::Change(args) => interruptible(args.run(&session)).await,
            Command::Move(args) => interruptible(args.run(&session)).await,
            Command::Count(args) => interruptible(args.run(&session)).await,
            Command::Errors(args) => interruptible(args.run(&session)).await,
            Command::Logs(args) => interruptible(args.run(&session)).await,
            Command::Schedule(args) => interruptible(args.run(&session)).await,
            Command::Why(args) => interruptible(args.run(&session)).await,
            Command::Children(args) => interruptible(args.run(&session)).await,
            Command::History(args) => interruptible(args.run(&session)).await,
            Command::Status(args) => interruptible(args.run(&session)).await,
            Command::Dashboard(args) => interruptible(args.run(&session)).await,
            Command::Leader(args) => interruptible(args.run(&session)).await,
            Command::Members(args) => interruptible(args.run(&session)).await,
            Command::Events(args) => interruptible(args.run(&session)).await,
            Command::Transfer(args) => interruptible(args.run(&session)).await,
            Command::CanStop(args) => interruptible(args.run(&session)).await,
            Command::AddVoter(args) => interruptible(args.run(&session)).await,
            Command::RemoveVoter(args) => interruptible(args.run(&session)).await,
            Command::ReplaceVoter(args) => interruptible(args.run(&session)).await,
            Command::Token(args) => interruptible(args.run(&session)).await,
            Command::Close(args) => interruptible(args.run(&session)).await,
            Command::Open(args) => interruptible(args.run(&session)).await,
            Command::Audit(args) => interruptible(args.run(&session)).await,
            Command::Reload(args) => interruptible(args.run(&session)).await,
            Command::Compact(args) => interruptible(args.run(&session)).await,
            Command::Backup(args) => interruptible(args.run(&session)).await,
            // These clean up when they are interrupted.
            Command::Gossip(args) => args.run(&session).await,
            Command::Bench(args) => args.run(&config, environment, style).await,
            Command::Top(args) => args.run(&session).await,
            Command::Dev(args) => args.run(environment, style).await,
            Command::List(args) => interruptible(args.run(&session)).await,
            Command::Retry(args) => interruptible(args.run(&session)).await,
            Command::Discard(args) => interruptible(args.run(&session)).await,
            Command::DeadLetters(args) => interruptible(args.run(&session)).await,
            Command::Retention(args) => interruptible(args.run(&session)).await,
            Command::Shares(args) => interruptible(args.run(&session)).await,
            Command::Queues(args) => interruptible(args.run(&session)).await,
            Command::Usage(args) => interruptible(args.run(&session)).await,
            Command::SetQueue(args) => interruptible(args.run(&session)).await,
            Command::DeleteQueue(args) => interruptible(args.run(&session)).await,
            Command::Pause(args) => interruptible(args.run(&session)).await,
            Command::Resume(args) => interruptible(args.run(&session)).await,
            Command::Purge(args) => interruptible(args.run(&session)).await,
            Command::Workers(args) => interruptible(args.run(&session)).await,
            Command::Drain(args) => interruptible(args.run(&session)).await,
            Command::Undrain(args) => interruptible(args.run(&session)).await,
        }
    })
}

/// Runs a client command. One thread is enough.
fn block_on(verb: impl Future<Output = Result<Exit, Failure>>) -> Result<Exit, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime =
        runtime.map_err(|error| Failure::new(Exit::FAILED, "runtime", error.to_string()))?;
    runtime.block_on(verb)
}

/// Runs a command until Ctrl-C, which drops the call: its connection closes, and a waiting claim is withdrawn.
async fn interruptible(verb: impl Future<Output = Result<Exit, Failure>>) -> Result<Exit, Failure> {
    tokio::select! {
        biased;
        ended = verb => ended,
        _ = tokio::signal::ctrl_c() => Ok(Exit::INTERRUPTED),
    }
}

/// Hides a misplaced argument that may be a connection string with a password.
fn without_password(mut error: clap::Error) -> clap::Error {
    for kind in [ContextKind::InvalidArg, ContextKind::InvalidSubcommand, ContextKind::InvalidValue]
    {
        let text = error.get(kind).map(ToString::to_string).unwrap_or_default();
        if text.contains("://") && text.contains('@') || text.replace(' ', "").contains("password=")
        {
            error.insert(kind, ContextValue::String("***".to_owned()));
            error.remove(ContextKind::Suggested);
        }
    }
    error
}

/// Whether arguments, which may be invalid, name a command for a job's script or a misspelt command.
fn may_be_script_command(arguments: &[OsString]) -> bool {
    let matches = Cli::command().ignore_errors(true).try_get_matches_from(arguments).ok();
    matches
        .as_ref()
        .and_then(|arg_matches| arg_matches.subcommand_name())
        .is_none_or(|name| SCRIPT_COMMANDS.contains(&name) || name == "wait-for")
}

/// Whether the arguments seem to ask for JSON. Needed before they are parsed.
fn requests_json(arguments: &[OsString]) -> bool {
    let words: Vec<&str> = arguments.iter().filter_map(|word| word.to_str()).collect();
    let is_json = |word: &str| matches!(word, "json" | "jsonl");
    let pairs =
        words.windows(2).any(|pair| matches!(pair[0], "-o" | "--output") && is_json(pair[1]));
    let joined = words.iter().any(|word| {
        let value = word.strip_prefix("--output=").or_else(|| word.strip_prefix("-o"));
        value.is_some_and(|value| is_json(value.trim_start_matches('=')))
    });
    pairs || joined
}

fn first_paragraph(error: &clap::Error) -> String {
    let text = error.to_string();
    let lines = text.trim_start_matches("error: ").lines().map(str::trim);
    lines.take_while(|line| !line.is_empty()).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_usage_error_in_json_names_the_missing_argument() {
        let command = clap::Command::new("queue").arg(clap::Arg::new("ID").required(true));
        let error = command.try_get_matches_from(["queue"]).unwrap_err();
        assert_eq!(
            first_paragraph(&error),
            "the following required arguments were not provided: <ID>"
        );
    }

    #[test]
    fn json_is_recognized_before_the_arguments_are_parsed() {
        let asks =
            |text: &str| requests_json(&text.split(' ').map(OsString::from).collect::<Vec<_>>());
        for yes in
            ["queue x -o json", "queue -ojsonl x", "queue --output=json", "queue --output jsonl"]
        {
            assert!(asks(yes), "{yes}");
        }
        for no in ["queue json", "queue -o table json", "queue --output=plain"] {
            assert!(!asks(no), "{no}");
        }
    }
}
