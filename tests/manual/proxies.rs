//! The sections of `docs/cluster.md` about proxies, and of `docs/security.md` about certificates that aren't the cluster's.

use std::path::Path;

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

use crate::{
    harness::until,
    page::Page,
    site::{BackgroundCommand, Machine, PROXY, TIMEOUT, TestNetwork, installed},
};

const STREAM_MODULE: &str = "/usr/lib/nginx/modules/ngx_stream_module.so";

pub(crate) fn all(page: &Page, security: &Page, site: &TestNetwork) {
    let client = site.client_with_token("far", "work");
    for server in site.servers() {
        // Here the servers listen on loopback, so they must know the address that clients dial, too.
        server.add_settings(&page.block("host_names =").with("]", ", \"10.0.0.6\"]"));
        server.restart();
    }
    if installed("nginx").is_some() && Path::new(STREAM_MODULE).exists() {
        pass_tls_through(page, site, &client);
    } else {
        page.skip("ssl_preread", "libnginx-mod-stream");
    }
    if installed("nginx").is_some() {
        end_https(page, site, &client);
    } else {
        page.skip("ssl_certificate", "nginx-light");
        page.skip("QUEUE_CA_FILE", "nginx-light");
    }
    serve_browsers(security, site, &client);
    assert!(!site.machine(1).has_exposed_token());
}

// Claim: a client with a token gets through, and one that asks for another name doesn't.
fn pass_tls_through(page: &Page, site: &TestNetwork, client: &Machine<'_>) {
    let proxy = site.machine(PROXY);
    let stream = proxy.text_of(&page.block("ssl_preread"));
    let _nginx = nginx(&proxy, &format!("load_module {STREAM_MODULE}; events {{}} {stream}"));
    do_a_job(&client.with("QUEUE_ADDR", &client.localize("queue.example.org:443")));
    assert_ne!(client.try_sh("curl -sk https://queue.example.org/health").code, Some(0));
}

// Claim: clients and the dashboard work through nginx, which has another port than the servers. Operators' calls don't, and nginx
// refuses the servers of another cluster.
fn end_https(page: &Page, site: &TestNetwork, client: &Machine<'_>) {
    let (n1, proxy) = (site.machine(1), site.machine(PROXY));
    client.write("company.pem", &certify(&proxy, "/etc/nginx"));
    proxy.write("/etc/nginx/cluster.pem", &n1.sh("sudo queue ca"));
    let folders = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let folders = folders.map(|kind| format!("{kind}_temp_path {kind};")).concat();
    let server = proxy.text_of(&page.block("ssl_certificate"));
    let settings = format!("events {{}} http {{ access_log off; {folders} {server} }}");
    let running = nginx(&proxy, &settings);

    // The variable makes the company's CA one that the system trusts.
    let id = client.with("SSL_CERT_FILE", "company.pem").run(&page.block("QUEUE_CA_FILE"));
    assert_eq!(n1.sh(&format!("sudo queue get {id}")), format!("{id} pending"));
    let client = client.with("QUEUE_ADDR", &client.localize("https://queue.example.org"));
    let client = client.with("QUEUE_CA_FILE", "company.pem");
    do_a_job(&client);
    let button = "curl -fsS --cacert company.pem --oauth2-bearer \"$(cat far.token)\" -d '{}' \
                  -H 'Host: queue.localhost:8443' -H 'Origin: https://queue.localhost:8443' https://queue.example.org/work/add";
    client.sh(button);
    assert!(
        client.sh("curl -fsS --cacert company.pem https://queue.example.org/").contains("<html")
    );
    let admin = n1.sh("sudo queue token create admin --scope admin");
    let refused = client.with("QUEUE_ACCESS_TOKEN", &admin).try_sh("queue token list");
    assert!(refused.code != Some(0) && refused.stderr.contains("403"), "{refused:?}");

    drop(running);
    proxy.sh("queue keygen --cluster other.key; queue ca --cluster-key-file other.key >/etc/nginx/cluster.pem");
    let _nginx = nginx(&proxy, &settings);
    client.await_output("queue add --timeout 1s 2>&1", "502");
}

// Claim: a browser gets the company's certificate, and a client with a token still gets the cluster's.
fn serve_browsers(page: &Page, site: &TestNetwork, client: &Machine<'_>) {
    let n1 = site.machine(1);
    client.write("company.pem", &certify(&n1, "/etc/quorate"));
    n1.add_settings(&page.block("tls_cert_file"));
    n1.restart();
    let browser =
        "curl -fsS --cacert company.pem --connect-to ::10.0.0.1: https://queue.localhost:8770/";
    assert!(client.sh(browser).contains("<html"));
    client.sh("queue add --addr 10.0.0.1:8770");
}

#[track_caller]
fn do_a_job(client: &Machine<'_>) {
    let done = client.sh(
        "queue add --queue proxied >/dev/null; job=$(queue claim proxied --worker w); queue complete ${job% *} --token ${job#* }",
    );
    assert!(done.contains("completed"), "{done}");
}

/// Starts nginx as a single process, and waits until it listens.
fn nginx(proxy: &Machine<'_>, settings: &str) -> BackgroundCommand {
    proxy.write("nginx.conf", &format!("daemon off; master_process off; pid pid; {settings}"));
    proxy.write("pid", "");
    let program = installed("nginx").unwrap().display().to_string();
    let running = proxy.start_sh(&format!("exec {program} -e stderr -p \"$HOME\" -c nginx.conf"));
    // It writes its pid when it listens.
    let listens = until(TIMEOUT, || !proxy.read("pid").is_empty());
    assert!(listens, "{}", running.output());
    running
}

/// Puts a certificate for the machine and the proxy's name, and its key, into a folder. Returns the certificate of its CA.
fn certify(machine: &Machine<'_>, folder: &str) -> String {
    let (authority_key, key) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
    let mut authority = CertificateParams::default();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    authority.distinguished_name.push(DnType::CommonName, "Company");
    let pem = authority.self_signed(&authority_key).unwrap().pem();
    let names = [machine.address.clone(), machine.localize("queue.example.org")];
    let own = CertificateParams::new(names).unwrap();
    let own = own.signed_by(&key, &Issuer::new(authority, authority_key)).unwrap();
    machine.write(&format!("{folder}/fullchain.pem"), &own.pem());
    machine.write(&format!("{folder}/privkey.pem"), &key.serialize_pem());
    pem
}
