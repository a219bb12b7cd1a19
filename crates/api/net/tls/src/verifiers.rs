//! Certificate verifiers that wrap those of rustls.
//!
//! They add two things: a CA certificate is accepted as an end-entity certificate if that exact certificate
//! is trusted ([`ExactTrust`]), and a valid certificate can be required to carry one of a list of names. The
//! server verifier can also skip verification, for use with automatically generated certificates.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore,
    SignatureScheme,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use crate::exact_trust::{CertificateUsage, ExactTrust};
use crate::{pem, provider};

/// The allowed common names and host names. A certificate must match one entry of each list that is not
/// empty.
#[derive(Clone, Debug, Default)]
pub(crate) struct AllowedNames {
    pub common_names: Vec<String>,
    /// See [`TlsSettings::identifies_by_common_name`](crate::TlsSettings::identifies_by_common_name).
    pub identifies_by_common_name: bool,
    pub hostnames: Vec<ServerName<'static>>,
}

#[derive(Debug, thiserror::Error)]
#[error("its certificate is valid, but {0}")]
pub(crate) struct NameNotAllowed(String);

impl AllowedNames {
    fn allows_common_name(&self, name: &str) -> bool {
        self.common_names.iter().any(|allowed| match allowed.strip_prefix("*.") {
            Some(domain) if self.identifies_by_common_name => {
                name.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(domain))
            }
            _ => allowed == name,
        })
    }

    fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        let reject = |reason: String| {
            Err(Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(NameNotAllowed(
                reason,
            ))))))
        };
        if !self.common_names.is_empty() {
            let names = pem::common_names(certificate);
            if !names.iter().any(|name| self.allows_common_name(name)) {
                return reject(format!("its common name {names:?} is not in the allowed list"));
            }
        }
        if !self.hostnames.is_empty() {
            let parsed = ParsedCertificate::try_from(certificate)?;
            let matches_name = |name| rustls::client::verify_server_name(&parsed, name).is_ok();
            if !self.hostnames.iter().any(matches_name) {
                return reject("it matches none of the allowed host names".to_owned());
            }
        }
        Ok(())
    }
}

fn is_usage_error(error: &Error) -> bool {
    matches!(
        error,
        Error::InvalidCertificate(
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. }
        )
    )
}

/// Verifies the certificates of connecting clients and peers.
#[derive(Debug)]
pub(crate) struct ClientVerifier {
    pub inner: Arc<dyn ClientCertVerifier>,
    /// If set, a certificate that is valid for a server under these CAs is accepted too.
    pub server_roots: Option<Arc<RootCertStore>>,
    pub exact: ExactTrust,
    pub allowed: AllowedNames,
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.inner.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let is_valid_for_servers = |roots: &Arc<RootCertStore>| {
            let algorithms = provider().signature_verification_algorithms.all;
            ParsedCertificate::try_from(end_entity).is_ok_and(|parsed| {
                verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, algorithms)
                    .is_ok()
            })
        };
        if let Err(reason) = self.inner.verify_client_cert(end_entity, intermediates, now)
            && !(is_usage_error(&reason) && self.server_roots.as_ref().is_some_and(is_valid_for_servers))
        {
            self.exact.verify(end_entity, CertificateUsage::Client, now, reason)?;
        }
        self.allowed.check(end_entity)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}

/// Verifies the certificates of servers on outgoing connections.
#[derive(Debug)]
pub(crate) struct ServerVerifier {
    /// The standard verifier. If `None`, any server that holds the key of its certificate is accepted.
    inner: Option<Arc<WebPkiServerVerifier>>,
    exact: ExactTrust,
    allowed: AllowedNames,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerVerifier {
    pub fn new(
        inner: Option<Arc<WebPkiServerVerifier>>,
        exact: ExactTrust,
        allowed: AllowedNames,
    ) -> Arc<Self> {
        Arc::new(Self { inner, exact, allowed, algorithms: provider().signature_verification_algorithms })
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(inner) = &self.inner else { return Ok(ServerCertVerified::assertion()) };
        let checks_host = !self.allowed.identifies_by_common_name;
        match inner.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now) {
            Ok(_) => {}
            // The name is checked last, so the chain is valid.
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) if !checks_host => {}
            Err(reason) => {
                self.exact.verify(end_entity, CertificateUsage::Server, now, reason)?;
                if checks_host {
                    rustls::client::verify_server_name(
                        &ParsedCertificate::try_from(end_entity)?,
                        server_name,
                    )?;
                }
            }
        }
        self.allowed.check(end_entity)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, dss, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
