//! The examples of `docs/api.md` and `docs/reference.md`, on an open node as they stand, and on a closed one.

use std::{
    io::{BufRead as _, BufReader},
    process::{Command, Stdio},
};

use membership::Keyring;
use serde_json::{Deserializer, Value};
use tls::ClusterKey;

use crate::{
    harness::{Server, TIMEOUT, User, finish, two_ports, until},
    page::read,
};

/// What differs from run to run. Tokens do not: they count what was done before.
const ASIDE: [&str; 9] =
    ["rev", "id", "at_ms", "version", "term", "detail", "incarnation", "rtt_us", "gap_ms"];
/// And what such names end in.
const ASIDE_ENDS: [&str; 6] = ["_at_ms", "_ms_ago", "_in_ms", "_pending_ms", "_index", "_addr"];

/// Whether the nodes have a cluster key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Access {
    Open,
    Closed,
}

#[test]
#[ignore = "slow"]
fn the_examples_of_the_rules_answer_what_the_page_says() {
    assert_eq!(run_examples("docs/api.md", Access::Open), 3);
    assert_eq!(run_examples("docs/api.md", Access::Closed), 3);
    assert_eq!(run_examples("docs/worker-protocol.md", Access::Open), 1);
}

#[test]
#[ignore = "slow"]
fn the_examples_of_the_reference_answer_what_the_page_says() {
    let run = run_examples("docs/reference.md", Access::Open);
    assert!(run > 30, "{run} examples");
}

#[test]
#[ignore = "slow"]
fn a_closed_cluster_answers_the_examples_of_the_reference() {
    let run = run_examples("docs/reference.md", Access::Closed);
    assert!(run > 30, "{run} examples");
}

/// Gives the user's nodes a key, and the user's `curl` HTTPS, the cluster's certificate and the operator's token.
fn close(user: &mut User) {
    let key = user.path("cluster.key");
    user.queue(&["keygen", "--cluster", "cluster.key"]).with_code(0);
    user.set("QUEUE_CLUSTER_KEY_FILE", key.to_str().unwrap());
    let key = ClusterKey::derive(&Keyring::read(&key).unwrap().keys()[0]);
    let (ca, token) = (user.write("ca.pem", &key.authority_pem()), key.operator_token());
    let options =
        format!("proto-default https\ncacert {ca}\nheader \"Authorization: Bearer {token}\"\n");
    user.write(".curlrc", &options);
}

/// Adds one to each fencing token. They count the changes of a cluster, and closing it is the first.
fn with_later_tokens(page: &str) -> String {
    let field = "token\": ";
    let pieces = page.split(field).map(|piece| {
        let rest = piece.trim_start_matches(|c: char| c.is_ascii_digit());
        let token = piece[..piece.len() - rest.len()].parse::<u64>();
        token.map_or_else(|_| piece.to_owned(), |token| format!("{}{rest}", token + 1))
    });
    pieces.collect::<Vec<_>>().join(field)
}

fn bash(user: &User, script: &str) -> Command {
    let mut bash = Command::new("bash");
    bash.args(["-euo", "pipefail", "-c", script]).env("CURL_HOME", user.home.path());
    bash.stdout(Stdio::piped()).stderr(Stdio::piped());
    bash
}

/// Runs each `sh` block that has an answer, in the order of the page. The first node is new, and a second one joins it.
fn run_examples(page: &str, access: Access) -> usize {
    let mut user = User::new();
    // Patient: a machine that is busy makes nobody look dead.
    user.set("QUEUE_GOSSIP_PROFILE", "wan");
    let mut page = read(page);
    if access == Access::Closed {
        close(&mut user);
        page = with_later_tokens(&page);
    }
    let server = Server::start(&user, &user.path("n1"));
    let port = two_ports();
    let (listen, peer) = (format!("127.0.0.1:{port}"), format!("127.0.0.1:{}", port + 1));
    let words = ["serve", "--node-id", "n2", "--listen", &listen, "--join"];
    let seed = format!("127.0.0.1:{}", server.port + 1);
    let directory = user.path("n2").display().to_string();
    let words = [&words[..], &[&seed, "--data-dir", &directory]].concat();
    let _second = Server::spawn(&user, port, &words);
    let here = [("localhost:8770", format!("localhost:{}", server.port)), ("10.0.0.2:8771", peer)];
    let members = ["members", "--addr", &server.address, "-o", "json"];
    let is_measured = || {
        let members: Value = serde_json::from_str(&user.queue(&members).stdout).unwrap();
        let mut peers = members["peers"].as_array().unwrap().iter();
        peers.any(|peer| peer["node_id"] == "n2" && peer["rtt_us"].is_number())
    };
    // A closed cluster lets a node into its gossip only when it has been added.
    assert!(access == Access::Closed || until(TIMEOUT, is_measured), "no second node");
    let mut run = 0;
    for block in page.split("```sh\n").skip(1) {
        let (script, rest) = block.split_once("```\n").unwrap();
        if access == Access::Closed && script.contains("/peers") {
            continue;
        }
        let here =
            here.iter().fold(script.to_owned(), |text, (page, here)| text.replace(page, here));
        let (answered, message) = if let Some(response) = rest.strip_prefix("```json\n") {
            let ended = finish(bash(&user, &here).spawn().unwrap());
            assert_eq!(ended.code, Some(0), "{script}{}", ended.stderr);
            (ended.stdout, response.split_once("```").unwrap().0)
        } else {
            let (_, message) =
                rest.split_once("\ndata: ").expect("an answer follows every example");
            (next_event(&user, &here, &server, message), message.split_once("\n```").unwrap().0)
        };
        let [answered, message] = [&answered, message].map(|json| {
            let values = Deserializer::from_str(json).into_iter::<Value>();
            values.collect::<Result<Vec<_>, _>>().unwrap_or_else(|fault| panic!("{fault}: {json}"))
        });
        let (answered, response) = (Value::from(answered), Value::from(message));
        let differs = difference("", &response, &answered);
        assert!(
            differs.is_none(),
            "{script}{differs:?}\nthe page: {response}\nthe node: {answered}"
        );
        run += 1;
    }
    run
}

/// The `data` of the first event that a listener is told of, when the job of the page's own event is added.
fn next_event(user: &User, script: &str, server: &Server, message: &str) -> String {
    let job =
        message.split_once("\"work_id\": \"").and_then(|(_, rest)| rest.split_once('"')).unwrap().0;
    let mut listener = bash(user, &format!("exec timeout 30 {script}")).spawn().unwrap();
    let mut lines = BufReader::new(listener.stdout.take().unwrap()).lines().map_while(Result::ok);
    // What happens after the first line is told.
    lines.next().expect("the stream begins");
    let add = format!("curl -s localhost:{}/work/add -d '{{\"work_id\": \"{job}\"}}'", server.port);
    finish(bash(user, &add).spawn().unwrap()).with_code(0);
    let data = lines.find_map(|line| line.strip_prefix("data: ").map(str::to_owned));
    listener.kill().unwrap();
    listener.wait().unwrap();
    data.expect("an event")
}

/// Where two answers differ, but for what differs from run to run.
fn difference(location: &str, response: &Value, answered: &Value) -> Option<String> {
    let key = location.rsplit('.').next().unwrap();
    if ASIDE.contains(&key) || ASIDE_ENDS.iter().any(|end| key.ends_with(end)) {
        let kinds = [response, answered].map(|value| (value.is_number(), value.is_string()));
        return (kinds[0] != kinds[1]).then(|| location.to_owned());
    }
    match (response, answered) {
        (Value::Object(one), Value::Object(other)) if one.keys().eq(other.keys()) => {
            let mut fields = one.iter();
            fields.find_map(|(key, value)| {
                difference(&format!("{location}.{key}"), value, &other[key])
            })
        }
        (Value::Array(one), Value::Array(other)) if one.len() == other.len() => {
            one.iter().zip(other).find_map(|(one, other)| difference(location, one, other))
        }
        _ => (response != answered).then(|| location.to_owned()),
    }
}
