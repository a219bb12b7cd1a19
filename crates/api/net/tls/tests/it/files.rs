//! Tests that invalid files and settings are rejected with an error that names them.

use quorate_tls::{TlsVersion, TlsVersionRange};

use super::*;

#[test]
fn unusable_files_are_reported_with_their_setting() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let ca = TestCa::new(dir.path(), "ca");
    let (good, other) = (ca.sign_default("good"), ca.sign_default("other"));
    let missing = dir.path().join("missing.pem");
    let garbage = dir.path().join("garbage.pem");
    std::fs::write(&garbage, b"not PEM at all").expect("the file can be written");
    let broken = dir.path().join("broken.pem");
    std::fs::write(&broken, "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n")
        .expect("the file can be written");
    let text = |path: &Path| path.display().to_string();
    for (settings, expected) in [
        (
            server_settings(&(missing.clone(), good.1.clone())),
            format!("peer-cert-file: cannot read {}: No such file", text(&missing)),
        ),
        (
            server_settings(&(good.0.clone(), missing.clone())),
            format!("peer-key-file: cannot read {}: No such file", text(&missing)),
        ),
        (
            server_settings(&(garbage.clone(), good.1.clone())),
            format!("peer-cert-file: {} contains no certificate", text(&garbage)),
        ),
        (
            server_settings(&(good.0.clone(), good.0.clone())),
            format!("peer-key-file: {} contains no usable private key", text(&good.0)),
        ),
        (
            server_settings(&(broken.clone(), good.1.clone())),
            format!("peer-cert-file: {}: no usable", text(&broken)),
        ),
        (
            server_settings(&(good.0.clone(), other.1.clone())),
            format!("{}: this key does not match the certificate in {}", text(&other.1), text(&good.0)),
        ),
        (
            TlsSettings { trusted_ca_file: Some(missing.clone()), ..server_settings(&good) },
            format!("peer-trusted-ca-file: cannot read {}", text(&missing)),
        ),
        (
            TlsSettings { trusted_ca_file: Some(broken.clone()), ..server_settings(&good) },
            format!("peer-trusted-ca-file: {}: no usable CA", text(&broken)),
        ),
    ] {
        let error = settings.check(PortKind::Peer).expect_err(&expected).to_string();
        assert!(error.starts_with(&expected), "{error}\ndoes not start with\n{expected}");
    }
    server_settings(&good).check(PortKind::Peer).expect("a matching pair is accepted");
}

#[test]
fn conflicting_or_incomplete_settings_are_rejected() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let ca = TestCa::new(dir.path(), "ca");
    let good = ca.sign_default("good");
    let names = vec!["a".to_owned()];
    for (settings, expected) in [
        (TlsSettings { key_file: None, ..server_settings(&good) }, "cert-file is set without key-file"),
        (TlsSettings { cert_file: None, ..server_settings(&good) }, "key-file is set without cert-file"),
        (
            TlsSettings { client_cert_file: Some(good.0.clone()), ..server_settings(&good) },
            "client-cert-file is set without client-key-file",
        ),
        (
            TlsSettings { client_cert_auth: true, ..server_settings(&good) },
            "client-cert-auth requires trusted-ca-file",
        ),
        (
            TlsSettings { allowed_hostnames: names.clone(), ..server_settings(&good) },
            "client-cert-allowed-hostname requires trusted-ca-file",
        ),
        (
            TlsSettings {
                allowed_hostnames: names.clone(),
                allowed_common_names: names,
                trusted_ca_file: Some(ca.file.clone()),
                ..server_settings(&good)
            },
            "client-cert-allowed-cn and client-cert-allowed-hostname are mutually exclusive",
        ),
        (
            TlsSettings {
                versions: TlsVersionRange { min: TlsVersion::Tls13, max: TlsVersion::Tls12 },
                ..TlsSettings::default()
            },
            "tls-min-version TLS1.3 is greater than tls-max-version TLS1.2",
        ),
        (
            TlsSettings { self_signed_years: 0, ..TlsSettings::default() },
            "self-signed-cert-validity: must be",
        ),
    ] {
        let error = settings.check(PortKind::Client).expect_err(expected).to_string();
        assert!(error.starts_with(expected), "{error}");
    }
    assert!(TlsVersion::parse("tls-min-version", "TLS1.1").is_err());
    assert_eq!(TlsVersion::parse("tls-min-version", "TLS1.2"), Ok(TlsVersion::Tls12));
}

#[test]
fn connector_requires_a_ca_unless_auto_tls_is_enabled() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let good = TestCa::new(dir.path(), "ca").sign_default("good");
    let error =
        connector(&server_settings(&good)).expect_err("a connector without a CA is rejected").to_string();
    assert!(error.starts_with("connecting to an https:// URL requires peer-trusted-ca-file"), "{error}");
    assert!(connector(&TlsSettings { auto_tls: true, ..TlsSettings::default() }).is_ok());
}
