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
mod deadline;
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

use std::{
    io::{self, Write as _},
    process::ExitCode,
};

use arguments::{Arguments, Verb};
use clap::{Parser as _, error::ErrorKind};
use exit::Failure;
use mimalloc::MiMalloc;

#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> ExitCode {
    match Arguments::try_parse() {
        Ok(arguments) => ExitCode::from(run(&arguments.verb).unwrap_or_else(|failure| {
            complain(&failure.to_string());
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

fn run(verb: &Verb) -> Result<u8, Failure> {
    if cfg!(not(target_os = "linux")) && !matches!(verb, Verb::Check { .. } | Verb::Report { .. }) {
        let lack = io::Error::other("only `check` and `report` work on other systems");
        return Err(Failure::harness("running servers needs Linux")(lack));
    }
    match verb {
        Verb::Check { file } => check::check(file),
        Verb::Doctor { output } => doctor::doctor(*output),
        Verb::Report { path } => report::report(path),
        Verb::Run(arguments) => scenario::run(arguments),
        Verb::Upgrade(arguments) => scenario::upgrade(arguments),
        Verb::Failover(arguments) => scenario::failover(arguments),
        Verb::FailoverMatrix(arguments) => scenario::matrix(arguments),
        Verb::Mutants(arguments) => mutants::mutants(arguments),
        Verb::Soak(arguments) => scenario::soak(arguments),
        Verb::Loss(arguments) => scenario::loss(arguments),
        Verb::RefusePair(arguments) => scenario::refuse_pair(arguments),
        Verb::Garbage(arguments) => scenario::garbage(arguments),
        Verb::KeysAndShares(arguments) => scenario::keys_and_shares(arguments),
        Verb::Sweep => {
            sweeper::sweep(io::stdin().lock());
            Ok(exit::VALID)
        }
    }
}

fn complain(complaint: &str) {
    // The exit code shows the failure even when stderr is closed.
    drop(writeln!(io::stderr(), "{complaint}"));
}
