//! `quorate dev`: runs a three-member cluster in one process, for experiments.
//!
//! Invariant: `ports` is the only place that assigns ports; `--port-base` shifts all of them.

use std::fmt::Write as _;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context as _;
use quorate::{ApiPort, Config, JoinPolicy, Server, colonies, etcd2, eventstore};
use quorate_colonies_cli::DemoColony;
use quorate_command::logging::{self, Format};
use quorate_command::print;
use quorate_command::process;
use tracing::info;
use tracing::level_filters::LevelFilter;

pub const USAGE: &str = "Run a three-member cluster in this process. The data persists across restarts.

Usage: quorate dev [flags]

Flags:
  --data-dir DIR      directory in which the members store their data (default ./quorate-dev)
  --port-base N       first port of the table below (default 2379)
  --log-level LEVEL   debug, info, warn or error (default warn)

Ports, with the default base:
  member    clients    peers     etcd 0.4    Colonies    Event Store    console
  m1        2379       2380      2381        2382        2383           2384
  m2        2389       2390      2391        2392        2393           2394
  m3        2399       2400      2401        2402        2403           2404
";

const MEMBERS: u16 = 3;
const PORT_BASE_DEFAULT: u16 = 2379;
/// The distance between the first ports of two consecutive members.
const PORT_STRIDE: u16 = 10;
const PORTS_PER_MEMBER: u16 = 6;

/// The ports of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct MemberPorts {
    client: u16,
    peer: u16,
    /// The port for etcd 0.4 clients.
    etcd2: u16,
    /// The port for Colonies clients.
    colonies: u16,
    /// The port for Event Store and KurrentDB clients.
    eventstore: u16,
    /// The port of the web console.
    console: u16,
}

/// Returns the ports of member `number` (zero-based), or `None` if they would exceed 65535.
fn ports(base: u16, number: u16) -> Option<MemberPorts> {
    let client = base.checked_add(number * PORT_STRIDE)?;
    client.checked_add(PORTS_PER_MEMBER - 1)?;
    let [peer, etcd2, colonies, eventstore, console] = [1, 2, 3, 4, 5].map(|offset| client + offset);
    Some(MemberPorts { client, peer, etcd2, colonies, eventstore, console })
}

#[derive(Debug, PartialEq, Eq)]
struct DevOptions {
    data_dir: PathBuf,
    port_base: u16,
    level: LevelFilter,
}

/// Runs the command.
pub fn main(arguments: &[String]) -> ExitCode {
    if arguments.iter().any(|argument| matches!(argument.as_str(), "-h" | "-help" | "--help")) {
        return print::text(USAGE);
    }
    let options = match DevOptions::read(arguments) {
        Ok(options) => options,
        Err(reason) => {
            eprintln!("quorate dev: {reason}\n\n{USAGE}");
            return ExitCode::from(2);
        }
    };
    run(&options).unwrap_or_else(|error| {
        eprintln!("quorate dev: {}", print::error_chain(&error));
        ExitCode::FAILURE
    })
}

impl DevOptions {
    fn read(arguments: &[String]) -> Result<Self, String> {
        let mut options =
            Self { data_dir: "quorate-dev".into(), port_base: PORT_BASE_DEFAULT, level: LevelFilter::WARN };
        let mut rest = arguments.iter();
        while let Some(argument) = rest.next() {
            let body = argument.strip_prefix("--").or_else(|| argument.strip_prefix('-'));
            let body = body.ok_or_else(|| format!("{argument:?} is not a valid flag"))?;
            let (name, inline) =
                body.split_once('=').map_or((body, None), |(name, value)| (name, Some(value)));
            if !matches!(name, "data-dir" | "port-base" | "log-level") {
                return Err(format!("flag provided but not defined: -{name}"));
            }
            let value = inline.or_else(|| rest.next().map(String::as_str));
            let value = value.ok_or_else(|| format!("flag needs an argument: -{name}"))?;
            match name {
                "data-dir" => options.data_dir = value.into(),
                "port-base" => options.port_base = port_base(value)?,
                _ => {
                    options.level = value.parse().map_err(|_| {
                        format!("--log-level {value:?} must be one of debug, info, warn, error")
                    })?;
                }
            }
        }
        Ok(options)
    }
}

fn port_base(text: &str) -> Result<u16, String> {
    let highest = u16::MAX - (MEMBERS - 1) * PORT_STRIDE - (PORTS_PER_MEMBER - 1);
    text.parse()
        .ok()
        .filter(|base| (1..=highest).contains(base))
        .ok_or_else(|| format!("--port-base {text:?} must be a number from 1 to {highest}"))
}

fn run(options: &DevOptions) -> anyhow::Result<ExitCode> {
    logging::install(&logging::stderr_settings(options.level, Format::Console))?;
    let table: Vec<MemberPorts> =
        (0..MEMBERS).filter_map(|number| ports(options.port_base, number)).collect();
    check_ports_free(&table, options.port_base)?;
    // Nothing may be written to a data directory that a member would refuse.
    for config in configs(options, &table) {
        config.check().with_context(|| format!("cannot start {}", config.name()))?;
    }
    std::fs::create_dir_all(&options.data_dir).with_context(|| {
        format!("cannot create {}; choose another directory with --data-dir", options.data_dir.display())
    })?;
    let demo = DemoColony::open(&options.data_dir, table[0].colonies)?;
    process::serve(async |signals| {
        let mut servers = Vec::new();
        for config in configs(options, &table) {
            let name = config.name().to_owned();
            let config = config
                .traces(quorate_server::settings::traces::from_environment().map_err(anyhow::Error::msg)?);
            servers.push(Server::start(config).with_context(|| format!("cannot start {name}"))?);
        }
        let ready = async {
            for server in &servers {
                server.ready().await?;
            }
            let ownership = colonies::ClusterSettings {
                server_id: Some(demo.server_id()),
                ..colonies::ClusterSettings::default()
            };
            colonies::bootstrap_cluster(&servers[0], &ownership).await?;
            demo.ensure_created(table[0].colonies).await
        };
        tokio::select! {
            ready = ready => {
                ready?;
                // The cluster keeps running even if the parent process has stopped reading stdout.
                let _ = print::text(&welcome_message(options, &table, &demo));
                info!("ready to serve client requests");
                signals.next().await;
            }
            _ = signals.next() => {}
        }
        eprintln!("stopping; the data remains in {}", options.data_dir.display());
        let stop = async {
            for server in servers {
                server.shutdown().await;
            }
        };
        Ok(signals.stop_with(stop).await)
    })
}

fn configs(options: &DevOptions, table: &[MemberPorts]) -> Vec<Config> {
    let initial_member =
        |(number, ports): (usize, &MemberPorts)| format!("{}={}", name(number), url(ports.peer));
    let initial_cluster = table.iter().enumerate().map(initial_member).collect::<Vec<_>>().join(",");
    let config = |(number, ports): (usize, &MemberPorts)| {
        Config::new(name(number))
            .data_dir(options.data_dir.join(name(number)))
            .listen_client_urls([url(ports.client)])
            .listen_peer_urls([url(ports.peer)])
            .initial_cluster(&initial_cluster)
            .initial_cluster_token("quorate-dev")
            .balsa("balsa/")
            .api_port(etcd2::extra_port(&name(number), [url(ports.etcd2)]))
            .api_port(colonies_port(table, ports))
            .api_port(eventstore_port(table, ports))
            .console(ports.console.to_string())
            // Allow balsa nodes to be joined to this cluster.
            .join_policy(JoinPolicy::Named)
    };
    table.iter().enumerate().map(config).collect()
}

/// Returns the name of member `number` (zero-based).
fn name(number: usize) -> String {
    format!("m{}", number + 1)
}

fn url(port: u16) -> String {
    format!("http://127.0.0.1:{port}")
}

fn colonies_port(table: &[MemberPorts], local_ports: &MemberPorts) -> ApiPort {
    let server = |(number, ports): (usize, &MemberPorts)| colonies::ServerPorts {
        name: name(number),
        host: "127.0.0.1".to_owned(),
        api: ports.colonies,
        peer: ports.peer,
        relay: 0,
    };
    let settings = colonies::Settings {
        api_port: local_ports.colonies,
        servers: table.iter().enumerate().map(server).collect(),
        ..colonies::Settings::new("", "")
    };
    settings.port()
}

fn eventstore_port(table: &[MemberPorts], local_ports: &MemberPorts) -> ApiPort {
    let node = |(number, ports): (usize, &MemberPorts)| eventstore::NodeAddress {
        name: name(number),
        host: "127.0.0.1".to_owned(),
        port: ports.eventstore,
    };
    let nodes = table.iter().enumerate().map(node).collect();
    eventstore::port(
        [url(local_ports.eventstore)],
        nodes,
        Some(eventstore::ProjectionsConfig::with_current_exe()),
    )
}

/// Checks all ports up front, so that the error names the busy port and the flag to change before any member
/// starts.
fn check_ports_free(table: &[MemberPorts], base: u16) -> anyhow::Result<()> {
    for (number, ports) in table.iter().enumerate() {
        let MemberPorts { client, peer, etcd2, colonies, eventstore, console } = *ports;
        let roles = [
            (client, "client"),
            (peer, "peer"),
            (etcd2, "etcd 0.4"),
            (colonies, "Colonies"),
            (eventstore, "Event Store"),
            (console, "console"),
        ];
        for (port, role) in roles {
            let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
            TcpListener::bind(addr).with_context(|| {
                format!(
                    "cannot bind port {port}, the {role} port of m{}; shift all ports with --port-base \
                     (currently {base})",
                    number + 1
                )
            })?;
        }
    }
    Ok(())
}

fn welcome_message(options: &DevOptions, table: &[MemberPorts], demo: &DemoColony) -> String {
    let mut text = String::from(
        "A cluster of three is running.\n\n  \
         member    clients                  peers             etcd 0.4                 Colonies                 \
         Event Store\n",
    );
    for (number, ports) in table.iter().enumerate() {
        let [client, etcd2, colonies, events] =
            [ports.client, ports.etcd2, ports.colonies, ports.eventstore].map(url);
        let (name, peer) = (name(number), format!("127.0.0.1:{}", ports.peer));
        let _ = writeln!(text, "  {name:<9} {client:<24} {peer:<17} {etcd2:<24} {colonies:<24} {events}");
    }
    let _ = write!(text, "\nConsole: http://127.0.0.1:{}/", table[0].console);
    let _ = write!(text, "\nData: {}\nExample commands, one per protocol:\n", options.data_dir.display());
    for (name, command) in example_commands(table, demo) {
        let _ = writeln!(text, "  {name:<13}{command}");
    }
    text.push_str("\nPress Ctrl-C to stop. The data persists across restarts.\n");
    text
}

/// Returns the name of each protocol with an example command that runs unmodified.
fn example_commands(table: &[MemberPorts], demo: &DemoColony) -> [(&'static str, String); 6] {
    let endpoints: Vec<String> = table.iter().map(|ports| format!("127.0.0.1:{}", ports.client)).collect();
    let endpoints = endpoints.join(",");
    let MemberPorts { client, etcd2, eventstore, .. } = table[0];
    [
        ("etcd 3", format!("ETCDCTL_API=3 etcdctl --endpoints {endpoints} put greeting hello")),
        ("etcd 0.4", format!("curl -L http://127.0.0.1:{etcd2}/v2/keys/greeting -XPUT -d value=hello")),
        ("balsa", format!("curl 'http://127.0.0.1:{client}/set?key=greeting&value=hello'")),
        ("Colonies", format!(". {}; quorate colonies executor ls", demo.path.display())),
        (
            "Event Store",
            format!(
                "curl -d '\"hello\"' -H Content-Type:application/json -H ES-EventType:Greeted http://127.0.0.1:{eventstore}/streams/greetings"
            ),
        ),
        ("quorate", format!("quorate ctl --endpoints {endpoints} get balsa/greeting")),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(arguments: &[&str]) -> Result<DevOptions, String> {
        DevOptions::read(&arguments.iter().map(|&argument| argument.to_owned()).collect::<Vec<_>>())
    }

    #[test]
    fn flags_are_parsed_and_invalid_ones_rejected() {
        let options = read(&["--port-base", "3000", "-data-dir=/d"]).expect("the flags are valid");
        assert_eq!((options.port_base, options.data_dir), (3000, PathBuf::from("/d")));
        for bad in
            [&["--port-base", "0"][..], &["--port-base=65530"], &["--port-base"], &["--nodes=5"], &["x"]]
        {
            assert!(read(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn usage_matches_the_port_table() {
        for number in 0..MEMBERS {
            let ports = ports(PORT_BASE_DEFAULT, number).expect("the ports are in range");
            let MemberPorts { client, peer, etcd2, colonies, eventstore, console } = ports;
            let row = format!(
                "m{}        {client}       {peer}      {etcd2}        {colonies}        {eventstore}           {console}",
                number + 1
            );
            assert!(USAGE.contains(&row), "{row}");
        }
        assert_eq!(port_base("65510"), Ok(65_510));
        assert!(port_base("65511").is_err());
        assert!(ports(65_510, MEMBERS - 1).is_some());
    }

    #[test]
    fn a_busy_port_names_the_flag_to_change() {
        let taken = TcpListener::bind("127.0.0.1:0").expect("a free port exists");
        let port = taken.local_addr().expect("the listener is bound").port();
        let ports = MemberPorts {
            client: port,
            peer: port,
            etcd2: port,
            colonies: port,
            eventstore: port,
            console: port,
        };
        let error = check_ports_free(&[ports], port).expect_err("the port is busy").to_string();
        assert!(error.contains(&port.to_string()) && error.contains("--port-base"), "{error}");
    }
}
