//! Tests of certificate revocation lists and of cipher suite selection.

use quorate_tls::{TlsSettings, TlsVersion, TlsVersionRange};
use rcgen::{CertificateRevocationListParams, KeyIdMethod, RevokedCertParams, SerialNumber, date_time_ymd};

use super::*;

const REVOKED: u64 = 77;

/// Returns a revocation list, signed by `ca`, that revokes these serial numbers.
fn revocation_list(ca: &TestCa, serials: &[u64]) -> rcgen::CertificateRevocationList {
    let revoked = |serial: &u64| RevokedCertParams {
        serial_number: SerialNumber::from(*serial),
        revocation_time: date_time_ymd(2020, 1, 1),
        reason_code: None,
        invalidity_date: None,
    };
    let params = CertificateRevocationListParams {
        this_update: date_time_ymd(2020, 1, 1),
        next_update: date_time_ymd(2120, 1, 1),
        crl_number: SerialNumber::from(1),
        issuing_distribution_point: None,
        revoked_certs: serials.iter().map(revoked).collect(),
        key_identifier_method: KeyIdMethod::Sha256,
    };
    params.signed_by(&ca.issuer).expect("the revocation list can be signed")
}

fn with_serial(ca: &TestCa, name: &str, serial: u64) -> (PathBuf, PathBuf) {
    ca.sign(name, |params| params.serial_number = Some(SerialNumber::from(serial)))
}

#[tokio::test]
async fn only_revoked_certificates_are_rejected_on_both_sides() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let ca = TestCa::new(dir.path(), "ca");
    let (revoked, good) = (with_serial(&ca, "revoked", REVOKED), with_serial(&ca, "good", REVOKED + 1));
    let (pem, der) = (dir.path().join("crl.pem"), dir.path().join("crl.der"));
    std::fs::write(&pem, revocation_list(&ca, &[REVOKED, 5]).pem().expect("the list can be encoded as PEM"))
        .expect("the file can be written");
    std::fs::write(&der, revocation_list(&ca, &[REVOKED]).der()).expect("the file can be written");
    for crl in [&pem, &der] {
        let settings = TlsSettings {
            trusted_ca_file: Some(ca.file.clone()),
            crl_file: Some(crl.clone()),
            ..server_settings(&good)
        };
        let verifying_acceptor = acceptor(&settings).expect("the settings are valid");
        let bad = connector(&client_settings(&ca, Some(&revoked))).expect("the settings are valid");
        connect_pair(&verifying_acceptor, &bad)
            .await
            .assert_rejected("it has been revoked", &revoked.0.display().to_string());
        let valid = connector(&client_settings(&ca, Some(&good))).expect("the settings are valid");
        connect_pair(&verifying_acceptor, &valid).await.assert_ok();
        // The same list applies to servers on outgoing connections.
        let settings = TlsSettings { crl_file: Some(crl.clone()), ..client_settings(&ca, Some(&good)) };
        let verifying_connector = connector(&settings).expect("the settings are valid");
        let serves_revoked = acceptor(&server_settings(&revoked)).expect("the settings are valid");
        connect_pair(&serves_revoked, &verifying_connector)
            .await
            .assert_rejected("rejected our certificate", "it has been revoked");
        connect_pair(
            &acceptor(&server_settings(&good)).expect("the settings are valid"),
            &verifying_connector,
        )
        .await
        .assert_ok();
    }
}

#[tokio::test]
async fn revocation_list_applies_only_to_its_own_ca() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let (ca, other) = (TestCa::new(dir.path(), "ca"), TestCa::new(dir.path(), "other"));
    let crl = dir.path().join("crl.pem");
    std::fs::write(&crl, revocation_list(&other, &[REVOKED]).pem().expect("the list can be encoded as PEM"))
        .expect("the file can be written");
    let certificate = with_serial(&ca, "same-serial", REVOKED);
    let settings = TlsSettings {
        trusted_ca_file: Some(ca.file.clone()),
        crl_file: Some(crl),
        ..server_settings(&ca.sign_default("server"))
    };
    let connector = connector(&client_settings(&ca, Some(&certificate))).expect("the settings are valid");
    connect_pair(&acceptor(&settings).expect("the settings are valid"), &connector).await.assert_ok();
}

#[test]
fn unusable_revocation_lists_are_reported() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let ca = TestCa::new(dir.path(), "ca");
    let server = ca.sign_default("server");
    let crl = dir.path().join("crl.pem");
    let check = |text: &[u8], ca_file: Option<PathBuf>| {
        std::fs::write(&crl, text).expect("the file can be written");
        let settings =
            TlsSettings { trusted_ca_file: ca_file, crl_file: Some(crl.clone()), ..server_settings(&server) };
        settings.check(PortKind::Peer).expect_err("the settings are rejected").to_string()
    };
    let trusted = Some(ca.file.clone());
    let name = format!("peer-crl-file: {}: ", crl.display());
    let certificate = std::fs::read(&server.0).expect("the certificate file is readable");
    let error = check(&certificate, trusted.clone());
    assert_eq!(error, format!("{name}it contains no certificate revocation list (BEGIN X509 CRL)"));
    let error = check(b"no list at all", trusted);
    assert!(error.starts_with(&name), "{error}");
    let error = check(&certificate, None);
    assert!(error.starts_with("peer-crl-file requires peer-trusted-ca-file"), "{error}");
}

#[tokio::test]
async fn only_the_cipher_suites_that_are_named_are_offered() {
    const AES_128: &str = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256";
    const AES_256: &str = "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384";
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let ca = TestCa::new(dir.path(), "ca");
    let server = ca.sign_default("server");
    let old_only = TlsVersionRange { min: TlsVersion::Tls12, max: TlsVersion::Tls12 };
    let names = |names: &[&str]| names.iter().map(|&name| name.to_owned()).collect::<Vec<_>>();
    let limited = |suites: &[&str]| TlsSettings { cipher_suites: names(suites), ..server_settings(&server) };
    let connector_with = |versions, suites: &[&str]| {
        connector(&TlsSettings { versions, cipher_suites: names(suites), ..client_settings(&ca, None) })
            .expect("the settings are valid")
    };
    let aes_256 = acceptor(&limited(&[AES_256])).expect("the settings are valid");
    connect_pair(&aes_256, &connector_with(old_only, &[AES_128, AES_256])).await.assert_ok();
    connect_pair(&aes_256, &connector_with(old_only, &[AES_128]))
        .await
        .assert_rejected("no TLS version or cipher", "");
    // TLS 1.3 has its own suites. All of them stay enabled unless the list names some.
    connect_pair(&aes_256, &connector_with(TlsVersionRange::default(), &[AES_128])).await.assert_ok();
    let one_of_each =
        acceptor(&limited(&[AES_256, "TLS_AES_128_GCM_SHA256"])).expect("the settings are valid");
    let chacha = connector_with(TlsVersionRange::default(), &[AES_128, "TLS_CHACHA20_POLY1305_SHA256"]);
    connect_pair(&one_of_each, &chacha).await.assert_rejected("", "");
}

#[test]
fn cipher_suite_names_are_validated() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let server = TestCa::new(dir.path(), "ca").sign_default("server");
    let check = |suites: &[&str], min| {
        let versions = TlsVersionRange { min, ..TlsVersionRange::default() };
        let cipher_suites = suites.iter().map(|&name| name.to_owned()).collect();
        TlsSettings { cipher_suites, versions, ..server_settings(&server) }.check(PortKind::Client)
    };
    let valid = ["TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305", "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"];
    assert_eq!(check(&valid, TlsVersion::Tls12), Ok(()));
    assert_eq!(check(&[valid[0], "TLS_RSA_WITH_AES_128_CBC_SHA"], TlsVersion::Tls12), Ok(()));
    assert!(check(&[valid[0], "TLS_MISSPELLED"], TlsVersion::Tls12).is_err());
    let unknown = check(&["TLS_RSA_WITH_AES_128_CBC_SHA"], TlsVersion::Tls12)
        .expect_err("the cipher suite is rejected")
        .to_string();
    assert!(
        unknown.contains("\"TLS_RSA_WITH_AES_128_CBC_SHA\" is not a supported cipher suite"),
        "{unknown}"
    );
    assert!(unknown.contains("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"), "{unknown}");
    assert_eq!(check(&valid, TlsVersion::Tls13), Err(TlsError::CipherSuitesWithTls13));
}
