//! `jepsen-like check FILE`: judges a recorded history.

use std::{
    fs::File,
    io::{self, BufReader, Write},
    path::Path,
};

use jepsen_like::{
    OverallVerdict,
    checker::{CheckerResult, Verdict},
    history::write_line,
    judge_history,
};

use crate::{
    exit::{self, RunError},
    setup::print_stdout,
};

/// The exit code.
pub(crate) fn check(path: &Path) -> Result<u8, RunError> {
    let named = || RunError::harness(path.display().to_string());
    let file = File::open(path).map_err(named())?;
    let findings =
        judge_history(BufReader::new(file)).map_err(|error| named()(io::Error::other(error)))?;
    let mut text = vec![];
    report(&mut text, &findings).map_err(RunError::harness("report"))?;
    print_stdout(&String::from_utf8_lossy(&text));
    Ok(exit_code(OverallVerdict::of(&findings)))
}

fn report(out: &mut impl Write, findings: &[CheckerResult]) -> io::Result<()> {
    for finding in findings {
        writeln!(out, "{finding}")?;
        if let Verdict::Violated(witness) = &finding.verdict {
            for event in &witness.events {
                write!(out, "    ")?;
                write_line(out, event)?;
            }
        }
    }
    Ok(())
}

const fn exit_code(overall: OverallVerdict) -> u8 {
    match overall {
        OverallVerdict::Valid => exit::VALID,
        OverallVerdict::Violated => exit::VIOLATED,
        OverallVerdict::Unknown => exit::UNKNOWN,
    }
}
