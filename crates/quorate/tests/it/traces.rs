//! Tests that request traces reach a collector.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{HeaderMap, Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message as _;
use quorate::{Config, Server, TraceSettings};
use quorate_otlp::{ExportTraceServiceRequest, ResourceSpans, any_value};
use tokio::net::TcpListener;
use tokio::sync::mpsc;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts a collector. Returns its address and a receiver for the spans exported to it.
async fn collector() -> (String, mpsc::UnboundedReceiver<ResourceSpans>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
    let address = listener.local_addr().expect("the listener is bound").to_string();
    let (sender, received) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let sender = sender.clone();
            let service = service_fn(move |request: Request<Incoming>| {
                let sender = sender.clone();
                async move {
                    assert_eq!(
                        request.uri().path(),
                        "/opentelemetry.proto.collector.trace.v1.TraceService/Export"
                    );
                    let body = request.into_body().collect().await.expect("the body is readable").to_bytes();
                    let message =
                        ExportTraceServiceRequest::decode(body.slice(5..)).expect("the message is valid");
                    message.resource_spans.into_iter().for_each(|spans| drop(sender.send(spans)));
                    let mut trailers = HeaderMap::new();
                    trailers.insert("grpc-status", "0".parse().expect("the header value is valid"));
                    let body =
                        Full::new(Bytes::from_static(&[0; 5])).with_trailers(async { Some(Ok(trailers)) });
                    Ok::<_, Infallible>(Response::new(body))
                }
            });
            let connection = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            tokio::spawn(connection.serve_connection(TokioIo::new(stream), service));
        }
    });
    (address, received)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn spans_are_exported_with_the_service_name() {
    let (address, mut received) = collector().await;
    let config = Config::new("traced")
        .memory_only()
        .listen_client_urls(["http://127.0.0.1:0"])
        .listen_peer_urls(["http://127.0.0.1:0"])
        .traces(TraceSettings {
            address,
            service_name: "store".into(),
            instance_id: String::new(),
            sampled_per_million: 1_000_000,
        });
    let server = Server::start(config).expect("the member starts");
    server.ready().await.expect("the member becomes ready");
    server.client().put("k", "v").await.expect("the put succeeds");
    // Shutdown flushes the spans that have not been exported yet.
    server.shutdown().await;
    let spans = tokio::time::timeout(TIMEOUT, received.recv())
        .await
        .expect("the spans arrive in time")
        .expect("the collector receives spans");
    let attributes = spans.resource.expect("the spans have a resource").attributes;
    let name = attributes[0].value.as_ref().and_then(|value| value.value.clone());
    assert_eq!((attributes.len(), name), (1, Some(any_value::Value::StringValue("store".into()))));
    let spans = &spans.scope_spans[0].spans;
    let names: Vec<&str> = spans.iter().map(|span| span.name.as_str()).collect();
    assert_eq!(names, ["put", "etcdserverpb.KV/Put"]);
    assert_eq!(spans[0].trace_id, spans[1].trace_id);
}
