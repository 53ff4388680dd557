//! `docs/recover.md`: clusters suffer one loss after the other.

use std::{fs, thread};

use serde_json::json;

use crate::{
    harness::until,
    page::{Block, Page},
    site::{Machine, TIMEOUT, TestNetwork},
};

#[test]
#[ignore = "slow"]
fn the_page_about_recovery_works_as_written() {
    let page = Page::named("recover");
    thread::scope(|scope| {
        scope.spawn(|| {
            let site = TestNetwork::with_cluster(&Page::named("cluster"));
            a_rollback_fences_a_server(&site);
            the_missing_jobs_come_back(&page, &site);
            replacements_have_another_address_or_name(&page, &site);
        });
        let site = TestNetwork::with_cluster(&Page::named("cluster"));
        let mailer = site.client_with_token("mailer", "work");
        mailer.sh("queue add --id first");
        one_server_loses_its_data(&page, &site);
        most_servers_lose_their_data(&page, &site, &mailer);
        everything_but_a_backup_is_lost(&page, &site, &mailer);
        a_single_server_loses_its_log_tail(&page, &site, &mailer);
    });
    page.finish();
}

// Situation: each server gets another result from the same log entry. Claim: writes stop, reads and backups work, and the page's steps
// lead to a healthy cluster with every job.
#[test]
#[ignore = "slow"]
fn servers_that_differ_with_no_majority_stop_writing_until_they_are_restored() {
    let page = Page::named("recover");
    let site = TestNetwork::with_cluster(&Page::named("cluster"));
    let [n1, n2, n3] = site.servers();
    n1.sh("sudo queue add --id first; sudo queue add --id plumless-plumless");
    for server in site.servers() {
        server.await_output("sudo queue status -o json | jq .work.total_items", "2");
    }
    for server in site.servers() {
        server.sh("sudo systemctl stop quorate");
    }
    rename_in_log(&n2, "buckeroo-plumless");
    rename_in_log(&n3, "plumless-buckeroo");
    for server in site.servers() {
        server.sh("sudo systemctl start quorate");
    }

    for server in site.servers() {
        server.await_output("sudo queue status -o json", "all writes are refused");
    }
    for server in site.servers() {
        server.await_output("sudo queue get first", "first pending");
        let refusal = server.try_sh("sudo queue add --id refused --timeout 2s");
        assert!(refusal.stderr.contains("writes have stopped"), "{refusal:?}");
        assert_ne!(server.try_sh("sudo queue claim --worker w --timeout 2s").code, Some(0));
        server.sh("sudo queue backup running.backup; sudo queue backup --verify running.backup");
    }

    for server in site.servers() {
        server.with("USER", "ann").run(&page.block("node fenced.backup"));
        server.run(&page.block("node.old"));
    }
    n1.run(&page.block("restore last.backup").with("last.backup", "fenced.backup"));
    for server in [&n2, &n3] {
        server.sh("sudo systemctl start quorate");
    }
    n1.run(&page.block("add-voter n2"));
    site.await_servers();
    for server in [&n2, &n3] {
        for step in ["spare.key", "--slurpfile", "--file missing"] {
            server.run(&page.block(step));
        }
    }

    n3.sh("sudo queue add --id last");
    let jobs = "first\nplumless-plumless\nbuckeroo-plumless\nplumless-buckeroo\nlast";
    for server in site.servers() {
        assert_eq!(server.sh("sudo queue list"), jobs);
        server.await_output("sudo queue status --check && echo passed", "passed");
    }
}

/// Renames the job `plumless-plumless` in a stopped server's log. The record stays valid, because `buckeroo` has the same CRC-32.
fn rename_in_log(server: &Machine<'_>, id: &str) {
    let segment = server.sh("grep -l plumless-plumless /var/lib/quorate/node/log/*");
    let mut bytes = fs::read(&segment).unwrap();
    let start = bytes.windows(id.len()).position(|bytes| bytes == b"plumless-plumless").unwrap();
    bytes[start..start + id.len()].copy_from_slice(id.as_bytes());
    fs::write(&segment, bytes).unwrap();
}

/// Runs `replace-voter`. While the others still hear the old server, the page promises a conflict.
fn replace_voter(server: &Machine<'_>, block: &Block) {
    assert!(until(TIMEOUT, || {
        let output = server.try_block(block);
        assert!(matches!(output.code, Some(0 | 4)), "{output:?}");
        output.code == Some(0)
    }));
}

/// Completes the next job of a queue.
fn complete_next(server: &Machine<'_>, queue: &str) {
    server.with("NAME", queue).sh(
        "job=$(sudo queue claim $NAME --worker w); sudo queue complete ${job% *} --token ${job#* }",
    );
}

// Situation: n3 is down, n2 is rolled back, and those two continue without the jobs that only n1 has.
fn a_rollback_fences_a_server(site: &TestNetwork) {
    let [n1, n2, n3] = site.servers();
    n1.sh("sudo queue add --id shared; sudo queue add early --id done-later");
    for server in [&n3, &n2] {
        server.await_output("sudo queue status -o json | jq .work.total_items", "2");
        server.sh("sudo systemctl stop quorate");
    }
    n2.sh("cp -a /var/lib/quorate/node vm-snapshot; sudo systemctl start quorate");
    n1.sh("sudo queue add quick --id lost-done");
    complete_next(&n1, "quick");
    n1.sh(r#"sudo queue change shared --priority 70
        sudo queue add mail --id lost --payload '{"n": 1}' --priority 80 --tag customer=7
        sudo queue claim mail --worker w --lease 10m
        sudo queue add --id lost-delayed --delay 1h
        sudo queue add --id lost-child --after shared --after done-later --after lost-done --after lost"#);
    n1.await_output("sudo queue status -o json | jq .work.total_items", "6");
    for server in [&n2, &n1] {
        server.sh("sudo systemctl stop quorate");
    }
    n2.sh("rm -r /var/lib/quorate/node; mv vm-snapshot /var/lib/quorate/node");
    for server in [&n2, &n3] {
        server.sh("sudo systemctl start quorate");
    }
    n2.sh("sudo queue add --id later");
    complete_next(&n2, "early");
    n1.sh("sudo systemctl start quorate");
    for server in site.servers() {
        server.await_output("sudo queue status -o json", "n1 has other data than the majority");
    }
    n1.await_output("curl -s -w ' %{http_code} ' 127.0.0.1:8770/ready", " 503 ");
    assert_eq!(n2.sh("sudo queue list"), "shared\ndone-later\nlater");
}

// Claim: only the unfinished jobs that the cluster lacks are added, with their fields and their unfinished dependencies.
fn the_missing_jobs_come_back(page: &Page, site: &TestNetwork) {
    let [n1, n2, _] = site.servers();
    n1.with("USER", "ann").run(&page.block("node fenced.backup"));
    n1.run(&page.block("spare.key"));
    n1.run(&page.block("node.damaged"));
    replace_voter(&n2, &page.block("replace-voter").with("n2", "n1").with("10.0.0.2", "10.0.0.1"));
    n1.run(&page.block("--slurpfile"));
    assert_eq!(n1.run(&page.block("--file missing")), "lost\nlost-delayed\nlost-child");

    let states = n2.json("sudo queue list -o jsonl | jq -s 'map({(.work_id): .state}) | add'");
    let expected = json!({
        "shared": "pending", "done-later": "completed", "later": "pending",
        "lost": "pending", "lost-delayed": "scheduled", "lost-child": "blocked",
    });
    assert_eq!(states, expected);
    let fields = n2.json("sudo queue get lost -o json | jq '[.queue, .payload, .priority, .tags]'");
    assert_eq!(fields, json!(["mail", {"n": 1}, 80, {"customer": "7"}]));
    assert!(n1.sh("jq -r .work_id fenced.ndjson").contains("lost-done"));
    let dependencies = n2.json("sudo queue get lost-child -o json | jq '.depends_on | sort'");
    assert_eq!(dependencies, json!(["done-later", "lost", "shared"]));
    complete_next(&n2, "mail");
    complete_next(&n2, "default");
    n2.await_output("sudo queue get lost-child", "pending");
    for server in site.servers() {
        server.await_output("sudo queue status --check && echo passed", "passed");
        assert!(!server.read("quorate.log").contains("is in another cluster"));
    }
}

fn replacements_have_another_address_or_name(page: &Page, site: &TestNetwork) {
    let ([n1, n2, _], n4) = (site.servers(), site.machine(4));
    let setup = Page::named("cluster").block("ssh 10.0.0.1");
    n2.sh("sudo systemctl stop quorate; rm -r /etc/quorate/* /var/lib/quorate/*");
    let n2 = n2.moved_to(12);
    n2.run(&setup.with("10.0.0.2", "10.0.0.12"));
    replace_voter(&n1, &page.block("replace-voter").with("10.0.0.2", "10.0.0.12"));
    n2.await_output("sudo queue get later", "later pending");

    n2.sh("sudo systemctl stop quorate");
    n4.run(&setup.with("10.0.0.2", "10.0.0.4"));
    n1.run(&page.block("remove-voter n2"));
    assert_eq!(n4.sh("sudo queue get later"), "later pending");
    n4.await_output("sudo queue status", "voters n1,n3,n4");
}

fn one_server_loses_its_data(page: &Page, site: &TestNetwork) {
    let [n1, n2, _] = site.servers();
    n2.run(&page.block("node.damaged"));
    replace_voter(&n1, &page.block("replace-voter"));
    n2.await_ready();
    n2.await_output("sudo queue get first", "first pending");
    assert_eq!(n1.voters(), "n1,n2,n3");
}

fn most_servers_lose_their_data(page: &Page, site: &TestNetwork, mailer: &Machine<'_>) {
    let [n1, n2, n3] = site.servers();
    mailer.sh("queue add --id second --addr 10.0.0.1:8770");
    for server in [&n2, &n3] {
        server.sh("sudo systemctl stop quorate");
    }
    assert!(n1.run(&page.block("--stale")).contains("rev"));
    for server in [&n1, &n2, &n3] {
        server.run(&page.block("node.old"));
    }
    n1.run(&page.block("restore last.backup"));
    for server in [&n2, &n3] {
        server.sh("sudo systemctl start quorate");
    }
    n1.run(&page.block("add-voter n2"));
    site.await_servers();
    assert_eq!(n1.voters(), "n1,n2,n3");
    assert_eq!(mailer.sh("queue list --addr 10.0.0.3:8770"), "first\nsecond");
}

fn everything_but_a_backup_is_lost(page: &Page, site: &TestNetwork, mailer: &Machine<'_>) {
    let n1 = site.machine(1);
    mailer.sh("queue add --id third");
    n1.run(&page.block("backup last.backup"));
    let verified = n1.run(&page.block("--verify"));
    assert!(verified.starts_with("3 "), "{verified}");
    for server in site.servers() {
        server.sh("sudo systemctl stop quorate; rm -r /etc/quorate/* /var/lib/quorate/*");
    }
    n1.sh("sudo queue setup 10.0.0.1 10.0.0.2 10.0.0.3");
    n1.run(&page.block("node.old"));
    n1.run(&page.block("restore last.backup"));
    n1.await_ready();
    mailer.await_output("queue list --timeout 1s 2>&1", "isn't in the cluster");
    n1.run(&page.block("queue ca"));
    n1.copy("cluster.pem", mailer);
    mailer.run(&page.block("token repin"));
    assert_eq!(mailer.sh("queue list"), "first\nsecond\nthird");
}

// Claim: the server refuses to start, and the page's steps rescue the jobs from before the damage.
fn a_single_server_loses_its_log_tail(page: &Page, site: &TestNetwork, mailer: &Machine<'_>) {
    let n1 = site.machine(1);
    mailer.sh("queue add --id fourth; queue add --id cut-off");
    n1.sh("sudo systemctl stop quorate; rm -r /var/lib/quorate/node.old");
    let segment = n1.sh("grep -l cut-off /var/lib/quorate/node/log/*");
    let bytes = fs::read(&segment).unwrap();
    let end = bytes.windows(7).position(|bytes| bytes == b"cut-off").unwrap();
    fs::write(&segment, &bytes[..end]).unwrap();
    let refusal = n1.try_sh("sudo systemctl start quorate").stderr(1);
    assert!(refusal.contains("has lost data"), "{refusal}");
    n1.run(&page.block("node rescued.backup"));
    n1.sh("mv rescued.backup last.backup");
    for step in ["node.old", "restore last.backup"] {
        n1.run(&page.block(step));
    }
    assert_eq!(mailer.sh("queue list"), "first\nsecond\nthird\nfourth");
}
