//! Integration tests with several members in one process: bootstrap, replication, forwarding and restarts.

mod full_disk;
mod joining;
mod large;
mod membership;
mod moving;
mod non_members;
mod offline;
mod panics;
mod stalls;
mod tree;

use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_interop::free_port;
use quorate_member::{Config, ListenAddress, MemberHandle, RunningMember, start};
use quorate_models::BudgetShare;
use quorate_models::keys::{self, Command, Keys, KeysResult, LeaseQuery, LeaseStatus, Put, RangeQuery};
use quorate_replica::RequestError;

const TIMEOUT: Duration = Duration::from_secs(20);

fn config(name: &str, ports: &[(&str, u16)], dir: Option<&Path>) -> Config {
    let mut config = Config::new(name);
    let port = ports.iter().find(|(n, _)| *n == name).expect("the member has a port").1;
    config.listen_peer = vec![ListenAddress::Tcp(([127, 0, 0, 1], port).into())];
    config.advertise_peer_urls = vec![format!("http://127.0.0.1:{port}")];
    config.initial_cluster =
        ports.iter().map(|(name, port)| ((*name).to_owned(), format!("http://127.0.0.1:{port}"))).collect();
    config.heartbeat_interval = Duration::from_millis(50);
    config.election_timeout = Duration::from_millis(500);
    config.data_dir = dir.map(|dir| dir.join(name));
    config.wal_segment_bytes = 8 * 1024 * 1024;
    config
}

fn put(key: &str, value: &str) -> Bytes {
    keys::encode(&Command::Put(Put {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: Bytes::copy_from_slice(value.as_bytes()),
        lease: 0,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    }))
}

async fn write(handle: &MemberHandle, key: &str, value: &str) -> Result<u64, RequestError> {
    match handle.propose::<Keys>(put(key, value)).await?.reply {
        KeysResult::Put(reply) => Ok(reply.revision.0),
        other => panic!("a put returned {other:?}"),
    }
}

/// Writes a key, retrying until the write succeeds, for example while there is no leader.
async fn write_with_retry(handle: &MemberHandle, key: &str, value: &str) -> u64 {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match write(handle, key, value).await {
            Ok(revision) => return revision,
            Err(error) => assert!(Instant::now() < deadline, "no write succeeded: {error}"),
        }
    }
}

async fn read(handle: &MemberHandle, key: &str) -> Option<String> {
    let deadline = Instant::now() + TIMEOUT;
    while let Err(error) = handle.read_index().await {
        assert!(Instant::now() < deadline, "no read succeeded: {error}");
    }
    let query = RangeQuery::point(Bytes::copy_from_slice(key.as_bytes()));
    let reply = keys::range(handle.store(), &query).expect("the revision can be read");
    let kv = reply.kvs.first()?;
    let value = keys::load_value(handle.store(), &kv.value).expect("the value can be read");
    Some(String::from_utf8(value.to_vec()).expect("the value is valid UTF-8"))
}

fn run<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("the runtime can be built")
        .block_on(work)
}

fn start_three(dir: Option<&Path>) -> (Vec<(&'static str, u16)>, Vec<RunningMember>) {
    let ports = vec![("a", free_port()), ("b", free_port()), ("c", free_port())];
    let members =
        ports.iter().map(|(name, _)| start(config(name, &ports, dir)).expect("the member starts")).collect();
    (ports, members)
}

#[test]
fn single_in_memory_member_writes_and_reads() {
    let ports = [("a", 0)];
    let mut single = config("a", &ports, None);
    single.advertise_peer_urls.clear();
    single.initial_cluster.clear();
    let member = start(single).expect("the member starts");
    run(async {
        assert_eq!(write_with_retry(&member.handle(), "k", "v").await, 2);
        assert_eq!(read(&member.handle(), "k").await.as_deref(), Some("v"));
    });
    member.stop();
}

#[test]
fn each_result_has_the_cost_of_its_own_command() {
    let member = start(Config::new("a")).expect("the member starts");
    run(async {
        let handle = member.handle();
        write_with_retry(&handle, "k", "v").await;
        let (large, small) = tokio::join!(
            handle.propose_metered::<Keys>(put("large", &"v".repeat(128_000)), BudgetShare::FULL),
            handle.propose_metered::<Keys>(put("small", "v"), BudgetShare::FULL),
        );
        let [large, small] = [large, small].map(|result| result.expect("the put succeeds").cost);
        assert!(large >= 1000 && (1..100).contains(&small), "{large}, {small}");
    });
    member.stop();
}

#[test]
fn member_does_not_start_with_names_or_urls_over_the_limits() {
    let (mut own, mut initial) = (Config::new("a"), config("a", &[("a", 0)], None));
    own.advertise_client_urls = vec!["x".repeat(5000)];
    initial.initial_cluster.push(("b".repeat(5000), "http://b:1".to_owned()));
    for config in [own, initial] {
        assert!(matches!(start(config), Err(quorate_member::StartError::MemberLimit(_))));
    }
}

#[test]
fn shutdown_fails_pending_requests_when_there_is_no_leader() {
    // The other two members are never started.
    let ports = [("a", free_port()), ("b", free_port()), ("c", free_port())];
    let member = start(config("a", &ports, None)).expect("the member starts");
    run(async {
        let handle = member.handle();
        let mut drain = handle.shutdown_drain();
        let requests = async {
            let (write, read) = tokio::join!(write(&handle, "k", "v"), handle.read_index());
            for error in [write.expect_err("there is no quorum"), read.expect_err("there is no quorum")] {
                assert!(matches!(error, RequestError::Stopped { .. }), "{error}");
            }
        };
        let polling = async {
            loop {
                drain.poll();
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::select! {
            () = requests => {}
            () = polling => {}
        }
    });
    member.stop();
}

#[test]
fn abandoned_request_that_times_out_counts_as_failed() {
    // The other two members are never started.
    let ports = [("a", free_port()), ("b", free_port()), ("c", free_port())];
    let member = start(config("a", &ports, None)).expect("the member starts");
    run(async {
        let handle = member.handle();
        let result = tokio::time::timeout(Duration::from_millis(50), write(&handle, "k", "v")).await;
        assert!(result.is_err(), "the write cannot complete without a quorum: {result:?}");
        let deadline = Instant::now() + TIMEOUT;
        while handle.metrics().proposals_failed.get() == 0 {
            assert!(Instant::now() < deadline, "the failure was not counted in the metric");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    member.stop();
}

#[test]
fn every_member_accepts_writes_and_reads_acknowledged_ones() {
    let (_, members) = start_three(None);
    run(async {
        for round in 0..10 {
            for (index, member) in members.iter().enumerate() {
                let (key, value) = (format!("k{index}"), format!("v{round}"));
                write_with_retry(&member.handle(), &key, &value).await;
                for reader in &members {
                    assert_eq!(read(&reader.handle(), &key).await.as_deref(), Some(value.as_str()));
                }
            }
        }
    });
    members.into_iter().for_each(RunningMember::stop);
}

#[test]
fn restarted_member_recovers_its_state_from_the_log() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let ports = [("a", free_port())];
    let member = start(config("a", &ports, Some(dir.path()))).expect("the member starts");
    run(async {
        for i in 0..100 {
            write_with_retry(&member.handle(), &format!("k{i}"), "v").await;
        }
    });
    drop(member);
    let member = start(config("a", &ports, Some(dir.path()))).expect("the member restarts");
    run(async {
        assert_eq!(write_with_retry(&member.handle(), "more", "v").await, 102);
        assert_eq!(read(&member.handle(), "k99").await.as_deref(), Some("v"));
    });
    member.stop();
}

#[test]
fn followers_keep_all_data_after_the_leader_stops() {
    let (_, mut members) = start_three(None);
    run(async {
        for i in 0..50 {
            write_with_retry(&members[i % 3].handle(), &format!("k{i}"), "v").await;
        }
        let leader = members
            .iter()
            .position(|member| member.handle().status().is_leader)
            .expect("a leader was elected");
        members.remove(leader).stop();
        for member in &members {
            write_with_retry(&member.handle(), "after", "v").await;
            for i in 0..50 {
                assert_eq!(read(&member.handle(), &format!("k{i}")).await.as_deref(), Some("v"));
            }
        }
    });
    members.into_iter().for_each(RunningMember::stop);
}

#[test]
fn lagging_member_catches_up_by_snapshot() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let ports = [("a", free_port()), ("b", free_port()), ("c", free_port())];
    let start_member = |name: &str| {
        let mut config = config(name, &ports, Some(dir.path()));
        config.checkpoint_entries = 200;
        config.log_retained_bytes = 0;
        start(config).expect("the member starts")
    };
    let (a, b, c) = (start_member("a"), start_member("b"), start_member("c"));
    run(async {
        write_with_retry(&a.handle(), "first", "v").await;
        assert_eq!(read(&c.handle(), "first").await.as_deref(), Some("v"));
        c.stop();
        for i in 0..2000 {
            write_with_retry(&a.handle(), &format!("k{i}"), "value").await;
        }
        let c = start_member("c");
        assert_eq!(read(&c.handle(), "k1999").await.as_deref(), Some("value"));
        assert_eq!(read(&c.handle(), "k0").await.as_deref(), Some("value"));
        write_with_retry(&c.handle(), "last", "v").await;
        c.stop();
        let c = start_member("c");
        assert_eq!(read(&c.handle(), "k1000").await.as_deref(), Some("value"));
        assert_eq!(read(&c.handle(), "last").await.as_deref(), Some("v"));
        c.stop();
    });
    a.stop();
    b.stop();
}

#[test]
fn renewed_lease_survives_and_expired_lease_deletes_its_keys() {
    let (_, members) = start_three(None);
    run(async {
        let grant = |id| keys::encode(&Command::LeaseGrant { id, ttl_seconds: 2 });
        let put = |key: &'static str, lease| {
            keys::encode(&Command::Put(Put {
                key: Bytes::from_static(key.as_bytes()),
                value: Bytes::from_static(b"v"),
                lease,
                prev_kv: false,
                ignore_value: false,
                ignore_lease: false,
            }))
        };
        write_with_retry(&members[0].handle(), "first", "v").await;
        for (index, lease) in [(0, 7), (1, 8)] {
            let handle = members[index].handle();
            handle.propose::<Keys>(grant(lease)).await.expect("the lease is granted");
        }
        let handle = members[2].handle();
        handle.propose::<Keys>(put("kept", 7)).await.expect("the put succeeds");
        handle.propose::<Keys>(put("ends", 8)).await.expect("the put succeeds");
        let deadline = Instant::now() + TIMEOUT;
        while read(&members[1].handle(), "ends").await.is_some() {
            assert!(Instant::now() < deadline, "the lease never expired");
            for member in &members {
                let response = member
                    .handle()
                    .query_leader::<Keys>(LeaseQuery { lease: 7, renew: true })
                    .await
                    .expect("the leader responds");
                assert!(matches!(response, LeaseStatus::Alive { ttl_seconds: 2, .. }), "{response:?}");
            }
        }
        assert_eq!(read(&members[1].handle(), "kept").await.as_deref(), Some("v"));
        assert_eq!(
            members[0].handle().query_leader::<Keys>(LeaseQuery { lease: 8, renew: true }).await,
            Ok(LeaseStatus::NotFound)
        );
        assert_eq!(
            members[1].handle().query_leader::<Keys>(LeaseQuery { lease: 8, renew: false }).await,
            Ok(LeaseStatus::NotFound)
        );
    });
    members.into_iter().for_each(RunningMember::stop);
}
