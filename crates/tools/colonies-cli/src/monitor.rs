//! `colonies monitor`: what the servers have, for Prometheus.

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
use quorate_colonies_client::session::{At, Session, Signer, Ways, variable};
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
const HEADERS_WITHIN: Duration = Duration::from_secs(10);
/// What every gauge says while no server can be reached.
const UNKNOWN: i64 = -1;

/// Figures of all colonies, for Prometheus.
#[derive(Debug, Args)]
pub struct Monitor {
    #[command(flatten)]
    at: At,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Answer GET /metrics on COLONIES_MONITOR_PORT (21120). The servers are asked every COLONIES_MONITOR_INTERVAL seconds (1) at most.
    Start {
        /// The key of the servers' owner, in place of COLONIES_SERVER_PRVKEY.
        #[arg(long)]
        serverprvkey: Option<String>,
    },
}

struct Source {
    session: Session,
    key: PrivateKey,
    interval: Duration,
    /// What was heard last, and when.
    last: Mutex<Option<(Instant, Option<Statistics>)>>,
}

impl Monitor {
    pub async fn run(self, ways: &Ways) -> anyhow::Result<()> {
        let Command::Start { serverprvkey } = self.command;
        let session = Session::new(&self.at, ways)?;
        let key = session.key(serverprvkey.as_deref(), Signer::Server)?;
        let port: u16 = number("COLONIES_MONITOR_PORT", PORT_DEFAULT)?;
        let interval = Duration::from_secs(number("COLONIES_MONITOR_INTERVAL", INTERVAL_SECS_DEFAULT)?);
        let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await;
        let listener =
            listener.with_context(|| format!("COLONIES_MONITOR_PORT: can't listen on port {port}"))?;
        info!(Port = port, "Monitoring: GET /metrics");
        let source = Arc::new(Source { session, key, interval, last: Mutex::default() });
        let mut signals = StopSignals::install()?;
        tokio::select! {
            () = serve(&listener, &source) => {}
            _ = signals.next() => {}
        }
        Ok(())
    }
}

fn number<T: std::str::FromStr>(name: &str, default: T) -> anyhow::Result<T> {
    let Some(text) = variable(name) else { return Ok(default) };
    text.parse().ok().with_context(|| format!("{name}: {text:?} is no number that is possible here"))
}

async fn serve(listener: &TcpListener, source: &Arc<Source>) {
    let room = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let room = Arc::clone(&room).acquire_owned().await.expect("the semaphore is never closed");
        match listener.accept().await {
            Ok((stream, _)) => {
                let source = Arc::clone(source);
                tokio::spawn(async move {
                    answer(stream, &source).await;
                    drop(room);
                });
            }
            Err(error) => {
                warn!("no further connection: {error}");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

async fn answer(stream: TcpStream, source: &Source) {
    let service = service_fn(|request: Request<Incoming>| async move {
        let (status, text) = match request.uri().path() {
            "/metrics" => (StatusCode::OK, source.page().await),
            _ => (StatusCode::NOT_FOUND, "the figures are at /metrics\n".to_owned()),
        };
        let response = Response::builder()
            .status(status)
            .header(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")
            .body(Full::new(Bytes::from(text)));
        Ok::<_, Infallible>(response.expect("a plain answer"))
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(HEADERS_WITHIN);
    // How it ended is of no interest.
    drop(http.serve_connection(TokioIo::new(stream), service).await);
}

impl Source {
    async fn page(&self) -> String {
        let mut last = self.last.lock().await;
        let heard = match &*last {
            Some((at, heard)) if at.elapsed() < self.interval => heard.clone(),
            _ => {
                let heard = self.session.ask("getstatisticsmsg", &self.key, json!({})).await;
                let heard = heard.inspect_err(|error| warn!("no server answers: {error:#}")).ok();
                *last = Some((Instant::now(), heard.clone()));
                heard
            }
        };
        page(heard.as_ref())
    }
}

fn page(heard: Option<&Statistics>) -> String {
    let of = |figure: fn(&Statistics) -> u64| {
        heard.map_or(UNKNOWN, |heard| i64::try_from(figure(heard)).unwrap_or(i64::MAX))
    };
    let gauges = [
        ("colonies", "Colonies", of(|all| all.colonies)),
        ("executors", "Executors, whatever their state", of(|all| all.executors)),
        ("executors_active", "Executors that may take processes", of(|all| all.activeexecutors)),
        ("processes_waiting", "Processes that wait", of(|all| all.waitingprocesses)),
        ("processes_running", "Processes that run", of(|all| all.runningprocesses)),
        ("processes_successful", "Processes that succeeded and are kept", of(|all| all.successfulprocesses)),
        ("processes_failed", "Processes that failed and are kept", of(|all| all.failedprocesses)),
        (
            "processes_cancelled",
            "Processes that were cancelled and are kept",
            of(|all| all.cancelledprocesses),
        ),
        ("workflows_waiting", "Workflows that wait", of(|all| all.waitingworkflows)),
        ("workflows_running", "Workflows that run", of(|all| all.runningworkflows)),
        ("workflows_successful", "Workflows that succeeded and are kept", of(|all| all.successfulworkflows)),
        ("workflows_failed", "Workflows that failed and are kept", of(|all| all.failedworkflows)),
        (
            "workflows_cancelled",
            "Workflows that were cancelled and are kept",
            of(|all| all.cancelledworkflows),
        ),
    ];
    let gauge = |(name, help, value): &(&str, &str, i64)| {
        format!(
            "# HELP colonies_server_{name} {help}; {UNKNOWN}: no server answers.\n\
             # TYPE colonies_server_{name} gauge\ncolonies_server_{name} {value}\n"
        )
    };
    gauges.iter().map(gauge).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gauges_tell_what_was_heard_or_that_nothing_was() {
        let all = Statistics { waitingprocesses: 7, failedworkflows: 2, ..Statistics::default() };
        let text = page(Some(&all));
        assert!(text.contains("\ncolonies_server_processes_waiting 7\n"), "{text}");
        assert!(text.contains("\ncolonies_server_workflows_failed 2\n"));
        assert!(text.contains("\ncolonies_server_executors 0\n"));
        assert!(page(None).lines().filter(|line| !line.starts_with('#')).all(|line| line.ends_with(" -1")));
    }
}
