//! What is served where: ports for metrics, for HTTP without gRPC, Unix sockets.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use quorate::api::{ResponseFuture, Body, Api, RequestBody, ShutdownSignal, ApiHandler};
use quorate::{JoinPolicy, Client, ClientLimits, Config, ApiPort, Server, TlsSettings, WebRules};

const PATIENCE: Duration = Duration::from_secs(60);

fn config(name: &str) -> Config {
    Config::new(name)
        .memory_only()
        .listen_client_urls(["http://127.0.0.1:0"])
        .listen_peer_urls(["http://127.0.0.1:0"])
}

async fn started(config: Config) -> Server {
    let server = Server::start(config).expect("a member");
    server.ready().await.expect("ready");
    server
}

/// The whole answer to a request of HTTP/1.0 with these headers, each ended by a line's end.
fn ask(addr: SocketAddr, request: &str, headers: &str) -> String {
    let mut stream = TcpStream::connect(addr).expect("connected");
    write!(stream, "{request} HTTP/1.0\r\n{headers}\r\n").expect("sent");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("an answer");
    answer
}

fn status(addr: SocketAddr, request: &str) -> String {
    ask(addr, request, "").split(' ').nth(1).unwrap_or_default().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_port_for_metrics_serves_them_and_health_alone() {
    let server = started(config("m").listen_metrics_urls(["http://127.0.0.1:0"])).await;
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
    assert!(Client::new([metrics.to_string()]).expect("a client").get("k").await.is_err());
    server.shutdown().await;
}

/// Says which cluster it shows, at a path that etcd's face has, too.
#[derive(Clone)]
struct Which(String);

impl Which {
    const SETTING: &str = "listen-which-urls";

    fn port() -> ApiPort {
        ApiPort::new(Self::SETTING, ["http://127.0.0.1:0"], |handle, _| {
            Self(handle.identity().cluster.to_string())
        })
    }
}

impl Api for Which {
    fn thread_handler(&self, _: &ShutdownSignal) -> Arc<dyn ApiHandler> {
        Arc::new(self.clone())
    }
}

impl ApiHandler for Which {
    fn handles_path(&self, path: &str) -> bool {
        path == "/health"
    }

    fn call(&self, _: hyper::Request<RequestBody>) -> ResponseFuture {
        let response = hyper::Response::new(Body::full(self.0.clone().into()));
        Box::pin(std::future::ready(response))
    }
}

/// What the port of a server with [`Which::port`] shows.
fn which(server: &Server) -> String {
    let answer = ask(server.face_addrs(Which::SETTING)[0], "GET /health", "");
    answer.split_once("\r\n\r\n").expect("a body").1.to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_face_on_a_port_of_its_own_has_paths_that_others_have() {
    let server = started(config("own").api_port(Which::port())).await;
    let (clients, own) = (server.client_addrs()[0], server.face_addrs(Which::SETTING)[0]);
    assert_eq!(server.client_addrs().len(), 1);
    assert_eq!(which(&server), server.cluster_id().to_string());
    assert!(ask(clients, "GET /health", "").ends_with(r#"{"health":"true","reason":""}"#));
    assert_eq!((status(own, "GET /version"), status(clients, "GET /version")), ("404".into(), "200".into()));
    server.client().put("k", "v").await.expect("programs in the process see etcd's face");
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_ports_show_the_member_that_moved() {
    let [host, joined] =
        ["n1", "n2"].map(|name| config(name).admission_policy(JoinPolicy::Anyone).api_port(Which::port()));
    let (host, joined) = (started(host).await, started(joined).await);
    assert_ne!(which(&joined), which(&host));
    let url = format!("http://{}", joined.peer_addrs()[0]);
    host.handle().merge("n2", &url, true).await.expect("it is admitted");
    let moved = async {
        while which(&joined) != which(&host) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(PATIENCE, moved).await.expect("it moves");
    joined.shutdown().await;
    host.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn balsas_endpoints_leave_readyz_to_etcd() {
    let server = started(config("both").balsa("balsa/")).await;
    let addr = server.client_addrs()[0];
    assert!(ask(addr, "GET /readyz?verbose", "").contains("[+]linearizable_read ok"));
    assert_eq!(status(addr, "GET /set?key=k&value=v"), "200");
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn http_goes_elsewhere_where_it_has_a_port_of_its_own() {
    let server = started(config("split").listen_client_http_urls(["http://127.0.0.1:0"])).await;
    let [grpc, http] = server.client_addrs() else { panic!("{:?}", server.client_addrs()) };
    assert_eq!((status(*grpc, "GET /health"), status(*http, "GET /health")), ("404".into(), "200".into()));
    let client = |addr: &SocketAddr| Client::new([addr.to_string()]).expect("a client");
    client(grpc).put("k", "v").await.expect("put");
    assert!(client(http).get("k").await.is_err());
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_come_by_a_unix_socket() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("member.sock");
    let url = format!("unix://{}", path.display());
    // Left by a process that was killed.
    drop(std::os::unix::net::UnixListener::bind(&path).expect("bound"));
    let server = started(config("unix").listen_client_urls([&url])).await;
    let client = Client::new([&url]).expect("a client");
    client.put("k", "v").await.expect("put");
    let members = client.member_list().await.expect("members").members;
    assert_eq!(members[0].client_ur_ls.concat(), url);
    let second =
        Server::start(config("second").listen_client_urls([&url])).err().expect("the socket is in use");
    assert!(second.to_string().contains("member.sock"), "{second}");
    client.get("k").await.expect("the first still has it");
    drop(client);
    server.shutdown().await;
    assert!(!path.exists(), "its file goes with it");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_on_one_machine_reach_each_other_by_unix_sockets() {
    const NAMES: [&str; 3] = ["a", "b", "c"];
    let folder = tempfile::tempdir().expect("a folder");
    // With TLS, which needs no files: it is checked by nobody.
    let url = |name: &str| format!("unixs://{}", folder.path().join(name).with_extension("sock").display());
    let cluster = NAMES.map(|name| format!("{name}={}", url(name))).join(",");
    let start = |name: &str| {
        let config = Config::new(name)
            .data_dir(folder.path().join(name))
            .listen_client_urls(["http://127.0.0.1:0"])
            .listen_peer_urls([url(name)])
            .peer_tls(TlsSettings { auto_tls: true, ..TlsSettings::default() })
            .initial_cluster(&cluster);
        Server::start(config).expect("a member")
    };
    let [first, second, third] = NAMES.map(start);
    for server in [&first, &second, &third] {
        server.ready().await.expect("ready");
        assert!(server.peer_addrs().is_empty() && server.peer_places().len() == 1);
    }
    second.client().put("k", "v").await.expect("put");
    third.shutdown().await;
    first.client().put("k", "w").await.expect("a majority is there");
    let third = start("c");
    third.ready().await.expect("it finds the others, and they find it");
    let members = third.client().member_list().await.expect("members").members;
    let mut urls: Vec<&str> =
        members.iter().flat_map(|member| &member.peer_ur_ls).map(String::as_str).collect();
    urls.sort_unstable();
    assert_eq!(urls, NAMES.map(url));
    let found = third.client().get("k").await.expect("read");
    assert_eq!(found.expect("there").value, b"w"[..]);
    for server in [first, second, third] {
        server.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn load_balancers_and_browsers_get_their_answers() {
    let web = WebRules { origins: vec!["http://a".into()], hosts: vec!["localhost".into()] };
    let limits = ClientLimits { web, ..ClientLimits::default() };
    let server = started(config("web").client_limits(limits)).await;
    let addr = server.client_addrs()[0];
    let ask = |request: &str, headers: &str| ask(addr, request, headers).to_lowercase();
    for path in ["/", "/health", "/v3/kv/range"] {
        let answer = ask(&format!("OPTIONS {path}"), "Host: localhost\r\nOrigin: http://a\r\n");
        assert!(answer.starts_with("http/1.0 200 ok\r\n"), "{answer}");
        assert!(answer.contains("access-control-allow-origin: http://a\r\n"), "{answer}");
    }
    let answer = ask("GET /health", "Host: localhost:2379\r\nOrigin: http://b\r\n");
    assert!(answer.starts_with("http/1.0 200") && !answer.contains("access-control"), "{answer}");
    let answer = ask("GET /health", "Host: evil.example\r\n");
    assert!(
        answer.starts_with("http/1.0 421") && answer.contains("--host-whitelist \"evil.example\""),
        "{answer}"
    );
    let posing = ask("POST /etcdserverpb.KV/Put", "Host: evil.example\r\nContent-Type: application/grpc\r\n");
    assert!(posing.starts_with("http/1.0 421"), "{posing}");
    let (head, get) =
        (ask("HEAD /version", "Host: localhost\r\n"), ask("GET /version", "Host: localhost\r\n"));
    assert!(head.ends_with("\r\n\r\n"), "{head}");
    let length = get.split_once("\r\n\r\n").expect("a body").1.len();
    assert!(head.contains(&format!("content-length: {length}\r\n")), "{head}");
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn browsers_call_a_node_for_events_by_its_own_names_and_programs_by_any() {
    use quorate::eventstore::{Settings, start};
    let settings = Settings {
        data_dir: None,
        http_port: 0,
        peer_port: 0,
        hosts: vec!["events".into()],
        ..Settings::new("")
    };
    let server = start(&settings).await.expect("a node");
    server.ready().await.expect("ready");
    for (request, headers, status) in [
        ("POST /projections/continuous?name=p", "evil\r\nOrigin: http://evil", 421),
        (
            "POST /event_store.client.projections.Projections/Create",
            "evil\r\nOrigin: null\r\nContent-Type: application/grpc",
            421,
        ),
        ("GET /admin/backup", "evil\r\nAccept-Language: *", 421),
        ("POST /admin/shutdown", "localhost\r\nOrigin: http://evil", 403),
        ("GET /info", "any", 200),
        ("GET /info", "any\r\nAccept-Language: *\r\nSec-Fetch-Mode: cors", 200),
        ("GET /info", "Events:2113\r\nAccept-Language: en", 200),
        ("GET /info", "[::1]:2113\r\nAccept-Language: en", 200),
    ] {
        let answer = ask(server.client_addrs()[0], request, &format!("Host: {headers}\r\n"));
        assert!(answer.starts_with(&format!("HTTP/1.0 {status}")), "{request} of {headers}: {answer}");
    }
    server.shutdown().await;
}
