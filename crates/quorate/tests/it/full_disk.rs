//! Tests of a full disk: the error that each protocol returns, and the operations that still succeed.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_api_balsa::{self as balsa, BalsaApi};
use quorate_api_etcd2::{self as etcd2, Dialect, Etcd2Api};
use quorate_api_etcd3::{self as etcd3, Etcd3Api};
use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_etcd3_wire::etcdserverpb::kv_client::KvClient;
use quorate_etcd3_wire::etcdserverpb::lease_client::LeaseClient;
use quorate_etcd3_wire::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_member::{MemoryDisk, start};
use quorate_net::listener::{Api, ApiSet, ListenConfig, RunningListener, serve};
use quorate_raw_http::{poll_until, send_form};
use quorate_store::StoreConfig;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

const MIB: u64 = 1 << 20;
const WAL_SEGMENT_BYTES: u64 = 5 * MIB;

fn start_listener(api: impl Api + 'static) -> RunningListener {
    let mut listen = ListenConfig::new(vec![SocketAddr::from(([127, 0, 0, 1], 0))], &ApiSet::of(api));
    listen.stop_timeout = Duration::from_millis(100);
    listen.net_threads = 1;
    serve(listen).expect("a port is available")
}

async fn put(keys: &mut KvClient<Channel>, key: String) -> Result<(), Status> {
    let put = pb::PutRequest { key: key.into(), value: vec![7; 60_000].into(), ..Default::default() };
    keys.put(put).await.map(drop)
}

fn is_full(status: &Status) -> bool {
    let actual = (status.code(), status.message());
    actual == (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded")
}

#[tokio::test]
async fn full_disk_rejects_writes_in_every_protocol_but_allows_deletes() {
    let memory = MemoryDisk::new();
    memory.set_capacity(40 * MIB);
    let member = quorate_member::Config {
        heartbeat_interval: Duration::from_millis(10),
        election_timeout: Duration::from_millis(100),
        memory_disk: Some(memory),
        wal_segment_bytes: WAL_SEGMENT_BYTES,
        store: StoreConfig {
            memtable_bytes_max: MIB,
            segment_bytes_max: MIB as u32,
            ..StoreConfig::default()
        },
        reserve_bytes: 3 * WAL_SEGMENT_BYTES,
        checkpoint_entries: 50,
        log_retained_bytes: 0,
        ..quorate_member::Config::new("machine1")
    };
    let running = start(member).expect("the in-memory member starts");
    let handle = running.handle();
    handle.read_index().await.expect("the only member elects itself");
    let etcd3 = start_listener(Etcd3Api::new(running.handle(), etcd3::Config::default()));
    let etcd2 = start_listener(Etcd2Api::new(running.handle(), etcd2::Config::new(Dialect::V2, "machine1")));
    let balsa = start_listener(BalsaApi::new(running.handle(), balsa::Config::default()));
    let (v2_addr, balsa_addr) = (etcd2.addrs()[0], balsa.addrs()[0]);
    let endpoint =
        Endpoint::from_shared(format!("http://{}", etcd3.addrs()[0])).expect("the address is valid");
    let channel = endpoint.connect().await.expect("the port is open");
    let mut keys = KvClient::new(channel.clone());
    let mut leases = LeaseClient::new(channel.clone());

    let old = send_form(v2_addr, "PUT", "/v2/keys/old", "value=v").await;
    assert_eq!(old.status, 201, "{}", old.body);
    assert_eq!(send_form(balsa_addr, "POST", "/set", "key=old&value=v").await.status, 200);
    leases.lease_grant(pb::LeaseGrantRequest { ttl: 1000, id: 7 }).await.expect("the lease is granted");

    // Keep filling any space that becomes free, for example when the log is truncated.
    let mut filler = keys.clone();
    let filling = tokio::spawn(async move {
        for number in 0.. {
            if put(&mut filler, format!("filled/{number}")).await.is_err() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
    });
    let (probe, granting) = (keys.clone(), leases.clone());
    poll_until("a put is rejected", async || {
        put(&mut probe.clone(), "p".into()).await.is_err_and(|e| is_full(&e))
    })
    .await;
    poll_until("a lease grant is rejected", async || {
        granting
            .clone()
            .lease_grant(pb::LeaseGrantRequest { ttl: 1000, id: 0 })
            .await
            .is_err_and(|error| is_full(&error))
    })
    .await;
    poll_until("the v2 API reports the full disk", async || {
        let response = send_form(v2_addr, "PUT", "/v2/keys/new", "value=v").await;
        response.status == 500
            && response.body.contains("\"errorCode\":300")
            && response.body.contains("no space is left on the disk")
    })
    .await;
    poll_until("the balsa API reports the full disk", async || {
        let response = send_form(balsa_addr, "POST", "/set", "key=new&value=v").await;
        response.status == 507 && response.body.contains("no space is left on the disk")
    })
    .await;
    poll_until("the endpoint status reports the full disk", async || {
        let status = MaintenanceClient::new(channel.clone()).status(pb::StatusRequest {}).await;
        status
            .expect("the status request succeeds")
            .into_inner()
            .errors
            .iter()
            .any(|error| error.contains("disk is full"))
    })
    .await;

    leases.lease_revoke(pb::LeaseRevokeRequest { id: 7 }).await.expect("revocations still succeed");
    assert_eq!(send_form(v2_addr, "GET", "/v2/keys/old", "").await.status, 200);
    let deleted = send_form(v2_addr, "DELETE", "/v2/keys/old", "").await;
    assert_eq!(deleted.status, 200, "{}", deleted.body);
    let read = send_form(balsa_addr, "POST", "/get", "key=old").await;
    assert!(read.status == 200 && read.body.contains('v'), "{}", read.body);
    assert_eq!(send_form(balsa_addr, "POST", "/remove", "key=old").await.status, 200);

    filling.abort();
    let everything =
        pb::DeleteRangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() };
    let deleted = keys.delete_range(everything).await.expect("deletes still succeed").into_inner();
    let revision = deleted.header.expect("the response has a header").revision;
    let compact = pb::CompactionRequest { revision, physical: false };
    keys.compact(compact).await.expect("compaction still succeeds");
    poll_until("puts are accepted again", async || put(&mut keys.clone(), "new".into()).await.is_ok()).await;
    poll_until("v2 writes are accepted again", async || {
        send_form(v2_addr, "PUT", "/v2/keys/again", "value=v").await.status == 201
    })
    .await;
    assert_eq!(send_form(balsa_addr, "POST", "/set", "key=again&value=v").await.status, 200);

    [etcd3, etcd2, balsa].into_iter().for_each(RunningListener::stop);
    running.stop();
}
