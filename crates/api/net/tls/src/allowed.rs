//! Verifiers around the library's: they take CAs' certificates that are trusted themselves ([`Exact`]), and a certificate that
//! passed may have to carry one of some names; and the verifier of certificates made at start, which checks nobody.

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

use crate::exact::{Exact, Usage};
use crate::{pem, provider};

/// The names of which a certificate has to carry one.
#[derive(Clone, Debug, Default)]
pub(crate) struct Allowed {
    pub common_names: Vec<String>,
    pub hostnames: Vec<ServerName<'static>>,
}

#[derive(Debug, thiserror::Error)]
#[error("its certificate is valid, but {0}")]
pub(crate) struct NotAllowed(String);

impl Allowed {
    fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        let refuse = |why: String| {
            Err(Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(NotAllowed(why))))))
        };
        if !self.common_names.is_empty() {
            let names = pem::common_names(certificate);
            if !names.iter().any(|name| self.common_names.contains(name)) {
                return refuse(format!("its common name {names:?} is not among those allowed"));
            }
        }
        if !self.hostnames.is_empty() {
            let parsed = ParsedCertificate::try_from(certificate)?;
            let carries = |name| rustls::client::verify_server_name(&parsed, name).is_ok();
            if !self.hostnames.iter().any(carries) {
                return refuse("it is for none of the host names allowed".to_owned());
            }
        }
        Ok(())
    }
}

#[derive(Debug)]
pub(crate) struct AllowedClients {
    pub inner: Arc<dyn ClientCertVerifier>,
    pub exact: Exact,
    pub allowed: Allowed,
}

impl ClientCertVerifier for AllowedClients {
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
            self.exact.judge(end_entity, Usage::Client, now, reason)?;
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

#[derive(Debug)]
pub(crate) struct AllowedServers {
    /// `None`: any server is taken that holds the key of the certificate that it shows.
    inner: Option<Arc<WebPkiServerVerifier>>,
    exact: Exact,
    allowed: Allowed,
    algorithms: WebPkiSupportedAlgorithms,
}

impl AllowedServers {
    pub fn new(inner: Option<Arc<WebPkiServerVerifier>>, exact: Exact, allowed: Allowed) -> Arc<Self> {
        Arc::new(Self { inner, exact, allowed, algorithms: provider().signature_verification_algorithms })
    }
}

impl ServerCertVerifier for AllowedServers {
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
            self.exact.judge(end_entity, Usage::Server, now, reason)?;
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
