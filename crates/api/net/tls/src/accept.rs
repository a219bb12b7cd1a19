//! The server side of TLS connections.

use std::fmt;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls::ServerConfig;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, VerifierBuilderError, WebPkiClientVerifier};
use rustls::sign::SingleCertAndKey;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio_rustls::server::TlsStream;

use crate::address;
use crate::exact_trust::ExactTrust;
use crate::explain::HandshakeErrorContext;
use crate::pem;
use crate::reload::Reloadable;
use crate::verifiers::{AllowedNames, ClientVerifier};
use crate::{
    AddressError, FilePassword, HandshakeError, MaybeTlsStream, PortKind, TlsError, TlsIdentity, TlsSettings,
    ciphers, provider,
};

/// The limits, in reads and in time, on draining a connection after a failed handshake.
const LINGER_READS_MAX: usize = 64;
const LINGER_TIMEOUT: Duration = Duration::from_millis(500);

/// Performs the TLS handshake on connections that a listener has accepted.
pub struct TlsAcceptor {
    config: Reloadable<LoadedServerConfig>,
    names: HandshakeErrorContext,
    checks_addresses: bool,
}

/// The server configuration built from the certificate files.
struct LoadedServerConfig {
    config: Arc<ServerConfig>,
    expiry: Option<SystemTime>,
}

impl fmt::Debug for TlsAcceptor {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Acceptor").field("names", &self.names).finish_non_exhaustive()
    }
}

impl TlsAcceptor {
    /// Creates an acceptor that presents `identity` and offers the protocols in `alpn`, most preferred first.
    pub fn new(
        port: PortKind,
        settings: &TlsSettings,
        identity: &TlsIdentity,
        alpn: &[&[u8]],
    ) -> Result<Self, TlsError> {
        let requires_client_cert = settings.requires_client_certs();
        let mut files = identity.paths();
        let ca = settings.trusted_ca_file.clone().filter(|_| requires_client_cert);
        files.extend(ca.clone());
        files.extend(settings.crl_file.clone().filter(|_| requires_client_cert));
        let names = HandshakeErrorContext {
            ca_file: ca.as_ref().map(|path| path.display().to_string()).unwrap_or_default(),
            own_certificate: identity.display_name(),
            client_auth_setting: if settings.client_cert_auth {
                port.client_cert_auth_setting()
            } else {
                port.setting("trusted-ca-file")
            },
        };
        let checks_addresses = requires_client_cert && settings.check_addresses;
        let (settings, identity) = (settings.clone(), identity.clone());
        let alpn: Vec<Vec<u8>> = alpn.iter().map(|name| name.to_vec()).collect();
        let make = move || server_config(port, &settings, &identity, &alpn);
        Ok(Self { config: Reloadable::new(files, make)?, names, checks_addresses })
    }

    /// Returns the earliest expiry time in the certificate chain that is currently presented.
    #[must_use]
    pub fn expiry(&self) -> Option<SystemTime> {
        self.config.current().expiry
    }

    /// Performs the handshake with the timeout `timeout`. A rejected client receives a TLS alert with the
    /// reason before the connection is closed.
    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
        timeout: Duration,
    ) -> Result<TlsStream<S>, HandshakeError> {
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::clone(&self.config.current().config));
        match tokio::time::timeout(timeout, acceptor.accept(stream).into_fallible()).await {
            Ok(Ok(stream)) => Ok(stream),
            Ok(Err((error, stream))) => {
                linger(stream).await;
                Err(self.names.handshake_error(&error))
            }
            Err(_) => Err(HandshakeError::Timeout(timeout)),
        }
    }

    /// Checks that the client's certificate is valid for the address `source`, if the settings require it.
    /// DNS lookups for the certificate's names take at most a few seconds.
    pub async fn check_address<S>(
        &self,
        stream: &MaybeTlsStream<S>,
        source: IpAddr,
    ) -> Result<(), AddressError> {
        let MaybeTlsStream::Tls(stream) = stream else { return Ok(()) };
        match stream.get_ref().1.peer_certificates().and_then(<[_]>::first) {
            Some(certificate) if self.checks_addresses => address::check(certificate, source).await,
            _ => Ok(()),
        }
    }
}

/// Returns the common names of the client's certificate, which the handshake has verified. The result is
/// empty if the client presented no certificate.
#[must_use]
pub fn common_names_of<S>(stream: &TlsStream<S>) -> Vec<String> {
    let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    certificate.map(pem::common_names).unwrap_or_default()
}

/// Returns the common names of the first certificate in `file`.
pub fn common_names_in(setting: &str, file: &Path, password: &FilePassword) -> Result<Vec<String>, TlsError> {
    Ok(pem::read_certificates(setting, file, password)?.first().map(pem::common_names).unwrap_or_default())
}

/// Closes a connection whose handshake failed, and drains a limited amount of remaining input. Closing with
/// unread data would reset the connection, and the client might not receive the alert.
async fn linger<S: AsyncRead + AsyncWrite + Unpin>(mut stream: S) {
    let drain = async {
        stream.shutdown().await?;
        let mut buffer = [0; 1024];
        for _ in 0..LINGER_READS_MAX {
            if stream.read(&mut buffer).await? == 0 {
                break;
            }
        }
        Ok::<(), std::io::Error>(())
    };
    // The connection is being closed, so errors and timeouts do not matter.
    let _ = tokio::time::timeout(LINGER_TIMEOUT, drain).await;
}

fn server_config(
    port: PortKind,
    settings: &TlsSettings,
    identity: &TlsIdentity,
    alpn: &[Vec<u8>],
) -> Result<LoadedServerConfig, TlsError> {
    let setup_error = |error: rustls::Error| TlsError::Setup(error.to_string());
    let key = identity.load_for_handshake()?;
    let expiry = pem::chain_expiry(&key.cert);
    let builder = ServerConfig::builder_with_provider(ciphers::provider_for(settings)?)
        .with_protocol_versions(&settings.versions.supported())
        .map_err(setup_error)?;
    let requires_client_cert = settings.requires_client_certs();
    let builder = if requires_client_cert {
        builder.with_client_cert_verifier(client_verifier(port, settings)?)
    } else {
        builder.with_no_client_auth()
    };
    let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
    config.alpn_protocols = alpn.to_vec();
    if requires_client_cert {
        // A resumed session would skip certificate verification.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
    }
    Ok(LoadedServerConfig { config: Arc::new(config), expiry })
}

pub(crate) fn client_verifier(
    port: PortKind,
    settings: &TlsSettings,
) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    let setting = port.setting("trusted-ca-file");
    let Some(path) = &settings.trusted_ca_file else {
        return Err(TlsError::MissingCa { required_by: port.client_cert_auth_setting(), missing: setting });
    };
    let roots = Arc::new(pem::read_root_store(&setting, path, &settings.password)?);
    let server_roots = settings.accepts_server_usage.then(|| Arc::clone(&roots));
    let exact = load_exact_trust(port, settings, path)?;
    let mut builder = WebPkiClientVerifier::builder_with_provider(roots, provider());
    if settings.crl_file.is_some() {
        // A certificate whose CA has no revocation list is treated as not revoked.
        builder = builder.with_crls(exact.revoked.clone()).allow_unknown_revocation_status();
    }
    if settings.client_cert_optional {
        builder = builder.allow_unauthenticated();
    }
    let inner = builder.build().map_err(|error| verifier_error(port, settings, path, &error))?;
    Ok(Arc::new(ClientVerifier { inner, server_roots, exact, allowed: allowed_names(port, settings)? }))
}

/// Loads the certificates that are trusted by exact match, and the revocation lists.
pub(crate) fn load_exact_trust(
    port: PortKind,
    settings: &TlsSettings,
    ca: &Path,
) -> Result<ExactTrust, TlsError> {
    let revoked =
        settings.crl_file.as_ref().map(|crl| pem::read_crls(port.crl_setting(), crl)).transpose()?;
    let trusted = pem::read_trusted(&port.setting("trusted-ca-file"), ca, &settings.password)?;
    Ok(ExactTrust { trusted, revoked: revoked.unwrap_or_default() })
}

/// Converts a verifier builder error to a `TlsError` that names the file at fault.
pub(crate) fn verifier_error(
    port: PortKind,
    settings: &TlsSettings,
    ca: &Path,
    error: &VerifierBuilderError,
) -> TlsError {
    match (error, &settings.crl_file) {
        (VerifierBuilderError::InvalidCrl(_), Some(crl)) => pem::unusable(port.crl_setting(), crl, error),
        _ => pem::unusable(&port.setting("trusted-ca-file"), ca, error),
    }
}

pub(crate) fn allowed_names(port: PortKind, settings: &TlsSettings) -> Result<AllowedNames, TlsError> {
    let hostnames = settings.allowed_hostnames.iter().map(|name| {
        ServerName::try_from(name.clone()).map_err(|_| {
            TlsError::Setup(format!(
                "{}: {name:?} is not a valid host name",
                port.allowed_names_setting("hostname")
            ))
        })
    });
    Ok(AllowedNames {
        common_names: settings.allowed_common_names.clone(),
        identifies_by_common_name: settings.identifies_by_common_name
            && !settings.allowed_common_names.is_empty(),
        hostnames: hostnames.collect::<Result<_, _>>()?,
    })
}
