//! `quorate gateway start`: a TCP proxy to the members of a cluster, with the flags of `etcd gateway start`.

mod proxy;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::{Args, Parser, Subcommand};
use quorate_api_etcd3::discovery::{EndpointTrust, Resolver, SrvRecord, clients};
use quorate_command::command_line;
use quorate_command::logging::{self, Format};
use quorate_command::process::{self, StopSignals};
use quorate_server::settings::duration;
use tokio::net::TcpListener;
use tracing::info;
use tracing::level_filters::LevelFilter;

use self::proxy::TcpProxy;

/// The default client port.
const CLIENT_PORT: u16 = 2379;

/// The error message for `grpc-proxy`, which is not implemented.
pub const NO_GRPC_PROXY: &str = "grpc-proxy is not supported. Clients can connect directly to the members, which share watches and \
     keep-alives among their clients without a proxy. If you need a single address, use 'quorate gateway \
     start --endpoints HOST:PORT,...'. In place of a namespace, grant a user access to a prefix (quorate \
     ctl role grant-permission --prefix)";

/// Forward TCP connections to the members of a cluster.
#[derive(Debug, Parser)]
#[command(name = "quorate-gateway", bin_name = "quorate gateway")]
pub struct GatewayArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Listen for connections, and forward each one to a reachable member.
    ///
    /// TLS is passed through unchanged, so clients see the members' certificates.
    Start(GatewayStartArgs),
}

#[derive(Debug, Args)]
struct GatewayStartArgs {
    /// Address to listen on
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:23790")]
    listen_addr: String,
    /// Comma-separated client addresses of the members
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', default_value = "127.0.0.1:2379")]
    endpoints: Vec<String>,
    /// Domain whose SRV records list the members (_etcd-client-ssl._tcp, _etcd-client._tcp)
    #[arg(long, value_name = "DOMAIN", default_value = "")]
    discovery_srv: String,
    /// Suffix of the SRV record names: _etcd-client-SUFFIX._tcp
    #[arg(long, value_name = "SUFFIX", default_value = "")]
    discovery_srv_name: String,
    /// Accept SRV records whose endpoints are not verified by a certificate
    #[arg(long)]
    insecure_discovery: bool,
    /// CA certificates for verifying discovered endpoints; defaults to the system's CAs
    #[arg(long, value_name = "FILE")]
    trusted_ca_file: Option<PathBuf>,
    /// Interval between retries of an unreachable member
    #[arg(long, value_name = "DURATION", default_value = "1m0s", value_parser = duration)]
    retry_delay: Duration,
}

/// Runs the command.
pub fn main(arguments: &[String]) -> ExitCode {
    command_line::parse_and_run(
        "quorate gateway",
        arguments,
        |GatewayArgs { command: Command::Start(start) }| run(&start),
    )
}

fn run(start: &GatewayStartArgs) -> anyhow::Result<ExitCode> {
    logging::install(&logging::stderr_settings(LevelFilter::INFO, Format::Json))?;
    process::raise_open_file_limit();
    process::runtime()?.block_on(async {
        let mut signals = StopSignals::install_for_server()?;
        let members = members(start).await?;
        let listener = TcpListener::bind(&start.listen_addr)
            .await
            .with_context(|| format!("--listen-addr: cannot listen on {}", start.listen_addr))?;
        let local_addr = listener.local_addr()?;
        for member in &members {
            let addrs = tokio::net::lookup_host((member.host.as_str(), member.port))
                .await
                .with_context(|| format!("failed to resolve endpoint host: {}", member.host))?;
            let is_gateway_address = addrs.into_iter().any(|addr| addr == local_addr);
            ensure!(
                !is_gateway_address,
                "the endpoint {}:{} is the gateway's own address",
                member.host,
                member.port
            );
        }
        let endpoints: Vec<String> =
            members.iter().map(|member| format!("{}:{}", member.host, member.port)).collect();
        info!(listen = %local_addr, ?endpoints, "ready to proxy client requests");
        process::notify_ready();
        let proxy = TcpProxy::new(members, start.retry_delay);
        tokio::select! {
            () = proxy.run(listener) => {}
            signal = signals.next() => info!("received {signal}; stopping"),
        }
        Ok(ExitCode::SUCCESS)
    })
}

/// Returns the members discovered through SRV records, or else those in `--endpoints`.
async fn members(start: &GatewayStartArgs) -> anyhow::Result<Vec<SrvRecord>> {
    if !start.discovery_srv.is_empty() {
        let trust = match start.insecure_discovery {
            true => EndpointTrust::Anything,
            false => EndpointTrust::Certificates(start.trusted_ca_file.clone()),
        };
        let (domain, suffix) = (&start.discovery_srv, &start.discovery_srv_name);
        let discovered = clients(domain, suffix, &Resolver::from_system(), &trust).await?;
        ensure!(
            !discovered.is_empty(),
            "--discovery-srv: {domain} has no usable endpoint; endpoints without TLS require \
             --insecure-discovery"
        );
        return Ok(discovered);
    }
    start.endpoints.iter().map(|text| parse_endpoint(text)).collect()
}

fn parse_endpoint(text: &str) -> anyhow::Result<SrvRecord> {
    let bare = text.trim().split_once("://").map_or(text.trim(), |(_, rest)| rest).trim_end_matches('/');
    let (host, port) = match bare.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => {
            (host, port.parse().with_context(|| format!("--endpoints: {text:?} has an invalid port"))?)
        }
        _ => (bare, CLIENT_PORT),
    };
    let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    ensure!(!host.is_empty(), "--endpoints: {text:?} has no host");
    Ok(SrvRecord { host, port, priority: 0, weight: 0 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_may_have_schemes_and_lack_ports() {
        for (text, host, port) in [
            ("10.0.0.1:2379", "10.0.0.1", 2379),
            ("https://db.example/", "db.example", 2379),
            ("[::1]:1", "::1", 1),
            ("http://[::1]", "::1", 2379),
        ] {
            let record = parse_endpoint(text).expect(text);
            assert_eq!((record.host.as_str(), record.port), (host, port), "{text}");
        }
        for bad in ["", ":1", "h:x"] {
            assert!(parse_endpoint(bad).is_err(), "{bad:?}");
        }
    }
}
