//! `colonies monitor`: a Prometheus exporter for server statistics.

use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use clap::{Args, Subcommand};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode, header};
use hyper_util::rt::{TokioIo, TokioTimer};
use quorate_colonies_client::session::{ClientSession, GlobalOptions, ServerAddressArgs, Signer, variable};
use quorate_colonies_wire::PrivateKey;
use quorate_colonies_wire::objects::Statistics;
use quorate_command::process::StopSignals;
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, Semaphore};
use tokio::time::Instant;
use tracing::{info, warn};

const PORT_DEFAULT: u16 = 21120;
const INTERVAL_SECS_DEFAULT: u64 = 1;
const CONNECTIONS_MAX: usize = 64;
const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(10);
/// The value of every gauge while no server is reachable.
const UNKNOWN: i64 = -1;

/// Export statistics of all colonies to Prometheus.
#[derive(Debug, Args)]
pub struct MonitorArgs {
    #[command(flatten)]
    server_args: ServerAddressArgs,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Serve GET /metrics on COLONIES_MONITOR_PORT (default 21120). The servers are queried at most once per
    /// COLONIES_MONITOR_INTERVAL seconds (default 1).
    Start {
        /// The server owner's private key; overrides COLONIES_SERVER_PRVKEY.
        #[arg(long)]
        serverprvkey: Option<String>,
    },
}

/// Fetches statistics from the servers, and caches them for one interval.
struct StatisticsCache {
    session: ClientSession,
    key: PrivateKey,
    interval: Duration,
    /// The time and result of the last query.
    last: Mutex<Option<(Instant, Option<Statistics>)>>,
}

impl MonitorArgs {
    pub async fn run(self, options: &GlobalOptions) -> anyhow::Result<()> {
        let Command::Start { serverprvkey } = self.command;
        let session = ClientSession::new(&self.server_args, options)?;
        let key = session.key(serverprvkey.as_deref(), Signer::Server)?;
        let port: u16 = numeric_variable("COLONIES_MONITOR_PORT", PORT_DEFAULT)?;
        let interval =
            Duration::from_secs(numeric_variable("COLONIES_MONITOR_INTERVAL", INTERVAL_SECS_DEFAULT)?);
        let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await;
        let listener =
            listener.with_context(|| format!("COLONIES_MONITOR_PORT: cannot listen on port {port}"))?;
        info!(Port = port, "Monitoring: GET /metrics");
        let cache = Arc::new(StatisticsCache { session, key, interval, last: Mutex::default() });
        let mut signals = StopSignals::install_for_server()?;
        tokio::select! {
            () = serve(&listener, &cache) => {}
            _ = signals.next() => {}
        }
        Ok(())
    }
}

fn numeric_variable<T: std::str::FromStr>(name: &str, default: T) -> anyhow::Result<T> {
    let Some(text) = variable(name) else { return Ok(default) };
    text.parse().ok().with_context(|| format!("{name}: {text:?} is not a number in the valid range"))
}

async fn serve(listener: &TcpListener, cache: &Arc<StatisticsCache>) {
    let permit = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let permit = Arc::clone(&permit).acquire_owned().await.expect("the semaphore is never closed");
        match listener.accept().await {
            Ok((stream, _)) => {
                let cache = Arc::clone(cache);
                tokio::spawn(async move {
                    serve_connection(stream, &cache).await;
                    drop(permit);
                });
            }
            Err(error) => {
                warn!("cannot accept a connection: {error}");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

async fn serve_connection(stream: TcpStream, cache: &StatisticsCache) {
    let service = service_fn(|request: Request<Incoming>| async move {
        let (status, text) = match request.uri().path() {
            "/metrics" => (StatusCode::OK, cache.render_metrics().await),
            _ => (StatusCode::NOT_FOUND, "metrics are served at /metrics\n".to_owned()),
        };
        let response = Response::builder()
            .status(status)
            .header(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")
            .body(Full::new(Bytes::from(text)));
        Ok::<_, Infallible>(response.expect("the status and header are valid"))
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(HEADER_READ_TIMEOUT);
    // Connection errors are ignored.
    drop(http.serve_connection(TokioIo::new(stream), service).await);
}

impl StatisticsCache {
    async fn render_metrics(&self) -> String {
        let mut last = self.last.lock().await;
        let statistics = match &*last {
            Some((fetched_at, statistics)) if fetched_at.elapsed() < self.interval => statistics.clone(),
            _ => {
                let statistics = self.session.request("getstatisticsmsg", &self.key, json!({})).await;
                let statistics = statistics
                    .inspect_err(|error| warn!("cannot fetch statistics from any server: {error:#}"))
                    .ok();
                *last = Some((Instant::now(), statistics.clone()));
                statistics
            }
        };
        render_metrics(statistics.as_ref())
    }
}

fn render_metrics(statistics: Option<&Statistics>) -> String {
    let value_of = |field: fn(&Statistics) -> u64| {
        statistics.map_or(UNKNOWN, |statistics| i64::try_from(field(statistics)).unwrap_or(i64::MAX))
    };
    let gauges = [
        ("colonies", "Colonies", value_of(|stats| stats.colonies)),
        ("executors", "Executors in any state", value_of(|stats| stats.executors)),
        (
            "executors_active",
            "Executors that can be assigned processes",
            value_of(|stats| stats.activeexecutors),
        ),
        ("processes_waiting", "Waiting processes", value_of(|stats| stats.waitingprocesses)),
        ("processes_running", "Running processes", value_of(|stats| stats.runningprocesses)),
        (
            "processes_successful",
            "Retained successful processes",
            value_of(|stats| stats.successfulprocesses),
        ),
        ("processes_failed", "Retained failed processes", value_of(|stats| stats.failedprocesses)),
        ("processes_cancelled", "Retained cancelled processes", value_of(|stats| stats.cancelledprocesses)),
        ("workflows_waiting", "Waiting workflows", value_of(|stats| stats.waitingworkflows)),
        ("workflows_running", "Running workflows", value_of(|stats| stats.runningworkflows)),
        (
            "workflows_successful",
            "Retained successful workflows",
            value_of(|stats| stats.successfulworkflows),
        ),
        ("workflows_failed", "Retained failed workflows", value_of(|stats| stats.failedworkflows)),
        ("workflows_cancelled", "Retained cancelled workflows", value_of(|stats| stats.cancelledworkflows)),
    ];
    let gauge = |(name, help, value): &(&str, &str, i64)| {
        format!(
            "# HELP colonies_server_{name} {help}; {UNKNOWN} if no server responds.\n# TYPE \
             colonies_server_{name} gauge\ncolonies_server_{name} {value}\n"
        )
    };
    gauges.iter().map(gauge).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gauges_report_statistics_or_unknown() {
        let stats = Statistics { waitingprocesses: 7, failedworkflows: 2, ..Statistics::default() };
        let text = render_metrics(Some(&stats));
        assert!(text.contains("\ncolonies_server_processes_waiting 7\n"), "{text}");
        assert!(text.contains("\ncolonies_server_workflows_failed 2\n"));
        assert!(text.contains("\ncolonies_server_executors 0\n"));
        assert!(
            render_metrics(None)
                .lines()
                .filter(|line| !line.starts_with('#'))
                .all(|line| line.ends_with(" -1"))
        );
    }
}
