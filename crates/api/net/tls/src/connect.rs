//! The client side of TLS connections.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use rustls::ClientConfig;
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::sign::SingleCertAndKey;
use rustls_pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::client::TlsStream;

use crate::accept::{allowed_names, load_exact_trust, verifier_error};
use crate::exact_trust::ExactTrust;
use crate::explain::HandshakeErrorContext;
use crate::reload::Reloadable;
use crate::verifiers::{AllowedNames, ServerVerifier};
use crate::{HandshakeError, PortKind, TlsError, TlsIdentity, TlsSettings, ciphers, pem, provider};

/// Performs the TLS handshake on outgoing connections.
pub struct TlsConnector {
    config: Reloadable<ClientConfig>,
    /// The names of the files and settings that error messages mention.
    error_context: HandshakeErrorContext,
}

impl fmt::Debug for TlsConnector {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Connector").field("error_context", &self.error_context).finish_non_exhaustive()
    }
}

impl TlsConnector {
    /// Creates a connector that verifies servers against the trusted CAs. It presents `client_cert_file` if
    /// that is set, and `identity` otherwise.
    ///
    /// Fails if no trusted CA is configured. The exception is auto TLS, with which any server is accepted.
    pub fn new(
        port: PortKind,
        settings: &TlsSettings,
        identity: Option<&TlsIdentity>,
        alpn: &[&[u8]],
    ) -> Result<Self, TlsError> {
        let client_identity = settings.client_identity(port).or_else(|| identity.cloned());
        let mut files = client_identity.as_ref().map(TlsIdentity::paths).unwrap_or_default();
        if !settings.is_self_signed() {
            files.extend(settings.server_cas().cloned());
            files.extend(settings.crl_file.clone());
        }
        let error_context = HandshakeErrorContext {
            ca_file: settings.server_cas().map(|path| path.display().to_string()).unwrap_or_default(),
            own_certificate: client_identity.as_ref().map(TlsIdentity::display_name).unwrap_or_default(),
            client_auth_setting: port.client_cert_auth_setting(),
        };
        let settings = settings.clone();
        let alpn: Vec<Vec<u8>> = alpn.iter().map(|name| name.to_vec()).collect();
        let make = move || client_config(port, &settings, client_identity.as_ref(), &alpn);
        Ok(Self { config: Reloadable::new(files, make)?, error_context })
    }

    /// Performs the handshake with the timeout `timeout`. `host` is the server's DNS name or IP address,
    /// without brackets.
    pub async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        host: &str,
        stream: S,
        timeout: Duration,
    ) -> Result<TlsStream<S>, HandshakeError> {
        let name = ServerName::try_from(host.to_owned())
            .map_err(|_| HandshakeError::Failed(format!("{host:?} is not a valid host name")))?;
        let connector = tokio_rustls::TlsConnector::from(self.config.current());
        match tokio::time::timeout(timeout, connector.connect(name, stream)).await {
            Ok(Ok(stream)) => Ok(stream),
            Ok(Err(error)) => Err(self.error_context.handshake_error(&error)),
            Err(_) => Err(HandshakeError::Timeout(timeout)),
        }
    }

    /// Describes the TLS error inside `error`, or returns `None` if it is not a TLS error.
    ///
    /// With TLS 1.3 the client completes its handshake before the server verifies the client certificate, so
    /// a rejection shows up on the first read.
    #[must_use]
    pub fn explain(&self, error: &io::Error) -> Option<String> {
        self.error_context.explain_io(error)
    }
}

/// Wraps `inner`, which verifies servers against the `trusted` certificates. The result also accepts a server
/// that presents one of those CA certificates as its own, which rustls never does.
#[must_use]
pub fn verifier_accepting_trusted_ca_certs(
    inner: Arc<WebPkiServerVerifier>,
    trusted: Vec<CertificateDer<'static>>,
) -> Arc<dyn ServerCertVerifier> {
    ServerVerifier::new(Some(inner), ExactTrust { trusted, revoked: Vec::new() }, AllowedNames::default())
}

/// Returns a verifier that accepts any server that holds the key of its certificate.
///
/// Use it only for peers with automatically generated certificates, which cannot be verified, and for clients
/// that are configured to skip verification.
#[must_use]
pub fn insecure_verifier() -> Arc<dyn ServerCertVerifier> {
    ServerVerifier::new(None, ExactTrust::default(), AllowedNames::default())
}

fn client_config(
    port: PortKind,
    settings: &TlsSettings,
    client_identity: Option<&TlsIdentity>,
    alpn: &[Vec<u8>],
) -> Result<ClientConfig, TlsError> {
    let setup_error = |error: rustls::Error| TlsError::Setup(error.to_string());
    let builder = ClientConfig::builder_with_provider(ciphers::provider_for(settings)?)
        .with_protocol_versions(&settings.versions.supported())
        .map_err(setup_error)?
        .dangerous()
        .with_custom_certificate_verifier(server_verifier(port, settings)?);
    let mut config = match client_identity {
        Some(identity) => builder
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity.load_for_handshake()?))),
        None => builder.with_no_client_auth(),
    };
    config.resumption = Resumption::disabled();
    config.alpn_protocols = alpn.to_vec();
    Ok(config)
}

fn server_verifier(port: PortKind, settings: &TlsSettings) -> Result<Arc<dyn ServerCertVerifier>, TlsError> {
    if settings.is_self_signed() {
        return Ok(insecure_verifier());
    }
    let setting = port.setting("trusted-ca-file");
    let Some(path) = settings.server_cas() else {
        return Err(TlsError::MissingCa {
            required_by: "connecting to an https:// URL".to_owned(),
            missing: setting,
        });
    };
    let roots = Arc::new(pem::read_root_store(&setting, path, &settings.password)?);
    // The CA certificates that a server may present as its own certificate, and the revocation lists.
    let exact = load_exact_trust(port, settings, path)?;
    let mut builder = WebPkiServerVerifier::builder_with_provider(roots, provider());
    if settings.crl_file.is_some() {
        builder = builder.with_crls(exact.revoked.clone()).allow_unknown_revocation_status();
    }
    let inner = builder.build().map_err(|error| verifier_error(port, settings, path, &error))?;
    Ok(ServerVerifier::new(Some(inner), exact, allowed_names(port, settings)?))
}
