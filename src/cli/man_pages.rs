//! `queue man-pages`: writes the help of every command as man pages.

use std::{fs, path::PathBuf};

use clap::{Args, CommandFactory as _};
use clap_mangen::generate_to;
use serde_json::json;

use super::args::Cli;
use crate::cli::{
    base::{Exit, Failure},
    output::report::{cannot_print, print},
    session::Session,
};

const EXAMPLES: &str = "\
Examples:
  queue man-pages ~/.local/share/man/man1         for `man queue` and `man queue-add`";

/// Write the man pages, such as `man queue` and `man queue-add`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct ManPagesArgs {
    /// Folder for the pages; created if it doesn't exist.
    #[arg(value_name = "FOLDER")]
    folder: PathBuf,
}

impl ManPagesArgs {
    pub(super) fn run(&self, session: &Session) -> Result<Exit, Failure> {
        let written = fs::create_dir_all(&self.folder)
            .and_then(|()| generate_to(Cli::command().disable_help_subcommand(true), &self.folder));
        let folder = self.folder.display();
        written
            .map_err(|error| Failure::new(Exit::FAILED, "folder", format!("{folder}: {error}")))?;
        let text = if session.style.is_json() {
            json!({"folder": folder.to_string()}).to_string()
        } else {
            folder.to_string()
        };
        print(&(text + "\n")).map_err(|error| cannot_print(&error))?;
        Ok(Exit::OK)
    }
}
