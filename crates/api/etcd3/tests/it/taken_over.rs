//! A server that is started with the data folder of a stopped etcd 3.

#[path = "../../../../tools/migrate/tests/it/written.rs"]
#[allow(dead_code, reason = "the readers' own tests write more than these")]
mod written;

use std::path::Path;

use quorate::{Config, Server};
use quorate_bolt::etcd::{BUCKETS, CONSISTENT_INDEX, KEYS, MEMBERS, META, RevisionKey};
use quorate_bolt::write::{Bucket, Image, Piece};

use self::written::{Field, Wal, message};

/// The member and the cluster that [`Wal`] writes.
const OWNER: (u64, u64) = (7, 8);

/// Writes what an etcd of these members leaves behind; its keys `k` have these values.
fn write_etcd(folder: &Path, values: &[&str], members: &[(u64, &str)]) {
    let change = |(at, value): (usize, &&str)| {
        let revision = at as u64 + 2;
        let key = RevisionKey { main: revision, sub: 0, is_delete: false };
        let fields = [
            (1, Field::Bytes(b"k")),
            (2, Field::Number(2)),
            (3, Field::Number(revision)),
            (4, Field::Number(revision - 1)),
            (5, Field::Bytes(value.as_bytes())),
        ];
        (key.bytes(), message(&fields))
    };
    let member = |(id, name): &(u64, &str)| {
        let json = format!(
            "{{\"id\":{id},\"peerURLs\":[\"http://127.0.0.1:{}\"],\"name\":\"{name}\",\"clientURLs\":[]}}",
            id + 10_000
        );
        (format!("{id:x}").into_bytes(), json.into_bytes())
    };
    let entries = |name| match name {
        KEYS => values.iter().enumerate().map(change).collect(),
        META => vec![(CONSISTENT_INDEX.to_vec(), 1u64.to_be_bytes().to_vec())],
        MEMBERS => members.iter().map(member).collect(),
        _ => Vec::new(),
    };
    let mut image = Image::new(BUCKETS.map(|name| -> Bucket { (name, Box::new(entries(name))) }).into());
    let mut file = Vec::new();
    while let Some(Piece::Bytes(bytes)) = image.next_piece() {
        file.extend(bytes);
    }
    std::fs::create_dir_all(folder.join("member/snap")).expect("made");
    std::fs::write(folder.join("member/snap/db"), file).expect("written");
    let mut wal = Wal::new(&folder.join("member/wal"));
    wal.entry(1, 1, 0, &message(&[(4, Field::Bytes(b"put"))]));
    wal.state(1, 1);
    wal.end_file(4096);
}

fn config(folder: &Path) -> Config {
    Config::new("m")
        .data_dir(folder)
        .listen_client_urls(["http://127.0.0.1:0"])
        .listen_peer_urls(["http://127.0.0.1:0"])
}

fn refusal(config: Config) -> String {
    Server::start(config).err().expect("refused").to_string()
}

async fn value(config: Config) -> String {
    let server = Server::start(config).expect("started");
    server.ready().await.expect("ready");
    assert_eq!((server.member_id().0, server.cluster_id().0), OWNER, "it is still the same member");
    let kv = server.client().get("k").await.expect("an answer").expect("it is there");
    server.shutdown().await;
    String::from_utf8(kv.value.to_vec()).expect("text")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_keys_of_a_lone_etcd_are_served_beside_its_own_files() {
    let folder = tempfile::tempdir().expect("a folder");
    let (data, log) = (folder.path().join("data"), folder.path().join("log"));
    write_etcd(&data, &["1", "2"], &[(OWNER.0, "m")]);
    let database = std::fs::read(data.join("member/snap/db")).expect("there");
    // What a start left that was killed half way.
    std::fs::create_dir_all(data.join("taking-over/store-0")).expect("made");
    std::fs::write(data.join("taking-over/migrating"), "").expect("written");
    assert_eq!(value(config(&data).wal_dir(&log)).await, "2");
    assert_eq!(value(config(&data).wal_dir(&log)).await, "2", "and once more");
    assert!(
        log.join("wal").is_dir() && !log.join("taking-over").exists() && !data.join("taken-over").exists()
    );
    assert_eq!(std::fs::read(data.join("member/snap/db")).expect("there"), database);
    // Somebody went back to the etcd, and comes again.
    write_etcd(&data, &["1", "2", "3"], &[(OWNER.0, "m")]);
    let told = refusal(config(&data).wal_dir(&log));
    assert!(told.contains("ran again since: it is at revision 4, and was at 3"), "{told}");
}

#[test]
fn what_is_no_folder_is_not_taken_for_the_data_of_an_etcd() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("file");
    std::fs::write(&file, "").expect("written");
    let told = refusal(config(&file));
    assert!(told.contains("it has to be a folder") && !told.contains("etcd"), "{told}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_folder_of_one_of_several_is_refused_with_what_to_run() {
    let folder = tempfile::tempdir().expect("a folder");
    let data = folder.path().join("data");
    write_etcd(&data, &["1"], &[(OWNER.0, "m"), (9, "n")]);
    let told = refusal(config(&data));
    let command = format!(
        "on n: quorate restore {0} --data-dir {0} --name n --initial-cluster \
         m=http://127.0.0.1:10007,n=http://127.0.0.1:10009 --initial-cluster-token etcd-cluster \
         --initial-advertise-peer-urls http://127.0.0.1:10009",
        data.display()
    );
    assert!(told.contains("one of 2 members") && told.contains(&command), "{told}");
    write_etcd(&data, &["1"], &[(9, "n")]);
    assert!(refusal(config(&data)).contains("removed from its etcd cluster"));
    // As etcd's own flag, for who has only this folder left.
    write_etcd(&data, &["1"], &[(OWNER.0, "m"), (9, "n")]);
    let server = Server::start(config(&data).force_new_cluster(true)).expect("started");
    server.ready().await.expect("ready");
    assert!(server.client().get("k").await.expect("an answer").is_some());
    assert_eq!(server.handle().members().len(), 1);
    server.shutdown().await;
}

#[test]
fn what_can_not_be_taken_over_is_never_an_empty_store() {
    let folder = tempfile::tempdir().expect("a folder");
    let data = folder.path();
    write_etcd(data, &["1"], &[(OWNER.0, "m")]);
    std::fs::write(data.join("member/snap/db"), "damaged").expect("written");
    assert!(refusal(config(data)).contains("can't be taken over"));
    std::fs::remove_file(data.join("member/snap/db")).expect("removed");
    let told = refusal(config(data));
    assert!(told.contains("an etcd 2") && told.contains("quorate migrate --from"), "{told}");
    std::fs::remove_dir_all(data.join("member")).expect("removed");
    std::fs::write(data.join("conf"), "{}").expect("written");
    std::fs::write(data.join("log"), "").expect("written");
    assert!(refusal(config(data)).contains("quorate etcd2"));
    assert!(!data.join("store-0000000000000001").exists());
}
