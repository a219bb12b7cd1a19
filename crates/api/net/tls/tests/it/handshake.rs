//! Tests of which certificates are accepted, and of the errors that both sides report.

use quorate_tls::{HandshakeError, PortKind, TlsSettings, TlsVersion, TlsVersionRange};
use rcgen::{DnType, ExtendedKeyUsagePurpose};
use tokio::io::AsyncWriteExt as _;

use super::*;

#[tokio::test]
async fn mutual_tls_succeeds_with_a_shared_ca() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let ca = TestCa::new(dir.path(), "ca");
    let (server, client) = (ca.sign_default("server"), ca.sign_default("client"));
    let settings = TlsSettings {
        trusted_ca_file: Some(ca.file.clone()),
        client_cert_auth: true,
        ..server_settings(&server)
    };
    let acceptor = acceptor(&settings).expect("the settings are valid");
    connect_pair(
        &acceptor,
        &connector(&client_settings(&ca, Some(&client))).expect("the settings are valid"),
    )
    .await
    .assert_ok();
    for version in [TlsVersion::Tls12, TlsVersion::Tls13] {
        let settings = TlsSettings {
            versions: TlsVersionRange { min: version, max: version },
            ..client_settings(&ca, Some(&client))
        };
        connect_pair(&acceptor, &connector(&settings).expect("the settings are valid")).await.assert_ok();
    }
}

#[tokio::test]
async fn client_certificate_is_optional_by_default() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let ca = TestCa::new(dir.path(), "ca");
    let acceptor = acceptor(&server_settings(&ca.sign_default("server"))).expect("the settings are valid");
    connect_pair(&acceptor, &connector(&client_settings(&ca, None)).expect("the settings are valid"))
        .await
        .assert_ok();
}

#[tokio::test]
async fn client_without_certificate_is_rejected_when_required() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let ca = TestCa::new(dir.path(), "ca");
    // As in etcd, setting a trusted CA is enough to require client certificates.
    for client_cert_auth in [false, true] {
        let settings = TlsSettings {
            trusted_ca_file: Some(ca.file.clone()),
            client_cert_auth,
            ..server_settings(&ca.sign_default("server"))
        };
        let setting = if client_cert_auth { "peer-client-cert-auth" } else { "peer-trusted-ca-file" };
        connect_pair(
            &acceptor(&settings).expect("the settings are valid"),
            &connector(&client_settings(&ca, None)).expect("the settings are valid"),
        )
        .await
        .assert_rejected(
            &format!("it presented no certificate, but {setting} requires one"),
            "it requires a client certificate",
        );
    }
}

#[tokio::test]
async fn expired_untrusted_and_server_only_client_certificates_are_rejected() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let (ca, other) = (TestCa::new(dir.path(), "ca"), TestCa::new(dir.path(), "other"));
    let settings =
        TlsSettings { trusted_ca_file: Some(ca.file.clone()), ..server_settings(&ca.sign_default("server")) };
    let acceptor = acceptor(&settings).expect("the settings are valid");
    let foreign = other.sign_default("foreign");
    let old = ca.sign("old", expired);
    let server_only =
        ca.sign("one-way", |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth]);
    let ca_file = ca.file.display().to_string();
    for (certificate, server_message, client_message) in [
        (&foreign, format!("not signed by a CA in {ca_file}"), foreign.0.display().to_string()),
        (&old, "has expired".to_owned(), format!("{}: expired", old.0.display())),
        (&server_only, "extended key usage".to_owned(), server_only.0.display().to_string()),
    ] {
        let connector = connector(&client_settings(&ca, Some(certificate))).expect("the settings are valid");
        connect_pair(&acceptor, &connector).await.assert_rejected(&server_message, &client_message);
    }
}

#[tokio::test]
async fn expired_untrusted_and_misnamed_server_certificates_are_rejected() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let (ca, other) = (TestCa::new(dir.path(), "ca"), TestCa::new(dir.path(), "other"));
    let other_host = ca.sign("elsewhere", |params| {
        params.subject_alt_names =
            vec![rcgen::SanType::DnsName("db.example".to_owned().try_into().expect("the name is valid"))];
    });
    let ca_file = ca.file.display().to_string();
    for (server, server_message, client_message) in [
        (
            other.sign_default("foreign"),
            "check that it trusts our CA",
            format!("not signed by a CA in {ca_file}"),
        ),
        (ca.sign("old", expired), "expired", "has expired".to_owned()),
        (other_host, "rejected our certificate", "db.example".to_owned()),
    ] {
        let acceptor = acceptor(&server_settings(&server)).expect("the settings are valid");
        connect_pair(&acceptor, &connector(&client_settings(&ca, None)).expect("the settings are valid"))
            .await
            .assert_rejected(server_message, &client_message);
    }
}

#[tokio::test]
async fn only_allowed_names_are_accepted() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let ca = TestCa::new(dir.path(), "ca");
    let (one, two) = (ca.sign_default("one"), ca.sign_default("two"));
    let base_settings = TlsSettings { trusted_ca_file: Some(ca.file.clone()), ..server_settings(&one) };
    let by_name = TlsSettings { allowed_common_names: vec!["one".to_owned()], ..base_settings.clone() };
    let by_host = TlsSettings { allowed_hostnames: vec!["localhost".to_owned()], ..base_settings.clone() };
    let by_other_host = TlsSettings { allowed_hostnames: vec!["db.example".to_owned()], ..base_settings };
    let connector_with =
        |certificate| connector(&client_settings(&ca, Some(certificate))).expect("the settings are valid");
    connect_pair(&acceptor(&by_name).expect("the settings are valid"), &connector_with(&one))
        .await
        .assert_ok();
    connect_pair(&acceptor(&by_name).expect("the settings are valid"), &connector_with(&two))
        .await
        .assert_rejected("common name [\"two\"] is not in the allowed list", "rejected our certificate");
    connect_pair(&acceptor(&by_host).expect("the settings are valid"), &connector_with(&two))
        .await
        .assert_ok();
    connect_pair(&acceptor(&by_other_host).expect("the settings are valid"), &connector_with(&two))
        .await
        .assert_rejected("none of the allowed host names", "rejected our certificate");
    // The allowed list also applies to servers on outgoing connections.
    let restricted =
        TlsSettings { allowed_common_names: vec!["two".to_owned()], ..client_settings(&ca, Some(&one)) };
    connect_pair(
        &acceptor(&server_settings(&one)).expect("the settings are valid"),
        &connector(&restricted).expect("the settings are valid"),
    )
    .await
    .assert_rejected("rejected our certificate", "is not in the allowed list");
}

#[tokio::test]
async fn handshake_fails_without_a_common_version() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let ca = TestCa::new(dir.path(), "ca");
    let new_only = TlsVersionRange { min: TlsVersion::Tls13, max: TlsVersion::Tls13 };
    let old_only = TlsVersionRange { min: TlsVersion::Tls12, max: TlsVersion::Tls12 };
    let acceptor =
        acceptor(&TlsSettings { versions: new_only, ..server_settings(&ca.sign_default("server")) })
            .expect("the settings are valid");
    let connector = connector(&TlsSettings { versions: old_only, ..client_settings(&ca, None) })
        .expect("the settings are valid");
    connect_pair(&acceptor, &connector).await.assert_rejected("no TLS version or cipher", "no TLS version");
}

#[tokio::test]
async fn auto_tls_certificate_works_and_is_reused() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let fixtures = dir.path().join("fixtures").join("peer");
    let settings = TlsSettings { auto_tls: true, ..TlsSettings::default() };
    settings.check(PortKind::Peer).expect("the settings are valid");
    let hosts = ["127.0.0.1".to_owned(), "localhost".to_owned()];
    let mut first = None;
    for _ in 0..2 {
        let generated = settings
            .identity(PortKind::Peer, Some(&fixtures), &hosts)
            .expect("the certificate can be generated")
            .expect("an identity is configured");
        let acceptor =
            TlsAcceptor::new(PortKind::Peer, &settings, &generated, &[]).expect("the settings are valid");
        let insecure_connector = TlsConnector::new(PortKind::Peer, &settings, Some(&generated), &[])
            .expect("the settings are valid");
        connect_pair(&acceptor, &insecure_connector).await.assert_ok();
        // The self-signed certificate can be used as its own CA.
        let trusting_settings =
            TlsSettings { trusted_ca_file: Some(fixtures.join("cert.pem")), ..TlsSettings::default() };
        connect_pair(&acceptor, &connector(&trusting_settings).expect("the settings are valid"))
            .await
            .assert_ok();
        let cert = std::fs::read(fixtures.join("cert.pem")).expect("the certificate is stored");
        assert_eq!(*first.get_or_insert(cert.clone()), cert, "the second start reuses the certificate");
    }
    // Without a directory, the certificate is kept in memory.
    let generated = settings
        .identity(PortKind::Peer, None, &hosts)
        .expect("the certificate can be generated")
        .expect("an identity is configured");
    let acceptor =
        TlsAcceptor::new(PortKind::Peer, &settings, &generated, &[]).expect("the settings are valid");
    connect_pair(&acceptor, &connector(&settings).expect("the settings are valid")).await.assert_ok();
}

#[tokio::test]
async fn expired_auto_tls_certificate_is_replaced() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let (cert, key) = TestCa::new(dir.path(), "ca").sign("old", expired);
    std::fs::rename(cert, dir.path().join("cert.pem")).expect("the certificate can be moved");
    std::fs::rename(key, dir.path().join("key.pem")).expect("the key can be moved");
    let settings = TlsSettings { auto_tls: true, ..TlsSettings::default() };
    let generated = settings.identity(PortKind::Client, Some(dir.path()), &["127.0.0.1".to_owned()]);
    let acceptor = TlsAcceptor::new(
        PortKind::Client,
        &settings,
        &generated.expect("the certificate can be generated").expect("an identity is configured"),
        &[],
    );
    let trusting_settings =
        TlsSettings { trusted_ca_file: Some(dir.path().join("cert.pem")), ..TlsSettings::default() };
    connect_pair(
        &acceptor.expect("the settings are valid"),
        &connector(&trusting_settings).expect("the settings are valid"),
    )
    .await
    .assert_ok();
}

#[tokio::test]
async fn silence_plain_text_and_a_closed_connection_end_the_handshake() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let ca = TestCa::new(dir.path(), "ca");
    let acceptor = acceptor(&server_settings(&ca.sign_default("server"))).expect("the settings are valid");
    let short_timeout = Duration::from_millis(20);
    let (_silent, server_pipe) = tokio::io::duplex(1024);
    assert!(matches!(acceptor.accept(server_pipe, short_timeout).await, Err(HandshakeError::Timeout(_))));
    let (mut plain, server_pipe) = tokio::io::duplex(1024);
    plain.write_all(b"GET / HTTP/1.1\r\n\r\n").await.expect("the request can be sent");
    let error = acceptor.accept(server_pipe, TIMEOUT).await.expect_err("plaintext is rejected");
    assert!(error.to_string().contains("is not using TLS"), "{error}");
    let (closed, server_pipe) = tokio::io::duplex(1024);
    drop(closed);
    assert!(matches!(acceptor.accept(server_pipe, TIMEOUT).await, Err(HandshakeError::Closed)));

    let connector = connector(&client_settings(&ca, None)).expect("the settings are valid");
    let (client_pipe, _silent) = tokio::io::duplex(1024);
    let error = connector
        .connect("localhost", client_pipe, short_timeout)
        .await
        .expect_err("the server does not respond");
    assert!(matches!(error, HandshakeError::Timeout(_)));
    let (client_pipe, _server_pipe) = tokio::io::duplex(1024);
    let error =
        connector.connect("no host", client_pipe, short_timeout).await.expect_err("the host name is invalid");
    assert!(error.to_string().contains("not a valid host name"), "{error}");
}

#[test]
fn certificate_without_common_name_matches_no_allowed_name() {
    // A certificate without a common name matches no allowed list.
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let ca = TestCa::new(dir.path(), "ca");
    let nameless = ca.sign("nameless", |params| {
        params.distinguished_name.remove(DnType::CommonName);
    });
    let server = ca.sign_default("server");
    let settings = TlsSettings {
        trusted_ca_file: Some(ca.file.clone()),
        allowed_common_names: vec!["nameless".to_owned()],
        ..server_settings(&server)
    };
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("the runtime can be built");
    let connector = connector(&client_settings(&ca, Some(&nameless))).expect("the settings are valid");
    runtime
        .block_on(connect_pair(&acceptor(&settings).expect("the settings are valid"), &connector))
        .assert_rejected("common name [] is not in the allowed list", "rejected our certificate");
}

/// Creates a self-signed CA certificate for 127.0.0.1, as `openssl req -x509` does.
fn self_signed(dir: &Path, name: &str, customize: impl FnOnce(&mut CertificateParams)) -> (PathBuf, PathBuf) {
    let mut params =
        CertificateParams::new(vec!["127.0.0.1".to_owned()]).expect("the certificate parameters are valid");
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    customize(&mut params);
    let key = KeyPair::generate().expect("a key can be generated");
    let (cert_file, key_file) = (dir.join(format!("{name}.pem")), dir.join(format!("{name}-key.pem")));
    std::fs::write(&cert_file, params.self_signed(&key).expect("the certificate can be signed").pem())
        .expect("the certificate file can be written");
    std::fs::write(&key_file, key.serialize_pem()).expect("the key file can be written");
    (cert_file, key_file)
}

#[tokio::test]
async fn ca_certificate_is_accepted_as_end_entity_only_on_exact_match() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let dir = dir.path();
    let (one, two) = (self_signed(dir, "one", |_| {}), self_signed(dir, "two", |_| {}));
    let trusted = dir.join("trusted.pem");
    let trust = |files: &[&PathBuf]| {
        let all: Vec<u8> =
            files.iter().flat_map(|file| std::fs::read(file).expect("the file exists")).collect();
        std::fs::write(&trusted, all).expect("the CA file can be written");
    };
    let settings = |certificate: &(PathBuf, PathBuf)| TlsSettings {
        trusted_ca_file: Some(trusted.clone()),
        ..server_settings(certificate)
    };
    let connect = async |server: &(PathBuf, PathBuf), client: &(PathBuf, PathBuf)| {
        let acceptor = acceptor(&settings(server)).expect("the settings are valid");
        connect_pair(&acceptor, &connector(&settings(client)).expect("the settings are valid")).await
    };
    trust(&[&one.0, &two.0]);
    connect(&one, &two).await.assert_ok();
    // A certificate with the same name but a different key is not trusted.
    let forged = dir.join("elsewhere");
    std::fs::create_dir(&forged).expect("the directory can be created");
    let forged = self_signed(&forged, "two", |_| {});
    connect(&one, &forged)
        .await
        .assert_rejected("a CA certificate that is not itself in", "rejected our certificate");
    let old = self_signed(dir, "old", expired);
    let server_only = self_signed(dir, "one-way", |params| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    });
    let other_host = self_signed(dir, "elsewhere-host", |params| {
        params.subject_alt_names =
            vec![rcgen::SanType::DnsName("db.example".to_owned().try_into().expect("the name is valid"))];
    });
    trust(&[&one.0, &old.0, &server_only.0, &other_host.0]);
    connect(&one, &old).await.assert_rejected("has expired", "expired");
    connect(&one, &server_only).await.assert_rejected("extended key usage", "rejected our certificate");
    connect(&server_only, &one).await.assert_ok();
    connect(&other_host, &one).await.assert_rejected("rejected our certificate", "its certificate");
    // A CA certificate that a trusted CA has signed is an intermediate CA, and is not accepted as an
    // end-entity certificate.
    let ca = TestCa::new(dir, "ca");
    let intermediate = ca.sign("below", |params| params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained));
    trust(&[&one.0, &ca.file]);
    connect(&one, &intermediate)
        .await
        .assert_rejected("a CA certificate that is not itself in", "rejected our certificate");
}
