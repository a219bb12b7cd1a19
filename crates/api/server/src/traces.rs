//! Sends traces to a collector of OpenTelemetry: OTLP over gRPC, without TLS.
//!
//! Invariants: spans go in batches, a bounded number at a time; a collector that does not answer costs its spans and nothing
//! else; the sender's thread ends within [`EXPORT_TIMEOUT`] once it is told to.

use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper::header::{CONTENT_TYPE, HeaderMap, TE};
use hyper::{Method, Request};
use hyper_util::rt::{TokioExecutor, TokioIo};
use quorate_net::grpc::framed;
use quorate_net::traces::{FinishedSpans, Tracer, SpanValue as AttributeValue, attribute, traces};
use quorate_otlp::{ExportTraceServiceRequest, Resource, ResourceSpans, Scope, ScopeSpans, Span};
use tokio::net::TcpStream;

use crate::background::{Background, Stop};
use crate::plan::Plan;
use crate::server::StartError;

const PATH: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";
/// Spans sent at a time, and how long the first of them may wait for others.
const BATCH_SPANS_MAX: usize = 512;
const BATCH_DELAY: Duration = Duration::from_secs(2);
/// What a batch may take.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// Between two lines of the log about a collector that does not answer.
const COMPLAINT_EVERY: Duration = Duration::from_secs(60);

/// Where traces go, and as whose.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceSettings {
    /// `host:port` of the collector.
    pub address: String,
    pub service_name: String,
    /// Empty: none is told.
    pub instance_id: String,
    /// Calls whose clients don't decide: of a million, so many are traced.
    pub sampled_per_million: u32,
}

/// Sends what was traced. Dropped, it sends the rest and ends.
pub struct Exporter {
    _thread: Background,
    traces: Tracer,
}

impl Exporter {
    /// Starts one, if there are to be traces.
    pub fn of(plan: &Plan) -> Result<Option<Self>, StartError> {
        plan.config.traces.as_ref().map(Self::start).transpose().map_err(StartError::Thread)
    }

    pub fn traces(&self) -> Tracer {
        self.traces.clone()
    }

    fn start(settings: &TraceSettings) -> std::io::Result<Self> {
        let (traces, ended) = traces(settings.sampled_per_million);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let collector = Collector::new(settings);
        let run = move |stopped| runtime.block_on(run(collector, ended, stopped));
        Ok(Self { _thread: Background::start("quorate-traces", "sends traces", run)?, traces })
    }
}

async fn run(mut collector: Collector, mut ended: FinishedSpans, mut stopped: Stop) {
    let mut complained: Option<Instant> = None;
    loop {
        let (batch, stopping) = gather(&mut ended, &mut stopped).await;
        let (count, dropped) = (batch.len(), ended.dropped());
        if dropped > 0 {
            tracing::warn!(dropped, "traces came faster than they could be sent");
        }
        if count > 0
            && let Err(error) = collector.export(batch).await
            && complained.is_none_or(|at| at.elapsed() >= COMPLAINT_EVERY)
        {
            complained = Some(Instant::now());
            tracing::warn!(
                collector = collector.address,
                spans = count,
                error,
                "the collector of traces took nothing"
            );
        }
        if stopping {
            return;
        }
    }
}

/// The next batch, and whether it is the last one.
async fn gather(ended: &mut FinishedSpans, stopped: &mut Stop) -> (Vec<Span>, bool) {
    let mut batch = Vec::new();
    // The first one opens a batch; then it fills, until its time is over.
    let mut stopping = tokio::select! {
        count = ended.spans.recv_many(&mut batch, BATCH_SPANS_MAX) => count == 0,
        _ = &mut *stopped => true,
    };
    let full = tokio::time::sleep(BATCH_DELAY);
    tokio::pin!(full);
    while !stopping && batch.len() < BATCH_SPANS_MAX {
        let room = BATCH_SPANS_MAX - batch.len();
        tokio::select! {
            count = ended.spans.recv_many(&mut batch, room) => stopping = count == 0,
            _ = &mut *stopped => stopping = true,
            () = &mut full => break,
        }
    }
    while stopping && batch.len() < BATCH_SPANS_MAX {
        let Ok(span) = ended.spans.try_recv() else { break };
        batch.push(span);
    }
    (batch, stopping)
}

struct Collector {
    address: String,
    resource: Resource,
    connection: Option<SendRequest<Full<Bytes>>>,
}

impl Collector {
    fn new(settings: &TraceSettings) -> Self {
        let text = |text: &str| AttributeValue::Text(text.to_owned());
        let mut attributes = vec![attribute("service.name", text(&settings.service_name))];
        if !settings.instance_id.is_empty() {
            attributes.push(attribute("service.instance.id", text(&settings.instance_id)));
        }
        let address = settings.address.trim_start_matches("http://").trim_end_matches('/').to_owned();
        Self { address, resource: Resource { attributes }, connection: None }
    }

    /// Sends spans; an error says why they are lost.
    async fn export(&mut self, spans: Vec<Span>) -> Result<(), String> {
        let scope = Scope { name: "quorate".to_owned(), version: env!("CARGO_PKG_VERSION").to_owned() };
        let message = ExportTraceServiceRequest {
            resource_spans: vec![ResourceSpans {
                resource: Some(self.resource.clone()),
                scope_spans: vec![ScopeSpans { scope: Some(scope), spans }],
            }],
        };
        let outcome = tokio::time::timeout(EXPORT_TIMEOUT, self.call(&message)).await;
        let late = |_| Err(format!("no answer within {} s", EXPORT_TIMEOUT.as_secs()).into());
        outcome
            .unwrap_or_else(late)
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
            // Its error is the request's as well.
            tokio::spawn(async move { drop(driver.await) });
            self.connection = Some(sender);
        }
        let sender = self.connection.as_mut().expect("it was just made");
        let request = Request::builder()
            .method(Method::POST)
            .uri(format!("http://{}{PATH}", self.address))
            .header(CONTENT_TYPE, "application/grpc")
            .header(TE, "trailers")
            .body(Full::new(framed(message)))?;
        let response = sender.send_request(request).await?;
        if !response.status().is_success() {
            return Err(format!("it answered with HTTP status {}", response.status()).into());
        }
        let head = response.headers().clone();
        let answer = Limited::new(response.into_body(), ANSWER_BYTES_MAX).collect().await?;
        Ok(status(answer.trailers().unwrap_or(&head))?)
    }
}

/// What gRPC's status says.
fn status(headers: &HeaderMap) -> Result<(), String> {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    match text("grpc-status") {
        "0" => Ok(()),
        "" => Err("it answered without a status".to_owned()),
        code => Err(format!("it answered with status {code}: {}", text("grpc-message"))),
    }
}
