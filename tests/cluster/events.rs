//! What a listener to a survivor is told when a voter is killed.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    net::TcpStream,
    sync::mpsc::{Receiver, channel},
    time::{Duration, Instant},
};

use serde_json::{Value, json};

use crate::support::{Caller, Cluster, Timers};

/// Listens to one voter; returns once that has begun.
fn listen(cluster: &Cluster, index: usize, query: &str) -> Receiver<Value> {
    let mut stream = TcpStream::connect(&cluster.voters[index].http).expect("a voter that runs");
    let request = format!("GET /events{query} HTTP/1.1\r\nhost: localhost\r\n\r\n");
    stream.write_all(request.as_bytes()).expect("a request");
    let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
    // The first id says that whatever happens from now on is told. The lines of its chunks are no fields.
    lines.find(|line| line.starts_with("id: ")).expect("a stream that begins");
    let (events, received) = channel();
    std::thread::spawn(move || {
        for line in lines {
            let Some(data) = line.strip_prefix("data: ") else { continue };
            let event = serde_json::from_str(data).expect("an event is JSON");
            if events.send(event).is_err() {
                return;
            }
        }
    });
    received
}

/// The first event that is wanted, within a minute; what came before it is shown if none comes.
fn await_event(events: &Receiver<Value>, claim: &str, matches: impl Fn(&Value) -> bool) -> Value {
    let deadline = Instant::now() + Duration::from_mins(1);
    let mut others = Vec::new();
    while let Ok(event) = events.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
        if matches(&event) {
            return event;
        }
        others.push(event);
    }
    panic!("not within a minute: {claim}; but {others:#?}");
}

#[test]
#[ignore = "slow"]
fn who_listens_to_a_survivor_is_told_of_the_new_leader_and_of_the_dead_voter() {
    // With the default timers, survivors on a busy machine take the leader for silent before they find it dead.
    let mut cluster = Cluster::from_three_with(Timers::Wide, &[]);
    // A killed process keeps its sockets until a busy machine has ended it. The survivors then see silence, and say so.
    let (deadline, mut quick_deaths) = (Instant::now() + Duration::from_mins(3), 0);
    for round in 0.. {
        let (cause, dying) = kill_the_leader_and_listen(&mut cluster, &format!("job-{round}"));
        if cause == "crash" {
            return;
        }
        assert_eq!(cause, "hang");
        quick_deaths += u32::from(dying < Duration::from_millis(200));
        assert!(quick_deaths < 5, "five leaders were killed, and none was said to have crashed");
        assert!(Instant::now() < deadline, "this machine takes {dying:?} to end a process");
    }
}

/// Returns the leader, its term, and the next voter's events about leaders, hosts and jobs. Returns `None` if that voter misses
/// another, or if a busy machine has cost the leader its place meanwhile.
fn listen_to_a_follower(cluster: &Cluster) -> Option<(usize, u64, [Receiver<Value>; 3])> {
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    let mut caller = Caller::to(&[cluster.voters[follower].http.clone()]);
    let (_, peers) = caller.insist("GET", "/peers", None);
    // As its own configuration says, whether or not the cards have come that say so too.
    let is_alive = |peer: &&Value| peer["state"] == "alive" && peer["kind"] == "voter";
    if peers["peers"].as_array()?.iter().filter(is_alive).count() != 3 {
        return None;
    }
    let events = ["leader_elected", "host_*", "job_*"]
        .map(|types| listen(cluster, follower, &format!("?types={types}")));
    let (_, election) = caller.insist("GET", "/election/status", None);
    let term = election["term"].as_u64()?;
    (election["leader_id"] == cluster.voters[leader].label.as_str())
        .then_some((leader, term, events))
}

/// Checks the events of a leader's death and return, and of a job with this id. Returns the cause of the election, and how
/// long the leader's process took to end.
fn kill_the_leader_and_listen(cluster: &mut Cluster, id: &str) -> (Value, Duration) {
    let (leader, term, [leaders, hosts, jobs]) =
        cluster.eventually("a follower knows three voters alive", || listen_to_a_follower(cluster));
    let label = cluster.voters[leader].label.clone();
    let mut caller = Caller::to(&[cluster.voters[(leader + 1) % 3].http.clone()]);
    let killed_at = Instant::now();
    cluster.kill(leader);
    let dying = killed_at.elapsed();
    let is_next =
        |event: &Value| event["leader_id"] != label && event["term"].as_u64() > Some(term);
    let elected = await_event(&leaders, "another leader", is_next);
    assert_eq!(elected["type"], "leader_elected");
    assert!(elected["term"].is_u64() && elected["gap_ms"].is_u64(), "{elected}");
    let is_it =
        |event: &Value, event_type: &str| event["type"] == event_type && event["node_id"] == label;
    let suspect = await_event(&hosts, "it is suspected", |event| is_it(event, "host_suspect"));
    let offline = await_event(&hosts, "it is down", |event| is_it(event, "host_offline"));
    assert_eq!(suspect["incarnation"], offline["incarnation"]);
    assert_eq!(offline["kind"], "voter");
    cluster.start(leader);
    let online = await_event(&hosts, "it is back", |event| is_it(event, "host_online"));
    assert!(online["incarnation"].as_u64() > offline["incarnation"].as_u64(), "{online}");
    let added = caller.add_new(&json!({"work_id": id}));
    let event = await_event(&jobs, "the job", |event| event["work_id"] == id);
    assert_eq!((&event["type"], &event["rev"]), (&json!("job_added"), &added["rev"]));
    (elected["cause"].clone(), dying)
}
