//! Exports traces to an OpenTelemetry collector, using OTLP over gRPC without TLS.
//!
//! Invariants:
//!
//! - Spans are sent in batches of bounded size.
//! - If the collector does not respond, its spans are lost and nothing else is affected.
//! - The exporter thread exits within `EXPORT_TIMEOUT` of being signaled to stop.

use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper::header::{CONTENT_TYPE, HeaderMap, TE};
use hyper::{Method, Request};
use hyper_util::rt::{TokioExecutor, TokioIo};
use quorate_net::grpc::framed;
use quorate_net::traces::{FinishedSpans, SpanValue as AttributeValue, Tracer, attribute, traces};
use quorate_otlp::{ExportTraceServiceRequest, Resource, ResourceSpans, Scope, ScopeSpans, Span};
use tokio::net::TcpStream;

use crate::background::{BackgroundThread, StopSignal};
use crate::server::StartError;
use crate::validation::ValidatedConfig;

const PATH: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";
/// The maximum number of spans in a batch. The next constant limits how long a batch waits to fill.
const BATCH_SPANS_MAX: usize = 512;
const BATCH_DELAY: Duration = Duration::from_secs(2);
/// The timeout for exporting one batch.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// The minimum interval between warnings about a failing collector.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The destination of traces and the service identity attached to them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceSettings {
    /// The collector's `host:port`.
    pub address: String,
    /// The `service.name` attribute.
    pub service_name: String,
    /// The `service.instance.id` attribute. It is omitted if empty.
    pub instance_id: String,
    /// The number of requests per million that are traced when the client has made no sampling decision.
    pub sampled_per_million: u32,
}

/// Exports recorded spans on a background thread. Dropping it flushes the remaining spans and stops the
/// thread.
pub struct TraceExporter {
    _thread: BackgroundThread,
    traces: Tracer,
}

impl TraceExporter {
    /// Starts an exporter if tracing is enabled.
    pub fn from_config(validated: &ValidatedConfig) -> Result<Option<Self>, StartError> {
        validated.config.traces.as_ref().map(Self::start).transpose().map_err(StartError::Thread)
    }

    pub fn traces(&self) -> Tracer {
        self.traces.clone()
    }

    fn start(settings: &TraceSettings) -> std::io::Result<Self> {
        let (traces, finished) = traces(settings.sampled_per_million);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let collector = CollectorClient::new(settings);
        let run = move |stop_signal| runtime.block_on(run(collector, finished, stop_signal));
        Ok(Self { _thread: BackgroundThread::start("quorate-traces", "exports traces", run)?, traces })
    }
}

async fn run(mut collector: CollectorClient, mut finished: FinishedSpans, mut stop_signal: StopSignal) {
    let mut last_warning: Option<Instant> = None;
    loop {
        let (batch, stopping) = collect_batch(&mut finished, &mut stop_signal).await;
        let (count, dropped) = (batch.len(), finished.dropped());
        if dropped > 0 {
            tracing::warn!(
                dropped,
                "dropped spans because they were recorded faster than they could be exported"
            );
        }
        if count > 0
            && let Err(error) = collector.export(batch).await
            && last_warning.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL)
        {
            last_warning = Some(Instant::now());
            tracing::warn!(
                collector = collector.address,
                spans = count,
                error,
                "cannot export spans to the trace collector"
            );
        }
        if stopping {
            return;
        }
    }
}

/// Collects the next batch, and returns it with a flag that says whether it is the last.
async fn collect_batch(finished: &mut FinishedSpans, stop_signal: &mut StopSignal) -> (Vec<Span>, bool) {
    let mut batch = Vec::new();
    // The first span opens a batch, which then fills until it is full or its delay expires.
    let mut stopping = tokio::select! {
        count = finished.spans.recv_many(&mut batch, BATCH_SPANS_MAX) => count == 0,
        _ = &mut *stop_signal => true,
    };
    let deadline = tokio::time::sleep(BATCH_DELAY);
    tokio::pin!(deadline);
    while !stopping && batch.len() < BATCH_SPANS_MAX {
        let remaining = BATCH_SPANS_MAX - batch.len();
        tokio::select! {
            count = finished.spans.recv_many(&mut batch, remaining) => stopping = count == 0,
            _ = &mut *stop_signal => stopping = true,
            () = &mut deadline => break,
        }
    }
    while stopping && batch.len() < BATCH_SPANS_MAX {
        let Ok(span) = finished.spans.try_recv() else { break };
        batch.push(span);
    }
    (batch, stopping)
}

struct CollectorClient {
    address: String,
    resource: Resource,
    connection: Option<SendRequest<Full<Bytes>>>,
}

impl CollectorClient {
    fn new(settings: &TraceSettings) -> Self {
        let text = |text: &str| AttributeValue::Text(text.to_owned());
        let mut attributes = vec![attribute("service.name", text(&settings.service_name))];
        if !settings.instance_id.is_empty() {
            attributes.push(attribute("service.instance.id", text(&settings.instance_id)));
        }
        let address = settings.address.trim_start_matches("http://").trim_end_matches('/').to_owned();
        Self { address, resource: Resource { attributes }, connection: None }
    }

    /// Exports a batch. On error the spans are lost, and the message gives the reason.
    async fn export(&mut self, spans: Vec<Span>) -> Result<(), String> {
        let scope = Scope { name: "quorate".to_owned(), version: env!("CARGO_PKG_VERSION").to_owned() };
        let message = ExportTraceServiceRequest {
            resource_spans: vec![ResourceSpans {
                resource: Some(self.resource.clone()),
                scope_spans: vec![ScopeSpans { scope: Some(scope), spans }],
            }],
        };
        let result = tokio::time::timeout(EXPORT_TIMEOUT, self.call(&message)).await;
        let timed_out = |_| Err(format!("no response within {} s", EXPORT_TIMEOUT.as_secs()).into());
        result
            .unwrap_or_else(timed_out)
            .map_err(|error| error.to_string())
            .inspect_err(|_| self.connection = None)
    }

    async fn call(
        &mut self,
        message: &ExportTraceServiceRequest,
    ) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        if self.connection.as_ref().is_none_or(SendRequest::is_closed) {
            let stream = TcpStream::connect(&self.address).await?;
            let (sender, driver) = handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
            // A connection error is also reported through the request.
            tokio::spawn(async move { drop(driver.await) });
            self.connection = Some(sender);
        }
        let sender = self.connection.as_mut().expect("the connection was just established");
        let request = Request::builder()
            .method(Method::POST)
            .uri(format!("http://{}{PATH}", self.address))
            .header(CONTENT_TYPE, "application/grpc")
            .header(TE, "trailers")
            .body(Full::new(framed(message)))?;
        let response = sender.send_request(request).await?;
        if !response.status().is_success() {
            return Err(format!("the collector responded with HTTP status {}", response.status()).into());
        }
        let headers = response.headers().clone();
        let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await?;
        Ok(check_grpc_status(body.trailers().unwrap_or(&headers))?)
    }
}

/// Converts the gRPC status in `headers` to a result.
fn check_grpc_status(headers: &HeaderMap) -> Result<(), String> {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    match text("grpc-status") {
        "0" => Ok(()),
        "" => Err("the collector responded without a gRPC status".to_owned()),
        code => Err(format!("the collector responded with gRPC status {code}: {}", text("grpc-message"))),
    }
}
