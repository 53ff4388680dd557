//! `docs/upgrade.md`. `jepsen-like upgrade` tries the upgrade itself, from each release.

use crate::{page::Page, site::TestNetwork};

#[test]
#[ignore = "slow"]
fn the_page_about_upgrades_works_as_written() {
    let (page, site) = (Page::named("upgrade"), TestNetwork::with_server());
    prepare_a_single_server(&page, &site);
    keep_the_way_back(&page, &site);
    take_the_jobs_along(&page, &site);
    page.finish();
}

fn prepare_a_single_server(page: &Page, site: &TestNetwork) {
    let n1 = site.machine(1);
    n1.run(&page.block("queue backup"));
    n1.sh("queue backup --verify before-upgrade.backup");
    let verdict = n1.try_block(&page.block("sudo queue can-stop")).with_code(4);
    assert!(verdict.starts_with("no n1 is the only voter"), "{verdict}");
}

fn keep_the_way_back(page: &Page, site: &TestNetwork) {
    let (n1, admin) = (site.machine(1), site.client_with_token("admin", "admin"));
    admin.write("cluster.pem", &n1.sh("sudo queue ca"));
    let is_held = "curl -fsS --cacert cluster.pem --oauth2-bearer \"$(cat admin.token)\" https://10.0.0.1:8770/admin/config \
                   | jq -r '.settings[] | select(.key == \"hold_upgrade\").value'";
    n1.add_settings(&page.block("hold_upgrade = true"));
    n1.restart();
    assert_eq!(admin.sh(is_held), "true");
    n1.run(&page.block("sed -i"));
    assert_eq!(admin.sh(is_held), "false");
}

// Claim: the unfinished jobs arrive with their fields, in their order, and depend only on jobs that came along. A dead
// letter leaves its group, which it would otherwise hold up.
fn take_the_jobs_along(page: &Page, old: &TestNetwork) {
    let before = old.client_with_token("mover", "work");
    before.sh(
        "queue add --id done; job=$(queue claim --worker w); queue complete done --token ${job#* }
         queue add --id held --payload '{\"n\": 1}' --tag customer=7 --group g --share s; queue claim --worker w
         queue add --id later --queue mail --type letter --delay 1h --priority 80 --need cores=2 --run-max 1m
         queue add --id blocked --after done --after held
         queue add pay --id declined; job=$(queue claim pay --worker w); queue fail declined --token ${job#* } --no-retry
         queue add --id retried --after declined; queue retry retried; queue add --id behind --after retried",
    );
    old.machine(1).sh("sudo queue set-queue orders --dead-letters-to dead");
    before.sh(
        "queue add orders --id letter --group account; queue add orders --id next --group account
         job=$(queue claim orders --worker w); queue fail letter --token ${job#* } --no-retry",
    );
    before.sh(
        "echo '{}' | queue add items --file - --batch batch; queue add --id callback --after batch",
    );
    before.run(&page.block("queue list"));
    before.run(&page.block("jq -cs"));
    assert_eq!(before.sh("jq -r .work_id set-aside.ndjson"), "retried\nbehind\nbatch\ncallback");
    before.sh("queue cancel retried");
    let new = TestNetwork::with_server();
    let after = new.client_with_token("mover", "work");
    before.copy("jobs.ndjson", &after);
    after.run(&page.block("queue add"));
    assert!(after.sh("queue claim orders --worker w").starts_with("next "));
    assert_eq!(after.sh("queue count --queue items"), "1");
    before.sh("queue cancel batch");
    after.sh("job=$(queue claim items --worker w); queue cancel ${job% *}");
    for client in [&before, &after] {
        client.sh("queue cancel letter");
    }
    let fields = "queue list --state scheduled,blocked,pending,claimed -o jsonl \
                  | jq -c '{work_id, queue, work_type, payload, priority, tags, group, share, needs, run_max_ms}'";
    assert_eq!(after.sh(fields), before.sh(fields));
    let states = after.sh("queue get held; queue get later; queue get blocked; queue count");
    assert_eq!(states, "held pending\nlater scheduled\nblocked blocked\n6");
}
