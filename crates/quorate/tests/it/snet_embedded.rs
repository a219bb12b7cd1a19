//! Tests for embedded members: startup, failed startup, shutdown, and several members in one process.

use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate::snet::{EmbeddedError, EmbeddedServer, OpenStorage, ServerSettings, Settings, Sources};
use quorate::storage::{AtomicStorage as _, Locks};
use quorate_interop::free_port;

/// Returns the settings of a server with the given JSON fields that stores its data and log in `temp_dir`.
fn settings(temp_dir: &Path, fields: &str) -> ServerSettings {
    let json = format!(
        r#"{{"payment_channel_storage_server": {{
            "data_dir": {:?}, "log_outputs": {:?}, {fields}
        }}}}"#,
        temp_dir.join("data").display().to_string(),
        temp_dir.join("log").display().to_string()
    );
    Settings::read(&Sources::json(json)).expect("the settings are valid").server
}

fn temp_dir() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a temporary directory can be created")
}

/// Opens the storage of a daemon with these endpoints.
fn storage(endpoints: &[String]) -> OpenStorage {
    let json = format!(r#"{{"payment_channel_storage_client": {{"endpoints": {endpoints:?}}}}}"#);
    Settings::read(&Sources::json(json)).expect("the settings are valid").open().expect("the storage opens")
}

fn is_free(port: u16) -> bool {
    TcpStream::connect(("127.0.0.1", port)).is_err() && TcpListener::bind(("127.0.0.1", port)).is_ok()
}

/// Returns the settings of the members of one cluster, each with its own entry of `tokens`.
fn cluster(dirs: &[tempfile::TempDir], tokens: &[&str], extra_fields: &str) -> Vec<ServerSettings> {
    let ports: Vec<(u16, u16)> = dirs.iter().map(|_| (free_port(), free_port())).collect();
    let initial_members: Vec<String> =
        ports.iter().enumerate().map(|(number, (_, peer))| format!("s{number}=127.0.0.1:{peer}")).collect();
    let members = dirs.iter().zip(&ports).zip(tokens).enumerate();
    members
        .map(|(number, ((temp_dir, (client, peer)), token))| {
            let fields = format!(
                r#""id": "s{number}", "client_port": {client}, "peer_port": {peer}, "token": "{token}",
               "cluster": "{}" {extra_fields}"#,
                initial_members.join(",")
            );
            settings(temp_dir.path(), &fields)
        })
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn port_0_is_reported_and_data_survives_a_restart() {
    let temp_dir = temp_dir();
    let fields = r#""client_port": 0, "peer_port": 0"#;
    let server = EmbeddedServer::start(&settings(temp_dir.path(), fields)).await.expect("the server starts");
    assert_eq!(server.id(), "storage-1");
    let (client, peer) = (server.client_addrs()[0].port(), server.peer_addrs()[0].port());
    assert!(client != 0 && peer != 0);
    let open = storage(&server.client_endpoints());
    open.check_health().await.expect("the storage is healthy");
    open.storage()
        .expect("the storage is a cluster")
        .put(b"net//{ID: 42}", b"\0\xff")
        .await
        .expect("the put succeeds");
    server.stop().await;
    assert!(is_free(client) && is_free(peer), "nothing listens after the stop");
    let unreachable = open.check_health().await.expect_err("no server is running").to_string();
    assert!(
        unreachable
            .starts_with(&format!("etcd not healthy: no endpoint in http://127.0.0.1:{client} is serving: "))
            && unreachable.contains("payment_channel_storage_client.endpoints"),
        "{unreachable}"
    );
    let restarted =
        EmbeddedServer::start(&settings(temp_dir.path(), fields)).await.expect("the server restarts");
    let open = storage(&restarted.client_endpoints());
    let entry = open
        .storage()
        .expect("the storage is a cluster")
        .get(b"net//{ID: 42}")
        .await
        .expect("the get succeeds");
    assert_eq!(entry.expect("the key survived the restart").value[..], b"\0\xff"[..]);
    restarted.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_start_leaves_nothing_behind() {
    let temp_dir = temp_dir();
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let (busy, peer) = (listener.local_addr().expect("the socket is bound").port(), free_port());
    let fields = |client: u16| format!(r#""client_port": {client}, "peer_port": {peer}"#);
    let error = match EmbeddedServer::start(&settings(temp_dir.path(), &fields(busy))).await {
        Ok(_) => panic!("the server started although its port is in use"),
        Err(error) => error,
    };
    assert!(matches!(error, EmbeddedError::Start { .. }), "{error}");
    assert!(error.to_string().contains(&format!("127.0.0.1:{busy}")), "{error}");
    assert!(is_free(peer), "the peer port is free again");
    let started = EmbeddedServer::start(&settings(temp_dir.path(), &fields(free_port()))).await;
    started.expect("the data directory is not locked").stop().await;
    let off = settings(temp_dir.path(), r#""enabled": false"#);
    assert!(matches!(EmbeddedServer::start(&off).await, Err(EmbeddedError::NotEnabled)));
    let mut invalid = settings(temp_dir.path(), &fields(free_port()));
    invalid.client_port = invalid.peer_port;
    assert!(matches!(EmbeddedServer::start(&invalid).await, Err(EmbeddedError::Settings(_))));
    let mut unwritable = settings(temp_dir.path(), &fields(free_port()));
    unwritable.log_outputs = vec!["/no/such/dir/log".to_owned()];
    assert!(matches!(EmbeddedServer::start(&unwritable).await, Err(EmbeddedError::Log(_))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_without_a_quorum_times_out_and_releases_its_ports() {
    let dirs = [temp_dir(), temp_dir(), temp_dir()];
    let alone = &cluster(&dirs, &["t"; 3], r#", "startup_timeout": "700ms""#)[0];
    let error = match EmbeddedServer::start(alone).await {
        Ok(_) => panic!("the server became ready without a quorum"),
        Err(error) => error.to_string(),
    };
    assert!(error.starts_with("etcd server took too long to start: s0"), "{error}");
    assert!(is_free(alone.client_port) && is_free(alone.peer_port));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_with_different_tokens_do_not_form_a_cluster() {
    let dirs = [temp_dir(), temp_dir()];
    let members = cluster(&dirs, &["one", "other"], r#", "startup_timeout": "4s""#);
    let (first, second) =
        tokio::join!(EmbeddedServer::start(&members[0]), EmbeddedServer::start(&members[1]));
    for started in [first, second] {
        match started {
            Ok(server) => panic!("{} formed a quorum with a member that has another token", server.id()),
            Err(error) => assert!(matches!(error, EmbeddedError::StartupTimeout { .. }), "{error}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn three_in_one_process_serve_while_one_is_down_and_each_has_its_own_log() {
    let dirs = [temp_dir(), temp_dir(), temp_dir()];
    let mut members = cluster(&dirs, &["t"; 3], "");
    members[0].log_level = "error".parse().expect("the log level is valid");
    members[1].log_level = "debug".parse().expect("the log level is valid");
    let starting = members.iter().map(|member| {
        let member = member.clone();
        tokio::spawn(async move { EmbeddedServer::start(&member).await.expect("the server starts") })
    });
    let mut servers = Vec::new();
    for started in starting.collect::<Vec<_>>() {
        servers.push(started.await.expect("the task does not panic"));
    }
    let endpoints: Vec<String> = servers.iter().flat_map(EmbeddedServer::client_endpoints).collect();
    let open = storage(&endpoints);
    open.check_health().await.expect("the storage is healthy");
    let storage = open.storage().expect("the storage is a cluster");
    let lock = Locks::new(storage.clone(), "me").try_lock(b"channel").await.expect("the lock is free");
    storage.put(b"k", b"1").await.expect("the put succeeds");
    let log = |number: usize| {
        std::fs::read_to_string(dirs[number].path().join("log")).expect("the log file is readable")
    };
    // Read the logs before a member stops, because the others log warnings about it afterwards.
    let (silent, debug, info) = (log(0), log(1), log(2));
    servers.remove(2).stop().await;
    storage.put(b"k", b"2").await.expect("two of three are a majority");
    assert!(lock.why_lost().is_none());
    assert!(lock.unlock().await.expect("the lock is released"));
    for server in servers {
        server.stop().await;
    }
    assert_eq!(silent, "", "a healthy server at level error is silent");
    assert!(
        debug.contains(r#"id="s1""#) && !debug.contains(r#"id="s2""#),
        "the log contains only this server's lines: {debug}"
    );
    assert!(
        info.contains(r#"id="s2""#) && !info.contains(r#"id="s1""#),
        "the log contains only this server's lines: {info}"
    );
    assert!(!info.contains("DEBUG") && !info.contains(" debug "), "{info}");
}

/// Writes a new CA, and a certificate for 127.0.0.1 signed by it, as PEM files in `temp_dir`.
fn certificates(temp_dir: &Path) {
    use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
    let ca_key = KeyPair::generate().expect("a key can be generated");
    let mut ca = CertificateParams::new(Vec::<String>::new()).expect("the certificate parameters are valid");
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca_cert = ca.self_signed(&ca_key).expect("the certificate can be signed");
    let key = KeyPair::generate().expect("a key can be generated");
    let mut leaf = CertificateParams::new(vec!["127.0.0.1".to_owned(), "localhost".to_owned()])
        .expect("the certificate parameters are valid");
    leaf.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let cert =
        leaf.signed_by(&key, &Issuer::from_params(&ca, &ca_key)).expect("the certificate can be signed");
    for (name, text) in [("ca", ca_cert.pem()), ("cert", cert.pem()), ("key", key.serialize_pem())] {
        std::fs::write(temp_dir.join(format!("{name}.pem")), text).expect("the file can be written");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn https_works_before_and_after_certificate_rotation() {
    let temp_dir = temp_dir();
    certificates(temp_dir.path());
    let (client, peer) = (free_port(), free_port());
    let path = |name: &str| temp_dir.path().join(name).display().to_string();
    let json = format!(
        r#"{{
            "payment_channel_cert_path": {:?}, "payment_channel_key_path": {:?}, "payment_channel_ca_path": {:?},
            "payment_channel_storage_client": {{"endpoints": ["https://127.0.0.1:{client}"]}},
            "payment_channel_storage_server": {{
                "schema": "https", "client_port": {client}, "peer_port": {peer},
                "data_dir": {:?}, "log_outputs": {:?}
            }}
        }}"#,
        path("cert.pem"),
        path("key.pem"),
        path("ca.pem"),
        path("data"),
        path("log"),
    );
    let settings = Settings::read(&Sources::json(json)).expect("the settings are valid");
    let server = EmbeddedServer::start(&settings.server).await.expect("the server starts");
    assert_eq!(server.client_endpoints(), [format!("https://127.0.0.1:{client}")]);
    let open = settings.open().expect("the storage opens");
    open.check_health().await.expect("the storage is healthy");
    let storage = open.storage().expect("the storage is a cluster");
    storage.put(b"k", b"v").await.expect("the put succeeds");
    let plain = quorate_client::Client::builder([format!("http://127.0.0.1:{client}")])
        .request_timeout(Duration::from_secs(1))
        .build()
        .expect("the client settings are valid");
    plain.get("k").await.expect_err("the port requires TLS");
    server.stop().await;
    // Replace the CA and certificates at the same paths. The open storage handle picks up the new files.
    certificates(temp_dir.path());
    let server = EmbeddedServer::start(&settings.server).await.expect("the server starts with the new files");
    let open_handle: Arc<dyn quorate::storage::LeaseStorage> = storage;
    assert_eq!(open_handle.get(b"k").await.expect("the get succeeds").expect("the key exists").value, "v");
    server.stop().await;
}
