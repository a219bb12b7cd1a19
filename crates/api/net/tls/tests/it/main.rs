//! Integration tests of the TLS crate. They use certificate files and an in-memory pipe.

mod files;
mod handshake;
mod node_certificates;
mod reload;
mod revoked;

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_tls::{HandshakeError, PortKind, TlsAcceptor, TlsConnector, TlsError, TlsIdentity, TlsSettings};
use rcgen::{BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

const TIMEOUT: Duration = Duration::from_secs(5);

/// A test CA that writes the certificates it signs to a directory.
struct TestCa {
    issuer: Issuer<'static, KeyPair>,
    file: PathBuf,
    dir: PathBuf,
}

impl TestCa {
    fn new(dir: &Path, name: &str) -> Self {
        let mut params = CertificateParams::new(Vec::new()).expect("the certificate parameters are valid");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().expect("a key can be generated");
        let file = dir.join(format!("{name}.pem"));
        std::fs::write(&file, params.self_signed(&key).expect("the certificate can be signed").pem())
            .expect("the CA file can be written");
        Self { issuer: Issuer::new(params, key), file, dir: dir.to_owned() }
    }

    /// Signs a certificate for localhost and 127.0.0.1, after applying `customize` to its parameters. Writes
    /// it to `<name>.pem` and its key to `<name>-key.pem`.
    fn sign(&self, name: &str, customize: impl FnOnce(&mut CertificateParams)) -> (PathBuf, PathBuf) {
        let hosts = vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
        let mut params = CertificateParams::new(hosts).expect("the certificate parameters are valid");
        params.distinguished_name.push(DnType::CommonName, name);
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        customize(&mut params);
        let key = KeyPair::generate().expect("a key can be generated");
        let cert = params.signed_by(&key, &self.issuer).expect("the certificate can be signed");
        let (cert_file, key_file) =
            (self.dir.join(format!("{name}.pem")), self.dir.join(format!("{name}-key.pem")));
        std::fs::write(&key_file, key.serialize_pem()).expect("the key file can be written");
        std::fs::write(&cert_file, cert.pem()).expect("the certificate file can be written");
        (cert_file, key_file)
    }

    fn sign_default(&self, name: &str) -> (PathBuf, PathBuf) {
        self.sign(name, |_| {})
    }
}

fn expired(params: &mut CertificateParams) {
    params.not_before = rcgen::date_time_ymd(2001, 1, 1);
    params.not_after = rcgen::date_time_ymd(2002, 1, 1);
}

/// Returns server settings that present the given certificate.
fn server_settings((cert, key): &(PathBuf, PathBuf)) -> TlsSettings {
    TlsSettings { cert_file: Some(cert.clone()), key_file: Some(key.clone()), ..TlsSettings::default() }
}

/// Returns client settings that trust `ca` and present the given certificate, if any.
fn client_settings(ca: &TestCa, certificate: Option<&(PathBuf, PathBuf)>) -> TlsSettings {
    TlsSettings {
        cert_file: certificate.map(|(cert, _)| cert.clone()),
        key_file: certificate.map(|(_, key)| key.clone()),
        trusted_ca_file: Some(ca.file.clone()),
        ..TlsSettings::default()
    }
}

fn identity(settings: &TlsSettings) -> Option<TlsIdentity> {
    settings.identity(PortKind::Peer, None, &[]).expect("the identity can be loaded")
}

fn acceptor(settings: &TlsSettings) -> Result<TlsAcceptor, TlsError> {
    settings.check(PortKind::Peer)?;
    TlsAcceptor::new(PortKind::Peer, settings, &identity(settings).expect("a certificate is configured"), &[])
}

fn connector(settings: &TlsSettings) -> Result<TlsConnector, TlsError> {
    TlsConnector::new(PortKind::Peer, settings, identity(settings).as_ref(), &[])
}

/// The result of a connection attempt on each side.
#[derive(Debug)]
struct ConnectionResult {
    server: Result<(), String>,
    client: Result<(), String>,
}

impl ConnectionResult {
    #[track_caller]
    fn assert_ok(self) {
        assert!(self.server.is_ok() && self.client.is_ok(), "{self:?}");
    }

    #[track_caller]
    fn assert_rejected(self, server_message: &str, client_message: &str) {
        let (server, client) = (
            self.server.expect_err("the server reports an error"),
            self.client.expect_err("the client reports an error"),
        );
        assert!(server.contains(server_message), "server error: {server}");
        assert!(client.contains(client_message), "client error: {client}");
    }
}

/// Connects `connector` to `acceptor` and echoes one byte.
async fn connect_pair(acceptor: &TlsAcceptor, connector: &TlsConnector) -> ConnectionResult {
    let (client_pipe, server_pipe) = tokio::io::duplex(64 * 1024);
    let text = |error: HandshakeError| error.to_string();
    let server = async {
        let mut stream = acceptor.accept(server_pipe, TIMEOUT).await.map_err(text)?;
        let byte = stream.read_u8().await.map_err(|error| error.to_string())?;
        stream.write_u8(byte).await.map_err(|error| error.to_string())?;
        stream.flush().await.map_err(|error| error.to_string())
    };
    let client = async {
        let mut stream = connector.connect("127.0.0.1", client_pipe, TIMEOUT).await.map_err(text)?;
        let explain = |error: std::io::Error| connector.explain(&error).unwrap_or_else(|| error.to_string());
        stream.write_u8(7).await.map_err(explain)?;
        stream.flush().await.map_err(explain)?;
        let byte = stream.read_u8().await.map_err(explain)?;
        assert_eq!(byte, 7);
        Ok(())
    };
    let (server, client) = tokio::join!(server, client);
    ConnectionResult { server, client }
}
