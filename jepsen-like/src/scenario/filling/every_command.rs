//! Reads `every_command.txt`. The HTTP tests include this file, too.

/// How many leased jobs the calls need.
pub(super) const JOBS: usize = 10;

/// One line of the file, with its names filled in.
#[derive(Debug)]
pub(super) struct ScriptedCall {
    /// Whether it is sent before the cluster is filled.
    pub(super) is_setup: bool,
    /// Whether a cluster must accept it until it refuses claims.
    pub(super) must_pass: bool,
    /// The names of its commands, separated by spaces.
    pub(super) commands: &'static str,
    pub(super) method: &'static str,
    pub(super) path: String,
    pub(super) body: String,
}

/// The calls for a queue, and the ids and tokens of its leased jobs.
pub(super) fn calls(queue: &str, leases: &[(String, u64)]) -> Vec<ScriptedCall> {
    let call = |(number, line): (usize, &'static str)| {
        let columns: Vec<_> = line.split('|').map(str::trim).collect();
        let [when, commands, call, body] = columns.try_into().expect("a line has four columns");
        let (method, path) = call.split_once(' ').expect("a call has a method and a path");
        let mut body = body.replace("$NEW", &format!("$Q-{number}")).replace("$Q", queue);
        for (job, (id, token)) in leases.iter().enumerate() {
            body = body
                .replace(
                    &format!("$LEASE{job}"),
                    &format!(r#""work_id": "{id}", "token": {token}"#),
                )
                .replace(&format!("$JOB{job}"), &format!(r#""{id}""#));
        }
        ScriptedCall {
            is_setup: when == "before",
            must_pass: when == "always",
            commands,
            method,
            path: path.replace("$Q", queue),
            body,
        }
    };
    let lines = include_str!("every_command.txt").lines();
    lines.filter(|line| !line.starts_with('#')).enumerate().map(call).collect()
}
