//! Certificate verifiers that wrap those of rustls.
//!
//! They add two things: a CA certificate is accepted as an end-entity certificate if that exact certificate
//! is trusted ([`ExactTrust`]), and a valid certificate can be required to carry one of a list of names. The
//! server verifier can also skip verification, for use with automatically generated certificates.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use crate::exact_trust::{CertificateUsage, ExactTrust};
use crate::{pem, provider};

/// The allowed common names and host names. A certificate must match one entry of each list that is not
/// empty.
#[derive(Clone, Debug, Default)]
pub(crate) struct AllowedNames {
    pub common_names: Vec<String>,
    pub hostnames: Vec<ServerName<'static>>,
}

#[derive(Debug, thiserror::Error)]
#[error("its certificate is valid, but {0}")]
pub(crate) struct NameNotAllowed(String);

impl AllowedNames {
    fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        let reject = |reason: String| {
            Err(Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(NameNotAllowed(
                reason,
            ))))))
        };
        if !self.common_names.is_empty() {
            let names = pem::common_names(certificate);
            if !names.iter().any(|name| self.common_names.contains(name)) {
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

/// Verifies the certificates of connecting clients and peers.
#[derive(Debug)]
pub(crate) struct ClientVerifier {
    pub inner: Arc<dyn ClientCertVerifier>,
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
        if let Err(reason) = self.inner.verify_client_cert(end_entity, intermediates, now) {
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
        if let Err(reason) =
            inner.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
        {
            self.exact.verify(end_entity, CertificateUsage::Server, now, reason)?;
            rustls::client::verify_server_name(&ParsedCertificate::try_from(end_entity)?, server_name)?;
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
