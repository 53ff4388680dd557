//! The recorded releases, and the message for a developer who breaks something that worked with one.

use std::{collections::BTreeSet, fs, path::PathBuf};

use serde::de::DeserializeOwned;

use crate::transcript::part;

/// Where today's build differs from a release and is right.
const CORRECTED: &str = "corrected.txt";

/// Where today's build differs on purpose, although the release wasn't wrong. The file is optional.
const CHANGED: &str = "changed.txt";

/// The folder of a release.
pub(crate) struct Release(pub(crate) PathBuf);

fn covers(entry: &str, difference: &str) -> bool {
    entry == difference || entry.strip_prefix('…').is_some_and(|end| difference.ends_with(end))
}

impl Release {
    /// The newest release.
    pub(crate) fn last() -> Self {
        Self::all().pop().unwrap()
    }

    /// The releases before the newest.
    pub(crate) fn older() -> Vec<Self> {
        let mut releases = Self::all();
        releases.pop();
        releases
    }

    /// Every release, the oldest first.
    pub(crate) fn all() -> Vec<Self> {
        let entries = fs::read_dir(here()).unwrap().map(|entry| entry.unwrap().path());
        let folders = entries.filter(|path| path.join(CORRECTED).is_file());
        let mut releases: Vec<_> = folders.map(Self).collect();
        releases.sort_by_key(Self::log_version);
        releases
    }

    /// The number in the name of its folder: `log-version-5`.
    pub(crate) fn log_version(&self) -> u32 {
        let name = self.0.file_name().unwrap().to_str().unwrap();
        name.split('-').nth(2).unwrap().parse().unwrap()
    }

    pub(crate) fn path(&self, file: &str) -> PathBuf {
        self.0.join(file)
    }

    /// The lines of a file, each of them JSON.
    pub(crate) fn lines<T: DeserializeOwned>(&self, file: &str) -> Vec<T> {
        let text = fs::read_to_string(self.path(file)).unwrap();
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// Fails if there is a difference that is not in this part of the lists of corrections and changes, or an entry
    /// that is no difference. An entry that begins with `…` stands for all differences that end with the rest.
    #[track_caller]
    pub(crate) fn assert_kept(&self, name: &str, differences: &[String]) {
        let corrected = fs::read_to_string(self.path(CORRECTED)).unwrap();
        let changed = fs::read_to_string(self.path(CHANGED)).unwrap_or_default();
        let listed = part(&corrected, name).into_iter().chain(part(&changed, name));
        let listed: BTreeSet<_> = listed.filter(|line| !line.starts_with(' ')).collect();
        // What stands below the first line of a difference explains it.
        let found: BTreeSet<_> =
            differences.iter().filter_map(|difference| difference.lines().next()).collect();
        let is_listed = |difference: &str| listed.iter().any(|entry| covers(entry, difference));
        let is_broken = |text: &&String| text.lines().next().is_some_and(|line| !is_listed(line));
        let mut broken: Vec<_> = differences.iter().filter(is_broken).map(String::as_str).collect();
        if broken.len() > SHOWN_MAX {
            broken.splice(SHOWN_MAX.., ["… and more, which may follow from these."]);
        }
        let stale: Vec<_> = listed
            .iter()
            .copied()
            .filter(|entry| !found.iter().any(|text| covers(entry, text)))
            .collect();
        let release = self.0.file_name().unwrap().display();
        let list = format!("tests/released/{release}/{CORRECTED}");
        assert!(
            broken.is_empty(),
            "this build breaks what worked with the release {release}:\n\n{}\n\n{PROMISE}\n\nIf the release was wrong and this build \
             is right, copy the line into {list}, below `== {name}`, and write the reason below it, indented. A deliberate \
             change goes into {CHANGED} in the same folder.\n",
            broken.join("\n"),
        );
        assert!(
            stale.is_empty(),
            "{list} or {CHANGED} lists what is no longer a difference:\n{}",
            stale.join("\n")
        );
    }
}

/// One break has many consequences. The first differences say enough.
const SHOWN_MAX: usize = 12;

const PROMISE: &str = "\
docs/guarantees.md (\"Backward compatibility\") makes two promises:
- The data of every release opens whole. Give stored data a new variant at the end, never a new field (crates/state/DESIGN.md).
- A program that follows the last release's manual keeps working. Break it only where users gain, with a loud error and an
  step on the upgrade page.";

/// The folder of this test.
pub(crate) fn here() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/released")
}
