//! Tests of the client with mutual TLS.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate::{Config, Server, TlsSettings};
use quorate_client::{Client, ClientTls, Error, ErrorKind, Outcome, WatchOptions};
use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};

struct TestCa {
    issuer: Issuer<'static, KeyPair>,
    file: PathBuf,
}

impl TestCa {
    fn new(dir: &Path, name: &str) -> Self {
        let mut params = CertificateParams::new(Vec::new()).expect("the certificate parameters are valid");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().expect("a valid key is available");
        let file = dir.join(format!("{name}.pem"));
        std::fs::write(&file, params.self_signed(&key).expect("the certificate can be signed").pem())
            .expect("the file can be written");
        Self { issuer: Issuer::new(params, key), file }
    }

    /// Signs a certificate for `name`, and writes it and its key to the given files.
    fn sign(&self, name: &str, certificate: &Path, key_file: &Path) {
        let mut params =
            CertificateParams::new(vec![name.to_owned()]).expect("the certificate parameters are valid");
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate().expect("a valid key is available");
        let signed = params.signed_by(&key, &self.issuer).expect("the certificate can be signed");
        std::fs::write(certificate, signed.pem()).expect("the file can be written");
        std::fs::write(key_file, key.serialize_pem()).expect("the file can be written");
    }
}

/// Starts a member that requires client certificates. Returns it with its CA and a directory for further
/// certificates.
async fn start_member() -> (Server, TestCa, tempfile::TempDir) {
    let dir = tempfile::tempdir().expect("the directory is accessible");
    let ca = TestCa::new(dir.path(), "ca");
    let (certificate, key) = (dir.path().join("server.pem"), dir.path().join("server-key.pem"));
    ca.sign("127.0.0.1", &certificate, &key);
    let config = Config::new("secure")
        .memory_only()
        .listen_client_urls(["https://127.0.0.1:0"])
        .listen_peer_urls(["http://127.0.0.1:0"])
        .client_tls(TlsSettings {
            cert_file: Some(certificate),
            key_file: Some(key),
            trusted_ca_file: Some(ca.file.clone()),
            client_cert_auth: true,
            ..TlsSettings::default()
        });
    let server = Server::start(config).expect("the member starts");
    server.ready().await.expect("the member becomes ready");
    (server, ca, dir)
}

fn client(server: &Server, tls: ClientTls) -> Client {
    Client::builder([format!("https://{}", server.client_addrs()[0])])
        .tls(tls)
        .request_timeout(Duration::from_secs(2))
        .build()
        .expect("create a client")
}

async fn rejected_put(server: &Server, tls: ClientTls) -> Error {
    client(server, tls).put("k", "refused").await.expect_err("the member rejects the client")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_with_a_certificate_is_served() {
    let (server, ca, dir) = start_member().await;
    let (certificate, key) = (dir.path().join("c.pem"), dir.path().join("c-key.pem"));
    ca.sign("a client", &certificate, &key);
    let tls = ClientTls::new().ca_file(&ca.file).certificate_files(&certificate, &key);
    let served = client(&server, tls.clone());
    let mut watch = served.watch("k", WatchOptions::new()).await.expect("the watch is created");
    served.put("k", "v").await.expect("the put succeeds");
    let response = watch.next().await.expect("the watch is still open").expect("a response arrives");
    assert_eq!(response.events[0].kv.value, "v");
    assert_eq!(
        served.status(&served.endpoints()[0]).await.expect("the member reports its status").leader,
        server.member_id().0
    );
    // An endpoint without a scheme uses TLS by default, and the in-process client uses none.
    let bare =
        Client::builder([server.client_addrs()[0].to_string()]).tls(tls).build().expect("create a client");
    assert_eq!(bare.get("k").await.expect("the get succeeds").expect("the key exists").value, "v");
    assert_eq!(server.client().get("k").await.expect("the get succeeds").expect("the key exists").value, "v");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn untrusted_clients_get_an_error_and_their_writes_are_not_applied() {
    let (server, ca, dir) = start_member().await;
    let other = TestCa::new(dir.path(), "other-ca");
    let (certificate, key) = (dir.path().join("c.pem"), dir.path().join("c-key.pem"));
    other.sign("untrusted client", &certificate, &key);
    let trusting = ClientTls::new().ca_file(&ca.file);
    // In TLS 1.3 the client completes the handshake before the member verifies its certificate, so the
    // failure may come later.
    for tls in [trusting.clone(), trusting.clone().certificate_files(&certificate, &key)] {
        let error = rejected_put(&server, tls).await;
        assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unreachable, Outcome::NotApplied), "{error}");
        assert!(error.message().contains("the member rejected the client certificate"), "{error}");
    }
    let error = rejected_put(&server, ClientTls::new().ca_file(&other.file)).await;
    assert_eq!((error.kind(), error.outcome()), (ErrorKind::Unreachable, Outcome::NotApplied), "{error}");
    assert!(error.message().contains("certificate"), "{error}");
    let error = rejected_put(&server, trusting.clone().server_name("another.host")).await;
    assert_eq!(error.kind(), ErrorKind::Unreachable, "{error}");
    // Without a CA, the client trusts the system's certificates, of which a machine may have none.
    let error = rejected_put(&server, ClientTls::new()).await;
    assert!(matches!(error.kind(), ErrorKind::Unreachable | ErrorKind::Config), "{error}");
    let error = rejected_put(&server, ClientTls::new().ca_file(dir.path().join("none.pem"))).await;
    assert!(error.kind() == ErrorKind::Config && error.message().contains("none.pem"), "{error}");
    assert!(server.client().get("k").await.expect("the get succeeds").is_none(), "nothing was applied");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renewed_certificate_is_used_without_a_new_client() {
    let (server, ca, dir) = start_member().await;
    let other = TestCa::new(dir.path(), "other-ca");
    let (certificate, key) = (dir.path().join("c.pem"), dir.path().join("c-key.pem"));
    other.sign("not yet known", &certificate, &key);
    let tls = ClientTls::new().ca_file(&ca.file).certificate_files(&certificate, &key);
    let client = client(&server, tls);
    client.get("k").await.expect_err("the member rejects the certificate");
    ca.sign("known", &certificate, &key);
    client.put("k", "v").await.expect("the new certificate is accepted");
}
