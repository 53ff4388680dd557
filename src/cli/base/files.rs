//! The owners and the types of files.

use std::{
    fs, io,
    os::unix::fs::{MetadataExt as _, lchown},
    path::{self, Path, PathBuf},
};

use rustix::{
    fs::{Access, access},
    process::geteuid,
};

/// The folders that a restore fills, even if they exist.
const MADE: [&str; 3] = ["log", "snapshots", "payloads"];

/// Whether a path names a pipe or a device.
pub(crate) fn is_stream(path: &Path) -> bool {
    path.metadata().is_ok_and(|metadata| !metadata.is_file() && !metadata.is_dir())
}

/// Returns the path itself if this process can see it, and else the nearest folder above it that it can see.
pub(crate) fn nearest(path: &Path) -> PathBuf {
    let path = path::absolute(path).unwrap_or_else(|_| path.to_owned());
    path.ancestors().find(|path| path.exists()).unwrap_or(&path).to_owned()
}

/// Makes the name of a new or renamed file durable, by an fsync of its folder.
pub(crate) fn sync_name(path: &Path) -> io::Result<()> {
    let path = path::absolute(path)?;
    fs::File::open(path.parent().unwrap_or(&path))?.sync_all()
}

/// Creates a folder and its missing parents durably.
pub(crate) fn create_folder(folder: &Path) -> io::Result<()> {
    let folder = path::absolute(folder)?;
    let missing: Vec<_> = folder.ancestors().take_while(|path| !path.exists()).collect();
    fs::create_dir_all(&folder)?;
    missing.into_iter().try_for_each(sync_name)
}

/// Whether a directory is missing or has no entries.
pub(crate) fn is_empty(directory: &Path) -> bool {
    entries(directory)
        .map_or_else(|error| error.kind() == io::ErrorKind::NotFound, |all| all.is_empty())
}

/// Removes the entries of a directory, as far as possible.
pub(crate) fn empty(directory: &Path) {
    for entry in entries(directory).unwrap_or_default() {
        drop(fs::remove_file(&entry).or_else(|_| fs::remove_dir_all(&entry)));
    }
}

/// Says who owns the file or folder that keeps this process from using `path`, if that is another user.
pub(crate) fn other_owner(path: &Path) -> Option<String> {
    let path = nearest(path);
    let (owner, own) = (path.metadata().ok()?.uid(), geteuid().as_raw());
    let (path, owner_name, own_name) = (path.display(), user(owner), user(own));
    (owner != own).then(|| {
        format!("{path} belongs to the user {owner_name}, but this process runs as {own_name}")
    })
}

/// Says why this process may not use a data directory, and what to do. Advises another directory only if there is no data
/// that the server would lose.
pub(crate) fn advice_for_denied(directory: &Path) -> String {
    let (found, own) = (nearest(directory), user(geteuid().as_raw()));
    let displayed = directory.display();
    if directory.exists() {
        return match first_denied(directory).and_then(|denied| other_owner(&denied)) {
            Some(owner) => {
                format!("{owner}. Start it as the owner, or run `sudo chown -R {own} {displayed}`")
            }
            None => format!("let the owner read and write it: `chmod -R u+rwX {displayed}`"),
        };
    }
    let owner = other_owner(directory).map(|owner| owner + ". ").unwrap_or_default();
    if access(&found, Access::EXEC_OK).is_err() {
        format!("{owner}Let {own} enter {}", found.display())
    } else {
        format!(
            "{owner}Create the directory for {own}, or choose a writable directory with --data-dir"
        )
    }
}

/// The first file or folder at or below `path` that this process may not read and write.
fn first_denied(path: &Path) -> Option<PathBuf> {
    if access(path, Access::READ_OK | Access::WRITE_OK).is_err() {
        return Some(path.to_owned());
    }
    let entries = fs::read_dir(path).ok()?.filter_map(Result::ok);
    let mut entries =
        entries.filter(|entry| !entry.path().is_symlink() && entry.file_name() != "lost+found");
    entries.find_map(|entry| first_denied(&entry.path()))
}

/// The name of a user of this machine, or else the number.
pub(crate) fn user(id: u32) -> String {
    let (users, id) = (fs::read_to_string("/etc/passwd").unwrap_or_default(), id.to_string());
    let line = users.lines().find(|line| line.split(':').nth(2) == Some(&id));
    line.and_then(|line| line.split(':').next()).map_or(id.clone(), str::to_owned)
}

/// The user who is to own a data directory that root fills: the owner of the directory, or of the folder in which it is made.
pub(crate) struct DirectoryOwner {
    /// The folder that existed before, and its entries then. These keep their owners.
    ancestor: PathBuf,
    known: Vec<PathBuf>,
    /// The data directory.
    directory: PathBuf,
    pub(crate) user: u32,
    group: u32,
}

impl DirectoryOwner {
    /// Checks the path before anything is created. Returns `None` unless root works in another user's folder.
    pub(crate) fn from_directory(directory: &Path) -> Option<Self> {
        let (directory, ancestor) = (path::absolute(directory).ok()?, nearest(directory));
        let (metadata, known) = (ancestor.metadata().ok()?, entries(&ancestor).ok()?);
        let (user, group) = (metadata.uid(), metadata.gid());
        (geteuid().is_root() && user != 0).then_some(Self {
            ancestor,
            known,
            directory,
            user,
            group,
        })
    }

    /// Gives the user what was made since.
    pub(crate) fn inherit(&self) -> io::Result<()> {
        let is_ours =
            |path: &PathBuf| self.ancestor == self.directory || self.directory.starts_with(path);
        // An empty server may have left its folders, which the restore then fills.
        let is_made = |path: &PathBuf| {
            !self.known.contains(path) || MADE.iter().any(|name| path.ends_with(name))
        };
        let all = entries(&self.ancestor)?;
        all.iter()
            .filter(|path| is_ours(path) && is_made(path))
            .try_for_each(|path| self.chown_tree(path))
    }

    /// Follows no links. A folder comes after its contents, so that the user can't change them meanwhile.
    fn chown_tree(&self, path: &Path) -> io::Result<()> {
        let metadata = path.symlink_metadata()?;
        if metadata.is_dir() {
            entries(path)?.iter().try_for_each(|entry| self.chown_tree(entry))?;
        }
        if metadata.uid() == 0 && (metadata.is_dir() || metadata.nlink() == 1) {
            lchown(path, Some(self.user), Some(self.group))?;
        }
        Ok(())
    }
}

fn entries(folder: &Path) -> io::Result<Vec<PathBuf>> {
    fs::read_dir(folder)?.map(|entry| Ok(entry?.path())).collect()
}
