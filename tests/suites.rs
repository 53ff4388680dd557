//! Checks that Cargo finds every Rust test. README's command then runs it, or `.ci/slow` if it is ignored.

use std::{
    fs,
    path::{Path, PathBuf},
};

#[test]
fn ci_runs_the_tests_of_every_crate() {
    let workspace = read("Cargo.toml");
    let members = workspace.lines().find(|line| line.starts_with("members = ")).unwrap();
    assert!(read("README.md").contains("<!-- tests -->\n```sh\ncargo test --workspace\n"));
    for manifest in files("").iter().filter(|file| file.ends_with("Cargo.toml")) {
        let folder = manifest.parent().unwrap().to_str().unwrap();
        let is_in_crates = Path::new(folder).parent() == Some(Path::new("crates"));
        let member = if is_in_crates { "crates/*" } else { folder };
        if folder.is_empty() || members.contains(&format!("\"{member}\"")) {
            for setting in ["test = false", "autotests = false", "required-features"] {
                let is_set = read(manifest).lines().any(|line| line.starts_with(setting));
                assert!(!is_set, "with `{setting}`, README's command skips tests of {folder:?}");
            }
        } else {
            // Of the other workspaces, CI tests only `sim`, and without ignored tests.
            let marks: &[&str] =
                if folder == "sim" { &["#[ignore"] } else { &["#[test]", "#[tokio::test"] };
            for file in rust_files(folder) {
                let source = read(&file);
                let is_missed = marks.iter().any(|mark| source.contains(mark));
                assert!(!is_missed, "nothing runs a test of {}", file.display());
            }
        }
    }
}

// Cargo finds `tests/NAME.rs` and `tests/NAME/main.rs`, and silently ignores other folders.
#[test]
fn every_folder_of_tests_is_a_target() {
    let workspace = read("Cargo.toml");
    for manifest in files("").iter().filter(|file| file.ends_with("Cargo.toml")) {
        let tests = manifest.with_file_name("tests");
        let found = if root().join(&tests).is_dir() { files(&tests) } else { Vec::new() };
        for file in
            found.iter().filter(|file| file.extension().is_some_and(|extension| extension == "rs"))
        {
            let entry: PathBuf = file.components().take(tests.components().count() + 1).collect();
            let is_target = entry == *file
                || root().join(&entry).join("main.rs").exists()
                || workspace.contains(entry.to_str().unwrap());
            assert!(is_target, "nothing runs {}", file.display());
        }
    }
}

#[test]
fn ci_knows_every_python_and_npm_package() {
    for file in files("") {
        if file.ends_with("pyproject.toml") || file.ends_with("package.json") {
            let folder = file.parent().unwrap().display();
            assert!(read(".ci/run").contains(&format!(" {folder}\n")), "nothing tests {folder}");
        }
    }
}

fn rust_files(folder: &str) -> impl Iterator<Item = PathBuf> {
    files(folder)
        .into_iter()
        .filter(|file| file.extension().is_some_and(|extension| extension == "rs"))
}

/// The files below a folder, relative to the root, without build output and installed packages.
fn files(folder: impl AsRef<Path>) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(root().join(&folder)).expect("a readable folder").flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let path = folder.as_ref().join(&name);
        let is_generated = name.starts_with('.')
            || ["target", "node_modules", "dist"].contains(&name.as_str())
            || entry.path().join("pyvenv.cfg").exists();
        match entry.file_type() {
            _ if is_generated => {}
            Ok(kind) if kind.is_dir() => found.extend(files(path)),
            _ => found.push(path),
        }
    }
    found
}

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(root().join(path)).expect("a readable file")
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}
