//! Tests for a server whose member is merged into another cluster.

use std::time::Duration;

use quorate::{Config, JoinPolicy, Server};

const TIMEOUT: Duration = Duration::from_secs(60);

async fn start_single_member(name: &str) -> Server {
    let config = Config::new(name)
        .memory_only()
        .join_policy(JoinPolicy::Anyone)
        .listen_client_urls(["http://127.0.0.1:0"])
        .listen_peer_urls(["http://127.0.0.1:0"]);
    let server = Server::start(config).expect("the member starts");
    server.ready().await.expect("the member becomes ready");
    server
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn merged_server_keeps_its_ports_and_existing_clients_keep_working() {
    let (host, joined) = (start_single_member("n1").await, start_single_member("n2").await);
    host.client().put("k", "of the host").await.expect("the put succeeds");
    let in_process = joined.client();
    let over_the_network =
        quorate::Client::new([joined.client_addrs()[0].to_string()]).expect("the endpoint is valid");
    assert!(in_process.get("k").await.expect("the get succeeds").is_none(), "its own cluster is empty");
    over_the_network.get("k").await.expect("the get succeeds");
    let (old_member_id, ports) = (joined.member_id(), joined.client_addrs().to_vec());
    let url = format!("http://{}", joined.peer_addrs()[0]);
    let admitted = host.handle().merge("n2", &url, true).await.expect("the member is admitted");
    let merged = async {
        while joined.cluster_id() != host.cluster_id() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        joined.ready().await.expect("the member becomes ready in the other cluster");
    };
    tokio::time::timeout(TIMEOUT, merged).await.expect("the merge completes in time");
    assert_eq!((joined.member_id(), joined.client_addrs()), (admitted.member, &ports[..]));
    assert_ne!(joined.member_id(), old_member_id);
    // Use the clients that were created before the merge.
    for client in [&in_process, &over_the_network] {
        assert_eq!(
            client.get("k").await.expect("the get succeeds").expect("the key exists").value,
            "of the host"
        );
    }
    in_process.put("k", "of the joined").await.expect("the put succeeds");
    assert_eq!(
        host.client().get("k").await.expect("the get succeeds").expect("the key exists").value,
        "of the joined"
    );
    let names = |server: &Server| -> Vec<(String, usize)> {
        let mut all: Vec<_> = server
            .handle()
            .members()
            .iter()
            .map(|member| (member.name.clone(), member.client_urls.len()))
            .collect();
        all.sort();
        all
    };
    assert_eq!(
        names(&host),
        [("n1".to_owned(), 1), ("n2".to_owned(), 1)],
        "the member published its name and client URL"
    );
    let ended = tokio::time::timeout(Duration::ZERO, joined.stopped()).await;
    assert!(ended.is_err(), "the server must not report a stop: {ended:?}");
    joined.shutdown().await;
    assert!(std::net::TcpListener::bind(ports[0]).is_ok(), "the port is free again");
    host.shutdown().await;
}
