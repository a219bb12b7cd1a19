//! Client TLS settings: the trusted CAs and the client certificate.
//!
//! Invariant: the files are read again for each connection, so renewed certificates take effect without a
//! restart.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_tls::{insecure_verifier, verifier_accepting_trusted_ca_certs};
use rustls::client::WebPkiServerVerifier;
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};

use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::error::{Error, ErrorKind};

/// The CAs that a client trusts, and the certificate that it presents.
///
/// ```
/// use quorate_client::ClientTls;
///
/// let tls = ClientTls::new().ca_file("ca.pem").certificate_files("client.pem", "client-key.pem");
/// # let _ = tls;
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct ClientTls {
    ca_file: Option<PathBuf>,
    certificate: Option<(PathBuf, PathBuf)>,
    server_name: Option<String>,
    trust_anyone: bool,
}

impl ClientTls {
    /// Returns settings that trust the system's CAs, or those in `SSL_CERT_FILE` and `SSL_CERT_DIR` if either
    /// variable is set. [`ClientTls::ca_file`] replaces them.
    pub fn new() -> Self {
        Self::default()
    }

    /// Trusts servers whose certificates chain to one of the CA certificates in this PEM file.
    pub fn ca_file(self, file: impl Into<PathBuf>) -> Self {
        Self { ca_file: Some(file.into()), ..self }
    }

    /// Presents this certificate chain (PEM, leaf first) and private key (PEM) to servers that request a
    /// client certificate.
    pub fn certificate_files(self, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        Self { certificate: Some((certificate.into(), key.into())), ..self }
    }

    /// Verifies the server's certificate against this name instead of the endpoint's host.
    pub fn server_name(self, name: impl Into<String>) -> Self {
        Self { server_name: Some(name.into()), ..self }
    }

    /// Disables verification of the server's certificate. A man in the middle can then read and modify all
    /// traffic, so use this only for testing.
    pub fn insecure_trust_anyone(self) -> Self {
        Self { trust_anyone: true, ..self }
    }

    /// Performs a TLS handshake on `stream` with the server `host`, for callers that use HTTP/1.1.
    ///
    /// # Errors
    /// - `Config`: the TLS files or the server name are invalid; correct them.
    /// - `Unreachable`: the handshake failed; check the server's certificate, or retry on a new connection.
    pub async fn secure<S>(&self, host: &str, stream: S) -> Result<TlsStream<S>, Error>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        self.secure_for("http/1.1", host, stream).await
    }

    /// Like [`ClientTls::secure`], for the protocol with the given ALPN name.
    ///
    /// # Errors
    /// The same as for [`ClientTls::secure`].
    pub async fn secure_for<S>(&self, protocol: &str, host: &str, stream: S) -> Result<TlsStream<S>, Error>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let mut config = self.load()?;
        config.alpn_protocols = vec![protocol.into()];
        self.connect(config, host, stream).await
    }

    /// Performs the handshake with the server that was dialed as `host`.
    pub(crate) async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        config: ClientConfig,
        host: &str,
        stream: S,
    ) -> Result<TlsStream<S>, Error> {
        let name = self.server_name.as_deref().unwrap_or(host);
        let name = ServerName::try_from(name.to_owned())
            .map_err(|_| Error::config(format!("{name:?} is not a valid TLS server name")))?;
        let connected = TlsConnector::from(Arc::new(config)).connect(name, stream).await;
        connected.map_err(|error| Error::new(ErrorKind::Unreachable, format!("TLS: {error}")))
    }

    /// Reads the files and builds the rustls configuration.
    pub(crate) fn load(&self) -> Result<ClientConfig, Error> {
        let provider = Arc::new(ring::default_provider());
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(|error| Error::config(format!("TLS: {error}")))?;
        let verifier = if self.trust_anyone {
            insecure_verifier()
        } else {
            let (roots, trusted) = self.load_roots()?;
            let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider).build();
            // openssl marks self-signed certificates as CA certificates too, so a trusted certificate is also
            // accepted as the server's own.
            verifier_accepting_trusted_ca_certs(
                verifier.map_err(|error| Error::config(format!("TLS: {error}")))?,
                trusted,
            )
        };
        let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
        let mut config = match &self.certificate {
            None => builder.with_no_client_auth(),
            Some((certificate, key)) => {
                let chain = load_certificates(certificate)?;
                let secret = PrivateKeyDer::from_pem_file(key).map_err(|error| {
                    Error::config(format!("cannot load the key file {}: {error}", key.display()))
                })?;
                builder.with_client_auth_cert(chain, secret).map_err(|error| {
                    Error::config(format!("{} and {}: {error}", certificate.display(), key.display()))
                })?
            }
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(config)
    }

    fn load_roots(&self) -> Result<(RootCertStore, Vec<CertificateDer<'static>>), Error> {
        let Some(file) = &self.ca_file else {
            let trusted =
                quorate_tls::system_certificates().map_err(|error| Error::config(error.to_string()))?;
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(trusted.iter().cloned());
            return Ok((roots, trusted));
        };
        let mut roots = RootCertStore::empty();
        let trusted = load_certificates(file)?;
        for certificate in &trusted {
            roots.add(certificate.clone()).map_err(|error| {
                Error::config(format!("cannot load the CA file {}: {error}", file.display()))
            })?;
        }
        Ok((roots, trusted))
    }
}

fn load_certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let invalid = |reason: String| {
        Error::config(format!("cannot load the certificate file {}: {reason}", file.display()))
    };
    let parsed = CertificateDer::pem_file_iter(file)
        .and_then(Iterator::collect::<Result<Vec<_>, _>>)
        .map_err(|error| invalid(error.to_string()))?;
    if parsed.is_empty() { Err(invalid("it contains no certificate".to_owned())) } else { Ok(parsed) }
}
