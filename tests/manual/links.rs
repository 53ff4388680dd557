//! The links between all pages.

use std::{
    fs,
    path::{Path, PathBuf},
};

use crate::page::root;

#[test]
fn every_link_between_the_pages_leads_somewhere() {
    let mut pages: Vec<PathBuf> = vec!["README.md".into(), "ARCHITECTURE.md".into()];
    pages.extend(["CONTRIBUTING.md".into(), "SECURITY.md".into()]);
    pages.extend(
        ["server", "state", "wire", "tls", "outbox"]
            .map(|name| format!("crates/{name}/README.md").into()),
    );
    for folder in ["docs", "docs/adr"] {
        let files = fs::read_dir(root().join(folder)).unwrap().map(|entry| entry.unwrap().path());
        let files =
            files.filter(|file| file.extension().is_some_and(|extension| extension == "md"));
        pages.extend(files.map(|file| file.strip_prefix(root()).unwrap().to_owned()));
    }
    let mut broken = Vec::new();
    for page in &pages {
        let text = fs::read_to_string(root().join(page)).unwrap();
        // Every other part is a code block.
        let prose: String = text.split("```").step_by(2).collect();
        for link in prose.split("](").skip(1).filter_map(|rest| rest.split_once(')')) {
            let (target, anchor) = link.0.split_once('#').unwrap_or((link.0, ""));
            if target.contains("://") {
                continue;
            }
            let file = match target {
                "" => root().join(page),
                target => root().join(page).with_file_name("").join(target),
            };
            let is_there = file.exists()
                && (anchor.is_empty() || anchors(&file).iter().any(|known| known == anchor));
            if !is_there {
                broken.push(format!("{}: {}", page.display(), link.0));
            }
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

/// The headings of a page, as GitHub names them.
fn anchors(page: &Path) -> Vec<String> {
    let text = fs::read_to_string(page).unwrap();
    let headings = text.lines().filter_map(|line| line.trim_start_matches('#').strip_prefix(' '));
    let headings = headings.map(|heading| {
        let kept = heading.to_lowercase().replace(' ', "-");
        kept.chars().filter(|c| c.is_alphanumeric() || ['-', '_'].contains(c)).collect()
    });
    headings.collect()
}
