//! Tests for a server that is started on the data directory of a stopped etcd 3.

#[path = "../../../../tools/migrate/tests/it/written.rs"]
#[allow(dead_code, reason = "the migrate crate's own tests use the remaining helpers")]
mod written;

use std::path::Path;

use quorate::{Config, Server};
use quorate_bolt::etcd::{BUCKETS, COMPACT_SCHEDULED, CONSISTENT_INDEX, KEYS, MEMBERS, META, RevisionKey};
use quorate_bolt::write::{Bucket, DatabaseImage, ImageChunk};

use self::written::{ProtoField, WalWriter, message};

/// The member ID and cluster ID that [`WalWriter`] writes.
const OWNER: (u64, u64) = (7, 8);

/// Writes the data directory of an etcd with these members, in which the key `k` had each of `values` in
/// turn.
fn write_etcd(dir: &Path, values: &[&str], members: &[(u64, &str)]) {
    write_database(dir, values, members, None);
    let mut wal = WalWriter::new(&dir.join("member/wal"));
    wal.entry(1, 1, 0, &message(&[(4, ProtoField::Bytes(b"put"))]));
    wal.state(1, 1);
    wal.end_file(4096);
}

/// `bump` is the encoded revision to which a restore has increased the database, if one has.
fn write_database(dir: &Path, values: &[&str], members: &[(u64, &str)], bump: Option<Vec<u8>>) {
    let change = |(index, value): (usize, &&str)| {
        let revision = index as u64 + 2;
        let key = RevisionKey { main: revision, sub: 0, is_delete: false };
        let fields = [
            (1, ProtoField::Bytes(b"k")),
            (2, ProtoField::Number(2)),
            (3, ProtoField::Number(revision)),
            (4, ProtoField::Number(revision - 1)),
            (5, ProtoField::Bytes(value.as_bytes())),
        ];
        (key.to_bytes(), message(&fields))
    };
    let member = |(id, name): &(u64, &str)| {
        let json = format!(
            "{{\"id\":{id},\"peerURLs\":[\"http://127.0.0.1:{}\"],\"name\":\"{name}\",\"clientURLs\":[]}}",
            id + 10_000
        );
        (format!("{id:x}").into_bytes(), json.into_bytes())
    };
    let entries = |name| match name {
        KEYS => {
            values.iter().enumerate().map(change).chain(bump.clone().map(|key| (key, Vec::new()))).collect()
        }
        META => {
            let compacted = bump.clone().map(|revision| (COMPACT_SCHEDULED.to_vec(), revision));
            [(CONSISTENT_INDEX.to_vec(), 1u64.to_be_bytes().to_vec())].into_iter().chain(compacted).collect()
        }
        MEMBERS => members.iter().map(member).collect(),
        _ => Vec::new(),
    };
    let mut image =
        DatabaseImage::new(BUCKETS.map(|name| -> Bucket { (name, Box::new(entries(name))) }).into());
    let mut file = Vec::new();
    while let Some(ImageChunk::Bytes(bytes)) = image.next_chunk() {
        file.extend(bytes);
    }
    std::fs::create_dir_all(dir.join("member/snap")).expect("the directory can be created");
    std::fs::write(dir.join("member/snap/db"), file).expect("the file can be written");
}

fn config(dir: &Path) -> Config {
    Config::new("m")
        .data_dir(dir)
        .listen_client_urls(["http://127.0.0.1:0"])
        .listen_peer_urls(["http://127.0.0.1:0"])
}

fn start_error(config: Config) -> String {
    Server::start(config).err().expect("the server refuses to start").to_string()
}

async fn value(config: Config) -> String {
    let server = Server::start(config).expect("the member starts");
    server.ready().await.expect("the member becomes ready");
    assert_eq!((server.member_id().0, server.cluster_id().0), OWNER, "the member keeps etcd's IDs");
    let kv = server.client().get("k").await.expect("the get succeeds").expect("the key exists");
    server.shutdown().await;
    String::from_utf8(kv.value.to_vec()).expect("the value is UTF-8")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_member_etcd_is_migrated_in_place_and_its_files_are_unchanged() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let (data, log) = (dir.path().join("data"), dir.path().join("log"));
    write_etcd(&data, &["1", "2"], &[(OWNER.0, "m")]);
    let database = std::fs::read(data.join("member/snap/db")).expect("etcd's database can be read");
    // Simulate the remains of a start that was killed during the migration.
    std::fs::create_dir_all(data.join("taking-over/store-0")).expect("the directory can be created");
    std::fs::write(data.join("taking-over/migrating"), "").expect("the file can be written");
    assert_eq!(value(config(&data).wal_dir(&log)).await, "2");
    assert_eq!(value(config(&data).wal_dir(&log)).await, "2", "a second start serves the same value");
    assert!(
        log.join("wal").is_dir() && !log.join("taking-over").exists() && !data.join("taken-over").exists()
    );
    assert_eq!(std::fs::read(data.join("member/snap/db")).expect("etcd's database can be read"), database);
    // The operator went back to etcd and now starts Quorate again.
    write_etcd(&data, &["1", "2", "3"], &[(OWNER.0, "m")]);
    let message = start_error(config(&data).wal_dir(&log));
    assert!(message.contains("it is at revision 4, and was at 3"), "{message}");
}

/// Writes what etcd's tools leave after restoring a snapshot with `--bump-revision` for member `me` of `urls`.
/// Like etcdctl 3.4, it leaves a member of the old cluster in the database.
fn write_restored_etcd(dir: &Path, urls: &[String], me: u64) {
    let bump = RevisionKey { main: 1002, sub: 0, is_delete: false }.to_bytes();
    write_database(dir, &["1"], &[(99, "old")], Some(bump));
    let mut wal = WalWriter::new(&dir.join("member/wal"));
    for (number, url) in (1..).zip(urls) {
        let id = OWNER.0 + number - me;
        let member = format!("{{\"id\":{id},\"peerURLs\":[\"{url}\"],\"name\":\"m{number}\"}}");
        wal.entry(
            number,
            1,
            1,
            &message(&[(3, ProtoField::Number(id)), (4, ProtoField::Bytes(member.as_bytes()))]),
        );
    }
    wal.state(1, urls.len() as u64);
    wal.end_file(4096);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directories_that_etcd_restored_with_a_bump_form_one_cluster() {
    let (dir, port) =
        (tempfile::tempdir().expect("a temporary directory can be created"), quorate_interop::free_ports(3));
    let urls = [0, 1, 2].map(|offset| format!("http://127.0.0.1:{}", port + offset));
    let servers = [1, 2, 3].map(|id: usize| {
        let data = dir.path().join(id.to_string());
        write_restored_etcd(&data, &urls, id as u64);
        let config = Config::new(format!("m{id}")).data_dir(data).listen_client_urls(["http://127.0.0.1:0"]);
        Server::start(config.listen_peer_urls([&urls[id - 1]])).expect("the member starts")
    });
    for server in &servers {
        server.ready().await.expect("the member becomes ready");
        assert_eq!(server.handle().members().len(), 3);
    }
    servers[0].client().put("new", "x").await.expect("the put succeeds");
    let get =
        async |key| servers[2].client().get(key).await.expect("the get succeeds").expect("the key exists");
    assert_eq!((get("k").await.mod_revision, get("new").await.mod_revision), (2, 1003));
    for server in servers {
        server.shutdown().await;
    }
}

#[test]
fn regular_file_is_not_mistaken_for_etcd_data() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let file = dir.path().join("file");
    std::fs::write(&file, "").expect("the file can be written");
    let message = start_error(config(&file));
    assert!(message.contains("it must be a directory") && !message.contains("etcd"), "{message}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directory_of_a_multi_member_cluster_is_rejected_with_the_commands_to_run() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let data = dir.path().join("data");
    write_etcd(&data, &["1"], &[(OWNER.0, "m"), (9, "n")]);
    let message = start_error(config(&data));
    let command = format!(
        "on n: quorate restore {0} --data-dir {0} --name n --initial-cluster \
         m=http://127.0.0.1:10007,n=http://127.0.0.1:10009 --initial-cluster-token etcd-cluster \
         --initial-advertise-peer-urls http://127.0.0.1:10009",
        data.display()
    );
    assert!(message.contains("one of 2 members") && message.contains(&command), "{message}");
    write_etcd(&data, &["1"], &[(9, "n")]);
    assert!(start_error(config(&data)).contains("removed from its etcd cluster"));
    // Like etcd's flag, `force_new_cluster` recovers from the only remaining directory.
    write_etcd(&data, &["1"], &[(OWNER.0, "m"), (9, "n")]);
    let server = Server::start(config(&data).force_new_cluster(true)).expect("the member starts");
    server.ready().await.expect("the member becomes ready");
    assert!(server.client().get("k").await.expect("the get succeeds").is_some());
    assert_eq!(server.handle().members().len(), 1);
    server.shutdown().await;
}

#[test]
fn failed_migration_never_starts_an_empty_store() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let data = dir.path();
    write_etcd(data, &["1"], &[(OWNER.0, "m")]);
    std::fs::write(data.join("member/snap/db"), "corrupt").expect("the file can be written");
    assert!(start_error(config(data)).contains("cannot be migrated"));
    std::fs::remove_file(data.join("member/snap/db")).expect("the database can be removed");
    let message = start_error(config(data));
    assert!(message.contains("from etcd 2") && message.contains("quorate migrate --from"), "{message}");
    std::fs::remove_dir_all(data.join("member")).expect("the directory can be removed");
    std::fs::write(data.join("conf"), "{}").expect("the file can be written");
    std::fs::write(data.join("log"), "").expect("the file can be written");
    assert!(start_error(config(data)).contains("quorate etcd2"));
    assert!(!data.join("store-0000000000000001").exists());
}
