//! OpenTelemetry tracing, with one span for each request to any API.
//!
//! A client that sends `traceparent` decides whether its request is traced. Other requests are sampled at a
//! configured rate.
//!
//! Invariant: tracing never delays a request. If the queue is full, the span is dropped and counted.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use ::http::HeaderMap;
use bytes::Bytes;
use quorate_otlp::{AnyValue, KeyValue, Span, SpanKind, SpanStatus, StatusCode, any_value};
use tokio::sync::mpsc;

use crate::grpc::Code;

/// The maximum number of spans queued for export.
const QUEUED_SPANS_MAX: usize = 4096;
/// The maximum number of characters recorded from a client-supplied string.
const TEXT_CHARS_MAX: usize = 256;
const MILLION: u32 = 1_000_000;

/// Starts spans and queues them for export. Clones share the queue.
#[derive(Clone, Debug)]
pub struct Tracer {
    sender: mpsc::Sender<Span>,
    dropped: Arc<AtomicU64>,
    /// The number of requests per million that are traced when the client has made no sampling decision.
    sampled_per_million: u32,
}

/// The receiving end of the queue of finished spans.
#[derive(Debug)]
pub struct FinishedSpans {
    pub spans: mpsc::Receiver<Span>,
    dropped: Arc<AtomicU64>,
}

impl FinishedSpans {
    /// Returns the number of spans dropped since the last call because the queue was full.
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.dropped.swap(0, Ordering::Relaxed)
    }
}

/// Creates a tracer and the receiver of its finished spans.
#[must_use]
pub fn traces(sampled_per_million: u32) -> (Tracer, FinishedSpans) {
    let (sender, spans) = mpsc::channel(QUEUED_SPANS_MAX);
    let dropped = Arc::new(AtomicU64::new(0));
    (Tracer { sender, dropped: Arc::clone(&dropped), sampled_per_million }, FinishedSpans { spans, dropped })
}

/// The caller's span context, from the `traceparent` header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct TraceParent {
    trace: [u8; 16],
    span: [u8; 8],
    is_sampled: bool,
}

impl TraceParent {
    /// Parses `VERSION-TRACE-SPAN-FLAGS` in hexadecimal. Returns `None` if it is malformed.
    fn parse(text: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(text).ok()?;
        let mut parts = text.split('-');
        let (version, trace, span, flags) = (parts.next()?, parts.next()?, parts.next()?, parts.next()?);
        let [version] = decode_hex(version)?;
        let [flags] = decode_hex(flags)?;
        let parent = Self { trace: decode_hex(trace)?, span: decode_hex(span)?, is_sampled: flags & 1 == 1 };
        let is_valid = version != 0xff && (version != 0 || parts.next().is_none());
        (is_valid && parent.trace != [0; 16] && parent.span != [0; 8]).then_some(parent)
    }
}

fn decode_hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    if text.len() != 2 * N || !text.bytes().all(|byte| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte))
    {
        return None;
    }
    let mut bytes = [0; N];
    for (index, byte) in bytes.iter_mut().enumerate() {
        *byte = u8::from_str_radix(&text[2 * index..2 * index + 2], 16).ok()?;
    }
    Some(bytes)
}

fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    // If no randomness is available, all traces get the same ID and can be distinguished only by their
    // timestamps.
    let _ = getrandom::fill(&mut bytes);
    bytes
}

/// The value of a span attribute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SpanValue {
    Text(String),
    Number(i64),
    Flag(bool),
}

/// The span of a traced request. It ends when it is dropped, which includes the case that the client
/// disconnects.
#[derive(Debug)]
pub struct ActiveSpan {
    tracer: Tracer,
    span: Span,
}

impl Tracer {
    /// Starts the span of a request, or returns `None` if the request is not sampled.
    pub fn start_span(&self, headers: &HeaderMap) -> Option<Box<ActiveSpan>> {
        let parent = headers.get("traceparent").and_then(|text| TraceParent::parse(text.as_bytes()));
        let is_sampled = match &parent {
            Some(parent) => parent.is_sampled,
            None if self.sampled_per_million == 0 => false,
            None => u32::from_be_bytes(random()) % MILLION < self.sampled_per_million,
        };
        let state = headers.get("tracestate").filter(|_| parent.is_some());
        is_sampled.then(|| {
            let span = Span {
                trace_id: Bytes::copy_from_slice(&parent.map_or_else(random, |parent| parent.trace)),
                span_id: Bytes::copy_from_slice(&random::<8>()),
                parent_span_id: parent.map(|parent| Bytes::copy_from_slice(&parent.span)).unwrap_or_default(),
                trace_state: state.and_then(|state| state.to_str().ok()).unwrap_or_default().to_owned(),
                kind: SpanKind::Server.into(),
                start_time_unix_nano: unix_nanos(SystemTime::now()),
                flags: 1,
                ..Span::default()
            };
            Box::new(ActiveSpan { tracer: self.clone(), span })
        })
    }

    fn send(&self, span: Span) {
        if self.sender.try_send(span).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl ActiveSpan {
    pub fn set_name(&mut self, name: &str) {
        self.span.name = name.chars().take(TEXT_CHARS_MAX).collect();
    }

    pub fn set(&mut self, key: &str, value: SpanValue) {
        self.span.attributes.push(attribute(key, value));
    }

    pub fn set_text(&mut self, key: &str, text: &str) {
        self.set(key, SpanValue::Text(text.chars().take(TEXT_CHARS_MAX).collect()));
    }

    pub fn fail(&mut self, message: &str) {
        self.span.status = Some(SpanStatus { message: message.to_owned(), code: StatusCode::Error.into() });
    }

    /// Sets the name and attributes of a remote procedure call.
    pub fn set_rpc(&mut self, system: &str, service: &str, method: &str) {
        self.set_name(&format!("{service}/{method}"));
        self.set_text("rpc.system", system);
        self.set_text("rpc.service", service);
        self.set_text("rpc.method", method);
    }

    /// Records the gRPC status with which the call ended.
    pub fn set_grpc_status(&mut self, code: Code) {
        self.set("rpc.grpc.status_code", SpanValue::Number(i64::from(code as u16)));
        if code != Code::Ok {
            self.fail(code.name());
        }
    }

    /// Starts a child span.
    pub fn child(&self, name: &str) -> Self {
        let span = Span {
            name: name.to_owned(),
            span_id: Bytes::copy_from_slice(&random::<8>()),
            parent_span_id: self.span.span_id.clone(),
            kind: SpanKind::Internal.into(),
            start_time_unix_nano: unix_nanos(SystemTime::now()),
            attributes: Vec::new(),
            ..self.span.clone()
        };
        Self { tracer: self.tracer.clone(), span }
    }
}

impl Drop for ActiveSpan {
    fn drop(&mut self) {
        self.span.end_time_unix_nano = unix_nanos(SystemTime::now());
        self.tracer.send(std::mem::take(&mut self.span));
    }
}

fn unix_nanos(time: SystemTime) -> u64 {
    u64::try_from(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos()).unwrap_or(u64::MAX)
}

/// Builds an attribute of a span or a resource.
#[must_use]
pub fn attribute(name: &str, value: SpanValue) -> KeyValue {
    let value = match value {
        SpanValue::Text(text) => any_value::Value::StringValue(text),
        SpanValue::Number(number) => any_value::Value::IntValue(number),
        SpanValue::Flag(flag) => any_value::Value::BoolValue(flag),
    };
    KeyValue { key: name.to_owned(), value: Some(AnyValue { value: Some(value) }) }
}

#[cfg(test)]
mod tests {
    use ::http::HeaderValue;

    use super::*;

    const TRACED: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    fn headers(parent: &'static str) -> HeaderMap {
        [(::http::HeaderName::from_static("traceparent"), HeaderValue::from_static(parent))]
            .into_iter()
            .collect()
    }

    #[test]
    fn caller_decision_overrides_the_sampling_rate() {
        let (never, _finished) = traces(0);
        assert!(never.start_span(&HeaderMap::new()).is_none());
        assert!(never.start_span(&headers(TRACED)).is_some());
        let (always, _finished) = traces(MILLION);
        assert!(always.start_span(&HeaderMap::new()).is_some());
        let untraced = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00";
        assert!(always.start_span(&headers(untraced)).is_none());
    }

    #[test]
    fn malformed_traceparent_is_ignored() {
        for malformed in [
            "",
            "00",
            "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331",
            "00-0AF7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
            "00-00000000000000000000000000000000-b7ad6b7169203331-01",
            "00-0af7651916cd43dd8448eb211c80319c-0000000000000000-01",
            "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01-x",
            "ff-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
        ] {
            assert_eq!(TraceParent::parse(malformed.as_bytes()), None, "{malformed:?}");
        }
        assert!(
            TraceParent::parse(format!("01{}-more", &TRACED[2..]).as_bytes()).is_some(),
            "later versions may have more fields"
        );
    }

    #[test]
    fn spans_dropped_from_a_full_queue_are_counted() {
        let (traces, finished) = traces(0);
        for _ in 0..QUEUED_SPANS_MAX + 3 {
            drop(traces.start_span(&headers(TRACED)));
        }
        assert_eq!((finished.dropped(), finished.dropped()), (3, 0));
    }
}
