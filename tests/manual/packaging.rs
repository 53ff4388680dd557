//! `packaging/README.md`, and the commands in its files for Kubernetes and Compose, as processes.

use std::{fs, os::unix::fs::symlink};

use serde_json::{Value, json};

use crate::{
    page::{Block, Page, read},
    site::{Machine, PROXY, TestNetwork},
};

const MANIFEST: &str = "packaging/kubernetes/quorate.yaml";
const WORKERS: &str = "packaging/kubernetes/workers.yaml";
const COMPOSE: &str = "packaging/compose.yaml";

#[test]
fn every_block_about_packages_runs_as_root_or_is_marked() {
    Page::named("packaging").finish();
}

// Situation: three servers start with the manifest's arguments and variables. Claim: they found a closed cluster, and `curl` accepts
// their certificates under each name that Kubernetes gives the Service and the pod. KEDA's call and the workers' command work, too.
#[test]
#[ignore = "slow"]
fn the_pods_have_certificates_for_all_their_names_and_workers_do_a_job() {
    let site = TestNetwork::new();
    let (pods, client) = (site.servers(), site.client());
    let key = client.sh("queue keygen --cluster");
    let _running = pods.each_ref().map(|pod| {
        pod.write("/etc/quorate/key", &key);
        let (command, names) = command_of(pod);
        pod.with("NAMES", &names).with("QUEUE_DATA_DIR", "data").start(&command)
    });
    site.await_servers();
    client.try_sh("queue list").stderr(6);
    let operator = pods[0].with("QUEUE_CLUSTER_KEY_FILE", "etc/quorate/key");
    client.write("app.token", &operator.sh("queue token create app --scope work"));
    client.write("cluster.pem", &operator.sh("queue ca"));
    let domains = ["", ".shop", ".shop.svc", ".shop.svc.cluster.local"];
    let names = domains
        .map(|domain| [format!("quorate{domain}"), format!("quorate-1.quorate-peers{domain}")]);
    // The server's own name in the cluster is an address here, and the pod's address is one that it doesn't listen on.
    let names = names.into_iter().flatten().filter(|name| name != "quorate-1.quorate-peers");
    for name in names.chain([pod_ip(&pods[1])]) {
        client.sh(&format!(
            "curl -fsS --cacert cluster.pem --oauth2-bearer \"$(cat app.token)\" --connect-to ::10.0.0.2: https://{name}:8770/metrics"
        ));
    }

    // KEDA reads the demand, and a worker does the job.
    let scaled = part_of(WORKERS, "ScaledObject");
    let trigger = &scaled["spec"]["triggers"][0]["metadata"];
    let url = text(&trigger["url"]).replace(".default.", ".shop.");
    client
        .write("scaler.token", &operator.sh("queue token create scaler --scope read --queue mail"));
    let count = format!(
        "curl -fsS --cacert cluster.pem --oauth2-bearer \"$(cat scaler.token)\" --connect-to ::10.0.0.2: '{url}' | jq .{}",
        text(&trigger["valueLocation"])
    );
    operator.sh("queue add --queue mail --delay 1h");
    assert_eq!(client.json(&count), 0);
    operator.sh("queue add --queue mail --id j --payload 7");
    assert_eq!(client.json(&count), 1);
    client.write(
        "/etc/quorate/token",
        &operator.sh("queue token create w --scope claim --queue mail"),
    );
    let worker = part_of(WORKERS, "Deployment")["spec"]["template"]["spec"]["containers"][0].take();
    let variables = worker["env"]
        .as_array()
        .unwrap()
        .iter()
        .map(|value| (text(&value["name"]), text(&value["value"])));
    let command =
        command(variables, &json!(["queue"]), &worker["args"]).replace("quorate:", "10.0.0.2:");
    let _worker = client.start(&Block::new(WORKERS, command).with("/tmp/alive", "alive"));
    client.await_output(&count, "0");
    assert_eq!(operator.json("queue get j -o json")["result"], 7);
}

// Situation: the services of compose.yaml start in the order of their dependencies, with links for volumes. Those that prepare
// something run again, as at each `up`. Claim: the cluster is closed, and the worker does a job with the first key and token.
#[test]
fn the_services_of_compose_do_a_job() {
    let site = TestNetwork::new();
    let compose: Value = serde_saphyr::from_str(&read(COMPOSE)).unwrap();
    let volumes = site.machine(PROXY).folder;
    let service = |name: &str, machine: &Machine<'_>| {
        let service = &compose["services"][name];
        for mount in service["volumes"].as_array().unwrap() {
            let mut parts = text(mount).split(':');
            let volume = volumes.join(parts.next().unwrap());
            let location = machine.folder.join(&parts.next().unwrap()[1..]);
            fs::create_dir_all(&volume).unwrap();
            fs::remove_dir(&location).or_else(|_| fs::remove_file(&location)).unwrap();
            symlink(volume, location).unwrap();
        }
        let variables = service["environment"].as_object().into_iter().flatten();
        let variables = variables.map(|(name, value)| (name.as_str(), text(value)));
        let variables = variables.chain([("QUEUE_DATA_DIR", "/var/lib/quorate/node")]);
        let of_image = json!(["queue"]);
        let command =
            command(variables, service.get("entrypoint").unwrap_or(&of_image), &service["command"]);
        let command = (1..=3).fold(command.replace("$$", "$"), |command, number| {
            command.replace(&format!("n{number}:"), &format!("10.0.0.{number}:"))
        });
        Block::new(COMPOSE, command)
    };
    let (servers, helper, client) = (site.servers(), site.machine(4), site.client());
    helper.run(&service("key", &helper));
    // Compose doesn't wait until the servers listen.
    let token = helper.start(&service("token", &helper));
    token.await_output("can't connect to");
    let _running = servers
        .each_ref()
        .map(|machine| machine.start(&service(&format!("n{}", machine.number), machine)));
    token.finish().with_code(0);
    let secrets = || {
        ["/etc/quorate/cluster.key", "/var/lib/quorate/worker.token"].map(|text| helper.read(text))
    };
    let first = secrets();
    for again in ["key", "token"] {
        helper.run(&service(again, &helper));
    }
    assert!(secrets() == first);
    let _worker = client.start(&service("worker", &client));
    client.try_sh("queue list").stderr(6);
    let operator = servers[0].with("QUEUE_CLUSTER_KEY_FILE", "etc/quorate/cluster.key");
    operator.sh(r#"queue add --id j --payload '{"n": 1}' --wait"#);
    assert_eq!(operator.json("queue get j -o json")["result"], json!({"n": 1}));
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

/// The object of this kind in a manifest.
fn part_of(manifest: &str, kind: &str) -> Value {
    let manifest = read(manifest);
    let part = manifest.split("\n---\n").find(|part| part.contains(&format!("kind: {kind}")));
    serde_saphyr::from_str(part.unwrap()).unwrap()
}

/// A container's command, for a shell.
fn command<'text>(
    variables: impl Iterator<Item = (&'text str, &'text str)>,
    entrypoint: &Value,
    arguments: &Value,
) -> String {
    let words = [entrypoint, arguments].into_iter().flat_map(|list| list.as_array().unwrap());
    let variables = variables.map(|(name, value)| format!("{name}={value}"));
    variables.chain(words.map(|word| format!("'{}'", text(word)))).collect::<Vec<_>>().join(" ")
}

fn pod_ip(pod: &Machine<'_>) -> String {
    format!("{}0", pod.address)
}

/// The command of a pod in the namespace `shop`. Its `--host-names`, which nobody dials, are apart in `$NAMES`.
fn command_of(pod: &Machine<'_>) -> (Block, String) {
    let set = part_of(MANIFEST, "StatefulSet");
    let container = &set["spec"]["template"]["spec"]["containers"][0];
    let mut variables: Vec<(&str, String)> = Vec::new();
    let expand = |text: &Value, variables: &[(&str, String)]| {
        let text = text.as_str().unwrap().to_owned();
        variables
            .iter()
            .fold(text, |text, (name, value)| text.replace(&format!("$({name})"), value))
    };
    for variable in container["env"].as_array().unwrap() {
        let value = match variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
            Some("metadata.name") => format!("quorate-{}", pod.number - 1),
            Some("metadata.namespace") => "shop".to_owned(),
            Some("status.podIP") => pod_ip(pod),
            _ => expand(&variable["value"], &variables),
        };
        variables.push((variable["name"].as_str().unwrap(), value));
    }
    let arguments =
        container["args"].as_array().unwrap().iter().map(|word| expand(word, &variables));
    let (names, arguments): (Vec<_>, Vec<_>) =
        arguments.partition(|word| word.starts_with("--host-names"));
    let settings = variables.iter().filter(|(name, _)| name.starts_with("QUEUE_"));
    let settings: Vec<String> = settings.map(|(name, value)| format!("{name}={value}")).collect();
    let command = format!("{} queue {} $NAMES", settings.join(" "), arguments.join(" "));
    let command = (0..3).fold(command, |command, index| {
        command.replace(&format!("quorate-{index}.quorate-peers"), &format!("10.0.0.{}", index + 1))
    });
    (Block::new(MANIFEST, command), names.join(" "))
}
