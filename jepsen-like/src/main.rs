//! `jepsen-like`: injects faults into clusters of real processes, and judges what clients saw.
//!
//! ```text
//!   arguments ─▶ scenario ─┬─▶ cluster: processes, on a network that can fail
//!                          ├─▶ client, nemesis, monitor ─▶ recorder ─▶ history
//!                          └─▶ report: results.json, and a page        sweeper: cleans up
//!
//!   doctor: the faults that work here   mutants: `run` with planted bugs   check: judges a recorded history
//! ```

mod arguments;
mod background;
mod check;
mod client;
mod cluster;
mod doctor;
mod encryption;
mod exit;
mod http;
mod linux;
mod measure;
mod monitor;
mod mutants;
mod nemesis;
mod network;
mod recorder;
mod report;
mod scenario;
mod setup;
mod sweeper;
mod table;
mod texts;
mod verdict;
mod watchdog;

use std::{
    io::{self, Write as _},
    process::ExitCode,
};

use arguments::{Arguments, HarnessCommand};
use clap::{Parser as _, error::ErrorKind};
use exit::RunError;
use mimalloc::MiMalloc;

#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> ExitCode {
    match Arguments::try_parse() {
        Ok(arguments) => ExitCode::from(run(&arguments.verb).unwrap_or_else(|failure| {
            print_error(&failure.to_string());
            failure.code()
        })),
        Err(help) if matches!(help.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) => {
            drop(help.print());
            ExitCode::from(exit::VALID)
        }
        Err(error) => {
            drop(error.print());
            ExitCode::from(exit::BAD_ARGUMENTS)
        }
    }
}

fn run(verb: &HarnessCommand) -> Result<u8, RunError> {
    if cfg!(not(target_os = "linux"))
        && !matches!(verb, HarnessCommand::Check { .. } | HarnessCommand::Report { .. })
    {
        let lack = io::Error::other("only `check` and `report` work on other systems");
        return Err(RunError::harness("running servers needs Linux")(lack));
    }
    match verb {
        HarnessCommand::Check { file } => check::check(file),
        HarnessCommand::Doctor { output } => doctor::doctor(*output),
        HarnessCommand::Report { path } => report::report(path),
        HarnessCommand::Run(arguments) => scenario::run(arguments),
        HarnessCommand::Upgrade(arguments) => scenario::upgrade(arguments),
        HarnessCommand::Failover(arguments) => scenario::failover(arguments),
        HarnessCommand::FailoverMatrix(arguments) => scenario::matrix(arguments),
        HarnessCommand::Mutants(arguments) => mutants::mutants(arguments),
        HarnessCommand::Soak(arguments) => scenario::soak(arguments),
        HarnessCommand::Loss(arguments) => scenario::loss(arguments),
        HarnessCommand::RefusePair(arguments) => scenario::refuse_pair(arguments),
        HarnessCommand::Garbage(arguments) => scenario::garbage(arguments),
        HarnessCommand::KeysAndShares(arguments) => scenario::keys_and_shares(arguments),
        HarnessCommand::Sweep => {
            sweeper::sweep(io::stdin().lock());
            Ok(exit::VALID)
        }
    }
}

fn print_error(complaint: &str) {
    // The exit code shows the failure even when stderr is closed.
    drop(writeln!(io::stderr(), "{complaint}"));
}
