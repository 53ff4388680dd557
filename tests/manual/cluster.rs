//! `docs/cluster.md`, `docs/security.md` and `docs/production.md`. The sections about keys and about proxies have files of their own.

use std::thread;

use crate::{page::Page, proxies, secrets, site::TestNetwork};

#[test]
#[ignore = "slow"]
fn the_page_about_clusters_works_as_written() {
    let (page, security) = (Page::named("cluster"), Page::named("security"));
    thread::scope(|scope| {
        scope.spawn(|| with_the_package(&page, &security));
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
    client.try_sh("queue list").complaint(6);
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
    let shown = client.with("PAGE", address).sh("curl -fsSL --cookie '' \"$PAGE\"");
    assert!(shown.contains("dashboard.js"), "{shown}");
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
    n4.write("/etc/quorate/config.toml", &n4.text_of(&page.block("peer_advertise =")));
    n4.sh("sudo systemctl enable --now quorate");
    n2.run(&page.block("add-voter n4"));
    n4.await_ready();
    assert_eq!(n4.sh("sudo queue get first"), "first completed");
    n2.run(&page.block("remove-voter n1"));
    n1.run(&page.block("disable --now"));
    n4.sh("sudo queue add");
    assert_eq!(n4.voters(), "n2,n3,n4");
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
    n1.try_sh("queue add").complaint(6);
    let status = n1.with("QUEUE_CLUSTER_KEY_FILE", "cluster.key").json("queue status -o json");
    assert_eq!(status["voters"].as_array().unwrap().len(), 3);
}
