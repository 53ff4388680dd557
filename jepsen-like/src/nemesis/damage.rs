//! Wrong bytes in the files of payloads.
//!
//! Each long payload has a stamp ([`crate::texts`]), and each stamp belongs to one node. Only that node's copy is
//! damaged, so every job keeps good copies on all other nodes.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use jepsen_like::random::SeededRng;

use crate::{
    cluster::Cluster,
    texts::{STAMP_BYTES, find_stamp},
};

/// How many positions in a node's files are tried.
const ATTEMPTS: usize = 200;

/// Damages one payload on each node, if it finds one. Returns how many it damaged.
pub(crate) fn damage_payloads(cluster: &Cluster, random: &mut SeededRng) -> u64 {
    let count = cluster.nodes.len();
    let damage = |node: &usize| {
        let is_own = |stamp| stamp % count as u64 == *node as u64;
        damage_one(&cluster.data_dir(*node).join("payloads"), is_own, random)
    };
    (0..count).filter(damage).count() as u64
}

fn damage_one(folder: &Path, is_own: impl Fn(u64) -> bool, random: &mut SeededRng) -> bool {
    let files = fs::read_dir(folder).into_iter().flatten().flatten().map(|file| file.path());
    let mut files: Vec<PathBuf> =
        files.filter(|file| file.extension().is_some_and(|end| end == "payloads")).collect();
    files.sort();
    // A running node may have deleted a file meanwhile.
    let mut has_flipped =
        |_| flip(random.one_of::<PathBuf>(&files), &is_own, random).unwrap_or(false);
    !files.is_empty() && (0..ATTEMPTS).any(&mut has_flipped)
}

/// Flips a bit at a random position in the file, if the payload there has one of the node's own stamps.
fn flip(path: &Path, is_own: impl Fn(u64) -> bool, random: &mut SeededRng) -> io::Result<bool> {
    let file = File::options().read(true).write(true).open(path)?;
    let from = random.below(file.metadata()?.len().max(1));
    let mut part = [0; 2 * STAMP_BYTES];
    file.read_exact_at(&mut part, from)?;
    let Some((offset, _)) = find_stamp(&part).filter(|(_, stamp)| is_own(*stamp)) else {
        return Ok(false);
    };
    // The bracket changes, so that no other stamp appears.
    file.write_all_at(&[part[offset] ^ 1], from + offset as u64)?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_payload_with_the_nodes_own_stamp_is_damaged() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("1.payloads");
        let (own, foreign) = ("<0000002>".repeat(50), "<0000003>".repeat(50));
        let whole = format!("\"{own}\"\"{foreign}\"");
        let mut random = SeededRng::of(1);
        for _ in 0..20 {
            fs::write(&file, &whole).unwrap();
            assert!(!damage_one(folder.path(), |stamp| stamp == 4, &mut random));
            assert!(damage_one(folder.path(), |stamp| stamp == 2, &mut random));
            let damaged = fs::read_to_string(&file).unwrap();
            assert!(damaged.contains(&foreign));
            assert_eq!(damaged.bytes().zip(whole.bytes()).filter(|(a, b)| a != b).count(), 1);
        }
    }
}
