//! Tests that shutdown does not wait for calls that never end on their own, and that no connection is lost in
//! a burst.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use http::{Request, Response};
use quorate_etcd3_wire::etcdserverpb::lease_client::LeaseClient;
use quorate_etcd3_wire::etcdserverpb::watch_client::WatchClient;
use quorate_etcd3_wire::v3lockpb::lock_client::LockClient;
use quorate_etcd3_wire::{etcdserverpb as pb, v3lockpb};
use quorate_net::listener::{
    Api, ApiHandler, ApiSet, Body, ListenConfig, RequestBody, ResponseFuture, ShutdownSignal, serve,
};
use tokio_stream::StreamExt as _;
use tonic::Code;

use super::Cluster;

/// Much longer than `TIMEOUT`, so that a shutdown that waits for this timeout fails the test.
const STOP_TIMEOUT: Duration = Duration::from_secs(3600);
const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_immediately_ends_watches_keep_alives_and_lock_waits() {
    let mut cluster = Cluster::start_with(|_, listen| listen.stop_timeout = STOP_TIMEOUT).await;
    let create = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
    let request =
        pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    let requests = tokio_stream::once(request).chain(tokio_stream::pending());
    let mut watch = WatchClient::new(cluster.channel().await)
        .watch(requests)
        .await
        .expect("the watch stream opens")
        .into_inner();
    assert!(
        watch.message().await.expect("the stream does not fail").expect("the stream does not end").created
    );

    let mut leases = LeaseClient::new(cluster.channel().await);
    let grant = pb::LeaseGrantRequest { ttl: 600, ..Default::default() };
    let id = leases.lease_grant(grant).await.expect("the lease is granted").into_inner().id;
    let alive = tokio_stream::once(pb::LeaseKeepAliveRequest { id }).chain(tokio_stream::pending());
    let mut alive = leases.lease_keep_alive(alive).await.expect("the keep-alive stream opens").into_inner();
    assert_eq!(
        alive.message().await.expect("the stream does not fail").expect("the stream does not end").id,
        id
    );

    let lock_request = || v3lockpb::LockRequest { name: "l".into(), lease: id };
    LockClient::new(cluster.channel().await).lock(lock_request()).await.expect("the lock is free");
    let other = leases
        .lease_grant(pb::LeaseGrantRequest { ttl: 600, ..Default::default() })
        .await
        .expect("the lease is granted")
        .into_inner()
        .id;
    let channel = cluster.channel().await;
    let waiter = tokio::spawn(async move {
        LockClient::new(channel).lock(v3lockpb::LockRequest { name: "l".into(), lease: other }).await
    });
    // The second client is waiting once its key is in the lock's queue.
    let mut kv = pb::kv_client::KvClient::new(cluster.channel().await);
    let queue = || pb::RangeRequest { key: "l/".into(), range_end: "l0".into(), ..Default::default() };
    while kv.range(queue()).await.expect("the range request succeeds").into_inner().count < 2 {
        tokio::task::yield_now().await;
    }

    let listener = cluster.listener.take().expect("the listener is running");
    let stop = tokio::task::spawn_blocking(move || listener.stop());
    let ended = async {
        let watch = watch.message().await.expect_err("the watch ends");
        let alive = alive.message().await.expect_err("the keep-alive stream ends");
        let lock = waiter.await.expect("the task does not panic").expect_err("the lock was never released");
        [watch, alive, lock]
    };
    for status in tokio::time::timeout(TIMEOUT, ended).await.expect("all calls end in time") {
        assert_eq!(status.code(), Code::Unavailable, "{status:?}");
    }
    tokio::time::timeout(TIMEOUT, stop)
        .await
        .expect("the shutdown completes in time")
        .expect("the task does not panic");
}

/// The state of a test API that responds to every request. A request for `/hold` blocks its network thread
/// until the test releases it.
struct BlockingState {
    blocked: Mutex<mpsc::Sender<()>>,
    release: Mutex<mpsc::Receiver<()>>,
}

impl Api for BlockingApi {
    fn thread_handler(&self, _: &ShutdownSignal) -> Arc<dyn ApiHandler> {
        Arc::new(self.clone())
    }
}

#[derive(Clone)]
struct BlockingApi(Arc<BlockingState>);

impl ApiHandler for BlockingApi {
    fn handles_path(&self, _: &str) -> bool {
        true
    }

    fn call(&self, request: Request<RequestBody>) -> ResponseFuture {
        let state = Arc::clone(&self.0);
        Box::pin(async move {
            if request.uri().path() == "/hold" {
                state
                    .blocked
                    .lock()
                    .expect("the lock is not poisoned")
                    .send(())
                    .expect("the test is receiving");
                state
                    .release
                    .lock()
                    .expect("the lock is not poisoned")
                    .recv()
                    .expect("the test releases the thread");
            }
            Response::new(Body::empty())
        })
    }
}

#[test]
fn connection_burst_waits_instead_of_being_dropped() {
    // More connections than fit in the queue of a network thread.
    const BURST: usize = 400;
    let (blocked, blocked_receiver) = mpsc::channel();
    let (release_sender, release) = mpsc::channel();
    let api =
        BlockingApi(Arc::new(BlockingState { blocked: Mutex::new(blocked), release: Mutex::new(release) }));
    let mut config = ListenConfig::new(vec![SocketAddr::from(([127, 0, 0, 1], 0))], &ApiSet::of(api));
    config.net_threads = 1;
    config.handshake_timeout = TIMEOUT;
    let listener = serve(config).expect("a port is available");
    let send_request = |path: &str| {
        let mut stream = TcpStream::connect(listener.addrs()[0]).expect("the port is open");
        write!(stream, "GET {path} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n")
            .expect("the request can be sent");
        stream
    };
    let first = send_request("/hold");
    blocked_receiver.recv_timeout(TIMEOUT).expect("the network thread is blocked");
    let burst: Vec<TcpStream> = (0..BURST).map(|_| send_request("/")).collect();
    release_sender.send(()).expect("the handler is waiting");
    let succeeds = |mut stream: TcpStream| {
        let mut response = String::new();
        stream.read_to_string(&mut response).is_ok_and(|_| response.starts_with("HTTP/1.1 200"))
    };
    assert!(succeeds(first));
    assert_eq!(burst.into_iter().map(succeeds).filter(|&ok| ok).count(), BURST);
    listener.stop();
}
