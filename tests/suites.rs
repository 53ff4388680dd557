//! Checks that CI runs every test: README's command runs the quick ones, `.ci/slow` the slow ones, and `.ci/run` the suites
//! that have their own tools.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

/// The reason of an ignored test that `.ci/slow` runs.
const SLOW: &str = "slow";
/// The reason of an ignored test that `.ci/nightly` runs.
const NIGHTLY: &str = "nightly";
/// The reasons of ignored functions that measure or record something, and are run by hand.
const MANUAL: [&str; 2] = ["benchmark", "writes the recordings of a release: see main.rs"];

#[test]
fn ci_runs_every_ignored_test() {
    let (slow, nightly) = (script(".ci/slow"), script(".ci/nightly"));
    assert!(script(".ci/run").lines().any(|line| line == ".ci/slow"));
    assert!(slow.contains("cargo test --locked --workspace --tests -- --ignored --exact"));
    let skipped = arguments_of("--skip", &slow).filter_map(|path| path.rsplit("::").next());
    let mut skipped: BTreeSet<&str> = skipped.collect();
    let ignored = ignored_tests();
    assert!(ignored.iter().any(|(_, reason)| reason == SLOW), "no slow test was found");
    for (name, reason) in &ignored {
        let is_skipped = skipped.remove(name.as_str());
        assert_eq!(is_skipped, reason != SLOW, ".ci/slow must skip {name} unless it is slow");
        let is_nightly = reason == NIGHTLY
            && arguments_of("--ignored", &nightly).any(|filter| name.contains(filter));
        let is_manual = MANUAL.contains(&reason.as_str());
        assert!(reason == SLOW || is_nightly || is_manual, "nothing runs {name} ({reason})");
    }
    assert!(skipped.is_empty(), ".ci/slow skips tests that aren't ignored: {skipped:?}");
}

#[test]
fn ci_runs_the_readme_command_and_waits_for_its_background_checks() {
    let run = script(".ci/run");
    for step in [
        "bash -c \"$test_command\"",
        " .ci/untimed >",
        "wait $untimed || status=$?",
        "exit $status",
    ] {
        assert!(run.contains(step), ".ci/run lacks {step}");
    }
}

#[test]
fn ci_runs_the_tests_of_every_crate() {
    let workspace = read("Cargo.toml");
    let members = workspace.lines().find(|line| line.starts_with("members = ")).unwrap();
    assert!(read("README.md").contains("<!-- tests -->\n```sh\ncargo test --workspace\n"));
    for manifest in files("").iter().filter(|file| file.ends_with("Cargo.toml")) {
        let folder = manifest.parent().unwrap().to_str().unwrap();
        if folder.is_empty() || members.contains(&format!("\"{folder}\"")) {
            for setting in ["test = false", "autotests = false", "required-features"] {
                let is_set = read(manifest).lines().any(|line| line.starts_with(setting));
                assert!(!is_set, "with `{setting}`, README's command skips tests of {folder:?}");
            }
        } else if rust_files(folder).any(|file| has_tests(&read(file))) {
            let is_ignored = rust_files(folder).any(|file| read(file).contains("#[ignore"));
            assert!(
                !is_ignored,
                ".ci/slow runs only the ignored tests of the workspace, not of {folder}"
            );
            let command = format!("/{folder}\"\ncargo test --locked\n");
            assert!(script(".ci/untimed").contains(&command), "nothing tests {folder}");
        }
    }
}

// Cargo finds `tests/NAME.rs` and `tests/NAME/main.rs`, and silently ignores other folders.
#[test]
fn every_folder_of_tests_is_a_target() {
    let manifests = [read("Cargo.toml"), read("src/queue/Cargo.toml")].concat();
    for manifest in files("").iter().filter(|file| file.ends_with("Cargo.toml")) {
        let tests = manifest.with_file_name("tests");
        let found = if root().join(&tests).is_dir() { files(&tests) } else { Vec::new() };
        for file in found.iter().filter(|file| file.extension().is_some_and(|it| it == "rs")) {
            let entry: PathBuf = file.components().take(tests.components().count() + 1).collect();
            let is_target = entry == *file
                || root().join(&entry).join("main.rs").exists()
                || manifests.contains(entry.to_str().unwrap());
            assert!(is_target, "nothing runs {}", file.display());
        }
    }
}

#[test]
fn ci_runs_the_tests_of_every_python_and_npm_package() {
    let (ci, files) = (script(".ci/run"), files(""));
    for (manifest, command) in [("pyproject.toml", "/pytest\""), ("package.json", " npm test")] {
        for file in files.iter().filter(|file| file.ends_with(manifest)) {
            let folder = file.parent().unwrap().display();
            let after_cd = ci.split(&format!("cd {folder}\n")).nth(1).unwrap_or_default();
            let subshell = after_cd.split("\n)").next().unwrap();
            assert!(subshell.contains(command), ".ci/run doesn't test {folder}");
        }
    }
}

fn has_tests(source: &str) -> bool {
    source.contains("#[test]") || source.contains("#[tokio::test")
}

/// The name and the reason of each ignored test.
fn ignored_tests() -> Vec<(String, String)> {
    let mut tests = Vec::new();
    for file in rust_files("") {
        let text = read(&file);
        let mut lines = text.lines().map(str::trim);
        while let Some(reason) = lines.find_map(|line| line.strip_prefix("#[ignore")) {
            let reason = reason.trim_matches([' ', '=', '"', ']']);
            let name = lines.find_map(|line| line.split_once("fn ")?.1.split_once('('));
            tests.push((name.expect("a function follows").0.to_owned(), reason.to_owned()));
        }
    }
    tests
}

/// The word after each occurrence of a flag.
fn arguments_of<'a>(flag: &'a str, script: &'a str) -> impl Iterator<Item = &'a str> {
    script.split(flag).skip(1).filter_map(|rest| rest.split_whitespace().next())
}

/// A shell script without its comment lines.
fn script(path: &str) -> String {
    let text = read(path);
    text.split_inclusive('\n').filter(|line| !line.trim_start().starts_with('#')).collect()
}

fn rust_files(folder: &str) -> impl Iterator<Item = PathBuf> {
    files(folder).into_iter().filter(|file| file.extension().is_some_and(|it| it == "rs"))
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
