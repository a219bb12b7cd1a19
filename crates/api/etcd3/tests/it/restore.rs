//! Tests for etcd-style disaster recovery: restoring one backup on the machines of several members.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate::client::Client;
use quorate::{Config, Server};
use quorate_api_etcd3::migrate::{MigrateError, NewMember, RevisionOptions, etcd3, restore};
use quorate_interop::free_ports;

const TIMEOUT: Duration = Duration::from_secs(30);
const NAMES: [&str; 3] = ["a", "b", "c"];

/// The directories and ports for three members that have not been created yet.
struct Machines {
    dir: tempfile::TempDir,
    first_port: u16,
}

impl Machines {
    fn new() -> Self {
        Self {
            dir: tempfile::tempdir().expect("a temporary directory can be created"),
            first_port: free_ports(3),
        }
    }

    fn url(&self, name: &str) -> String {
        let index = NAMES.iter().position(|candidate| *candidate == name).expect("the name is in NAMES");
        format!("http://127.0.0.1:{}", usize::from(self.first_port) + index)
    }

    fn initial_cluster(&self) -> String {
        NAMES.map(|name| format!("{name}={}", self.url(name))).join(",")
    }

    fn data(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn restore(&self, name: &str, backup: &Path) {
        let new_member = NewMember {
            data_dir: self.data(name),
            name: name.to_owned(),
            peer_url: self.url(name),
            initial_cluster: Some(self.initial_cluster()),
            initial_cluster_token: "again".to_owned(),
        };
        let keys = etcd3::snapshot(backup, true).expect("the backup is readable");
        restore(keys, &new_member, RevisionOptions::default()).expect("the backup is restored");
    }

    fn start(&self, name: &str) -> Server {
        Server::start(self.config(name)).expect("the member starts")
    }

    fn start_error(&self, name: &str) -> String {
        Server::start(self.config(name)).err().expect("the member refuses to start").to_string()
    }

    fn config(&self, name: &str) -> Config {
        Config::new(name)
            .data_dir(self.data(name))
            .listen_client_urls(["http://127.0.0.1:0"])
            .listen_peer_urls([self.url(name)])
            .initial_cluster(self.initial_cluster())
            .initial_cluster_token("again")
    }
}

/// Starts a separate member, runs `write` against it, and saves its snapshot to `to`.
async fn save_backup(to: &Path, write: impl AsyncFnOnce(&Client)) {
    let config = Config::new("source")
        .memory_only()
        .listen_client_urls(["http://127.0.0.1:0"])
        .listen_peer_urls(["http://127.0.0.1:0"]);
    let source = Server::start(config).expect("the member starts");
    source.ready().await.expect("the member becomes ready");
    let client = client(&source);
    write(&client).await;
    let (mut snapshot, mut file) = (client.snapshot().await.expect("the snapshot starts"), Vec::new());
    while let Some(bytes) = snapshot.next().await.expect("the snapshot stream continues") {
        file.extend_from_slice(&bytes);
    }
    std::fs::write(to, file).expect("the snapshot can be saved");
    source.shutdown().await;
}

/// Returns a client that authenticates as root if authentication is enabled.
fn client(server: &Server) -> Client {
    Client::builder([server.client_addrs()[0].to_string()])
        .user("root", "pw")
        .build()
        .expect("the client settings are valid")
}

async fn wait_until_ready(servers: &[&Server]) {
    for server in servers {
        tokio::time::timeout(TIMEOUT, server.ready())
            .await
            .expect("the member becomes ready in time")
            .expect("the member becomes ready");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_backup_restored_on_three_machines_forms_one_cluster_with_its_users() {
    let machines = Machines::new();
    let file = machines.data("backup.db");
    save_backup(&file, async |client| {
        for value in ["1", "2"] {
            client.put("k", value).await.expect("the put succeeds");
        }
        client.role_add("root").await.expect("the role is added");
        client.user_add("root", Some("pw")).await.expect("the user is added");
        client.user_grant_role("root", "root").await.expect("the role is granted");
        client.auth_enable().await.expect("authentication is enabled");
    })
    .await;
    NAMES.iter().for_each(|name| machines.restore(name, &file));
    let servers = NAMES.map(|name| machines.start(name));
    let [a, b, c] = &servers;
    wait_until_ready(&[a, b, c]).await;
    assert!(
        Client::new([a.client_addrs()[0].to_string()])
            .expect("the endpoint is valid")
            .get("k")
            .await
            .is_err()
    );
    let entry = client(a).get("k").await.expect("the get succeeds").expect("the key exists");
    assert_eq!((&entry.value[..], entry.version, entry.mod_revision), (&b"2"[..], 2, 3));
    client(b).put("k", "3").await.expect("the put succeeds");
    assert_eq!([b, c].map(Server::cluster_id), [a.cluster_id(); 2]);
    let mut hashes = Vec::new();
    for server in &servers {
        let (endpoint, client) = (server.client_addrs()[0].to_string(), client(server));
        assert_eq!(client.get("k").await.expect("the get succeeds").expect("the key exists").value, "3");
        hashes.push(client.hash_kv(&endpoint, 4).await.expect("the hash is computed").hash);
    }
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
    for server in servers {
        server.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_of_different_backups_do_not_mix_and_a_late_one_catches_up() {
    let machines = Machines::new();
    let (older, newer) = (machines.data("older.db"), machines.data("newer.db"));
    for (file, value) in [(&older, "old"), (&newer, "new")] {
        save_backup(file, async |client| {
            client.put("k", value).await.expect("the put succeeds");
        })
        .await;
    }
    machines.restore("a", &newer);
    machines.restore("b", &newer);
    machines.restore("c", &older);
    let [a, b] = ["a", "b"].map(|name| machines.start(name));
    wait_until_ready(&[&a, &b]).await;
    assert_eq!(a.cluster_id(), b.cluster_id());
    let message = machines.start_error("c");
    assert!(message.contains("was not restored from the same backup"), "{message}");
    assert_eq!(client(&b).get("k").await.expect("the get succeeds").expect("the key exists").value, "new");
    client(&b).put("k", "newer").await.expect("the put succeeds");
    std::fs::remove_dir_all(machines.data("c")).expect("the data directory can be removed");
    machines.restore("c", &newer);
    let c = machines.start("c");
    wait_until_ready(&[&c]).await;
    assert_eq!(client(&c).get("k").await.expect("the get succeeds").expect("the key exists").value, "newer");
    for server in [a, b, c] {
        server.shutdown().await;
    }
}

/// Restores without naming the members, which then come from the settings of the first start.
fn restore_without_members(backup: &Path, data_dir: PathBuf) {
    let new_member = NewMember::single_member(data_dir, "any".to_owned(), "http://localhost:1".to_owned());
    let keys = etcd3::snapshot(backup, true).expect("the backup is readable");
    restore(keys, &new_member, RevisionOptions::default()).expect("the backup is restored");
}

async fn backup_with_one_key(machines: &Machines) -> PathBuf {
    let file = machines.data("backup.db");
    save_backup(&file, async |client| drop(client.put("k", "kept").await.expect("the put succeeds"))).await;
    file
}

async fn assert_has_key(server: &Server) {
    wait_until_ready(&[server]).await;
    let entry = client(server).get("k").await.expect("the get succeeds");
    assert_eq!(entry.expect("the key exists").value, "kept");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn empty_members_follow_the_only_restored_one_instead_of_outvoting_it() {
    let machines = Machines::new();
    restore_without_members(&backup_with_one_key(&machines).await, machines.data("a"));
    let servers = NAMES.map(|name| machines.start(name));
    for server in &servers {
        assert_has_key(server).await;
    }
    for server in servers {
        server.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_members_do_not_bootstrap_beside_one_that_runs_alone() {
    let machines = Machines::new();
    let file = backup_with_one_key(&machines).await;
    NAMES.iter().for_each(|name| restore_without_members(&file, machines.data(name)));
    let alone = machines.config("a").initial_cluster(format!("a={}", machines.url("a")));
    let alone = Server::start(alone).expect("the member starts");
    assert_has_key(&alone).await;
    let message = machines.start_error("b");
    assert!(message.contains("would create a second cluster"), "{message}");
    alone.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_data_survives_wrong_directories_and_an_interrupted_first_start() {
    let machines = Machines::new();
    let (file, data) = (backup_with_one_key(&machines).await, machines.data("outer/data"));
    let alone =
        |dir: &Path| machines.config("a").initial_cluster(format!("a={}", machines.url("a"))).data_dir(dir);
    let error =
        |config: Config| Server::start(config).err().expect("the member refuses to start").to_string();
    restore_without_members(&file, data.clone());
    for wrong in [machines.data("outer"), data.join("a.etcd")] {
        assert!(error(alone(&wrong)).contains("contains restored data"));
    }
    assert!(error(alone(&data).discard_data(true)).contains("just restored"));

    let (mark, old_wal) = (data.join("restore-in-progress"), machines.data("old-wal"));
    std::fs::write(&mark, "").expect("the file can be written");
    assert!(error(alone(&data)).contains("was interrupted"));
    restore_without_members(&file, data.clone());
    let earlier =
        Server::start(alone(&machines.data("earlier")).wal_dir(&old_wal)).expect("the member starts");
    earlier.shutdown().await;
    assert!(error(alone(&data).wal_dir(&old_wal)).contains("the log of an earlier member"));
    assert!(old_wal.join("wal").read_dir().is_ok_and(|mut files| files.next().is_some()));

    // A crash just before the end of the first start leaves the new WAL and the mark.
    let restored_mark = std::fs::read(data.join("restored-data")).expect("the directory is marked");
    let without_quorum = Server::start(machines.config("a").data_dir(&data)).expect("the member starts");
    without_quorum.shutdown().await;
    std::fs::write(data.join("restored-data"), restored_mark).expect("the file can be written");
    let server = Server::start(alone(&data)).expect("the member starts");
    assert_has_key(&server).await;
    server.shutdown().await;
}

#[test]
fn member_missing_from_initial_cluster_is_rejected() {
    let new_member = |name: &str, peer_url: &str| NewMember {
        data_dir: "/none/such".into(),
        name: name.to_owned(),
        peer_url: peer_url.to_owned(),
        initial_cluster: Some("a=http://h:1,a=http://h:2,b=http://h:3".to_owned()),
        initial_cluster_token: "t".to_owned(),
    };
    new_member("a", "http://h:2,http://h:1").check().expect("the order of the URLs does not matter");
    for (name, url) in [("c", "http://h:1"), ("a", "http://h:1"), ("b", "http://h:4")] {
        let result = new_member(name, url).check();
        assert!(matches!(result, Err(MigrateError::NotInCluster { .. })), "{name}={url}: {result:?}");
    }
}
