//! `docs/cluster.md`, `docs/security.md` and `docs/production.md`. The sections about keys and about proxies have files of their own.

use std::thread;

use crate::{page::Page, proxies, secrets, site::TestNetwork};

#[test]
#[ignore = "slow"]
fn the_page_about_clusters_works_as_written() {
    let (page, security) = (Page::named("cluster"), Page::named("security"));
    thread::scope(|scope| {
        scope.spawn(|| {
            with_the_package(&page, &security);
            let site = TestNetwork::new();
            grow_to_three_servers(&page, &site);
            reboot_a_server(&page, &site);
            change_all_addresses(&page, &site);
        });
        without_the_package(&page);
        secrets::close(&security);
        secrets::keys(&security);
    });
    page.finish();
    security.finish();
    Page::named("production").finish();
}

fn with_the_package(page: &Page, security: &Page) {
    let site = TestNetwork::with_cluster(page);
    let token = site.machine(2).run(&page.block("token create app"));
    do_a_job(page, &site, &token);
    call_with_curl(security, &site, &token);
    show_the_dashboard(page, &site, &token);
    secrets::replace_a_token(security, &site);
    read_the_audit(security, &site, &token);
    proxies::all(page, security, &site);
    add_and_remove_servers(page, &site);
}

fn do_a_job(page: &Page, site: &TestNetwork, token: &str) {
    let client = site.client();
    let _worker = client.start(&page.block("queue worker -- cat").with("q1_…", token));
    let completed = "sudo queue list --state completed -o jsonl | jq -c .payload";
    site.machine(3).await_output(completed, r#"{"to":"ann"}"#);
    client.try_sh("queue list").stderr(6);
}

fn call_with_curl(page: &Page, site: &TestNetwork, token: &str) {
    let (n2, client) = (site.machine(2), site.client().with("QUEUE_ACCESS_TOKEN", token));
    n2.run(&page.block("queue ca"));
    n2.copy("cluster.pem", &client);
    let status = client.run(&page.block("curl --cacert"));
    assert!(status.contains(r#""completed":1"#), "{status}");
}

fn show_the_dashboard(page: &Page, site: &TestNetwork, token: &str) {
    let client = site.client();
    let dashboard = client.start(&page.block("queue dashboard").with("q1_…", token));
    let printed = dashboard.await_output("http://");
    let address = printed.split_whitespace().find(|word| word.starts_with("http://")).unwrap();
    let text = client.with("PAGE", address).sh("curl -fsSL --cookie '' \"$PAGE\"");
    assert!(text.contains("dashboard.js"), "{text}");
}

fn read_the_audit(page: &Page, site: &TestNetwork, token: &str) {
    let n1 = site.machine(1);
    let audit = n1.start(&page.block("queue audit"));
    let metrics =
        "curl -s --cacert cluster.pem --oauth2-bearer \"$TOKEN\" https://10.0.0.1:8770/metrics";
    site.client().with("TOKEN", token).await_output(metrics, "queue_event_listeners 1");
    assert!(audit.output().contains("mailer-2"), "{}", audit.output());
    n1.sh("sudo queue set-queue audited --max-leased 1");
    audit.await_output("audited");
}

fn add_and_remove_servers(page: &Page, site: &TestNetwork) {
    let ([n1, n2, _], n4) = (site.servers(), site.machine(4));
    n1.copy("/etc/quorate/cluster.key", &n4);
    n4.write("/etc/quorate/config.toml", &n4.text_of(&page.block("data_dir =")));
    n4.sh("sudo systemctl enable --now quorate");
    n2.run(&page.block("add-voter n4"));
    n4.await_ready();
    assert_eq!(n4.sh("sudo queue get first"), "first completed");
    n2.run(&page.block("remove-voter n1"));
    n1.run(&page.block("disable --now"));
    n4.sh("sudo queue add");
    assert_eq!(n4.voters(), "n2,n3,n4");
}

// Situation: a client adds jobs all the time. Claim: no add fails, and the new servers have every job and the old lease.
fn grow_to_three_servers(page: &Page, site: &TestNetwork) {
    let [n1, n2, n3] = site.servers();
    // As after `queue setup --alone`, the stored peer address isn't the one that the others will dial.
    n1.configure("peer_listen = '127.0.0.1:8775'\n");
    n1.sh("sudo systemctl start quorate; queue add --id held");
    let lease = n1.sh("queue claim --worker w --lease 10m");
    let producer = n1.start_sh("until [ -e grown ]; do queue add load; sleep 0.1; done");
    producer.await_output("\n");
    n1.run(&page.block("--force"));
    for server in [&n2, &n3] {
        server.run(&page.block("ssh 10.0.0.1"));
    }
    n1.run(&page.block("add-voter n2"));
    site.await_servers();
    n1.write("grown", "");
    let added = producer.finish().with_code(0);
    assert_eq!(n3.sh("sudo queue list load --all"), added);
    assert_eq!(n1.voters(), "n1,n2,n3");
    n2.sh(&format!("sudo queue complete {}", lease.replace(' ', " --token ")));
    n1.sh("sudo queue close --force");
    n1.try_sh("queue list").stderr(6);
}

// Claim: n2 doesn't reboot while n3 is down, and does once n3 is back.
fn reboot_a_server(page: &Page, site: &TestNetwork) {
    let [_, n2, n3] = site.servers();
    let reboot = page.block("can-stop").with("reboot", "systemctl restart quorate");
    let process = n2.read("quorate.pid");
    n3.sh("sudo systemctl stop quorate");
    n2.try_block(&reboot.with("10m", "1s")).with_code(4);
    assert_eq!(n2.read("quorate.pid"), process);
    let waiting = n2.start(&reboot);
    n3.sh("sudo systemctl start quorate");
    waiting.finish().with_code(0);
    assert_ne!(n2.read("quorate.pid"), process);
}

fn change_all_addresses(page: &Page, site: &TestNetwork) {
    let moved = site.servers().map(|server| {
        server.sh("sudo systemctl stop quorate");
        server.moved_to(10 + server.number)
    });
    for server in &moved {
        let own = format!("= \"10.0.0.1{}", server.number);
        server.configure("cluster_key_file = '/etc/quorate/cluster.key'\nbootstrap_expect = 3\n");
        server.add_settings(&page.block("10.0.0.13").with("= \"10.0.0.11", &own));
        server.sh("sudo systemctl start quorate");
    }
    for server in &moved {
        server.await_ready();
        server.sh("sudo queue add");
        assert_eq!(server.sh("sudo queue get held"), "held completed");
    }
}

fn without_the_package(page: &Page) {
    let site = TestNetwork::new();
    let n1 = site.machine(1);
    n1.run(&page.block("--cluster cluster.key"));
    let _servers = site.servers().map(|server| {
        let own = format!("--node-id n{0} --peer-advertise 10.0.0.{0}", server.number);
        if server.number > 1 {
            n1.copy("cluster.key", &server);
        }
        server
            .start(&page.block("queue serve").with("--node-id n1 --peer-advertise 10.0.0.1", &own))
    });
    site.await_servers();
    n1.try_sh("queue add").stderr(6);
    let status = n1.with("QUEUE_CLUSTER_KEY_FILE", "cluster.key").json("queue status -o json");
    assert_eq!(status["voters"].as_array().unwrap().len(), 3);
}
