//! Tests of the certificates that Event Store nodes use: password-protected files and those of public CAs.

use p12_keystore::{Certificate, KeyStore, KeyStoreEntry, PrivateKey, PrivateKeyChain};
use quorate_tls::FilePassword;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use super::*;

fn certificate_der(file: &Path) -> CertificateDer<'static> {
    CertificateDer::from_pem_file(file).expect("the certificate is readable")
}

#[tokio::test]
async fn pkcs12_archive_is_served_with_its_password_and_a_der_ca_is_trusted() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let ca = TestCa::new(dir.path(), "ca");
    let (cert, key) = ca.sign_default("node");
    let key = PrivateKeyDer::from_pem_file(key).expect("the key is readable");
    let key = PrivateKey::from_der(key.secret_der()).expect("the key is PKCS #8");
    let parse = |file| Certificate::from_der(&certificate_der(file)).expect("the certificate is valid");
    let mut store = KeyStore::new();
    let chain = PrivateKeyChain::new("id", key, [parse(&ca.file), parse(&cert)]);
    store.add_entry("node", KeyStoreEntry::PrivateKeyChain(chain));
    let roots = dir.path().join("roots");
    let archive = roots.join("node.pfx");
    let bytes = store.writer("word").write().expect("the archive can be encoded");
    std::fs::create_dir(&roots)
        .and_then(|()| std::fs::write(&archive, bytes))
        .and_then(|()| std::fs::write(roots.join("ca.der"), certificate_der(&ca.file)))
        .expect("the files can be written");

    let with_password = |password: &str| TlsSettings {
        password: FilePassword(password.to_owned()),
        ..server_settings(&(archive.clone(), archive.clone()))
    };
    let error = acceptor(&with_password("wrong")).expect_err("the password is wrong").to_string();
    assert!(error.contains("check its password"), "{error}");
    let server = acceptor(&with_password("word")).expect("the archive is usable");
    let client = connector(&TlsSettings { trusted_ca_file: Some(roots), ..TlsSettings::default() });
    connect_pair(&server, &client.expect("the directory has a CA")).await.assert_ok();
}

#[tokio::test]
async fn nodes_with_server_only_certificates_are_identified_by_a_wildcard_common_name() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let (ca, other_ca) = (TestCa::new(dir.path(), "ca"), TestCa::new(dir.path(), "other"));
    let node = |issuer: &TestCa, name: &str, accepts_server_usage| {
        let certificate = issuer.sign(name, |params| {
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
            params.subject_alt_names.truncate(1);
        });
        TlsSettings {
            allowed_common_names: vec!["*.db.example".to_owned()],
            identifies_by_common_name: true,
            accepts_server_usage,
            ..client_settings(&ca, Some(&certificate))
        }
    };
    let connects = async |server: TlsSettings, client: TlsSettings| {
        let (server, client) = (acceptor(&server), connector(&client));
        let result = connect_pair(&server.expect("a valid server"), &client.expect("a valid client")).await;
        result.server.is_ok() && result.client.is_ok()
    };
    let first = || node(&ca, "a.db.example", true);
    assert!(connects(first(), node(&ca, "b.db.example", true)).await);
    assert!(!connects(node(&ca, "a.db.example", false), node(&ca, "b.db.example", true)).await);
    for (issuer, name) in [(&ca, "b.shop.example"), (&ca, "x.b.db.example"), (&other_ca, "b.db.example")] {
        assert!(!connects(first(), node(issuer, name, true)).await, "{name} as a client");
        assert!(!connects(node(issuer, name, true), first()).await, "{name} as a server");
    }
}
