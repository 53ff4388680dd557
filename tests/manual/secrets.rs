//! The sections of `docs/security.md` that make or replace keys and tokens.

use crate::{page::Page, site::TestNetwork};

// Situation: a worker has a job while its token is replaced. Claim: the job runs once, and the worker takes the next.
pub(crate) fn replace_a_token(page: &Page, site: &TestNetwork) {
    let (n1, client) = (site.machine(1), site.client());
    let listed = n1.run(&page.block("token create mailer --scope"));
    assert!(listed.lines().any(|name| name == "mailer"), "{listed}");
    n1.copy("mailer.token", &client);
    let mailer = client.with("QUEUE_ACCESS_TOKEN_FILE", "mailer.token");
    mailer.try_sh("queue add --queue pay").stderr(6);
    mailer.sh("cp mailer.token old.token; queue add --queue mail --id first");
    let job = "echo $QUEUE_WORK_ID >>runs; while [ ! -e go ] && [ -e runs ]; do sleep 0.1; done";
    let _worker = mailer.start_sh(&format!("queue worker mail -- sh -c '{job}'"));
    client.await_output("cat runs", "first");

    n1.run(&page.block("token create mailer-2"));
    n1.copy("mailer.new", &client);
    client.run(&page.block("mv mailer.new mailer.token  "));
    n1.run(&page.block("token revoke mailer"));
    client.await_output("queue get first --access-token-file old.token 2>&1", "revoked");
    client.write("go", "");
    mailer.sh("queue get first --wait; queue add --queue mail --id second --wait");
    assert_eq!(client.read("runs"), "first\nsecond\n");
}

// Situation: an open cluster gets an access file, and is then closed. Claim: it keeps its jobs, and then requires a token.
pub(crate) fn close(page: &Page) {
    let site = TestNetwork::new();
    let (servers, client) = (site.servers(), site.client());
    let n1 = &servers[0];
    let access = page.block("# Grafana");
    for server in &servers {
        server.write("/etc/quorate/access", &server.text_of(&access));
        server.configure(
            "bootstrap_expect = 3\njoin = ['10.0.0.1:8771', '10.0.0.2:8771', '10.0.0.3:8771']\n\
             access_file = '/etc/quorate/access'\n",
        );
        server.sh("sudo systemctl start quorate");
    }
    site.await_servers();
    let [reader, worker] = ["read ", "work "].map(|scope| {
        let token = access.text.lines().find_map(|line| line.strip_prefix(scope)).unwrap();
        client.with("QUEUE_ACCESS_TOKEN", token.trim())
    });
    client.try_sh("queue list").stderr(6);
    reader.try_sh("queue add").stderr(6);
    worker.sh("queue add --id before");
    assert_eq!(reader.sh("queue list"), "before");

    n1.run(&page.block("keygen --cluster /etc/quorate/cluster.key"));
    for server in &servers {
        n1.copy("/etc/quorate/cluster.key", server);
        server.add_settings(&page.block("= \"/etc/quorate/cluster.key\""));
        server.run(&page.block("chown root:quorate"));
    }
    let app = site.client_with_token("app", "work");
    worker.sh("queue add --id unencrypted");
    let close = page.block("queue close");
    let refused = n1.try_block(&close);
    assert!(refused.code != Some(0) && refused.stderr.contains("--force"), "{refused:?}");
    assert_eq!(n1.run(&close.with("close", "close --force")), "closed");
    assert_eq!(app.sh("queue list"), "before\nunencrypted");
    client.await_output("curl -s 10.0.0.2:8770/work/status", "This cluster is closed");
}

pub(crate) fn keys(page: &Page) {
    let site = TestNetwork::with_cluster(&Page::named("cluster"));
    change_the_key(page, &site);
    after_a_theft(page, &site);
}

fn spread_a_new_key(page: &Page, site: &TestNetwork) {
    let [n1, n2, n3] = site.servers();
    n1.run(&page.block("keygen --cluster /etc/quorate/new.key"));
    for server in [n2, n3] {
        n1.copy("/etc/quorate/new.key", &server);
    }
}

// Claim: a client is served after each step on each server, and the old pin works no more at the end.
fn change_the_key(page: &Page, site: &TestNetwork) {
    let mailer = site.client_with_token("mailer", "work");
    mailer.sh("cp mailer.token old.token");
    let on_every_server = |words, step: &str| {
        for server in site.servers() {
            server.run(&page.block(words));
            server.await_output("grep -c 'loaded the changed cluster key' quorate.log", step);
            mailer.sh(&format!("queue add --addr 10.0.0.{}:8770", server.number));
        }
    };
    spread_a_new_key(page, site);
    on_every_server("cat old.key new.key", "1");
    on_every_server("cat new.key old.key", "2");
    mailer.run(&page.block("token repin"));
    on_every_server("rm old.key new.key", "3");
    mailer.await_output(
        "queue add --access-token-file old.token --timeout 1s 2>&1",
        "isn't in the cluster",
    );
}

// Situation: n3 is stolen, and keeps running. Claim: its key and all tokens are worthless afterwards, and the jobs are there.
fn after_a_theft(page: &Page, site: &TestNetwork) {
    let [n1, n2, n3] = site.servers();
    let jobs = n1.sh("sudo queue count");
    spread_a_new_key(page, site);
    for server in [&n1, &n2] {
        server.run(&page.block("cluster.key && rm new.key"));
    }
    for server in [&n1, &n2] {
        server.sh("sudo systemctl start quorate");
    }
    n1.await_ready();
    n1.run(&page.block("remove-voter n3"));
    assert_eq!((n1.voters().as_str(), n1.sh("sudo queue token list").as_str()), ("n1,n2", ""));
    let thief = n3.with("QUEUE_CLUSTER_KEY_FILE", "etc/quorate/cluster.key");
    thief
        .await_output("queue count --addr 10.0.0.1:8770 --timeout 1s 2>&1", "isn't in the cluster");
    assert_eq!(n2.sh("sudo queue count"), jobs);
}
