//! Tests of TLS on the client and peer ports of real processes: who is admitted, which errors the others get,
//! and certificate reloading.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_interop::{Ca, Cluster, Member, WAIT_MAX, wait_until};
use quorate_tls::{PortKind, TlsConnector, TlsSettings};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::{binary, quorate, scratch};

const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the flags that switch a member's URLs to `https://`.
fn https_flags(cluster: &Cluster, number: usize) -> Vec<String> {
    cluster.members[number].https_flags(&cluster.members)
}

/// Returns the flags that make a port serve a certificate and require a client certificate.
fn mutual_tls_flags(prefix: &str, ca: &Ca, (cert, key): &(PathBuf, PathBuf)) -> Vec<String> {
    let path = |path: &Path| path.display().to_string();
    vec![
        format!("--{prefix}cert-file={}", path(cert)),
        format!("--{prefix}key-file={}", path(key)),
        format!("--{prefix}trusted-ca-file={}", path(&ca.file)),
        format!("--{prefix}client-cert-auth"),
    ]
}

fn start(member: &mut Member, flags: &[String]) {
    member.start_with(&flags.iter().map(String::as_str).collect::<Vec<_>>()).expect("the process starts");
}

fn wait_for_log(member: &mut Member, text: &str) {
    member.process().wait_for_output(text).expect("the expected message is printed");
}

/// Sends `GET /health` over TLS, and returns the response or the error.
fn health(addr: &str, ca: &Path, client_cert: Option<&(PathBuf, PathBuf)>) -> Result<String, String> {
    get(addr, "/health", ca, client_cert)
}

/// Sends a GET request over TLS, and returns the response or the error.
pub fn get(
    addr: &str,
    path: &str,
    ca: &Path,
    client_cert: Option<&(PathBuf, PathBuf)>,
) -> Result<String, String> {
    send_request(
        addr,
        &format!("GET {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n"),
        ca,
        client_cert,
    )
}

/// Sends a raw request over TLS, and returns the response or the error.
fn send_request(
    addr: &str,
    request: &str,
    ca: &Path,
    client_cert: Option<&(PathBuf, PathBuf)>,
) -> Result<String, String> {
    let settings = TlsSettings {
        cert_file: client_cert.map(|(cert, _)| cert.clone()),
        key_file: client_cert.map(|(_, key)| key.clone()),
        trusted_ca_file: Some(ca.to_owned()),
        ..TlsSettings::default()
    };
    let identity = settings.identity(PortKind::Client, None, &[]).expect("load the client identity");
    let tls = TlsConnector::new(PortKind::Client, &settings, identity.as_ref(), &[b"http/1.1"])
        .expect("the TLS settings are valid");
    let addr: SocketAddr = addr.parse().expect("the address is valid");
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("create a runtime");
    runtime.block_on(async {
        let stream = tokio::net::TcpStream::connect(addr).await.map_err(|error| error.to_string())?;
        let mut stream =
            tls.connect("127.0.0.1", stream, TIMEOUT).await.map_err(|error| error.to_string())?;
        let explain = |error: std::io::Error| tls.explain(&error).unwrap_or_else(|| error.to_string());
        stream.write_all(request.as_bytes()).await.map_err(explain)?;
        stream.flush().await.map_err(explain)?;
        let mut response = Vec::new();
        stream.read_to_end(&mut response).await.map_err(explain)?;
        Ok(String::from_utf8_lossy(&response).into_owned())
    })
}

#[test]
fn members_require_client_and_peer_certificates_and_reload_them() {
    let (_guard, dir) = scratch();
    let mut cluster = Cluster::configure(binary(), &dir, 3, &[]).expect("plan the cluster");
    let (ca, other) = (Ca::new(&dir, "ca"), Ca::new(&dir, "other"));
    let server = ca.sign(&dir, "server");
    let foreign = other.sign(&dir, "m3-peer");
    for number in 0..3 {
        let mut flags = https_flags(&cluster, number);
        flags.extend(mutual_tls_flags("", &ca, &server));
        flags.extend(mutual_tls_flags("peer-", &ca, if number == 2 { &foreign } else { &server }));
        start(&mut cluster.members[number], &flags);
    }
    let [first, second, third] = &mut cluster.members[..] else { panic!("the cluster has three members") };
    first.wait_ready().expect("two of three are enough");
    second.wait_ready().expect("two of three are enough");
    wait_for_log(first, "its certificate was not signed by a CA in");
    wait_for_log(third, "it rejected our certificate");

    // Give the third member a certificate from the correct CA, without restarting it.
    ca.sign(&dir, "m3-peer");
    third.wait_ready().expect("the new certificate is reloaded");

    let client = ca.sign(&dir, "client");
    for member in [first, second, third] {
        let response = health(&member.client, &ca.file, Some(&client)).expect("a response arrives");
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    }
    let addr = cluster.members[0].client.clone();
    let rejection = health(&addr, &ca.file, None).expect_err("a client without a certificate is rejected");
    assert!(rejection.contains("it requires a client certificate"), "{rejection}");
    wait_for_log(&mut cluster.members[0], "it presented no certificate, but client-cert-auth requires one");
    let untrusted = other.sign(&dir, "untrusted");
    let rejection =
        health(&addr, &ca.file, Some(&untrusted)).expect_err("a client of another CA is rejected");
    assert!(rejection.contains("it rejected our certificate"), "{rejection}");
    let rejection =
        health(&addr, &other.file, Some(&client)).expect_err("a server of another CA is rejected");
    assert!(rejection.contains("was not signed by a CA in"), "{rejection}");
    let (status, text) = quorate_interop::http_get(&addr, "/health").expect("a response arrives");
    assert_eq!((status, text.as_str()), (400, "this port has TLS: use https://\n"));
    wait_for_log(&mut cluster.members[0], "closed a connection that uses plaintext");
    cluster.terminate().expect("shutdown is clean");
}

#[test]
fn tls_and_plain_text_members_both_log_the_mismatch() {
    let (_guard, dir) = scratch();
    let mut cluster = Cluster::configure(binary(), &dir, 2, &[]).expect("plan the cluster");
    let ca = Ca::new(&dir, "ca");
    let mut flags = https_flags(&cluster, 0);
    flags.extend(mutual_tls_flags("", &ca, &ca.sign(&dir, "server")));
    flags.extend(mutual_tls_flags("peer-", &ca, &ca.sign(&dir, "peer")));
    start(&mut cluster.members[0], &flags);
    cluster.members[1].start().expect("the process starts");
    wait_for_log(&mut cluster.members[0], "it uses plain text, but this member's peer port has TLS");
    wait_for_log(&mut cluster.members[0], "it may not be using TLS");
    wait_for_log(&mut cluster.members[1], "it uses TLS, but this member's peer port is plain text");
    wait_for_log(&mut cluster.members[1], "rejected by the peer: this member's peer port has TLS");
}

#[test]
fn auto_tls_certificates_are_served_and_reused_after_restart() {
    let (_guard, dir) = scratch();
    let mut cluster = Cluster::configure(binary(), &dir, 3, &[]).expect("plan the cluster");
    let flags: Vec<Vec<String>> = (0..3)
        .map(|number| {
            let mut flags = https_flags(&cluster, number);
            flags.extend(["--auto-tls".to_owned(), "--peer-auto-tls".to_owned()]);
            flags
        })
        .collect();
    for (member, flags) in cluster.members.iter_mut().zip(&flags) {
        start(member, flags);
    }
    for member in &mut cluster.members {
        member.wait_ready().expect("the member becomes ready");
    }
    let member = &mut cluster.members[0];
    let cert = member.data_dir.join("fixtures").join("client").join("cert.pem");
    let original_cert = std::fs::read(&cert).expect("the certificate was generated");
    assert!(health(&member.client, &cert, None).expect("a response arrives").starts_with("HTTP/1.1 200"));
    member.terminate(WAIT_MAX).expect("the process stops");
    start(member, &flags[0]);
    member.wait_ready().expect("ready again");
    assert_eq!(std::fs::read(&cert).expect("the certificate still exists"), original_cert);
    assert!(health(&member.client, &cert, None).expect("a response arrives").starts_with("HTTP/1.1 200"));
}

#[test]
fn invalid_tls_settings_fail_startup_and_are_named() {
    let (_guard, dir) = scratch();
    let ca = Ca::new(&dir, "ca");
    let (one, two) = (ca.sign(&dir, "one"), ca.sign(&dir, "two"));
    let path = |path: &Path| path.display().to_string();
    let urls = ["--listen-client-urls=https://127.0.0.1:1", "--advertise-client-urls=https://127.0.0.1:1"];
    for (flags, expected) in [
        (
            vec![],
            "listen-client-urls: https://127.0.0.1:1 needs a certificate: set cert-file and key-file"
                .to_owned(),
        ),
        (vec![format!("--cert-file={}", path(&one.0))], "cert-file is set without key-file".to_owned()),
        (
            vec![format!("--cert-file={}", path(&one.0)), format!("--key-file={}", path(&two.1))],
            format!("{}: this key does not match the certificate in {}", path(&two.1), path(&one.0)),
        ),
        (
            vec!["--cert-file=/no/such/file".to_owned(), format!("--key-file={}", path(&two.1))],
            "cert-file: cannot read /no/such/file".to_owned(),
        ),
        (
            vec!["--auto-tls".to_owned(), format!("--client-crl-file={}", path(&ca.file))],
            "client-crl-file requires trusted-ca-file".to_owned(),
        ),
        (
            vec!["--auto-tls".to_owned(), "--cipher-suites=TLS_RSA_WITH_RC4_128_SHA".to_owned()],
            "cipher-suites: \"TLS_RSA_WITH_RC4_128_SHA\" is not a supported cipher suite".to_owned(),
        ),
        (
            vec!["--auto-tls".to_owned(), "--tls-min-version=TLS1.1".to_owned()],
            "tls-min-version: \"TLS1.1\" is not a supported TLS version".to_owned(),
        ),
    ] {
        let mut arguments = vec!["server"];
        arguments.extend(urls);
        arguments.extend(flags.iter().map(String::as_str));
        let output = quorate(&arguments, &[]);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{stderr}");
        assert!(stderr.contains(&expected), "{stderr}");
    }
}

#[test]
fn ctl_presents_its_certificate_and_verifies_the_member() {
    let (_guard, dir) = scratch();
    let ca = Ca::new(&dir, "ca");
    let server = ca.sign(&dir, "server");
    let (cert, key) = ca.sign(&dir, "client");
    let untrusted = Ca::new(&dir, "other-ca");
    let mut cluster = Cluster::configure(binary(), &dir, 1, &[]).expect("plan the cluster");
    let mut flags = https_flags(&cluster, 0);
    flags.extend(mutual_tls_flags("", &ca, &server));
    flags.extend(mutual_tls_flags("peer-", &ca, &server));
    start(&mut cluster.members[0], &flags);
    cluster.members[0].wait_ready().expect("the member becomes ready");
    let endpoint = format!("https://{}", cluster.members[0].client);
    let text = |path: &Path| path.display().to_string();
    let ctl = |ca: &Path, extra: &[&str]| {
        let mut arguments = vec!["ctl", "put", "k", "v", "--command-timeout=2s", "--endpoints", &endpoint];
        let ca = format!("--cacert={}", text(ca));
        arguments.push(&ca);
        arguments.extend(extra);
        quorate(&arguments, &[])
    };
    let certificate = [format!("--cert={}", text(&cert)), format!("--key={}", text(&key))];
    let certificate = certificate.each_ref().map(String::as_str);
    let good = ctl(&ca.file, &certificate);
    assert_eq!(String::from_utf8_lossy(&good.stdout), "OK\n", "{good:?}");
    let variables = [
        ("ETCDCTL_ENDPOINTS", endpoint.clone()),
        ("ETCDCTL_CACERT", text(&ca.file)),
        ("ETCDCTL_CERT", text(&cert)),
        ("ETCDCTL_KEY", text(&key)),
    ];
    let variables = variables.each_ref().map(|(name, text)| (*name, text.as_str()));
    assert_eq!(quorate(&["ctl", "get", "k"], &variables).stdout, b"k\nv\n");
    let info = quorate(&["cluster", "info"], &variables);
    assert!(String::from_utf8_lossy(&info.stdout).contains("serving"), "{info:?}");
    for (ca, certificate, reason) in [
        (&ca.file, &[][..], "[client-certificate-required]"),
        (&untrusted.file, &certificate[..], "TLS: invalid peer certificate: UnknownIssuer"),
    ] {
        let bad = ctl(ca, certificate);
        assert_eq!(bad.status.code(), Some(1), "{bad:?}");
        assert!(String::from_utf8_lossy(&bad.stderr).contains(reason), "{bad:?}");
    }
}

#[test]
fn client_is_rejected_once_its_certificate_is_added_to_the_crl() {
    const SERIAL: u64 = 4711;
    let (_guard, dir) = scratch();
    let ca = Ca::new(&dir, "ca");
    let server = ca.sign(&dir, "server");
    let (cert, key) = ca.sign_with_serial(&dir, "client", Some(SERIAL));
    let crl = dir.join("crl.pem");
    ca.revoke(&crl, &[1]);
    let mut cluster = Cluster::configure(binary(), &dir, 1, &[]).expect("plan the cluster");
    let mut flags = https_flags(&cluster, 0);
    flags.extend(mutual_tls_flags("", &ca, &server));
    flags.extend(mutual_tls_flags("peer-", &ca, &server));
    flags.push(format!("--client-crl-file={}", crl.display()));
    flags.push("--cipher-suites=TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384".to_owned());
    start(&mut cluster.members[0], &flags);
    cluster.members[0].wait_ready().expect("the member becomes ready");
    let text = |path: &Path| path.display().to_string();
    let variables = [
        ("QUORATE_ENDPOINTS", format!("https://{}", cluster.members[0].client)),
        ("QUORATE_CACERT", text(&ca.file)),
        ("QUORATE_CERT", text(&cert)),
        ("QUORATE_KEY", text(&key)),
        ("QUORATE_COMMAND_TIMEOUT", "2s".to_owned()),
    ];
    let variables = variables.each_ref().map(|(name, text)| (*name, text.as_str()));
    let put = || quorate(&["ctl", "put", "k", "v"], &variables);
    assert_eq!(put().stdout, b"OK\n");
    ca.revoke(&crl, &[1, SERIAL]);
    let mut rejection = put();
    wait_until("the revocation list is reloaded", || {
        rejection = put();
        !rejection.status.success()
    })
    .expect("the condition becomes true");
    assert!(String::from_utf8_lossy(&rejection.stderr).contains("CertificateRevoked"), "{rejection:?}");
    wait_for_log(&mut cluster.members[0], "it has been revoked");
}

#[test]
fn peer_with_wrong_san_or_expired_certificate_is_rejected_until_renewed() {
    let (_guard, dir) = scratch();
    let mut cluster = Cluster::configure(binary(), &dir, 3, &[]).expect("plan the cluster");
    let ca = Ca::new(&dir, "ca");
    let server = ca.sign(&dir, "server");
    // The third member serves a valid certificate, but presents this one when it dials.
    let (cert, key) = ca.sign_for_host(&dir, "dials", "192.0.2.7");
    for number in 0..3 {
        let mut flags = https_flags(&cluster, number);
        flags.extend(mutual_tls_flags("", &ca, &server));
        flags.extend(mutual_tls_flags("peer-", &ca, &server));
        if number == 2 {
            flags.push(format!("--peer-client-cert-file={}", cert.display()));
            flags.push(format!("--peer-client-key-file={}", key.display()));
        }
        start(&mut cluster.members[number], &flags);
    }
    let [first, second, third] = &mut cluster.members[..] else { panic!("the cluster has three members") };
    first.wait_ready().expect("two of three are enough");
    second.wait_ready().expect("two of three are enough");
    let elsewhere =
        "its certificate is valid for 192.0.2.7, but it connected from 127.0.0.1; give it a certificate";
    wait_for_log(first, &format!("rejected: {elsewhere}"));
    wait_for_log(third, &format!("rejected by the peer: {elsewhere}"));
    ca.sign_expired(&dir, "dials");
    wait_for_log(first, "its certificate has expired");
    wait_for_log(third, "expired, or a clock is wrong");
    ca.sign(&dir, "dials");
    third.wait_ready().expect("the new certificate is reloaded");
}

#[test]
fn peer_san_verification_can_be_disabled() {
    let (_guard, dir) = scratch();
    let mut cluster = Cluster::configure(binary(), &dir, 2, &[]).expect("plan the cluster");
    let ca = Ca::new(&dir, "ca");
    let server = ca.sign(&dir, "server");
    let (cert, key) = ca.sign_for_host(&dir, "dials", "192.0.2.7");
    for number in 0..2 {
        let mut flags = https_flags(&cluster, number);
        flags.extend(mutual_tls_flags("", &ca, &server));
        flags.extend(mutual_tls_flags("peer-", &ca, &server));
        flags.push(format!("--peer-client-cert-file={}", cert.display()));
        flags.push(format!("--peer-client-key-file={}", key.display()));
        flags.push("--peer-skip-client-san-verification".to_owned());
        start(&mut cluster.members[number], &flags);
    }
    for member in &mut cluster.members {
        member.wait_ready().expect("both members are admitted");
    }
}

#[test]
fn expired_or_wrong_host_certificates_are_reported_on_both_sides() {
    let (_guard, dir) = scratch();
    let ca = Ca::new(&dir, "ca");
    let server = ca.sign(&dir, "server");
    let mut cluster = Cluster::configure(binary(), &dir, 1, &["--client-cert-allowed-hostname=127.0.0.1"])
        .expect("plan the cluster");
    let mut flags = https_flags(&cluster, 0);
    flags.extend(mutual_tls_flags("", &ca, &server));
    flags.extend(mutual_tls_flags("peer-", &ca, &server));
    start(&mut cluster.members[0], &flags);
    let member = &mut cluster.members[0];
    member.wait_ready().expect("the member becomes ready");
    let good = ca.sign(&dir, "client");
    health(&member.client, &ca.file, Some(&good)).expect("a valid certificate is accepted");
    let expired = ca.sign_expired(&dir, "expired");
    let rejection =
        health(&member.client, &ca.file, Some(&expired)).expect_err("an expired certificate is rejected");
    assert!(rejection.contains("expired, or a clock is wrong"), "{rejection}");
    wait_for_log(member, "its certificate has expired");
    let elsewhere = ca.sign_for_host(&dir, "elsewhere", "db.example");
    let rejection = health(&member.client, &ca.file, Some(&elsewhere))
        .expect_err("a certificate for another host is rejected");
    assert!(rejection.contains("it rejected our certificate"), "{rejection}");
    wait_for_log(member, "it matches none of the allowed host names");

    // Replace the member's own certificate with an invalid one while it runs. Clients must see what is wrong
    // with it.
    for (name, expected) in
        [("expired", "its certificate has expired"), ("elsewhere", "its certificate was rejected")]
    {
        match name {
            "expired" => ca.sign_expired(&dir, "server"),
            _ => ca.sign_for_host(&dir, "server", "db.example"),
        };
        let mut error_text = String::new();
        let waited = wait_until("the new certificate is served", || {
            error_text = health(&member.client, &ca.file, Some(&good)).err().unwrap_or_default();
            error_text.contains(expected)
        });
        assert!(waited.is_ok(), "{name}: {error_text}");
    }
}

#[test]
fn v2_api_user_is_taken_from_the_client_certificate() {
    let (_guard, dir) = scratch();
    let ca = Ca::new(&dir, "ca");
    let [server, root, alice, nobody] = ["m0", "root", "alice", "nobody"].map(|name| ca.sign(&dir, name));
    let mut cluster = Cluster::configure(binary(), &dir, 1, &["--enable-v2"]).expect("plan the cluster");
    let flags = [
        https_flags(&cluster, 0),
        mutual_tls_flags("", &ca, &server),
        mutual_tls_flags("peer-", &ca, &server),
    ]
    .concat();
    start(&mut cluster.members[0], &flags);
    wait_for_log(&mut cluster.members[0], "ready to serve client requests");
    let addr = cluster.members[0].client.clone();
    let put = |identity: &(PathBuf, PathBuf), path: &str, body: &str| {
        let kind =
            if body.starts_with('{') { "application/json" } else { "application/x-www-form-urlencoded" };
        let request = format!(
            "PUT /v2/{path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Type: {kind}\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let response = send_request(&addr, &request, &ca.file, Some(identity)).expect("a response arrives");
        response
            .split(' ')
            .nth(1)
            .and_then(|status| status.parse::<u16>().ok())
            .expect("the response has a status")
    };
    assert_eq!(put(&nobody, "auth/users/root", r#"{"user":"root","password":"a"}"#), 201);
    let role = r#"{"role":"r","permissions":{"kv":{"read":["/r/*"],"write":["/r/*"]}}}"#;
    assert_eq!(put(&nobody, "auth/roles/r", role), 201);
    let user = r#"{"user":"alice","password":"b","roles":["r"]}"#;
    // The status is 200 as in etcd, which treats creating a user with roles as an update.
    assert_eq!(put(&nobody, "auth/users/alice", user), 200);
    assert_eq!(put(&nobody, "auth/enable", ""), 200);
    let guest = r#"{"role":"guest","revoke":{"kv":{"read":["/*"],"write":["/*"]}}}"#;
    assert_eq!(put(&alice, "auth/roles/guest", guest), 401, "alice is not root");
    assert_eq!(put(&root, "auth/roles/guest", guest), 200);
    assert_eq!(put(&alice, "keys/r/a", "value=1"), 201);
    assert_eq!(put(&alice, "keys/other", "value=1"), 401);
    assert_eq!(put(&nobody, "keys/r/a", "value=2"), 401);
    assert_eq!(put(&root, "keys/other", "value=1"), 201);
}

/// Uses the arguments of kubeadm's static pod (1.34), with different ports and paths.
#[test]
fn kubeadm_manifest_starts_a_member_that_passes_its_probes() {
    let (_guard, dir) = scratch();
    let ca = Ca::new(&dir, "ca");
    let (cert, key) = ca.sign(&dir, "server");
    let [client, peer, metrics] = [(); 3].map(|()| quorate_interop::free_port());
    let (client, peer) = (format!("https://127.0.0.1:{client}"), format!("https://127.0.0.1:{peer}"));
    let (cert, key, ca) = (cert.display(), key.display(), ca.file.display());
    let mut command = std::process::Command::new(binary());
    command.arg("server").env_clear().args([
        "--name=node1",
        "--snapshot-count=10000",
        "--feature-gates=InitialCorruptCheck=true",
        "--watch-progress-notify-interval=5s",
        "--client-cert-auth=true",
        "--peer-client-cert-auth=true",
        &format!("--data-dir={}", dir.join("data").display()),
        &format!("--advertise-client-urls={client}"),
        &format!("--listen-client-urls={client}"),
        &format!("--listen-metrics-urls=http://127.0.0.1:{metrics}"),
        &format!("--initial-advertise-peer-urls={peer}"),
        &format!("--listen-peer-urls={peer}"),
        &format!("--initial-cluster=node1={peer}"),
        &format!("--cert-file={cert}"),
        &format!("--key-file={key}"),
        &format!("--trusted-ca-file={ca}"),
        &format!("--peer-cert-file={cert}"),
        &format!("--peer-key-file={key}"),
        &format!("--peer-trusted-ca-file={ca}"),
    ]);
    let mut process =
        quorate_interop::Process::start(&mut command, &dir.join("log")).expect("the process starts");
    process.wait_for_output("ready to serve client requests").expect("the member becomes ready");
    for path in ["/readyz", "/livez", "/health?serializable=true&exclude=NOSPACE", "/metrics"] {
        let (status, _) =
            quorate_interop::http_get(&format!("127.0.0.1:{metrics}"), path).expect("a response arrives");
        assert_eq!(status, 200, "{path}");
    }
    assert!(process.output().contains("the feature gate InitialCorruptCheck=true"), "{}", process.output());
}
