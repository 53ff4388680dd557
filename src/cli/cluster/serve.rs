//! `queue serve`: runs a server.

use std::{
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    path::Path,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use clap::Args;
use serde_json::json;

use crate::{
    cli::{
        base::{Exit, Failure, signals::Signals},
        input::setting_args::ServerArgs,
        output::report::{CommandOutput, OutputStyle, Table, cannot_print, print_stderr},
        server::{
            SystemInterfaces, allocator,
            control::{ConfigReloader, ServerControl},
            credentials::lacks_key,
            descriptors, logging, naming,
            running::Server,
            systemd::Systemd,
        },
    },
    config::{Audience, Config, ExplainedSetting, LogFormat, ProcessEnvironment, RawConfig},
};

const EXAMPLES: &str = "\
Examples:
  queue serve                                             start a single server, ready to use
  queue serve --node-id n1 --data-dir /var/lib/quorate/n1
  queue serve --config cluster.yaml --node-id n2          use one configuration file for all servers
  queue serve --bootstrap-expect 3 --join n1:8771         create a cluster of three servers
  queue serve --join n1:8771                              wait to be added by `queue add-voter`";

/// How much longer systemd waits for a stopping server than the server itself does.
const EXIT_MARGIN: Duration = Duration::from_secs(15);

/// Start a server (a node of the cluster). Without options, a single one on 127.0.0.1:8770, ready to use.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ServeArgs {
    #[command(flatten)]
    settings: ServerArgs,
    /// Print all settings and where each was set, and exit.
    #[arg(long)]
    print_config: bool,
}

impl ServeArgs {
    pub(crate) fn run(
        self,
        file: Option<&Path>,
        environment: &ProcessEnvironment,
        style: OutputStyle,
        platform: SystemInterfaces,
    ) -> Result<Exit, Failure> {
        let is_only_asked = self.print_config;
        let huge_pages = allocator::fit(&platform);
        let raw = RawConfig::load(Audience::Server, &self.settings.flags, file, environment)?;
        let raw = match naming::named(&raw, environment, platform.disk.as_ref()) {
            Ok(raw) => raw,
            // The user who asks may not be allowed to read the directory.
            Err(failure) if is_only_asked => {
                let failure =
                    failure.map_message(|reason| format!("the node's name is unknown: {reason}"));
                print_stderr(&failure.render(style.is_json()));
                raw
            }
            Err(failure) => return Err(failure),
        };
        let mut config = Config::resolve(&raw, environment)?;
        for address in [&mut config.listen, &mut config.peer_listen] {
            *address = supported(*address, || UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).is_ok());
        }
        if is_only_asked {
            let printed = explain(&config.derived.explained).print(style);
            return printed.map(|()| Exit::OK).map_err(|error| cannot_print(&error));
        }
        let reread = {
            let (flags, file, disk) =
                (self.settings.flags, file.map(Path::to_owned), Arc::clone(&platform.disk));
            let environment = environment.clone();
            move || {
                let raw = RawConfig::load(Audience::Server, &flags, file.as_deref(), &environment)?;
                let raw = naming::named(&raw, &environment, disk.as_ref())?;
                Ok(Config::resolve(&raw, &environment)?)
            }
        };
        let named = file.or(environment.variable("QUEUE_CONFIG").map(Path::new));
        let reread =
            ConfigReloader { read: Box::new(reread), has_file: named.is_some_and(Path::is_file) };
        let log = logging::start(&config.log, config.log_format, style);
        let control = Arc::new(ServerControl::new(&config, log, reread));
        descriptors::raise_limit();
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
        let no_threads =
            |error: std::io::Error| Failure::new(Exit::FAILED, "threads", error.to_string());
        let runtime = runtime.map_err(no_threads)?;
        runtime.spawn(huge_pages);
        let systemd = Systemd::from_environment(environment);
        let ended = runtime.block_on(serve(&config, &control, platform, &systemd));
        // A read that waits for a hanging disk must not keep the process alive.
        runtime.shutdown_background();
        ended
    }
}

/// The address to listen on. `[::]` means every address, also on a kernel without IPv6.
fn supported(address: SocketAddr, has_ipv6: impl FnOnce() -> bool) -> SocketAddr {
    if address.ip() == Ipv6Addr::UNSPECIFIED && !has_ipv6() {
        return (Ipv4Addr::UNSPECIFIED, address.port()).into();
    }
    address
}

/// Serves until a signal, an operator or a failure of the node ends it.
async fn serve(
    config: &Config,
    control: &Arc<ServerControl>,
    platform: SystemInterfaces,
    systemd: &Systemd,
) -> Result<Exit, Failure> {
    let mut signals = Signals::new()?;
    let server = tokio::select! {
        biased;
        server = Server::start(config, Some(control), platform) => server?,
        () = signals.next() => return Ok(Exit::INTERRUPTED),
    };
    greet(config, server.is_closed());
    systemd.notify("READY=1").await;
    tokio::select! {
        () = signals.next() => {}
        () = control.stop_requested() => {}
        () = server.locked_out() => {
            server.stop().await?;
            return Err(lacks_key(config));
        }
        reason = server.failed() => {
            let message = format!("node {} stopped after a failure: {reason}", config.node_id);
            return Err(Failure::new(Exit::FAILED, "replica_failed", message));
        }
    }
    tracing::info!("stopping; a second signal stops at once");
    systemd.notify("STOPPING=1").await;
    // The unit gives every server the same time to stop. More is needed when `leave_ms` and `drain_ms` are long.
    let needed = server.stop_timeout() + EXIT_MARGIN;
    systemd.notify(&format!("EXTEND_TIMEOUT_USEC={}", needed.as_micros())).await;
    tokio::select! {
        biased;
        () = signals.next() => Ok(Exit::INTERRUPTED),
        stopped = server.stop() => stopped.map(|()| Exit::OK),
    }
}

/// Prints the addresses, name and data directory of the node, and logs where its name was set.
fn greet(config: &Config, is_closed: bool) {
    // A new cluster with a key is closed only a moment later.
    let has_tls = is_closed || (config.cluster_key_file.is_some() && !config.insecure);
    let scheme = if has_tls { "https" } else { "http" };
    let Config { node_id, listen, peer_listen, data_dir, derived, .. } = config;
    tracing::info!(%node_id, by = %derived.named_by, "the node's name was set");
    let data_dir = data_dir.display();
    match config.log_format {
        LogFormat::Text => logging::greet(&format!(
            "queue {}: node {node_id} serves {scheme}://{listen}, peers {peer_listen}, data {data_dir}\n",
            env!("CARGO_PKG_VERSION"),
        )),
        LogFormat::Json => {
            tracing::info!(%node_id, %listen, %peer_listen, %data_dir, "serving");
        }
    }
}

/// Reports each setting with its value and where it was set.
fn explain(explained: &[ExplainedSetting]) -> CommandOutput {
    let object = |line: &ExplainedSetting| json!({"key": line.key, "value": line.value, "origin": line.origin.to_string()});
    let row = |line: &ExplainedSetting| {
        vec![line.key.into(), line.value.as_str().into(), line.origin.to_string().into()]
    };
    let items: Vec<_> = explained.iter().map(object).collect();
    CommandOutput {
        json: Bytes::from(json!({ "settings": items }).to_string()),
        items: Some(items.iter().map(ToString::to_string).collect()),
        plain: explained.iter().map(|line| format!("{} {}", line.key, line.value)).collect(),
        table: Table {
            header: vec!["SETTING", "VALUE", "FROM"],
            rows: explained.iter().map(row).collect(),
        },
    }
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory as _, Parser as _};

    use super::*;
    use crate::{
        cli::args::{Cli, Command},
        config::{ValueKind, settings},
    };

    #[test]
    fn every_server_setting_has_its_flag_and_every_flag_its_setting() {
        let command = Cli::command();
        let serve = command.find_subcommand("serve").unwrap();
        for setting in settings(Audience::Server) {
            let flag = setting.key.replace('_', "-");
            let argument = serve.get_arguments().find(|arg| arg.get_long() == Some(&flag));
            assert!(argument.is_some(), "--{flag}");
            let words = ["queue", "serve", &format!("--{flag}=7")];
            let is_plain = matches!(setting.kind, ValueKind::Switch);
            let words = if is_plain { ["queue", "serve", &format!("--{flag}")] } else { words };
            let Command::Serve(args) = Cli::try_parse_from(words).unwrap().command else {
                panic!("it is a serve")
            };
            assert_eq!(args.settings.flags[0].0, setting.key, "--{flag} reaches its setting");
        }
    }

    #[test]
    fn every_address_means_ipv4_on_a_kernel_without_ipv6() {
        let at = |text: &str| text.parse::<SocketAddr>().unwrap();
        assert_eq!(supported(at("[::]:1"), || false), at("0.0.0.0:1"));
        assert_eq!(supported(at("[::]:1"), || true), at("[::]:1"));
        assert_eq!(supported(at("[::1]:1"), || false), at("[::1]:1"));
    }

    #[test]
    fn printed_settings_name_where_they_came_from() {
        let environment = ProcessEnvironment {
            variables: [("HOME".to_owned(), "/h".to_owned())].into(),
            host_name: None,
        };
        let flags = [("listen", "9000".to_owned())];
        let raw = RawConfig::load(Audience::Server, &flags, None, &environment).unwrap();
        let report = explain(&Config::resolve(&raw, &environment).unwrap().derived.explained);
        assert!(report.plain.contains(&"listen 127.0.0.1:9000".to_owned()), "{:?}", report.plain);
        let items = report.items.unwrap().join("\n");
        assert!(
            items.contains(r#"{"key":"listen","origin":"flag","value":"127.0.0.1:9000"}"#),
            "{items}"
        );
    }
}
