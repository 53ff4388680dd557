//! Prints the abilities of the machine as a table.

use serde::Serialize;

use crate::{
    arguments::Format,
    exit::{self, RunError},
    measure::MachineInfo,
    nemesis,
    network::{self, NetworkMode},
    setup::print,
    table::Table,
};

/// The printed report.
#[derive(Debug, Serialize)]
struct Report {
    machine: MachineInfo,
    faults: Vec<FaultSupportRow>,
}

/// The classes of faults that need the same.
#[derive(Debug, Serialize)]
struct FaultSupportRow {
    /// The names for `run --faults`.
    classes: Vec<String>,
    can: bool,
    /// The evidence that it works, or the reason why it doesn't and what would help.
    because: String,
}

/// Prints which faults can be made here; the exit code.
pub(crate) fn doctor(format: Format) -> Result<u8, RunError> {
    let network_mode = if network::obstacle().is_none() {
        network::enter()?;
        NetworkMode::Namespaces
    } else {
        NetworkMode::Proxies
    };
    let rows = nemesis::classes_by_capability().into_iter().map(|(capability, classes)| {
        let tried = capability.try_out(network_mode);
        FaultSupportRow { classes, can: tried.is_ok(), because: tried.unwrap_or_else(|why| why) }
    });
    let report =
        Report { faults: rows.collect(), machine: MachineInfo::inspect(&std::env::temp_dir())? };
    print(&report, || report.text(), format);
    let can_all = report.faults.iter().all(|row| row.can);
    Ok(if can_all { exit::VALID } else { exit::UNKNOWN })
}

impl Report {
    fn text(&self) -> String {
        let mut table = Table::of(&["faults", "here", "because"]);
        for row in &self.faults {
            let can = if row.can { "yes" } else { "no" };
            table.row(vec![row.classes.join(", "), can.to_owned(), row.because.clone()]);
        }
        format!("{}\n\n{table}", self.machine)
    }
}
