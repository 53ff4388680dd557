//! `queue setup` as far as one machine can show it; `packaging/test/install.sh` has the rest.

use std::os::unix::fs::PermissionsExt as _;

use crate::{
    harness::{Server, User, two_ports},
    secrets::piped,
};

#[test]
#[ignore = "slow"]
fn each_mistake_in_the_list_of_servers_is_told_with_the_way_out() {
    let user = User::new();
    // Each list is refused before anything is dialled, whatever addresses the machine of the test has.
    for (servers, reported) in [
        (&[][..], "--alone"),
        (&["127.0.0.2"], "at least 3 servers"),
        (&["127.0.0.2", "127.0.0.3"], "two servers stop when either"),
        (&["127.0.0.2", "127.0.0.3", "127.0.0.4", "127.0.0.5"], "name 3 or 5 servers"),
        (&["127.0.0.2", "127.0.0.3", "127.0.0.2"], "127.0.0.2 is named twice"),
        (&["127.0.0.2:8771", "127.0.0.3", "127.0.0.4"], "leave the port out"),
        (&["127.0.0.1", "127.0.0.2", "127.0.0.3"], "a different machine on each server"),
        (&["127.0.0.2", "127.0.0.3", "127.0.0.4"], "127.0.0.2 and 127.0.0.3 are both this machine"),
    ] {
        let words = [&["setup", "--dir", "settings"], servers].concat();
        let stderr = user.queue(&words).stderr(2);
        assert!(stderr.contains(reported), "{servers:?}: {stderr}");
        assert!(!user.path("settings").exists(), "nothing is written");
    }
}

#[test]
fn settings_are_complete_and_replaced_only_on_request() {
    let user = User::new();
    let setup = ["setup", "--alone", "--dir", "settings"];
    let message = user.queue(&setup).with_code(0);
    let file = user.path("settings/config.toml");
    let command = format!("start it queue serve --config {}", file.display());
    assert!(message.contains(&command), "{message}");
    let output = user.queue(&["serve", "--config", "settings/config.toml", "--print-config"]);
    assert!(output.with_code(0).contains("listen 127.0.0.1:8770"));
    let mode = std::fs::metadata(&file).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o644);

    user.queue(&setup).with_code(0);
    user.write("settings/config.toml", "hold_ms = 1\n");
    let stderr = user.queue(&setup).stderr(2);
    assert!(stderr.contains("--force"), "{stderr}");
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "hold_ms = 1\n");
    user.queue(&[&setup[..], &["--force"]].concat()).with_code(0);
    let old = std::fs::read_to_string(user.path("settings/config.toml.old")).unwrap();
    assert_eq!(old, "hold_ms = 1\n", "a copy is kept");
}

#[test]
#[ignore = "slow"]
fn force_keeps_the_settings_that_were_not_given() {
    let user = User::new();
    user.queue(&["setup", "--alone", "--dir", "settings"]).with_code(0);
    let (file, key) = (user.path("settings/config.toml"), user.write("own.key", &"5e".repeat(32)));
    let custom = format!(
        "data_dir = \"/srv/jobs\"\nnode_id = \"blue\"\nhold_ms = 7\nlog = \"debug\"\ncluster_key_file = {key:?}\n"
    );
    let alone = ["--alone"];
    let cluster = ["127.0.0.11", "127.0.0.12", "127.0.0.13", "--own-address", "127.0.0.11"];
    for (servers, more, listen) in [
        (&alone[..], "", "127.0.0.1:9000"),
        (&alone[..], "mistyped = 1\n", "127.0.0.1:9000"),
        (&cluster[..], "insecure = true\n", "0.0.0.0:8770"),
    ] {
        std::fs::write(&file, format!("{custom}listen = \"127.0.0.1:9000\"\n{more}")).unwrap();
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o600)).unwrap();
        let setup = [&["setup", "--dir", "settings"], servers].concat();
        piped(&user, &[&setup[..], &["--force"]].concat(), b"").with_code(0);
        let written = std::fs::read_to_string(&file).unwrap();
        assert!(custom.lines().all(|line| written.contains(line)), "{written}");
        assert!(written.contains(&format!("listen = {listen:?}")), "{written}");
        assert!(more.is_empty() || !written.contains(more), "{written}");
        assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o007, 0);
        assert!(!user.path("settings/cluster.key").exists(), "the cluster keeps its key");
        piped(&user, &setup, b"").with_code(0);
    }
}

#[test]
#[ignore = "slow"]
fn force_keeps_a_default_data_directory_that_is_in_use() {
    let (user, port) = (User::new(), two_ports());
    let file = user.write("config.toml", &format!("listen = \"127.0.0.1:{port}\"\n"));
    let server = Server::spawn(&user, port, &["serve", "--config", &file]);
    server.await_leader(&user);
    user.queue(&["setup", "--alone", "--dir", ".", "--force"]).with_code(0);
    let written = std::fs::read_to_string(&file).unwrap();
    assert!(written.contains("/.local/share/quorate/"), "{written}");
}

#[test]
#[ignore = "slow"]
fn piped_keys_are_used_on_every_server_or_refused() {
    let user = User::new();
    let setup = |own: &str, folder: &str, input: &str| {
        let servers = ["setup", "127.0.0.11", "127.0.0.12", "127.0.0.13", "--node-id", "n"];
        let words = [&servers[..], &["--own-address", own, "--dir", folder]].concat();
        piped(&user, &words, input.as_bytes())
    };
    let written = |folder: &str| std::fs::read_to_string(user.path(folder).join("cluster.key"));
    let (one, other) = ("5e".repeat(32), "7a".repeat(32));
    for own in ["127.0.0.11", "127.0.0.12"] {
        let message = setup(own, own, &one[1..]).stderr(2);
        assert!(
            message.contains("isn't a key")
                && !message.contains(&one[1..])
                && written(own).is_err()
        );
        let both = format!("# The keys.\n\n{one}\r\n# New.\n{other}");
        setup(own, own, &both).with_code(0);
        setup(own, own, &both).with_code(0);
        setup(own, own, "").with_code(0);
        assert!(setup(own, own, &other).stderr(2).contains("has other keys"));
        assert_eq!(written(own).unwrap(), format!("{one}\n{other}\n"));
    }
}

// Situation: `ssh HOST sh <SCRIPT`. Claim: the first server's setup leaves the rest of the script to the shell.
#[test]
#[cfg(target_os = "linux")]
#[ignore = "slow"]
fn a_script_on_stdin_is_not_taken_for_a_key() {
    let user = User::new();
    let setup =
        "setup 127.0.0.11 127.0.0.12 127.0.0.13 --own-address 127.0.0.11 --node-id n --dir d";
    // Longer than a shell reads ahead.
    let script = format!(
        "'{}' {setup}\n{}echo the end\n",
        env!("CARGO_BIN_EXE_queue"),
        ":\n".repeat(10_000)
    );
    let script = std::fs::File::open(user.write("script", &script)).unwrap();
    let mut shell = std::process::Command::new("sh");
    let output = shell.env_clear().current_dir(user.home.path()).stdin(script).output().unwrap();
    assert!(
        output.stdout.ends_with(b"the end\n") && user.path("d/cluster.key").exists(),
        "{output:?}"
    );
}
