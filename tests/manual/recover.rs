//! `docs/recover.md`: one cluster suffers one loss after the other.

use crate::{
    harness::until,
    page::Page,
    site::{Machine, TIMEOUT, TestNetwork},
};

#[test]
#[ignore = "slow"]
fn the_page_about_recovery_works_as_written() {
    let page = Page::named("recover");
    let site = TestNetwork::with_cluster(&Page::named("cluster"));
    let mailer = site.client_with_token("mailer", "work");
    mailer.sh("queue add --id first");
    one_server_loses_its_data(&page, &site);
    most_servers_lose_their_data(&page, &site, &mailer);
    everything_but_a_backup_is_lost(&page, &site, &mailer);
    page.finish();
}

fn one_server_loses_its_data(page: &Page, site: &TestNetwork) {
    let [n1, n2, _] = site.servers();
    n2.run(&page.block("node.damaged"));
    // While the others still hear the old server, the page promises a conflict.
    let replace = page.block("replace-voter");
    assert!(until(TIMEOUT, || n1.try_block(&replace).code != Some(4)));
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
    n1.run(&page.block("queue restore"));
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
    for server in site.servers() {
        server.sh("sudo systemctl stop quorate; rm -r /etc/quorate/* /var/lib/quorate/*");
    }
    n1.sh("sudo queue setup 10.0.0.1 10.0.0.2 10.0.0.3");
    n1.run(&page.block("node.old"));
    n1.run(&page.block("queue restore"));
    n1.await_ready();
    mailer.await_output("queue list --timeout 1s 2>&1", "isn't in the cluster");
    n1.run(&page.block("queue ca"));
    n1.copy("cluster.pem", mailer);
    mailer.run(&page.block("token repin"));
    assert_eq!(mailer.sh("queue list"), "first\nsecond\nthird");
}
