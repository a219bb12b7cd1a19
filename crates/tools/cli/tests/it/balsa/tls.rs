//! Tests of balsa nodes with TLS, using curl with certificate verification.

use std::path::{Path, PathBuf};

use quorate_interop::{Ca, free_port, wait_until};

use super::super::{curl, scratch};
use super::BalsaNode;

fn path(path: &Path) -> String {
    path.display().to_string()
}

/// Starts and queries nodes that trust one CA.
struct TlsFixture {
    dir: PathBuf,
    ca: Ca,
}

impl TlsFixture {
    /// Configures a node with certificates signed by `signer`. The node verifies its peers against the
    /// fixture's CA.
    fn configure(&self, name: &'static str, signer: &Ca) -> BalsaNode {
        let (cert, key) = signer.sign(&self.dir, name);
        let (cert, key) = (path(&cert), path(&key));
        BalsaNode::new(&self.dir, name)
            .with_variable("HTTP_CERT_FILE", &cert)
            .with_variable("HTTP_KEY_FILE", &key)
            .with_variable("RAFT_CERT_FILE", &cert)
            .with_variable("RAFT_KEY_FILE", &key)
            .with_variable("RAFT_CA_FILE", &path(&self.ca.file))
    }

    fn start(&self, name: &'static str) -> BalsaNode {
        let mut node = self.configure(name, &self.ca);
        node.spawn();
        self.wait_until_ready(&node);
        node
    }

    fn wait_until_ready(&self, node: &BalsaNode) {
        let ready = wait_until("the TLS node is ready", || self.get(node, "/readyz").0 == 200);
        ready.unwrap_or_else(|error| panic!("{error:#}\n{}", node.output()));
    }

    fn get(&self, node: &BalsaNode, path_and_query: &str) -> (u16, String) {
        let url = format!("https://127.0.0.1:{}{path_and_query}", node.http_port);
        curl(&["--cacert", &path(&self.ca.file), &url])
    }

    fn assert_response(&self, node: &BalsaNode, path_and_query: &str, status: u16, text: &str) {
        let (got, body) = self.get(node, path_and_query);
        assert!(got == status && body.contains(text), "{path_and_query}: {got} {body}\n{}", node.output());
    }
}

#[test]
fn tls_nodes_are_joined_and_queried_with_curl_cacert() {
    let (_guard, dir) = scratch();
    let fixture = TlsFixture { ca: Ca::new(&dir, "ca"), dir: dir.clone() };
    let (n1, n2) = (fixture.start("n1"), fixture.start("n2"));
    fixture.assert_response(
        &n1,
        &format!("/join?nodeId=n2&raftPort={}", n2.raft_port),
        200,
        r#""settled":true"#,
    );
    fixture.assert_response(&n2, "/set?key=k&value=v", 200, r#""key":"k""#);
    for node in [&n1, &n2] {
        fixture.assert_response(node, "/get?key=k", 200, "v");
        fixture.assert_response(node, "/leader", 200, &format!("https://127.0.0.1:{}", n1.http_port));
    }
    fixture.assert_response(
        &n2,
        "/set?key=k&value=no&forward=false",
        421,
        &format!("https://127.0.0.1:{}", n1.http_port),
    );
    fixture.assert_response(&n2, "/transfer?to=n2", 200, r#""node_id":"n2""#);
    fixture.assert_response(&n1, "/set?key=after&value=1", 200, "");

    // A client that does not trust the CA, or does not use TLS, gets no data.
    let url = format!("https://127.0.0.1:{}/get?key=k", n1.http_port);
    let (status, body) = curl(&[&url]);
    assert!(status == 0 && body.contains("certificate"), "{status} {body}");
    let (status, body) = curl(&[&format!("http://127.0.0.1:{}/get?key=k", n1.http_port)]);
    assert!(status != 200 && !body.contains('v'), "{status} {body}");

    // Try to join a node without certificates, and one with certificates from an untrusted CA.
    let mut plain = BalsaNode::new(&dir, "n3");
    plain.start();
    fixture.assert_response(
        &n1,
        &format!("/join?nodeId=n3&raftPort={}", plain.raft_port),
        502,
        "no valid response from a member",
    );
    let untrusted_ca = Ca::new(&dir, "untrusted");
    let mut foreign = fixture.configure("n4", &untrusted_ca);
    foreign.spawn();
    let untrusted_ca_file = path(&untrusted_ca.file);
    let healthz = format!("https://127.0.0.1:{}/healthz", foreign.http_port);
    wait_until("the untrusted node is healthy", || {
        curl(&["--cacert", &untrusted_ca_file, &healthz]).0 == 200
    })
    .expect("the node starts");
    fixture.assert_response(
        &n1,
        &format!("/join?nodeId=n4&raftPort={}", foreign.raft_port),
        502,
        "certificate",
    );
    fixture.assert_response(&n1, "/members", 200, r#""node_id":"n2""#);
    let (_, members) = fixture.get(&n1, "/members");
    assert!(!members.contains("n3") && !members.contains("n4"), "{members}");
}

#[test]
fn node_can_require_client_certificates() {
    let (_guard, dir) = scratch();
    let fixture = TlsFixture { ca: Ca::new(&dir, "ca"), dir: dir.clone() };
    let ca = path(&fixture.ca.file);
    let mut node = fixture.configure("n1", &fixture.ca).with_variable("HTTP_CA_FILE", &ca);
    let (cert, key) = fixture.ca.sign(&dir, "client");
    node.spawn();
    let url = format!("https://127.0.0.1:{}/readyz", node.http_port);
    let with_cert = ["--cacert", &ca, "--cert", &path(&cert), "--key", &path(&key), &url];
    wait_until("the node accepts the client certificate", || curl(&with_cert).0 == 200)
        .unwrap_or_else(|error| panic!("{error:#}\n{}", node.output()));
    let (status, body) = curl(&["--cacert", &ca, &url]);
    assert!(status == 0, "{status} {body}");
}

#[test]
fn unusable_certificates_fail_startup_and_name_the_file() {
    let (_guard, dir) = scratch();
    let (cert, key) = Ca::new(&dir, "ca").sign(&dir, "n1");
    let mut plan = BalsaNode::new(&dir, "n1");
    plan.raft_port = free_port();
    let mut node =
        plan.with_variable("HTTP_CERT_FILE", &path(&key)).with_variable("HTTP_KEY_FILE", &path(&cert));
    node.spawn();
    let mut process = node.process.take().expect("the process was started");
    let status = process.wait(quorate_interop::WAIT_MAX).expect("the process exits");
    let logged = process.output();
    assert!(status.code() == Some(1) && logged.contains(&path(&key)), "{status}: {logged}");
    assert!(!node.volume.join("wal").exists(), "no WAL must be created");
}
