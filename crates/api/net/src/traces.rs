//! Traces of calls, as OpenTelemetry has them: a span for each call, of whichever face.
//!
//! A client that sends `traceparent` decides whether its call is traced; of the others so many of a million are.
//!
//! Invariant: a call never waits for its trace: what finds the queue full is dropped and counted.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use ::http::HeaderMap;
use bytes::Bytes;
use quorate_otlp::{AnyValue, KeyValue, Span, SpanKind, SpanStatus, StatusCode, any_value};
use tokio::sync::mpsc;

use crate::grpc::Code;

/// Spans that wait to be sent.
const SPANS_WAITING_MAX: usize = 4096;
/// Of what a client chose so much is told.
const TEXT_CHARS_MAX: usize = 256;
const MILLION: u32 = 1_000_000;

/// Where spans go. Clones share it.
#[derive(Clone, Debug)]
pub struct Traces {
    sender: mpsc::Sender<Span>,
    dropped: Arc<AtomicU64>,
    /// Calls that nobody else decided about: of a million, so many are traced.
    sampled_per_million: u32,
}

/// The other end: spans that are over.
#[derive(Debug)]
pub struct Ended {
    pub spans: mpsc::Receiver<Span>,
    dropped: Arc<AtomicU64>,
}

impl Ended {
    /// Spans that found no room since this was asked last.
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.dropped.swap(0, Ordering::Relaxed)
    }
}

/// Traces, and where they come out.
#[must_use]
pub fn traces(sampled_per_million: u32) -> (Traces, Ended) {
    let (sender, spans) = mpsc::channel(SPANS_WAITING_MAX);
    let dropped = Arc::new(AtomicU64::new(0));
    (Traces { sender, dropped: Arc::clone(&dropped), sampled_per_million }, Ended { spans, dropped })
}

/// What a caller says of its own span.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Parent {
    trace: [u8; 16],
    span: [u8; 8],
    is_sampled: bool,
}

impl Parent {
    /// `VERSION-TRACE-SPAN-FLAGS` in hexadecimal digits; `None` for anything else.
    fn parse(text: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(text).ok()?;
        let mut parts = text.split('-');
        let (version, trace, span, flags) = (parts.next()?, parts.next()?, parts.next()?, parts.next()?);
        let [version] = bytes_of(version)?;
        let [flags] = bytes_of(flags)?;
        let parent = Self { trace: bytes_of(trace)?, span: bytes_of(span)?, is_sampled: flags & 1 == 1 };
        let is_sound = version != 0xff && (version != 0 || parts.next().is_none());
        (is_sound && parent.trace != [0; 16] && parent.span != [0; 8]).then_some(parent)
    }
}

fn bytes_of<const N: usize>(text: &str) -> Option<[u8; N]> {
    if text.len() != 2 * N || !text.bytes().all(|byte| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte))
    {
        return None;
    }
    let mut bytes = [0; N];
    for (place, byte) in bytes.iter_mut().enumerate() {
        *byte = u8::from_str_radix(&text[2 * place..2 * place + 2], 16).ok()?;
    }
    Some(bytes)
}

fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    // Without randomness all traces would be one: told by their times then.
    let _ = getrandom::fill(&mut bytes);
    bytes
}

/// What something is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    Text(String),
    Number(i64),
    Flag(bool),
}

/// A call that is traced. Its span ends when this is dropped, so also where the client went away.
#[derive(Debug)]
pub struct Open {
    traces: Traces,
    span: Span,
}

impl Traces {
    /// A call begins. `None`: it is not traced.
    pub fn begin(&self, headers: &HeaderMap) -> Option<Box<Open>> {
        let parent = headers.get("traceparent").and_then(|text| Parent::parse(text.as_bytes()));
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
                start_time_unix_nano: nanos(SystemTime::now()),
                flags: 1,
                ..Span::default()
            };
            Box::new(Open { traces: self.clone(), span })
        })
    }

    fn send(&self, span: Span) {
        if self.sender.try_send(span).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Open {
    pub fn name(&mut self, name: &str) {
        self.span.name = name.chars().take(TEXT_CHARS_MAX).collect();
    }

    pub fn set(&mut self, name: &str, value: Value) {
        self.span.attributes.push(attribute(name, value));
    }

    pub fn set_text(&mut self, name: &str, text: &str) {
        self.set(name, Value::Text(text.chars().take(TEXT_CHARS_MAX).collect()));
    }

    pub fn fail(&mut self, why: &str) {
        self.span.status = Some(SpanStatus { message: why.to_owned(), code: StatusCode::Error.into() });
    }

    /// Names it as a remote procedure call.
    pub fn calls(&mut self, system: &str, service: &str, method: &str) {
        self.name(&format!("{service}/{method}"));
        self.set_text("rpc.system", system);
        self.set_text("rpc.service", service);
        self.set_text("rpc.method", method);
    }

    /// How a call of gRPC ended.
    pub fn answered(&mut self, code: Code) {
        self.set("rpc.grpc.status_code", Value::Number(i64::from(code as u16)));
        if code != Code::Ok {
            self.fail(code.name());
        }
    }

    /// A span within this one, which begins now.
    pub fn within(&self, name: &str) -> Self {
        let span = Span {
            name: name.to_owned(),
            span_id: Bytes::copy_from_slice(&random::<8>()),
            parent_span_id: self.span.span_id.clone(),
            kind: SpanKind::Internal.into(),
            start_time_unix_nano: nanos(SystemTime::now()),
            attributes: Vec::new(),
            ..self.span.clone()
        };
        Self { traces: self.traces.clone(), span }
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.span.end_time_unix_nano = nanos(SystemTime::now());
        self.traces.send(std::mem::take(&mut self.span));
    }
}

fn nanos(time: SystemTime) -> u64 {
    u64::try_from(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos()).unwrap_or(u64::MAX)
}

/// An attribute of a span or of what sends it.
#[must_use]
pub fn attribute(name: &str, value: Value) -> KeyValue {
    let value = match value {
        Value::Text(text) => any_value::Value::StringValue(text),
        Value::Number(number) => any_value::Value::IntValue(number),
        Value::Flag(flag) => any_value::Value::BoolValue(flag),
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
    fn the_caller_decides_and_else_the_rate() {
        let (never, _ended) = traces(0);
        assert!(never.begin(&HeaderMap::new()).is_none());
        assert!(never.begin(&headers(TRACED)).is_some());
        let (always, _ended) = traces(MILLION);
        assert!(always.begin(&HeaderMap::new()).is_some());
        let untraced = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00";
        assert!(always.begin(&headers(untraced)).is_none());
    }

    #[test]
    fn what_is_no_parent_is_passed_over() {
        for odd in [
            "",
            "00",
            "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331",
            "00-0AF7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
            "00-00000000000000000000000000000000-b7ad6b7169203331-01",
            "00-0af7651916cd43dd8448eb211c80319c-0000000000000000-01",
            "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01-x",
            "ff-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
        ] {
            assert_eq!(Parent::parse(odd.as_bytes()), None, "{odd:?}");
        }
        assert!(Parent::parse(format!("01{}-more", &TRACED[2..]).as_bytes()).is_some(), "a later version");
    }

    #[test]
    fn what_finds_no_room_is_counted() {
        let (traces, ended) = traces(0);
        for _ in 0..SPANS_WAITING_MAX + 3 {
            drop(traces.begin(&headers(TRACED)));
        }
        assert_eq!((ended.dropped(), ended.dropped()), (3, 0));
    }
}
