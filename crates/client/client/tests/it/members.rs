//! Tests of client failover: three members run in this process, and the one that the client is connected to
//! stops.

use std::time::Duration;

use quorate::{Config, Server};
use quorate_client::{Client, Keys, RangeOptions, SortBy, WatchOptions};
use quorate_interop::free_port;

const TIMEOUT: Duration = Duration::from_secs(60);

async fn start_three_members() -> Vec<Server> {
    let ports: Vec<u16> = (0..3).map(|_| free_port()).collect();
    let initial_members: Vec<String> =
        ports.iter().enumerate().map(|(number, port)| format!("m{number}=http://127.0.0.1:{port}")).collect();
    let member = |(number, port): (usize, &u16)| {
        let config = Config::new(format!("m{number}"))
            .memory_only()
            .listen_client_urls(["http://127.0.0.1:0"])
            .listen_peer_urls([format!("http://127.0.0.1:{port}")])
            .initial_cluster(initial_members.join(","));
        Server::start(config).expect("the member starts")
    };
    let members: Vec<Server> = ports.iter().enumerate().map(member).collect();
    for member in &members {
        member.ready().await.expect("the member becomes ready");
    }
    members
}

fn endpoint(server: &Server) -> String {
    server.client_addrs()[0].to_string()
}

/// Removes the leader, or the first follower, from `members` and returns it.
async fn take_member(members: &mut Vec<Server>, leader: bool) -> Server {
    let client = Client::new(members.iter().map(endpoint)).expect("the endpoints are valid");
    let leading = client.leader_endpoint().await.expect("a leader is elected");
    let index = members.iter().position(|member| (endpoint(member) == leading) == leader);
    members.remove(index.expect("the cluster has a leader and a follower"))
}

/// Stops a member without a leadership transfer, as abruptly as is possible within a process.
async fn kill(member: Server) {
    tokio::task::spawn_blocking(move || drop(member)).await.expect("the member stops");
}

/// Kills the member that serves a watch under load, and asserts that the delivered events match the final
/// state of the store.
async fn assert_watch_survives(leader: bool) {
    const PUTS: usize = 600;
    let mut members = start_three_members().await;
    let dying = take_member(&mut members, leader).await;
    let staying: Vec<String> = members.iter().map(endpoint).collect();
    // List the dying member first, so that the watch connects to it.
    let client =
        Client::new([vec![endpoint(&dying)], staying.clone()].concat()).expect("the endpoints are valid");
    let mut watch =
        client.watch(Keys::prefix("k/"), WatchOptions::new()).await.expect("the watch is created");
    let writer = tokio::spawn(async move {
        let client =
            Client::builder(staying).request_timeout(TIMEOUT).build().expect("the endpoints are valid");
        let mut unknown = 0;
        for number in 0..PUTS {
            // A put that was in flight when the leader died may have an unknown outcome; the final read
            // resolves it.
            unknown += usize::from(client.put(format!("k/{number}"), number.to_string()).await.is_err());
        }
        let by_revision = RangeOptions::new().ascending(SortBy::ModRevision);
        let all = client.range(Keys::prefix("k/"), by_revision).await.expect("the read succeeds");
        assert!(all.kvs.len() + unknown >= PUTS, "an acknowledged put was lost");
        all.kvs.into_iter().map(|kv| (kv.mod_revision, kv.key)).collect::<Vec<_>>()
    });
    let mut delivered = Vec::new();
    let mut dying = Some(dying);
    let mut death = None;
    let mut writer = Some(writer);
    let mut stored = None;
    while stored.as_ref().is_none_or(|stored: &Vec<_>| delivered.len() < stored.len()) {
        tokio::select! {
            response = tokio::time::timeout(TIMEOUT, watch.next()) => {
                let response = response.expect("the watch continues").expect("the watch is still open").expect("a response arrives");
                delivered.extend(response.events.into_iter().map(|event| (event.kv.mod_revision, event.kv.key)));
            }
            result = async { writer.as_mut().expect("the writer is running").await }, if writer.is_some() => {
                writer = None;
                stored = Some(result.expect("the writer finishes"));
            }
        }
        if delivered.len() > PUTS / 6
            && let Some(dying) = dying.take()
        {
            death = Some(tokio::spawn(kill(dying)));
        }
    }
    assert_eq!(Some(delivered), stored, "each event is delivered once, in order, without gaps");
    death.expect("the member was killed").await.expect("the member stopped");
    // The watch is now served by another member.
    client.put("k/last", "x").await.expect("the put succeeds");
    let last = tokio::time::timeout(TIMEOUT, watch.next())
        .await
        .expect("the wait does not time out")
        .expect("the watch is still open")
        .expect("a response arrives");
    assert_eq!(last.events[0].kv.key, "k/last");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_resumes_without_gaps_or_duplicates_when_its_follower_dies() {
    assert_watch_survives(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_resumes_without_gaps_or_duplicates_when_its_leader_dies() {
    assert_watch_survives(true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_and_a_lock_under_it_outlive_the_member_that_renewed_them() {
    let mut members = start_three_members().await;
    let dying = take_member(&mut members, true).await;
    let staying: Vec<String> = members.iter().map(endpoint).collect();
    let client = Client::new([vec![endpoint(&dying)], staying].concat()).expect("the endpoints are valid");
    let lease = client.lease_grant(12).await.expect("the lease is granted").id;
    let mut alive = client.lease_keep_alive(lease).await.expect("the keep-alive starts");
    let lock = client.lock("l", 12).await.expect("the lock is acquired");
    kill(dying).await;
    for _ in 0..3 {
        let renewed =
            tokio::time::timeout(TIMEOUT, alive.renewed()).await.expect("the wait does not time out");
        assert_eq!(renewed, Ok(12));
    }
    let still_ours = client.get(lock.key()).await.expect("the get succeeds").expect("the lock's key exists");
    assert_eq!(still_ours.create_revision, lock.revision());
    lock.unlock().await.expect("the unlock succeeds");
}
