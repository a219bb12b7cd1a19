//! One backup on the machines of several members: etcd's way back after all of them are lost.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate::client::Client;
use quorate::{Config, Server};
use quorate_api_etcd3::migrate::{MigrateError, Place, Revisions, etcd3, restore};
use quorate_interop::free_ports;

const PATIENCE: Duration = Duration::from_secs(30);
const NAMES: [&str; 3] = ["a", "b", "c"];

/// Three members that are not there yet.
struct Machines {
    folder: tempfile::TempDir,
    first_port: u16,
}

impl Machines {
    fn new() -> Self {
        Self { folder: tempfile::tempdir().expect("a folder"), first_port: free_ports(3) }
    }

    fn url(&self, name: &str) -> String {
        let place = NAMES.iter().position(|known| *known == name).expect("one of them");
        format!("http://127.0.0.1:{}", usize::from(self.first_port) + place)
    }

    fn cluster(&self) -> String {
        NAMES.map(|name| format!("{name}={}", self.url(name))).join(",")
    }

    fn data(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn restore(&self, name: &str, backup: &Path) {
        let place = Place {
            data_dir: self.data(name),
            name: name.to_owned(),
            peer_url: self.url(name),
            initial_cluster: Some(self.cluster()),
            initial_cluster_token: "again".to_owned(),
        };
        let keys = etcd3::snapshot(backup, true).expect("a backup");
        restore(keys, &place, Revisions::default()).expect("restored");
    }

    fn start(&self, name: &str) -> Server {
        let config = Config::new(name)
            .data_dir(self.data(name))
            .listen_client_urls(["http://127.0.0.1:0"])
            .listen_peer_urls([self.url(name)])
            .initial_cluster(self.cluster())
            .initial_cluster_token("again");
        Server::start(config).expect("started")
    }
}

/// What a member of its own answers as its backup, after `write`.
async fn backup(to: &Path, write: impl AsyncFnOnce(&Client)) {
    let config = Config::new("source")
        .memory_only()
        .listen_client_urls(["http://127.0.0.1:0"])
        .listen_peer_urls(["http://127.0.0.1:0"]);
    let source = Server::start(config).expect("a member");
    source.ready().await.expect("ready");
    let client = client(&source);
    write(&client).await;
    let (mut snapshot, mut file) = (client.snapshot().await.expect("a snapshot"), Vec::new());
    while let Some(bytes) = snapshot.next().await.expect("it goes on") {
        file.extend_from_slice(&bytes);
    }
    std::fs::write(to, file).expect("written");
    source.shutdown().await;
}

/// One that says who it is, where it is asked.
fn client(server: &Server) -> Client {
    Client::builder([server.client_addrs()[0].to_string()]).user("root", "pw").build().expect("a client")
}

async fn ready(servers: &[&Server]) {
    for server in servers {
        tokio::time::timeout(PATIENCE, server.ready()).await.expect("in time").expect("ready");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_backup_on_three_machines_is_one_cluster_with_its_users() {
    let machines = Machines::new();
    let file = machines.data("backup.db");
    backup(&file, async |client| {
        for value in ["1", "2"] {
            client.put("k", value).await.expect("put");
        }
        client.role_add("root").await.expect("a role");
        client.user_add("root", Some("pw")).await.expect("a user");
        client.user_grant_role("root", "root").await.expect("granted");
        client.auth_enable().await.expect("enabled");
    })
    .await;
    NAMES.iter().for_each(|name| machines.restore(name, &file));
    let servers = NAMES.map(|name| machines.start(name));
    let [a, b, c] = &servers;
    ready(&[a, b, c]).await;
    assert!(Client::new([a.client_addrs()[0].to_string()]).expect("a client").get("k").await.is_err());
    let kept = client(a).get("k").await.expect("an answer").expect("it is there");
    assert_eq!((&kept.value[..], kept.version, kept.mod_revision), (&b"2"[..], 2, 3));
    client(b).put("k", "3").await.expect("put");
    assert_eq!([b, c].map(Server::cluster_id), [a.cluster_id(); 2]);
    let mut hashes = Vec::new();
    for server in &servers {
        let (endpoint, client) = (server.client_addrs()[0].to_string(), client(server));
        assert_eq!(client.get("k").await.expect("an answer").expect("there").value, "3");
        hashes.push(client.hash_kv(&endpoint, 4).await.expect("a hash").hash);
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
        backup(file, async |client| {
            client.put("k", value).await.expect("put");
        })
        .await;
    }
    machines.restore("a", &newer);
    machines.restore("b", &newer);
    machines.restore("c", &older);
    let [a, b, c] = NAMES.map(|name| machines.start(name));
    ready(&[&a, &b]).await;
    assert_eq!(a.cluster_id(), b.cluster_id());
    assert_ne!(a.cluster_id(), c.cluster_id());
    assert_eq!(client(&b).get("k").await.expect("an answer").expect("there").value, "new");
    assert!(c.handle().status().leader.is_none(), "it is alone of three");
    client(&b).put("k", "newer").await.expect("put");
    c.shutdown().await;
    std::fs::remove_dir_all(machines.data("c")).expect("removed");
    machines.restore("c", &newer);
    let c = machines.start("c");
    ready(&[&c]).await;
    assert_eq!(client(&c).get("k").await.expect("an answer").expect("there").value, "newer");
    for server in [a, b, c] {
        server.shutdown().await;
    }
}

#[test]
fn a_member_that_the_cluster_does_not_have_is_refused() {
    let place = |name: &str, peer_url: &str| Place {
        data_dir: "/none/such".into(),
        name: name.to_owned(),
        peer_url: peer_url.to_owned(),
        initial_cluster: Some("a=http://h:1,a=http://h:2,b=http://h:3".to_owned()),
        initial_cluster_token: "t".to_owned(),
    };
    place("a", "http://h:2,http://h:1").check().expect("the same URLs in another order");
    for (name, url) in [("c", "http://h:1"), ("a", "http://h:1"), ("b", "http://h:4")] {
        let refused = place(name, url).check();
        assert!(matches!(refused, Err(MigrateError::NotInCluster { .. })), "{name}={url}: {refused:?}");
    }
}
