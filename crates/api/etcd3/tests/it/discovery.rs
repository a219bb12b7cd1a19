//! Tests for initial members that discover each other at startup.

use std::time::Duration;

use quorate::discovery::{Discovery, DiscoveryError, DiscoveryService};
use quorate::{Client, Config, Server};
use quorate_interop::free_port;

fn member(name: &str, peer: &str) -> Config {
    Config::new(name).memory_only().listen_client_urls(["http://127.0.0.1:0"]).listen_peer_urls([peer])
}

fn free_url() -> String {
    format!("http://127.0.0.1:{}", free_port())
}

async fn names(server: &Server) -> Vec<String> {
    let members = server.client().member_list().await.expect("the members can be listed").members;
    let mut names: Vec<String> = members.into_iter().map(|member| member.name).collect();
    names.sort();
    names
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_listed_only_by_url_bootstrap_one_cluster_and_publish_their_names() {
    let urls = [free_url(), free_url()];
    let start = |name: &str, url: &String| {
        Server::start(member(name, url).initial_peer_urls(&urls)).expect("the member starts")
    };
    let (a, b) = (start("a", &urls[0]), start("b", &urls[1]));
    a.ready().await.expect("the member becomes ready");
    b.ready().await.expect("the member becomes ready");
    assert_eq!(a.cluster_id(), b.cluster_id());
    assert_eq!(
        (names(&a).await, names(&b).await),
        (vec!["a".into(), "b".into()], vec!["a".into(), "b".into()])
    );
    a.shutdown().await;
    b.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_register_with_a_running_cluster() {
    let running = Server::start(member("service", "http://127.0.0.1:0")).expect("the member starts");
    running.ready().await.expect("the member becomes ready");
    let endpoint = running.client_addrs()[0].to_string();
    let service = DiscoveryService {
        endpoints: vec![endpoint.clone()],
        token: "blue".into(),
        connect_timeout: Duration::from_secs(2),
        request_timeout: Duration::from_secs(5),
        tls: None,
        user: None,
    };
    let discovery = Discovery::Service(service);
    let (url_a, url_b) = (free_url(), free_url());
    let error = discovery.complete(member("a", &url_a)).await.expect_err("the cluster size is not set");
    assert!(matches!(error, DiscoveryError::NoSize(_)), "{error}");
    let client = Client::new([endpoint]).expect("the endpoint is valid");
    client.put("/_etcd/registry/blue/_config/size", "2").await.expect("the cluster size can be written");
    let (a, b) =
        tokio::join!(discovery.complete(member("a", &url_a)), discovery.complete(member("b", &url_b)));
    let (a, b) =
        (Server::start(a.expect("discovery succeeds")), Server::start(b.expect("discovery succeeds")));
    let (a, b) = (a.expect("the member starts"), b.expect("the member starts"));
    a.ready().await.expect("the member becomes ready");
    b.ready().await.expect("the member becomes ready");
    assert_eq!(names(&a).await, ["a", "b"]);
    // A member that stopped before bootstrapping finds its registration again. A third member is rejected.
    let _ = discovery.complete(member("a", &url_a)).await.expect("the member is already registered");
    let late =
        discovery.complete(member("c", &free_url())).await.expect_err("two members have already registered");
    assert!(matches!(late, DiscoveryError::Full { size: 2 }), "{late}");
    a.shutdown().await;
    b.shutdown().await;
    running.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_register_in_a_directory_of_the_v2_api() {
    let running =
        Server::start(member("service", "http://127.0.0.1:0").enable_v2(true)).expect("the member starts");
    running.ready().await.expect("the member becomes ready");
    let url = format!("http://{}/v2/keys/t", running.client_addrs()[0]);
    let discovery = Discovery::Url { url: url.clone(), proxy: String::new() };
    let (url_a, url_b) = (free_url(), free_url());
    let error = discovery.complete(member("a", &url_a)).await.expect_err("the cluster size is not set");
    assert!(matches!(error, DiscoveryError::NoSize(_)), "{error}");
    put(running.client_addrs()[0], "/v2/keys/t/_config/size", "value=2");
    let (a, b) =
        tokio::join!(discovery.complete(member("a", &url_a)), discovery.complete(member("b", &url_b)));
    let (a, b) = (a.expect("discovery succeeds").check(), b.expect("discovery succeeds").check());
    assert!(a.is_ok() && b.is_ok(), "{a:?} {b:?}");
    let _ = discovery.complete(member("a", &url_a)).await.expect("the member is already registered");
    let late =
        discovery.complete(member("c", &free_url())).await.expect_err("two members have already registered");
    assert!(matches!(late, DiscoveryError::Full { size: 2 }), "{late}");
    running.shutdown().await;
}

fn put(addr: std::net::SocketAddr, path: &str, form: &str) {
    let (status, response) =
        quorate_interop::http_send(&addr.to_string(), "PUT", path, form).expect("the response is readable");
    assert_eq!(status, 201, "{response}");
}
