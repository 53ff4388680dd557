//! `packaging/README.md`, and the servers of its manifest for Kubernetes.

use serde_json::Value;

use crate::{
    page::{Block, Page, read},
    site::{Machine, Site},
};

const MANIFEST: &str = "packaging/kubernetes/quorate.yaml";

#[test]
fn every_block_about_packages_runs_as_root_or_is_marked() {
    Page::named("packaging").finish();
}

// Situation: three servers start with the manifest's arguments and variables. Claim: they found a closed cluster, and `curl` accepts
// their certificates under each name that Kubernetes gives the Service and the pod.
#[test]
fn the_pods_have_certificates_for_all_their_names() {
    let site = Site::new();
    let (pods, client) = (site.servers(), site.client());
    let key = client.sh("queue keygen --cluster");
    let _running = pods.each_ref().map(|pod| {
        pod.write("/etc/quorate/key", &key);
        let (command, names) = command_of(pod);
        pod.with("NAMES", &names).with("QUEUE_DATA_DIR", "data").start(&command)
    });
    site.await_servers();
    client.try_sh("queue list").complaint(6);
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
}

fn pod_ip(pod: &Machine<'_>) -> String {
    format!("{}0", pod.address)
}

/// The command of a pod in the namespace `shop`. Its `--host-names`, which nobody dials, are apart in `$NAMES`.
fn command_of(pod: &Machine<'_>) -> (Block, String) {
    let manifest = read(MANIFEST);
    let set = manifest.split("\n---\n").find(|part| part.contains("kind: StatefulSet")).unwrap();
    let set: Value = serde_saphyr::from_str(set).unwrap();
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
