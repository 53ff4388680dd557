//! `docs/troubleshooting.md`: the commands print what the page shows.

use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::json;

use crate::{
    page::Page,
    site::{Machine, TestNetwork},
};

#[test]
#[ignore = "slow"]
fn the_page_about_troubleshooting_works_as_written() {
    let (page, site) = (Page::named("troubleshooting"), TestNetwork::with_server());
    let client = site.client_with_token("helpdesk", "work,manage");
    client.write("cluster.pem", &site.machine(1).sh("sudo queue ca"));
    what_failed(&page, &client);
    why_a_job_waits(&page, &client);
    ask_one_server(&page, &client);
    page.finish();
}

fn ask_one_server(page: &Page, client: &Machine<'_>) {
    let reader = client.with("QUEUE_ACCESS_TOKEN", &client.read("helpdesk.token"));
    let text = reader.with("QUEUE_ACCESS_TOKEN_FILE", "").run(&page.block("queue members"));
    for words in ["voters n1", "n1 alive voter", "\"checks\"", "\"free_bytes\"", "\"commit_index\""]
    {
        assert!(text.contains(words), "no {words}: {text}");
    }
}

fn what_failed(page: &Page, client: &Machine<'_>) {
    let jobs = (1..=60).map(|number| {
        let payload = json!({"to": format!("user-{number}")});
        json!({"work_id": format!("mail-{number}"), "queue": "mail", "payload": payload})
            .to_string()
    });
    client.write("jobs.ndjson", &jobs.collect::<Vec<_>>().join("\n"));
    client.sh("queue add --file jobs.ndjson");
    // One `curl` reports all failures.
    let claimed = client.sh("queue claim mail --worker w --max 60 --lease 10m");
    let calls = claimed.lines().map(|line| {
        let (id, token) = line.split_once(' ').unwrap();
        let error = match id.strip_prefix("mail-").unwrap().parse::<u8>().unwrap() {
            number if number % 5 == 0 => format!("no mailbox user-{number}"),
            _ => "no answer from 10.0.0.7 in 30 s".to_owned(),
        };
        let call = json!({"work_id": id, "token": token.parse::<u64>().unwrap(), "error": error, "retry": false});
        format!("-fsS --cacert cluster.pem --oauth2-bearer $token https://10.0.0.1:8770/work/fail -d '{call}'")
    });
    client.sh(&format!(
        "token=$(cat helpdesk.token); curl {}",
        calls.collect::<Vec<_>>().join(" --next ")
    ));
    // The page asks for last night: choose a time zone in which it is morning.
    let hour = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() / 3600 % 24;
    let zone = format!("LOC{}", i64::try_from(hour).unwrap() - 9);
    let (commands, text) = page.block("queue errors").session();
    assert_eq!(client.with("TZ", &zone).run(&commands), text);
}

fn why_a_job_waits(page: &Page, client: &Machine<'_>) {
    client.sh("queue purge mail; queue pause mail; queue add --id letter-1 --queue mail
         queue add --id train-7 --need vram_gb=80");
    let _worker = client.start_sh("queue worker --capacity vram_gb=24 -- cat");
    client.await_output("queue why train-7", "no_fit");
    let (commands, text) = page.block("queue why").session();
    assert_eq!(client.run(&commands), text);
}
