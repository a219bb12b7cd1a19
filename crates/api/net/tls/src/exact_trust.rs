//! Support for CA certificates that are presented as end-entity certificates, such as those that
//! `openssl req -x509` creates.
//!
//! The rustls verifiers reject a CA certificate at the end of a chain, even if it is trusted. Go's TLS
//! library accepts it, so existing deployments use such files.
//!
//! Invariant: such a certificate is accepted only if it is byte-for-byte identical to a trusted certificate.
//! Like any other, it must also be within its validity period, permit this usage if it lists any, and not be
//! revoked.

use std::sync::Arc;

use rustls::{CertificateError, Error, OtherError};
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime};
use x509_parser::certificate::X509Certificate;

/// The role in which a certificate is presented.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CertificateUsage {
    Client,
    Server,
}

/// The error for a presented CA certificate that is not itself one of the trusted certificates.
#[derive(Debug, thiserror::Error)]
#[error("it is a CA certificate that is not itself trusted")]
pub(crate) struct UntrustedCaCertificate;

/// CA certificates that are trusted as end-entity certificates by exact match.
#[derive(Debug, Default)]
pub(crate) struct ExactTrust {
    pub trusted: Vec<CertificateDer<'static>>,
    pub revoked: Vec<CertificateRevocationListDer<'static>>,
}

impl ExactTrust {
    /// Verifies a certificate that rustls rejected with `reason`. Returns `reason` unchanged unless the
    /// certificate is a CA certificate.
    pub(crate) fn verify(
        &self,
        presented: &CertificateDer<'_>,
        usage: CertificateUsage,
        now: UnixTime,
        reason: Error,
    ) -> Result<(), Error> {
        let Ok((_, parsed)) = x509_parser::parse_x509_certificate(presented) else { return Err(reason) };
        if !parsed.is_ca() {
            return Err(reason);
        }
        if !self.trusted.iter().any(|trusted| trusted.as_ref() == presented.as_ref()) {
            return Err(CertificateError::Other(OtherError(Arc::new(UntrustedCaCertificate))).into());
        }
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        let error = if now < parsed.validity().not_before.timestamp() {
            CertificateError::NotValidYet
        } else if now > parsed.validity().not_after.timestamp() {
            CertificateError::Expired
        } else if !permits_usage(&parsed, usage) {
            CertificateError::InvalidPurpose
        } else if self.is_revoked(&parsed) {
            CertificateError::Revoked
        } else {
            return Ok(());
        };
        Err(error.into())
    }

    fn is_revoked(&self, certificate: &X509Certificate<'_>) -> bool {
        self.revoked.iter().any(|list| match x509_parser::parse_x509_crl(list) {
            Ok((_, list)) => {
                list.issuer() == certificate.issuer()
                    && list
                        .iter_revoked_certificates()
                        .any(|entry| entry.user_certificate == certificate.serial)
            }
            // rustls has already parsed this list. If it cannot be parsed here, fail closed.
            Err(_) => true,
        })
    }
}

/// Returns whether the certificate permits `usage`. A certificate without an extended key usage permits every
/// usage.
fn permits_usage(certificate: &X509Certificate<'_>, usage: CertificateUsage) -> bool {
    match certificate.extended_key_usage() {
        Ok(None) => true,
        Ok(Some(key_usage)) => {
            let key_usage = key_usage.value;
            key_usage.any
                || match usage {
                    CertificateUsage::Client => key_usage.client_auth,
                    CertificateUsage::Server => key_usage.server_auth,
                }
        }
        Err(_) => false,
    }
}
