//! nginx before a server, for workers. `tests/manual` has the lines of the manual.

use std::{
    fs,
    net::TcpStream,
    path::Path,
    process::{Child, Command, Stdio},
    time::Duration,
};

use quorate_client::{Claimed, Client, Failure, Options, Trust, Worker};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustix::process::Signal;
use wire::{AccessToken, ClaimRequest};

use crate::{
    closed::{ClosedServer, worker},
    harness::{TIMEOUT, User, signal, two_ports, until},
};

/// nginx with this server block. Ends with the test.
struct Nginx(Child);

impl Nginx {
    fn start(program: &str, user: &User, block: &str, port: u16) -> Self {
        let folder = user.path(&format!("nginx-{port}"));
        fs::create_dir(&folder).unwrap();
        let displayed = folder.display();
        let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map(|kind| format!("{kind}_temp_path {displayed}/{kind};"));
        let configuration = format!(
            "daemon off; user root; pid {displayed}/pid; error_log {displayed}/error.log; events {{}}
             http {{ access_log off; {} {block} }}",
            temporary.concat()
        );
        let file = folder.join("nginx.conf");
        fs::write(&file, configuration).unwrap();
        let mut command = Command::new(program);
        let command = command.arg("-p").arg(&folder).arg("-c").arg(&file).stdin(Stdio::null());
        let nginx = Self(command.spawn().unwrap());
        let is_up = || TcpStream::connect(("127.0.0.1", port)).is_ok();
        let log = || fs::read_to_string(folder.join("error.log"));
        assert!(until(TIMEOUT, is_up), "{:?}", log());
        nginx
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        signal(&self.0, Signal::TERM);
        self.0.wait().unwrap();
    }
}

/// A certificate for 127.0.0.1 with its key, and that of the CA that has signed it: the files' names.
fn certificate(user: &User) -> [String; 3] {
    let (authority, key) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = params.self_signed(&authority).unwrap().pem();
    let params_of_nginx = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    let own = params_of_nginx.signed_by(&key, &Issuer::new(params, authority)).unwrap().pem();
    [
        user.write("nginx.pem", &own),
        user.write("nginx.key", &key.serialize_pem()),
        user.write("ca.pem", &ca),
    ]
}

// Situation: nginx ends HTTPS below a path prefix, before a closed server, and closes each connection after one request. The server restarts while
// `queue worker` and a worker of the Rust client each run a job that is longer than its lease. Claim: both jobs run once.
#[test]
#[expect(clippy::print_stderr, reason = "a skipped test says so")]
#[ignore = "slow"]
fn workers_behind_nginx_keep_long_jobs_through_a_restart() {
    const LEASE_SECONDS: u64 = 10;
    const JOB_SECONDS: u64 = LEASE_SECONDS + 2;
    let Some(program) =
        ["/usr/sbin/nginx", "/usr/bin/nginx"].into_iter().find(|text| Path::new(text).exists())
    else {
        eprintln!("skipped: nginx is not installed (Debian: apt-get install nginx-light)");
        return;
    };
    let (mut user, mut closed) = ClosedServer::start();
    let ([certificate, key, ca], port) = (certificate(&user), two_ports());
    let block = format!(
        "server {{ listen 127.0.0.1:{port} ssl; ssl_certificate {certificate}; ssl_certificate_key {key}; keepalive_timeout 0;
         location /queue/ {{ proxy_pass https://127.0.0.1:{}/; proxy_set_header X-Forwarded-For $remote_addr; }} }}",
        closed.port
    );
    let _nginx = Nginx::start(program, &user, &block, port);
    let address = format!("https://127.0.0.1:{port}/queue");
    user.set("QUEUE_ADDR", &address);
    let refused = user.queue(&["add"]).stderr(5);
    assert!(refused.contains("set ca_file (QUEUE_CA_FILE)"), "{refused}");
    user.set("QUEUE_CA_FILE", &ca);

    let lease = format!("{LEASE_SECONDS}s");
    let process = worker(
        &user,
        &["command", "--lease", &lease, "--no-gossip"],
        &format!("sleep {JOB_SECONDS}"),
    );
    let options = Options {
        addresses: vec![address.parse().unwrap()],
        timeout: TIMEOUT,
        patience: Options::DEFAULT_PATIENCE,
        access_token: Some(AccessToken::parse(&closed.token).unwrap()),
    };
    let claim = ClaimRequest {
        queues: vec!["function".parse().unwrap()],
        lease_ms: Some(LEASE_SECONDS * 1000),
        ..ClaimRequest::new("rust".parse().unwrap())
    };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let running = runtime.spawn(async move {
        let worker = Worker::new(&Client::trusting(options, Trust::read(&ca).unwrap()), claim);
        let function = |_: Claimed| async {
            // The job itself: it must outlast its lease and the restart.
            tokio::time::sleep(Duration::from_secs(JOB_SECONDS)).await;
            Ok::<_, Failure>(())
        };
        worker.run_until(function, std::future::pending()).await
    });
    let jobs = ["command", "function"];
    for job in jobs {
        user.queue(&["add", job, "--id", job]).with_code(0);
        closed.job_when(job, &["claimed", "running"]);
    }
    closed.restart();
    for job in jobs {
        let job = closed.job_when(job, &["completed", "failed"]);
        assert!(job["state"] == "completed" && job["attempt"] == 1, "{job}");
    }
    assert!(!running.is_finished());
    process.terminate().with_code(0);
}
