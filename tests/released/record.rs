//! Records a release: what it leaves on disk, and what it answers.

use std::{
    env,
    ffi::OsStr,
    fs::{self, File},
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::json;

use crate::{
    clocks::an_hour_later,
    data,
    harness::{Server, TIMEOUT, User, until},
    programs::{self, built},
    release::{Release, here},
    transcript::{Named, Step, ask, filled, part},
};

/// The beginning of the list of corrections.
const CORRECTED: &str = "\
Where this release was wrong, and later builds are right: a line as the test prints it, and the reason below it, indented.

== data

== calls

== access

== commands
";

#[test]
#[ignore = "writes the recordings of a release: see main.rs"]
fn record() {
    let name = env::var("RELEASE").expect("RELEASE names the folder, such as log-version-1");
    let commit = env::var("COMMIT").unwrap_or_else(|_| "HEAD".to_owned());
    let queue = env::var("QUEUE").map_or_else(|_| built().to_owned(), PathBuf::from);
    let release = Release(here().join(name));
    fs::create_dir_all(&release.0).unwrap();
    if !release.path("corrected.txt").exists() {
        fs::write(release.path("corrected.txt"), CORRECTED).unwrap();
    }
    record_programs(&release, &queue, &commit);
    record_data(&release, &queue);
    record_closed(&release, &queue);
    // What the release itself answers differently the next time is no promise: it belongs to `Varying`.
    let programs = programs::PARTS.map(|part| programs::differences(&release, part, &queue));
    let again = [programs.concat(), data::differences(&release, &queue)].concat().join("\n");
    assert!(again.is_empty(), "the release answers differently each time:\n{again}");
}

fn record_programs(release: &Release, queue: &Path, commit: &str) {
    // Each setting with its default: the lines of the example without their comment signs.
    let example = committed(commit, "config/example.toml");
    let settings = example.lines().filter_map(|line| line.strip_prefix('#'));
    let settings = settings.filter(|line| line.starts_with(|line: char| line.is_ascii_lowercase()));
    let settings: Vec<_> = settings.collect();
    fs::write(release.path("config.toml"), settings.join("\n") + "\n").unwrap();
    fs::write(release.path("cluster.yaml"), committed(commit, "config/cluster.yaml")).unwrap();
    fs::copy(here().join("scripts/jobs.ndjson"), release.path("jobs.ndjson")).unwrap();

    // The same as variables, and the help of each verb: `  SUBCOMMAND  what it does`, in groups.
    let variables = settings.iter().filter_map(|line| line.split_once(" = "));
    let variables = variables.filter(|(_, value)| *value != "[]");
    let variables = variables
        .map(|(key, value)| format!("QUEUE_{}={}", key.to_uppercase(), value.replace('"', "")));
    let variables = variables.collect::<Vec<_>>().join(" ") + " serve --print-config -o json";
    let page = User::from_queue(queue).queue(&["--help"]).with_code(0);
    let verbs = page.lines().filter_map(|line| line.strip_prefix("  ")?.split_once("  "));
    // Below them stand examples, of several words.
    let verbs = verbs.map(|(verb, _)| verb).filter(|verb| {
        verb.starts_with(|verb: char| verb.is_ascii_lowercase()) && !verb.contains(' ')
    });
    let generated: Vec<_> = verbs.map(|verb| format!("{verb} --help")).chain([variables]).collect();

    let script = script("programs.txt");
    for name in programs::PARTS {
        let mut lines = part(&script, name);
        if name == "commands" {
            lines.splice(..0, generated.iter().map(String::as_str));
        }
        let ask = |user: &User, port| ask(user, port, lines, &mut Named::new());
        write(release, name, &programs::with_server(release, name, queue, ask));
    }
    assert_every_route_was_called(release);
}

fn assert_every_route_was_called(release: &Release) {
    let steps: Vec<Step> = release.lines("calls.jsonl");
    let document = steps.iter().find(|step| step.line == "GET /openapi.json").unwrap();
    for (path, operations) in document.answer["paths"].as_object().unwrap() {
        for method in operations.as_object().unwrap().keys() {
            let is_called = steps.iter().any(|step| step.is_of(method, path));
            assert!(is_called, "add {method} {path} to tests/released/scripts/programs.txt");
        }
    }
}

/// Has a node keep one of everything, and takes from it what it leaves on disk. The release itself then goes on with each,
/// and says what it has.
fn record_data(release: &Release, queue: &Path) {
    let (script, mut named) = (script("data.txt"), long_text());
    let mut user = User::from_queue(queue);
    // The least there is, so that the files are small.
    user.set("QUEUE_SEGMENT_BYTES", "1048576");
    let directory = user.path("data");
    let hour = an_hour_later(&mut user);
    let server = Server::start(&user, &directory);
    ask(&user, server.port, part(&script, "an hour before"), &mut named);
    File::create(&hour).unwrap();
    let has_left = || {
        let job = ask(&user, server.port, ["GET /work/get/left-expired"], &mut Named::new());
        job[0].answer["archived"] == true
    };
    assert!(until(TIMEOUT, has_left), "finished jobs do not leave: {}", server.log(&user));
    assert_eq!(server.terminate(), Some(0));
    fs::remove_file(hour).unwrap();

    let server = Server::start(&user, &directory);
    ask(&user, server.port, part(&script, "now"), &mut named);
    await_audit(&user, &server);
    let backup = release.path("queue.backup").display().to_string();
    user.queue(&["backup", &backup, "--addr", &server.address]).with_code(0);
    drop(server); // By SIGKILL.
    pack(release, "killed.tar.gz", &user, &["data"]);
    let server = Server::start(&user, &directory);
    ask(&user, server.port, ["POST /admin/snapshot"], &mut named);
    assert_eq!(server.terminate(), Some(0));
    pack(release, "stopped.tar.gz", &user, &["data"]);

    let repeated = part(&script, "now").into_iter().filter_map(|line| line.strip_prefix("* "));
    let lines = part(&script, "reads").into_iter().chain(repeated);
    let lines: Vec<_> = lines.chain(part(&script, "afterwards")).collect();
    for stored in ["killed", "stopped", "backup"] {
        record_answers(release, stored, queue, &lines, &named);
    }
    let mut user = User::from_queue(queue);
    let server = data::open(&mut user, release, "stopped").unwrap();
    write(release, "usage", &ask(&user, server.port, part(&script, "usage"), &mut named));

    let user = data::with_settings(release, queue);
    write(release, "settings", &ask(&user, 0, part(&script, "settings"), &mut named));
}

/// Does the same with a closed cluster, and keeps its key and its access tokens beside the directory.
fn record_closed(release: &Release, queue: &Path) {
    let (script, mut named) = (script("closed.txt"), long_text());
    let mut user = User::from_queue(queue);
    user.set("QUEUE_SEGMENT_BYTES", "1048576");
    user.queue(&["keygen", "--cluster", data::KEY]).with_code(0);
    user.set("QUEUE_CLUSTER_KEY_FILE", data::KEY);
    let server = data::start(&mut user).unwrap();
    let mut succeed = |user: &User, port, name| {
        for step in ask(user, port, part(&script, name), &mut named) {
            assert_eq!(step.code, Some(0), "{step:?}");
        }
    };
    succeed(&user, server.port, "in the snapshot");
    let authority = user.write("ca.pem", &user.queue(&["ca"]).with_code(0));
    let operator = user.queue(&["token", "create", "recorder", "--scope", "admin"]).with_code(0);
    let mut snapshot = Command::new("curl");
    snapshot.args(["-sSf", "--noproxy", "*", "-X", "POST", "--cacert", &authority]);
    snapshot.args(["-H", &format!("Authorization: Bearer {operator}")]);
    snapshot.arg(format!("https://127.0.0.1:{}/admin/snapshot", server.port));
    assert!(snapshot.output().unwrap().status.success());
    succeed(&user, server.port, "in the log");
    await_audit(&user, &server);
    drop(server); // By SIGKILL.

    let mut files = vec!["data".to_owned(), data::KEY.to_owned()];
    for (name, response) in &named {
        if let Some(secret) = response["secret"].as_str() {
            files.push(format!("{name}.token"));
            user.write(&format!("{name}.token"), secret);
        }
    }
    pack(release, "closed.tar.gz", &user, &files);
    let lines = [part(&script, "reads"), part(&script, "afterwards")].concat();
    record_answers(release, "closed", queue, &lines, &named);
}

/// Has the release go on with what it stored, and writes what it answers to these lines.
fn record_answers(release: &Release, stored: &str, queue: &Path, lines: &[&str], named: &Named) {
    let mut user = User::from_queue(queue);
    let server = data::open(&mut user, release, stored).unwrap();
    let lines: Vec<_> = lines.iter().map(|line| filled(line, named)).collect();
    let lines = lines.iter().map(String::as_str);
    write(release, stored, &ask(&user, server.port, lines, &mut Named::new()));
}

/// `$long.text`, which makes a payload long enough for a file.
fn long_text() -> Named {
    Named::from([("long".to_owned(), json!({"text": "0123456789".repeat(26)}))])
}

/// Waits until the audit has the last call of a script. It gets there a moment after its answer.
fn await_audit(user: &User, server: &Server) {
    let line = format!("audit --limit 1 -o json --addr {}", server.address);
    let has_last_call = || {
        let audit = ask(user, server.port, [line.as_str()], &mut Named::new());
        audit[0].answer["calls"][0]["path"] == "/tokens/revoked"
    };
    assert!(until(TIMEOUT, has_last_call), "the audit stays behind: {}", server.log(user));
}

fn pack(release: &Release, file: &str, user: &User, files: &[impl AsRef<OsStr>]) {
    let mut tar = Command::new("tar");
    tar.args(["--sort=name", "--owner=0", "--group=0", "--numeric-owner", "-czf"]);
    tar.arg(release.path(file)).arg("-C").arg(user.home.path()).args(files);
    assert!(tar.status().unwrap().success());
}

fn script(file: &str) -> String {
    fs::read_to_string(here().join("scripts").join(file)).unwrap()
}

/// A file as it was in a commit.
fn committed(commit: &str, path: &str) -> String {
    let git = Command::new("git").args(["show", &format!("{commit}:{path}")]).output().unwrap();
    assert!(git.status.success(), "{}", String::from_utf8_lossy(&git.stderr));
    String::from_utf8(git.stdout).unwrap()
}

fn write(release: &Release, name: &str, steps: &[Step]) {
    let lines = steps.iter().map(|step| serde_json::to_string(step).unwrap() + "\n");
    let lines: String = lines.collect();
    let temporary = env::temp_dir().display().to_string();
    assert!(!lines.contains(&temporary), "{name} names a directory of this machine: {temporary}");
    fs::write(release.path(&format!("{name}.jsonl")), lines).unwrap();
}
