//! `garbage`: floods the nodes with forged datagrams in the names of members. No member's state may change, and memory
//! must stay bounded.

use std::{
    collections::BTreeMap,
    fs,
    net::SocketAddrV4,
    thread::sleep,
    time::{Duration, Instant},
};

use super::{
    GarbageDatagramArgs,
    memory::MemoryUsage,
    runner::{ScenarioResult, run_steady},
    traffic::{Traffic, TrafficResults},
};
use crate::{
    cluster::{Cluster, FaultTarget, Node, Process, WrongKeyNode, resident_bytes},
    exit::RunError,
    measure::{as_number, percent},
    monitor::metrics,
    nemesis::{DatagramFlood, FloodConfig, FloodStats, ForgeryKind},
    network::{NetworkMode, Tap},
    report::GoalCheck,
    scenario::runner::ScenarioContext,
};

/// The interval of the writer. It writes little, because jobs need memory too.
const WRITE_EVERY: Duration = Duration::from_millis(40);
/// The limits for recording datagrams before the flood.
const LISTEN_LIMIT: Duration = Duration::from_secs(20);
const HEARD_MIN: usize = 100;
/// How long traffic runs before the first reading of memory.
const WARM_UP: Duration = Duration::from_secs(3);
/// The least share of datagrams that must arrive, in percent.
const ARRIVED_MIN: f64 = 90.0;
/// The least share of the requested rate, in percent.
const RATE_MIN: f64 = 90.0;

/// The exit code.
pub(crate) fn garbage(arguments: &GarbageDatagramArgs) -> Result<u8, RunError> {
    run_steady("garbage", &arguments.cluster, NetworkMode::Namespaces, |cluster, stage| {
        run(cluster, stage, arguments)
    })
}

fn run(
    cluster: &mut Cluster,
    stage: &ScenarioContext,
    arguments: &GarbageDatagramArgs,
) -> Result<ScenarioResult, RunError> {
    let nodes: Vec<SocketAddrV4> = (0..cluster.nodes.len())
        .map(|index| {
            let address = cluster.address_of(FaultTarget::Node(index));
            SocketAddrV4::new(address, cluster.nodes[index].peer.port())
        })
        .collect();
    let tap = Tap::start(nodes[0].port())?;
    let stranger = cluster.add_stranger()?;
    let leader = cluster.wait_settled("the cluster is settled before the run")?;
    listen(&tap, &nodes, &stranger);
    let writer = (leader + 1) % cluster.nodes.len();
    let traffic = Traffic::start(cluster, stage, (&[writer], WRITE_EVERY), 0)?;
    sleep(WARM_UP);

    let before = read_counts(cluster);
    let mut memories: Vec<MemoryUsage> = resident(cluster).map(MemoryUsage::begin).collect();
    let from = stage.recorder.now();
    let (rate, seed) = (arguments.rate, stage.seed);
    let config = FloodConfig { nodes: nodes.clone(), stranger: Some(stranger.address), rate, seed };
    let flood = DatagramFlood::start(config, tap)?;
    let mut look_at_memory = || {
        memories
            .iter_mut()
            .zip(resident(cluster))
            .for_each(|(memory, bytes)| memory.inspect(bytes));
    };
    stage.last(Duration::from_secs(arguments.seconds.into()), &traffic, &mut look_at_memory);
    let sent = flood.finish();
    look_at_memory();
    let until = stage.recorder.now();
    let after = read_counts(cluster);
    let observed = traffic.finish(cluster, stage);
    let mut checks = vec![
        changes(&observed),
        strangers(&observed, stranger.name),
        observed.elections(0),
        observed.voters(),
        observed.failed_requests(),
    ];
    for (index, (node, label)) in nodes.iter().zip(cluster.labels()).enumerate() {
        let sent = sent.by_node.get(node.ip()).copied().unwrap_or(0);
        checks.push(memories[index].check(&label));
        checks.push(arrival(&label, sent, &before[index], &after[index]));
    }
    let seconds = Duration::from_nanos(until - from).as_secs_f64();
    checks.extend([self::rate(&sent, nodes.len(), rate, seconds), kinds(&sent), lives(&stranger)]);
    checks.extend(observed.latency());
    checks.push(observed.looks());
    let name = format!("garbage, {rate}/s to each node");
    Ok(ScenarioResult { name, nodes: cluster.labels(), from, until, checks })
}

/// Records datagrams until every sender has enough for forgeries, or the time is over. The check of the kinds shows
/// what is missing.
fn listen(tap: &Tap, nodes: &[SocketAddrV4], stranger: &WrongKeyNode) {
    let senders = || nodes.iter().map(|node| *node.ip()).chain([stranger.address]);
    let deadline = Instant::now() + LISTEN_LIMIT;
    while senders().any(|sender| tap.of(sender).len() < HEARD_MIN) && Instant::now() < deadline {
        sleep(Duration::from_millis(50));
    }
}

/// The counts of a node at one moment.
#[derive(Debug, Clone, Default, PartialEq)]
struct DatagramCounts {
    /// Datagrams that arrived in its namespace, and those dropped by full sockets.
    datagrams: u64,
    overflows: u64,
    /// The node's own counts of datagrams, by what it did with them.
    fates: BTreeMap<&'static str, u64>,
}

/// The node's names for what it does with received datagrams.
const OUTCOME_LABELS: [&str; 7] =
    ["taken", "malformed", "unopened", "stale", "replayed", "copies", "refused"];

fn read_counts(cluster: &Cluster) -> Vec<DatagramCounts> {
    let of_node = |node: &Node| {
        let pid = node.process.as_ref().map(Process::pid)?;
        let snmp = fs::read_to_string(format!("/proc/{pid}/net/snmp")).unwrap_or_default();
        let text = cluster.control.text(node.http, "/metrics").unwrap_or_default();
        let fate = |fate: &'static str| {
            let count = metrics::sum(&text, "queue_gossip_datagrams_total", &[("fate", fate)]);
            #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a count")]
            count.map(|count| (fate, count as u64))
        };
        Some(DatagramCounts {
            datagrams: udp_count(&snmp, "InDatagrams").unwrap_or(0),
            overflows: udp_count(&snmp, "RcvbufErrors").unwrap_or(0),
            fates: OUTCOME_LABELS.into_iter().filter_map(fate).collect(),
        })
    };
    cluster.nodes.iter().map(|node| of_node(node).unwrap_or_default()).collect()
}

/// The current memory of each node.
fn resident(cluster: &Cluster) -> impl Iterator<Item = Option<u64>> {
    let pid = |node: &Node| node.process.as_ref().map(Process::pid);
    cluster.nodes.iter().map(move |node| pid(node).and_then(resident_bytes))
}

/// Reads a UDP count from `/proc/net/snmp`, which has a line of names and a line of numbers.
fn udp_count(snmp: &str, name: &str) -> Option<u64> {
    let mut lines = snmp.lines().filter_map(|line| line.strip_prefix("Udp: "));
    let (names, numbers) = (lines.next()?, lines.next()?);
    let place = names.split(' ').position(|found| found == name)?;
    numbers.split(' ').nth(place)?.parse().ok()
}

/// Checks that no member's state changed, and that every node showed its view most of the time.
fn changes(observed: &TrafficResults) -> GoalCheck {
    let members = &observed.seen.members;
    let detail = if members.count() == 0 { "0".to_owned() } else { members.summary() };
    GoalCheck::at_most("changes of members' states", members.count(), 0)
        .detail(detail)
        .if_tested(observed.seen.whole_views.covers(&observed.labels))
}

/// Checks that no node listed the node with the wrong key.
fn strangers(observed: &TrafficResults, stranger: &str) -> GoalCheck {
    let is_known = observed.seen.members.names().contains(stranger);
    GoalCheck::at_most("views with the stranger in them", u64::from(is_known), 0)
        .if_tested(observed.seen.whole_views.covers(&observed.labels))
}

/// Checks that the datagrams arrived, by the counts of the kernel and of the node.
fn arrival(label: &str, sent: u64, before: &DatagramCounts, after: &DatagramCounts) -> GoalCheck {
    let grown = |count: fn(&DatagramCounts) -> u64| count(after).saturating_sub(count(before));
    let (read, overflows) =
        (grown(|inspect| inspect.datagrams), grown(|inspect| inspect.overflows));
    let fates: BTreeMap<&str, u64> = after
        .fates
        .iter()
        .map(|(fate, count)| {
            (*fate, count.saturating_sub(before.fates.get(fate).copied().unwrap_or(0)))
        })
        .filter(|(_, count)| *count > 0)
        .collect();
    let judged: u64 = fates.values().sum();
    let fates: Vec<String> = fates.iter().map(|(fate, count)| format!("{count} {fate}")).collect();
    let share = percent(read + overflows, sent);
    let detail = format!(
        "{sent} sent; {read} read, {overflows} beyond its socket's room; {}",
        fates.join(", ")
    );
    let asked = format!("≥ {ARRIVED_MIN} % of what was sent, and a fate of what was read");
    let is_there = sent > 0 && share >= ARRIVED_MIN && percent(judged, read) >= ARRIVED_MIN;
    GoalCheck::evidence(format!("arrived at {label}"), detail, asked, is_there).valued(share)
}

fn rate(sent: &FloodStats, nodes: usize, asked: u32, seconds: f64) -> GoalCheck {
    let all: u64 = sent.by_node.values().sum();
    let nodes = as_number(u64::try_from(nodes).unwrap_or(u64::MAX));
    let rate = as_number(all) / nodes / seconds.max(0.001);
    let detail = format!("{rate:.0}/s to each; {} not taken by the kernel", sent.refused);
    let is_there = rate * 100.0 >= f64::from(asked) * RATE_MIN;
    let asked = format!("≥ {RATE_MIN} % of {asked}/s");
    GoalCheck::evidence("rate", detail, asked, is_there).valued(rate)
}

/// Checks that every kind was sent.
fn kinds(sent: &FloodStats) -> GoalCheck {
    let count = |kind: &ForgeryKind| sent.by_kind.get(kind).copied().unwrap_or(0);
    let detail: Vec<String> =
        ForgeryKind::ALL.iter().map(|kind| format!("{} {}", count(kind), kind.name())).collect();
    let is_there = ForgeryKind::ALL.iter().all(|kind| count(kind) > 0);
    GoalCheck::evidence("kinds", detail.join(", "), "some of each", is_there)
}

/// Checks that the node with the wrong key ran to the end.
fn lives(stranger: &WrongKeyNode) -> GoalCheck {
    let is_there = stranger.lives();
    let detail = if is_there { "lives" } else { "is dead" };
    GoalCheck::evidence(format!("the {}", stranger.name), detail, "lives to the end", is_there)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::verdict::GoalVerdict;

    #[test]
    fn counts_of_udp_are_found_by_name() {
        let snmp = "Tcp: A B\nTcp: 1 2\nUdp: InDatagrams NoPorts InErrors OutDatagrams RcvbufErrors\n\
                    Udp: 100 1 7 90 6\nUdpLite: InDatagrams\nUdpLite: 5\n";
        assert_eq!(udp_count(snmp, "InDatagrams"), Some(100));
        assert_eq!(udp_count(snmp, "RcvbufErrors"), Some(6));
        assert_eq!(udp_count(snmp, "Nothing"), None);
        assert_eq!(udp_count("", "InDatagrams"), None);
    }

    /// Members that all nodes see, and nodes that saw all of them alive.
    fn observed(members: &[&str], whole_at: &[&str]) -> TrafficResults {
        let mut observed = TrafficResults::default();
        observed.labels = vec!["n1".to_owned()];
        let alive = |name: &&str| json!({"node_id": name, "state": "alive"});
        let peers: Vec<_> = members.iter().map(alive).collect();
        observed.seen.members.on_peers("n1", &json!({"peers": peers}), &[]);
        observed.seen.members.begin();
        for node in [whole_at, whole_at].concat() {
            observed.seen.whole_views.on_sample(node, Duration::from_millis(100), true);
        }
        observed
    }

    #[test]
    fn no_change_in_no_view_is_unknown_and_a_change_is_a_miss() {
        assert_eq!(changes(&observed(&["n1"], &["n1"])).verdict, GoalVerdict::Met);
        let mut unseen = observed(&["n1"], &[]);
        assert_eq!(changes(&unseen).verdict, GoalVerdict::Unknown);
        unseen.seen.members.on_peers("n1", &json!({"peers": []}), &[]);
        let check = changes(&unseen);
        assert_eq!((check.verdict, &*check.seen), (GoalVerdict::Missed, "1 × n1: alive → nothing"));
    }

    #[test]
    fn a_stranger_in_no_view_is_unknown_and_in_one_it_is_a_miss() {
        let verdict = |members: &[&str], whole_at: &[&str]| {
            strangers(&observed(members, whole_at), "stranger").verdict
        };
        assert_eq!(verdict(&["n1"], &["n1"]), GoalVerdict::Met);
        assert_eq!(verdict(&["n1"], &[]), GoalVerdict::Unknown);
        assert_eq!(verdict(&["n1", "stranger"], &[]), GoalVerdict::Missed);
    }

    #[test]
    fn what_did_not_arrive_put_nothing_to_the_test() {
        let after = |datagrams, overflows, copies| DatagramCounts {
            datagrams,
            overflows,
            fates: BTreeMap::from([("copies", copies)]),
        };
        let check = |sent, after| arrival("n1", sent, &DatagramCounts::default(), &after).verdict;
        assert_eq!(check(1000, after(800, 150, 800)), GoalVerdict::Met);
        assert_eq!(check(1000, after(800, 0, 800)), GoalVerdict::Unknown);
        assert_eq!(check(0, after(800, 0, 800)), GoalVerdict::Unknown);
        assert_eq!(
            check(1000, after(800, 150, 10)),
            GoalVerdict::Unknown,
            "nobody looked at the rest"
        );
    }

    #[test]
    fn the_rate_and_every_kind_must_have_been_reached() {
        let all = ForgeryKind::ALL.map(|kind| (kind, 100));
        let mut sent = FloodStats {
            by_kind: BTreeMap::from(all),
            by_node: BTreeMap::from([([10, 77, 1, 1].into(), 600)]),
            refused: 0,
        };
        assert_eq!(rate(&sent, 1, 600, 1.0).verdict, GoalVerdict::Met);
        assert_eq!(rate(&sent, 1, 1000, 1.0).verdict, GoalVerdict::Unknown);
        assert_eq!(kinds(&sent).verdict, GoalVerdict::Met);
        sent.by_kind.remove(&ForgeryKind::WrongKey);
        assert_eq!(kinds(&sent).verdict, GoalVerdict::Unknown);
    }
}
