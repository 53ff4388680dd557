//! Finds the name of a node that was given none: its data directory may have one.

use std::{fs, io, path::Path};

use quorate::node::OpenError;
use raft::{Disk, owner::label_of};

use super::running::open_failure;
use crate::{
    cli::base::Failure,
    config::{DataDirSearch, ProcessEnvironment, RawConfig},
};

/// Sets the node's name from its directory, if the directory has one and the user gave no other. Opens and
/// writes nothing.
///
/// # Errors
/// If a directory can't be read, or there are several and it isn't clear which is meant: a new, empty one
/// beside them would look like data loss.
pub(crate) fn named(
    raw: &RawConfig,
    environment: &ProcessEnvironment,
    disk: &dyn Disk,
) -> Result<RawConfig, Failure> {
    let label = |path: &Path| {
        label_of(disk, path).map_err(|error| open_failure(&OpenError::Raft(error), path))
    };
    match DataDirSearch::new(raw, environment) {
        None => Ok(raw.clone()),
        Some(DataDirSearch::Directory(path)) => Ok(match label(&path)? {
            Some(name) => raw.named_by(&path, name),
            None => raw.clone(),
        }),
        Some(DataDirSearch::Folder { folder, fresh }) => {
            let own = folder.join(&fresh);
            if label(&own)?.is_some() {
                return Ok(raw.named_by(&own, fresh));
            }
            let mut names = vec![];
            for name in folders_in(&folder) {
                // A directory that was renamed isn't a default.
                if label(&folder.join(&name))?.as_ref() == Some(&name) {
                    names.push(name);
                }
            }
            match names.as_slice() {
                [] => Ok(raw.clone()),
                [name] => Ok(raw.named_by(&folder.join(name), name.clone())),
                several => Err(DataDirSearch::several(&folder, several).into()),
            }
        }
    }
}

/// Returns the sorted names of the subfolders. A missing folder has none; one that can't be read fails later,
/// when the node opens it.
fn folders_in(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).into_iter().flatten().filter_map(io::Result::ok);
    let folders = entries.filter(|entry| entry.path().is_dir());
    let mut names: Vec<String> =
        folders.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.sort();
    names
}
