//! Tests for what each kind of port serves: metrics ports, HTTP-only ports and Unix sockets.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use quorate::api::{Api, ApiHandler, Body, RequestBody, ResponseFuture, ShutdownSignal};
use quorate::{ApiPort, Client, ClientLimits, Config, JoinPolicy, Server, TlsSettings, WebRules};

const TIMEOUT: Duration = Duration::from_secs(60);

fn config(name: &str) -> Config {
    Config::new(name)
        .memory_only()
        .listen_client_urls(["http://127.0.0.1:0"])
        .listen_peer_urls(["http://127.0.0.1:0"])
}

async fn start_ready(config: Config) -> Server {
    let server = Server::start(config).expect("the member starts");
    server.ready().await.expect("the member becomes ready");
    server
}

/// Sends an HTTP/1.0 request and returns the complete response. Each line of `headers` must end with CRLF.
fn send(addr: SocketAddr, request: &str, headers: &str) -> String {
    let mut stream = TcpStream::connect(addr).expect("the port accepts connections");
    write!(stream, "{request} HTTP/1.0\r\n{headers}\r\n").expect("the request can be sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("the response is readable");
    response
}

fn status(addr: SocketAddr, request: &str) -> String {
    send(addr, request, "").split(' ').nth(1).unwrap_or_default().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_port_serves_only_metrics_and_health() {
    let server = start_ready(config("m").listen_metrics_urls(["http://127.0.0.1:0"])).await;
    let (clients, metrics) = (server.client_addrs()[0], server.metrics_addrs()[0]);
    assert_eq!(server.client_addrs().len(), 1);
    for path in
        ["/metrics", "/health?serializable=true&exclude=NOSPACE", "/livez", "/readyz", "/readyz/non_learner"]
    {
        assert_eq!(status(metrics, &format!("GET {path}")), "200", "{path}");
    }
    for path in ["/version", "/debug/vars"] {
        assert_eq!(
            (status(clients, &format!("GET {path}")), status(metrics, &format!("GET {path}"))),
            ("200".into(), "404".into())
        );
    }
    assert_eq!(status(metrics, "POST /v3/kv/range"), "404");
    assert!(Client::new([metrics.to_string()]).expect("the endpoint is valid").get("k").await.is_err());
    server.shutdown().await;
}

/// A test API that returns its cluster ID, at a path that the etcd API also uses.
#[derive(Clone)]
struct ClusterIdApi(String);

impl ClusterIdApi {
    const SETTING: &str = "listen-which-urls";

    fn port() -> ApiPort {
        ApiPort::new(Self::SETTING, ["http://127.0.0.1:0"], |handle, _| {
            Self(handle.identity().cluster.to_string())
        })
    }
}

impl Api for ClusterIdApi {
    fn thread_handler(&self, _: &ShutdownSignal) -> Arc<dyn ApiHandler> {
        Arc::new(self.clone())
    }
}

impl ApiHandler for ClusterIdApi {
    fn handles_path(&self, path: &str) -> bool {
        path == "/health"
    }

    fn call(&self, _: hyper::Request<RequestBody>) -> ResponseFuture {
        let response = hyper::Response::new(Body::full(self.0.clone().into()));
        Box::pin(std::future::ready(response))
    }
}

/// Returns the cluster ID served on the server's [`ClusterIdApi::port`].
fn served_cluster_id(server: &Server) -> String {
    let response = send(server.api_addrs(ClusterIdApi::SETTING)[0], "GET /health", "");
    response.split_once("\r\n\r\n").expect("the response has a body").1.to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn api_on_its_own_port_may_reuse_paths_of_other_apis() {
    let server = start_ready(config("own").api_port(ClusterIdApi::port())).await;
    let (clients, api_addr) = (server.client_addrs()[0], server.api_addrs(ClusterIdApi::SETTING)[0]);
    assert_eq!(server.client_addrs().len(), 1);
    assert_eq!(served_cluster_id(&server), server.cluster_id().to_string());
    assert!(send(clients, "GET /health", "").ends_with(r#"{"health":"true","reason":""}"#));
    assert_eq!(
        (status(api_addr, "GET /version"), status(clients, "GET /version")),
        ("404".into(), "200".into())
    );
    server.client().put("k", "v").await.expect("the in-process client uses the etcd API");
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_ports_serve_the_new_member_after_a_merge() {
    let [host, joined] =
        ["n1", "n2"].map(|name| config(name).join_policy(JoinPolicy::Anyone).api_port(ClusterIdApi::port()));
    let (host, joined) = (start_ready(host).await, start_ready(joined).await);
    assert_ne!(served_cluster_id(&joined), served_cluster_id(&host));
    let url = format!("http://{}", joined.peer_addrs()[0]);
    host.handle().merge("n2", &url, true).await.expect("the member is admitted");
    let merged = async {
        while served_cluster_id(&joined) != served_cluster_id(&host) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, merged).await.expect("the merge completes in time");
    joined.shutdown().await;
    host.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn balsa_endpoints_do_not_override_etcd_readyz() {
    let server = start_ready(config("both").balsa("balsa/")).await;
    let addr = server.client_addrs()[0];
    assert!(send(addr, "GET /readyz?verbose", "").contains("[+]linearizable_read ok"));
    assert_eq!(status(addr, "GET /set?key=k&value=v"), "200");
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn separate_http_port_makes_the_client_port_grpc_only() {
    let server = start_ready(config("split").listen_client_http_urls(["http://127.0.0.1:0"])).await;
    let [grpc, http] = server.client_addrs() else { panic!("{:?}", server.client_addrs()) };
    assert_eq!((status(*grpc, "GET /health"), status(*http, "GET /health")), ("404".into(), "200".into()));
    let client = |addr: &SocketAddr| Client::new([addr.to_string()]).expect("the endpoint is valid");
    client(grpc).put("k", "v").await.expect("the put succeeds");
    assert!(client(http).get("k").await.is_err());
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_connect_over_a_unix_socket() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let path = dir.path().join("member.sock");
    let url = format!("unix://{}", path.display());
    // Simulate a stale socket file left by a killed process.
    drop(std::os::unix::net::UnixListener::bind(&path).expect("the socket is bound"));
    let server = start_ready(config("unix").listen_client_urls([&url])).await;
    let client = Client::new([&url]).expect("the endpoint is valid");
    client.put("k", "v").await.expect("the put succeeds");
    let members = client.member_list().await.expect("the members can be listed").members;
    assert_eq!(members[0].client_urls.concat(), url);
    let second =
        Server::start(config("second").listen_client_urls([&url])).err().expect("the socket is in use");
    assert!(second.to_string().contains("member.sock"), "{second}");
    client.get("k").await.expect("the first server still owns the socket");
    drop(client);
    server.shutdown().await;
    assert!(!path.exists(), "the socket file is removed on shutdown");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_on_one_machine_reach_each_other_by_unix_sockets() {
    const NAMES: [&str; 3] = ["a", "b", "c"];
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    // Use auto-generated TLS, which needs no certificate files and verifies no peers.
    let url = |name: &str| format!("unixs://{}", dir.path().join(name).with_extension("sock").display());
    let cluster = NAMES.map(|name| format!("{name}={}", url(name))).join(",");
    let start = |name: &str| {
        let config = Config::new(name)
            .data_dir(dir.path().join(name))
            .listen_client_urls(["http://127.0.0.1:0"])
            .listen_peer_urls([url(name)])
            .peer_tls(TlsSettings { auto_tls: true, ..TlsSettings::default() })
            .initial_cluster(&cluster);
        Server::start(config).expect("the member starts")
    };
    let [first, second, third] = NAMES.map(start);
    for server in [&first, &second, &third] {
        server.ready().await.expect("the member becomes ready");
        assert!(server.peer_addrs().is_empty() && server.peer_listen_addresses().len() == 1);
    }
    second.client().put("k", "v").await.expect("the put succeeds");
    third.shutdown().await;
    first.client().put("k", "w").await.expect("two of three members form a quorum");
    let third = start("c");
    third.ready().await.expect("the restarted member reconnects to its peers");
    let members = third.client().member_list().await.expect("the members can be listed").members;
    let mut urls: Vec<&str> =
        members.iter().flat_map(|member| &member.peer_urls).map(String::as_str).collect();
    urls.sort_unstable();
    assert_eq!(urls, NAMES.map(url));
    let entry = third.client().get("k").await.expect("the get succeeds");
    assert_eq!(entry.expect("the key exists").value, b"w"[..]);
    for server in [first, second, third] {
        server.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn options_head_cors_and_host_checks_work() {
    let web = WebRules { origins: vec!["http://a".into()], hosts: vec!["localhost".into()] };
    let limits = ClientLimits { web, ..ClientLimits::default() };
    let server = start_ready(config("web").client_limits(limits)).await;
    let addr = server.client_addrs()[0];
    let send = |request: &str, headers: &str| send(addr, request, headers).to_lowercase();
    for path in ["/", "/health", "/v3/kv/range"] {
        let response = send(&format!("OPTIONS {path}"), "Host: localhost\r\nOrigin: http://a\r\n");
        assert!(response.starts_with("http/1.0 200 ok\r\n"), "{response}");
        assert!(response.contains("access-control-allow-origin: http://a\r\n"), "{response}");
    }
    let response = send("GET /health", "Host: localhost:2379\r\nOrigin: http://b\r\n");
    assert!(response.starts_with("http/1.0 200") && !response.contains("access-control"), "{response}");
    let response = send("GET /health", "Host: evil.example\r\n");
    assert!(
        response.starts_with("http/1.0 421") && response.contains("--host-whitelist \"evil.example\""),
        "{response}"
    );
    let fake_grpc =
        send("POST /etcdserverpb.KV/Put", "Host: evil.example\r\nContent-Type: application/grpc\r\n");
    assert!(fake_grpc.starts_with("http/1.0 421"), "{fake_grpc}");
    let (head, get) =
        (send("HEAD /version", "Host: localhost\r\n"), send("GET /version", "Host: localhost\r\n"));
    assert!(head.ends_with("\r\n\r\n"), "{head}");
    let length = get.split_once("\r\n\r\n").expect("the response has a body").1.len();
    assert!(head.contains(&format!("content-length: {length}\r\n")), "{head}");
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn eventstore_node_checks_the_host_header_only_for_browsers() {
    use quorate::eventstore::{Settings, start};
    let settings = Settings {
        data_dir: None,
        http_port: 0,
        peer_port: 0,
        hosts: vec!["events".into()],
        ..Settings::new("")
    };
    let server = start(&settings).await.expect("the node starts");
    server.ready().await.expect("the member becomes ready");
    for (request, headers, status) in [
        ("POST /projections/continuous?name=p", "evil\r\nOrigin: http://evil", 421),
        (
            "POST /event_store.client.projections.Projections/Create",
            "evil\r\nOrigin: null\r\nContent-Type: application/grpc",
            421,
        ),
        ("GET /quorate/v1/backup", "evil\r\nAccept-Language: *", 421),
        ("POST /admin/shutdown", "localhost\r\nOrigin: http://evil", 403),
        ("GET /info", "any", 200),
        ("GET /info", "any\r\nAccept-Language: *\r\nSec-Fetch-Mode: cors", 200),
        ("GET /info", "Events:2113\r\nAccept-Language: en", 200),
        ("GET /info", "[::1]:2113\r\nAccept-Language: en", 200),
    ] {
        let response = send(server.client_addrs()[0], request, &format!("Host: {headers}\r\n"));
        assert!(response.starts_with(&format!("HTTP/1.0 {status}")), "{request} with {headers}: {response}");
    }
    server.shutdown().await;
}
