use std::{fmt::Write as _, path::Path};

use super::{super::*, *};

const CLUSTER: &str = "voters: [n1, n2, n3]\ndrain_ms: 2s\nnodes:\n  n1: {host: 127.0.0.1, port: 9001}\n  \
                       n2: {host: 127.0.0.1, port: 9003, peer_port: 9900}\n  n3: {host: db.example.org}\n";

fn environment(variables: &[(&str, &str)]) -> ProcessEnvironment {
    let home = [("HOME", "/home/u")];
    let variables = home.iter().chain(variables).map(|(k, v)| ((*k).into(), (*v).into())).collect();
    ProcessEnvironment { variables, host_name: Some("box".into()) }
}

fn resolve(
    flags: &[(&'static str, &str)],
    variables: &[(&str, &str)],
    yaml: &str,
) -> Result<Config, ConfigErrors> {
    let file = ConfigFile::parse(Path::new("cluster.yaml"), yaml)?;
    let environment = environment(variables);
    let flags: Vec<FlagSetting> =
        flags.iter().map(|(key, value)| (*key, (*value).to_owned())).collect();
    Config::resolve(&RawConfig::layered(Audience::Server, &flags, file, &environment), &environment)
}

fn origin(config: &Config, key: &str) -> String {
    config.derived.explained.iter().find(|line| line.key == key).unwrap().origin.to_string()
}

#[test]
fn nothing_given_is_a_single_voter_on_loopback() {
    let config = resolve(&[], &[], "").unwrap();
    assert_eq!(config.node_id, "box");
    assert_eq!(config.data_dir, Path::new("/home/u/.local/share/quorate/box"));
    assert_eq!(config.listen.to_string(), "127.0.0.1:8770");
    assert_eq!(config.peer_listen.to_string(), "127.0.0.1:8771");
    assert_eq!(config.peer_advertise, "127.0.0.1:8771");
    assert_eq!((config.derived.bootstrap, config.drain_ms), (Bootstrap::Alone, 10_000));
    assert_eq!(config.hold_ms, 5000);
}

#[test]
fn flag_beats_environment_beats_file_beats_default() {
    let hold = |flags: &[_], variables: &[_], yaml| {
        let config = resolve(flags, variables, yaml).unwrap();
        (config.drain_ms, origin(&config, "drain_ms"))
    };
    let (flag, variable, file) = (("drain_ms", "1"), ("QUEUE_DRAIN_MS", "2"), "drain_ms: 3");
    assert_eq!(hold(&[flag], &[variable], file), (1, "flag".into()));
    assert_eq!(hold(&[], &[variable], file), (2, "QUEUE_DRAIN_MS".into()));
    assert_eq!(hold(&[], &[], file), (3, "cluster.yaml: drain_ms".into()));
    assert_eq!(hold(&[], &[("QUEUE_DRAIN_MS", "")], ""), (10_000, "default".into()));
}

#[test]
fn the_older_names_are_honoured_below_ours() {
    let older = [("P2P_NODE_ID", "old"), ("P2P_PORT", "9000"), ("P2P_DATA_DIR", "/d")];
    let config = resolve(&[], &older, "").unwrap();
    assert_eq!((config.node_id.as_str(), config.data_dir.as_path()), ("old", Path::new("/d")));
    assert_eq!(config.listen.to_string(), "127.0.0.1:9000");
    assert_eq!(config.peer_listen.to_string(), "127.0.0.1:9001", "it follows listen");
    let both = [("P2P_NODE_ID", "old"), ("QUEUE_NODE_ID", "new")];
    assert_eq!(resolve(&[], &both, "").unwrap().node_id, "new");
    assert_eq!(resolve(&[], &[("P2P_LOG_LEVEL", "WARNING")], "").unwrap().log, "warn");
}

#[test]
fn one_cluster_file_serves_every_node() {
    let n2 = resolve(&[("node_id", "n2")], &[], CLUSTER).unwrap();
    assert_eq!(n2.listen.to_string(), "127.0.0.1:9003");
    assert_eq!(n2.peer_listen.to_string(), "127.0.0.1:9900");
    assert_eq!(origin(&n2, "listen"), "cluster.yaml: nodes.n2.port");
    let Bootstrap::Expect { voters, seeds, only } = n2.derived.bootstrap else {
        panic!("it is a cluster")
    };
    assert_eq!((voters, only.map(|only| only.len())), (3, Some(3)));
    assert_eq!(seeds, ["127.0.0.1:9002", "127.0.0.1:9900", "db.example.org:8771"]);
    // A host that is a name is bound everywhere, which has to be accepted, and advertised by name.
    let n3 = [("node_id", "n3"), ("insecure", "true"), ("gossip_key_file", "/k")];
    let n3 = resolve(&n3, &[], CLUSTER).unwrap();
    assert_eq!(n3.listen.to_string(), "0.0.0.0:8770");
    assert_eq!(n3.peer_advertise, "db.example.org:8771");
    // A flag still wins over the node's entry.
    let n1 = resolve(&[("node_id", "n1"), ("listen", "127.0.0.1:7000")], &[], CLUSTER).unwrap();
    assert_eq!(n1.listen.port(), 7000);
    assert_eq!(n1.peer_listen.port(), 9002);
}

#[test]
fn a_cluster_that_does_not_add_up_is_refused() {
    for (flags, yaml, expected) in [
        (
            vec![("node_id", "n9")],
            CLUSTER,
            "node_id: `n9` isn't one of the voters n1, n2, n3 (from --node-id)",
        ),
        (
            vec![("node_id", "n1"), ("bootstrap_expect", "2")],
            CLUSTER,
            "bootstrap_expect: is 2, but 3 voters are listed (from --bootstrap-expect)",
        ),
        (
            vec![("node_id", "n1")],
            "voters: [n1, n2]\nnodes: {n1: {host: ::1}}",
            "voters: `n2` has no entry",
        ),
        (vec![("bootstrap_expect", "3")], "", "join: is required to find the other 2 voters"),
        (
            vec![("bootstrap_expect", "1"), ("join", "a:1")],
            "",
            "bootstrap_expect: is 1, so this node would form its own cluster",
        ),
        (vec![("bootstrap_expect", "0")], "", "join: is required to find the cluster"),
        (vec![("join", "a")], "", "join: `a` is not `host:port` (from --join)"),
    ] {
        let errors = resolve(&flags, &[], yaml).unwrap_err().to_string();
        assert!(errors.contains(expected), "{expected} in\n{errors}");
    }
}

#[test]
fn join_alone_waits_to_be_taken_in_and_with_a_number_founds() {
    let config = resolve(&[("join", "a:1,b:2")], &[], "").unwrap();
    assert_eq!(config.derived.bootstrap, Bootstrap::Join);
    assert_eq!(config.derived.seeds, ["a:1", "b:2"]);
    let founding = resolve(&[("join", "a:1"), ("bootstrap_expect", "3")], &[], "").unwrap();
    let seeds = vec!["a:1".to_owned()];
    assert_eq!(founding.derived.bootstrap, Bootstrap::Expect { voters: 3, seeds, only: None });
}

#[test]
fn gossip_is_on_and_needs_a_key_where_others_reach_it() {
    let plain = resolve(&[], &[], "").unwrap();
    assert_eq!((plain.gossip_key_file, plain.gossip_profile), (None, GossipProfile::Lan));
    assert!(plain.gossip && !resolve(&[("gossip", "off")], &[], "").unwrap().gossip);
    let n1 = [("node_id", "n1"), ("gossip_key_file", "/k"), ("gossip_profile", "wan")];
    let n1 = resolve(&n1, &[], CLUSTER).unwrap();
    assert_eq!((n1.gossip_key_file, n1.gossip_profile), (Some("/k".into()), GossipProfile::Wan));
    assert_eq!(n1.derived.seeds, ["127.0.0.1:9002", "127.0.0.1:9900", "db.example.org:8771"]);

    let open = [("peer_listen", "10.0.0.1:8771")];
    let errors = resolve(&open, &[], "").unwrap_err().to_string();
    let error = errors.lines().find(|line| line.starts_with("gossip_key_file: is required, "));
    let error = error.unwrap_or_else(|| panic!("no such line in\n{errors}"));
    for way_out in ["`queue keygen FILE`", "`--gossip off`"] {
        assert!(error.contains(way_out), "{way_out} in {error}");
    }
    for settled in [("gossip", "off"), ("gossip_key_file", "/k")] {
        let errors = resolve(&[open[0], settled], &[], "").unwrap_err().to_string();
        assert!(!errors.contains("gossip_key_file"), "{errors}");
    }
    resolve(&[open[0], ("cluster_key_file", "/k")], &[], "").expect("this key protects everything");
    let insecure = [open[0], ("insecure", "true")];
    let errors = resolve(&insecure, &[], "").unwrap_err().to_string();
    assert!(errors.starts_with("gossip_key_file: is required, "), "a key costs nothing: {errors}");
    let sealed = resolve(&[open[0], insecure[1], ("gossip_key_file", "/k")], &[], "").unwrap();
    assert_eq!(sealed.gossip_key_file, Some("/k".into()));
}

#[test]
fn a_proxys_names_are_hosts_alone() {
    let names = |text| resolve(&[("host_names", text)], &[], "").map(|config| config.host_names);
    let given = "Queue.example.org, 203.0.113.5,[::2],q.example.";
    assert_eq!(names(given).unwrap(), ["queue.example.org", "203.0.113.5", "[::2]", "q.example"]);
    for wrong in ["https://queue.example.org", "queue.example.org:443", "*", "a b"] {
        let error = names(wrong).unwrap_err().to_string();
        assert!(error.starts_with(&format!("host_names: `{wrong}` is not the name of a host")));
    }
    let listed = resolve(&[], &[], "host_names: [a.example, b.example]").unwrap();
    assert_eq!(listed.host_names, ["a.example", "b.example"]);
}

#[test]
fn what_balancers_need_is_off_until_it_is_given() {
    let times =
        |flags: &[_]| resolve(flags, &[], "").map(|config| (config.leave_ms, config.idle_ms));
    assert_eq!(times(&[]).unwrap(), (0, 120_000));
    assert_eq!(times(&[("leave_ms", "15s"), ("idle_ms", "620s")]).unwrap(), (15_000, 620_000));
    assert!(times(&[("idle_ms", "1ms")]).unwrap_err().to_string().contains("1000 to 86400000"));
}

#[test]
fn labels_are_those_of_the_nodes_entry() {
    let yaml = "voters: [n1]\nnodes: {n1: {host: 127.0.0.1, labels: {rack: a}, gpu: a100}}";
    let labels = resolve(&[("node_id", "n1")], &[], yaml).unwrap().derived.labels;
    let expected = [("gpu", "a100"), ("rack", "a")];
    assert_eq!(labels, expected.map(|(key, value)| (key.into(), value.into())).into());
}

#[test]
fn all_errors_are_reported_at_once_one_line_each() {
    let flags = [("listen", "nowhere"), ("drain_ms", "2h"), ("timing", "fast")];
    let variables = [
        ("QUEUE_SEGMENT_BYTES", "1"),
        ("QUEUE_DISK_RESERVE_BYTES", "2000000000000"),
        ("QUEUE_LOG", "loud"),
        ("QUEUE_INSECURE", "perhaps"),
    ];
    let errors = resolve(&flags, &variables, "kept_entries: many").unwrap_err();
    let lines = errors.to_string();
    for claim in [
        "listen: `nowhere` is not an address such as `127.0.0.1:8770` (from --listen)",
        "drain_ms: `2h` is out of range: 0 to 600000 (from --drain-ms)",
        "timing: `fast` isn't one of lan, wide (from --timing)",
        "segment_bytes: `1` is out of range: 1048576 to 1073741824 (from QUEUE_SEGMENT_BYTES)",
        "disk_reserve_bytes: `2000000000000` is out of range: 0 to 1099511627776 (from QUEUE_DISK_RESERVE_BYTES)",
        "log: `loud` isn't a level",
        "insecure: `perhaps` is neither `true` nor `false` (from QUEUE_INSECURE)",
        "kept_entries: `many` is not a whole number from 0 to 10000000 (from cluster.yaml: kept_entries)",
    ] {
        assert!(lines.lines().any(|line| line.starts_with(claim)), "{claim} in\n{lines}");
    }
    assert_eq!(lines.lines().count(), 8, "{lines}");
}

#[test]
fn listening_beyond_loopback_needs_a_decision() {
    let errors = resolve(&[("listen", "0.0.0.0:8770")], &[], "").unwrap_err().to_string();
    assert!(errors.contains("listen: 0.0.0.0:8770 can be reached"), "{errors}");
    assert!(errors.contains("--insecure"), "{errors}");
    assert!(errors.contains("peer_advertise: is required"), "{errors}");
    let accepted = [
        ("listen", "0.0.0.0:8770"),
        ("insecure", "true"),
        ("peer_advertise", "box.example.org:8771"),
        ("gossip", "off"),
    ];
    assert_eq!(resolve(&accepted, &[], "").unwrap().listen.port(), 8770);
}

#[test]
fn the_two_addresses_differ_and_have_ports() {
    for (listen, peer_listen, expected) in [
        ("127.0.0.1:9", "127.0.0.1:9", "peer_listen: is the same address"),
        ("127.0.0.1:0", "127.0.0.1:9", "listen: `127.0.0.1:0`: the port must be 1 to 65535"),
        (":8770", "127.0.0.1:9", "listen: `:8770`: for all addresses, use `0.0.0.0:8770`"),
        ("*:8770", "127.0.0.1:9", "`[::]:8770` with IPv6"),
    ] {
        let flags = [("listen", listen), ("peer_listen", peer_listen)];
        let errors = resolve(&flags, &[], "").unwrap_err().to_string();
        assert!(errors.contains(expected), "{expected} in\n{errors}");
    }
    let errors = resolve(&[("listen", "65535")], &[], "").unwrap_err().to_string();
    assert_eq!(errors, "peer_listen: is required, because `listen` has the last port, 65535");
}

#[test]
fn a_data_directory_has_to_come_from_somewhere() {
    let nowhere = ProcessEnvironment::default();
    let raw = RawConfig::layered(Audience::Server, &[], ConfigFile::default(), &nowhere);
    let errors = Config::resolve(&raw, &nowhere).unwrap_err().to_string();
    let expected =
        "data_dir: is required, because neither XDG_DATA_HOME nor HOME is set: use --data-dir DIR";
    assert_eq!(errors, expected);
    let config = resolve(&[], &[("XDG_DATA_HOME", "/x")], "").unwrap();
    assert_eq!(config.data_dir, Path::new("/x/quorate/box"));
}

#[test]
fn every_server_setting_is_explained_in_the_tables_order_of_keys() {
    let config = resolve(&[], &[], "").unwrap();
    for setting in settings(Audience::Server) {
        assert!(
            config.derived.explained.iter().any(|line| line.key == setting.key),
            "{}",
            setting.key
        );
    }
}

const EXAMPLE_HEAD: &str = "\
# All settings with their defaults, made from `src/config/settings.rs`. A flag (`--drain-ms`) overrides its environment
# variable (`QUEUE_DRAIN_MS`), which overrides this file, which overrides the default. An unknown key is an error.
# `queue serve --print-config` shows each value and where it was set.
";
const EXAMPLE_CLUSTER: &str = "
# ── The cluster, in one list for all servers (in YAML: see config/cluster.yaml) ──────────────────
# voters = [\"n1\", \"n2\", \"n3\"]
# [nodes.n1]
# host = \"10.0.0.1\"
# port = 8770
# peer_port = 8771
# labels = { rack = \"a\" }
";

/// The text of `config/example.toml`.
fn example() -> String {
    let mut example = EXAMPLE_HEAD.to_owned();
    for (side, title) in [
        (Audience::Server, "Servers (`queue serve --config FILE`)"),
        (Audience::Client, "Other commands (QUEUE_CONFIG, else ~/.config/queue/config.toml)"),
    ] {
        _ = write!(example, "\n# ── {title} ──\n");
        for setting in settings(side) {
            let range = setting
                .limits()
                .split_once("range: ")
                .map(|(_, range)| format!(" Range: {}.", range.trim_end_matches(']')));
            let text = format!("{}{}", setting.text.trim(), range.unwrap_or_default());
            let mut width = usize::MAX / 2;
            for word in text.split(' ') {
                width += 1 + word.chars().count();
                if width > 110 {
                    example += "\n#";
                    width = 2 + word.chars().count();
                }
                _ = write!(example, " {word}");
            }
            let (DefaultValue::Is(value) | DefaultValue::Open(value)) = setting.default;
            let value = match setting.kind {
                ValueKind::Number(..) | ValueKind::Truth | ValueKind::Switch => value.to_owned(),
                _ if value.is_empty() => "[]".to_owned(),
                _ => format!("\"{value}\""),
            };
            _ = write!(example, "\n#{} = {value}\n", setting.key);
        }
    }
    example + EXAMPLE_CLUSTER
}

#[test]
fn the_example_file_is_made_from_the_table() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("config/example.toml");
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&path, example()).unwrap();
    }
    let hint = "accept the change with `UPDATE=1 cargo test --lib example`, and look at it";
    assert!(std::fs::read_to_string(&path).unwrap() == example(), "{hint}");
}

/// Without the comment signs, `config/example.toml` means the same as an empty file.
#[test]
fn the_example_file_shows_every_setting_with_its_default() {
    let example = example();
    assert_eq!(ConfigFile::parse(Path::new("example.toml"), &example).unwrap().values.len(), 0);
    let uncommented: Vec<&str> = example
        .lines()
        .filter_map(|line| line.strip_prefix('#'))
        .filter(|line| line.starts_with(char::is_alphabetic))
        .collect();
    let file = ConfigFile::parse(Path::new("example.toml"), &uncommented.join("\n")).unwrap();
    let environment = environment(&[]);
    let resolve = |file| {
        let raw = RawConfig::layered(Audience::Server, &[], file, &environment);
        Config::resolve(&raw, &environment).unwrap().derived.explained
    };
    for (explained_setting, empty) in resolve(file).iter().zip(resolve(ConfigFile::default())) {
        let is_default = settings(Audience::Server).iter().any(|setting| {
            setting.key == explained_setting.key && matches!(setting.default, DefaultValue::Is(_))
        });
        assert!(
            explained_setting.value == empty.value || !is_default,
            "{explained_setting:?} {empty:?}"
        );
    }
}
