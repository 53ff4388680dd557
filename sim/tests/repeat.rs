//! Tests that the simulation is deterministic. Otherwise a bug that it finds couldn't be reproduced.

use std::{fs, path::PathBuf, process::Command};

fn trace(seed: u64, turn: u32) -> Vec<u8> {
    let file = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("{seed}-{turn}.ndjson"));
    let output = Command::new(env!("CARGO_BIN_EXE_sim"))
        .args(["--seed", &seed.to_string(), "--trace"])
        .arg(&file)
        .output()
        .unwrap();
    let report = String::from_utf8_lossy(&output.stdout).into_owned();
    assert_eq!(output.status.code(), Some(0), "{report}");
    fs::read(file).unwrap()
}

// Situation: a seed is run twice, and another once. Claim: the first two traces are the same to the byte, and the third is
// another.
#[test]
fn a_seed_is_deterministic() {
    let [first, second, other] = std::thread::scope(|scope| {
        let runs = [(7, 1), (7, 2), (17, 1)];
        let runs = runs.map(|(seed, turn)| scope.spawn(move || trace(seed, turn)));
        runs.map(|run| run.join().unwrap())
    });
    let mut lines = first.split(|byte| *byte == b'\n').zip(second.split(|byte| *byte == b'\n'));
    if let Some((one, another)) = lines.find(|(one, another)| one != another) {
        let [one, another] = [one, another].map(String::from_utf8_lossy);
        panic!("the first difference:\n{one}\n{another}");
    }
    assert_eq!(first.len(), second.len());
    assert_ne!(first, other);
}
