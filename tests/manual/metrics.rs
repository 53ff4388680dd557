//! `docs/metrics.md`. `monitoring/try` makes the faults for which the alerts are.

use crate::{
    page::{Page, read},
    site::{PROXY, TestNetwork, installed},
};

#[test]
#[ignore = "slow"]
fn the_page_about_metrics_works_as_written() {
    let (page, site) = (Page::named("metrics"), TestNetwork::with_cluster(&Page::named("cluster")));
    show_the_usage(&page, &site);
    scrape(&page, &site);
    page.finish();
}

fn show_the_usage(page: &Page, site: &TestNetwork) {
    site.machine(1).sh(
        "sudo queue add --share ann; job=$(sudo queue claim --worker w); sudo queue complete ${job% *} --token ${job#* }",
    );
    let reader = site.client_with_token("reader", "read");
    reader.await_output("queue usage --by share", "ann");
    let text = reader.run(&page.block("queue usage"));
    assert!(text.starts_with("ann 1 0 "), "{text}");
    assert!(reader.read("usage.csv").contains(",default,1,0,"), "{}", reader.read("usage.csv"));
}

// Claim: Prometheus gets the metrics of all servers and knows the alerts, and its token never travels in clear.
fn scrape(page: &Page, site: &TestNetwork) {
    let (n1, monitor) = (site.machine(1), site.machine(PROXY));
    n1.run(&page.block("token create prometheus"));
    let Some(program) = installed("prometheus") else {
        return page.skip("scrape_configs", "prometheus");
    };
    let settings = monitor.text_of(&page.block("scrape_configs"));
    monitor.write(
        "/etc/prometheus/prometheus.yml",
        &format!("global: {{scrape_interval: 1s}}\n{settings}"),
    );
    monitor.write("/etc/prometheus/quorate-alerts.yml", &read("monitoring/alerts.yml"));
    for file in ["quorate.token", "quorate-ca.pem"] {
        monitor.write(&format!("/etc/prometheus/{file}"), &n1.read(file));
    }
    let prometheus = monitor.start_sh(&format!(
        "{} --config.file /etc/prometheus/prometheus.yml --storage.tsdb.path data --web.listen-address $ADDRESS:9090",
        program.display()
    ));
    prometheus.await_output("ready to receive");
    let api = "curl -s $ADDRESS:9090/api/v1";
    let ready = format!("{api}/query -d 'query=sum(queue_ready)' | jq -c .data.result[].value[1]");
    monitor.await_output(&ready, "\"3\"");
    assert!(monitor.sh(&format!("{api}/rules")).contains("QuorateNoLeader"));
    assert!(!n1.has_exposed_token());
}
