//! Certificates of CAs that are shown as somebody's own: what `openssl req -x509` makes.
//!
//! The library's verifiers refuse a CA's certificate at the end of a chain, whoever trusts it; TLS of Go, with which such
//! files were tried out, does not. Invariant: one is taken only where the very certificate, byte by byte, is among the trusted
//! ones; and then it has to be valid at the moment, for this direction if it names any, and not revoked, as any other.

use std::sync::Arc;

use rustls::{CertificateError, Error, OtherError};
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime};
use x509_parser::certificate::X509Certificate;

/// What a certificate is shown for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Usage {
    Client,
    Server,
}

/// A CA's certificate is shown, and its very self is not among the trusted ones.
#[derive(Debug, thiserror::Error)]
#[error("it is a CA's, and not trusted itself")]
pub(crate) struct NotItself;

/// Certificates of CAs that are trusted as end entities, byte for byte.
#[derive(Debug, Default)]
pub(crate) struct Exact {
    pub trusted: Vec<CertificateDer<'static>>,
    pub revoked: Vec<CertificateRevocationListDer<'static>>,
}

impl Exact {
    /// Judges a certificate that the library refuses for `reason`, which stays the answer unless the certificate is a CA's.
    pub(crate) fn judge(
        &self,
        shown: &CertificateDer<'_>,
        usage: Usage,
        now: UnixTime,
        reason: Error,
    ) -> Result<(), Error> {
        let Ok((_, parsed)) = x509_parser::parse_x509_certificate(shown) else { return Err(reason) };
        if !parsed.is_ca() {
            return Err(reason);
        }
        if !self.trusted.iter().any(|trusted| trusted.as_ref() == shown.as_ref()) {
            return Err(CertificateError::Other(OtherError(Arc::new(NotItself))).into());
        }
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        let refusal = if now < parsed.validity().not_before.timestamp() {
            CertificateError::NotValidYet
        } else if now > parsed.validity().not_after.timestamp() {
            CertificateError::Expired
        } else if !is_for(&parsed, usage) {
            CertificateError::InvalidPurpose
        } else if self.is_revoked(&parsed) {
            CertificateError::Revoked
        } else {
            return Ok(());
        };
        Err(refusal.into())
    }

    fn is_revoked(&self, certificate: &X509Certificate<'_>) -> bool {
        self.revoked.iter().any(|list| match x509_parser::parse_x509_crl(list) {
            Ok((_, list)) => {
                list.issuer() == certificate.issuer()
                    && list.iter_revoked_certificates().any(|one| one.user_certificate == certificate.serial)
            }
            // The library's verifier has read it; what cannot be read clears nobody.
            Err(_) => true,
        })
    }
}

/// A certificate that names no usage is for all.
fn is_for(certificate: &X509Certificate<'_>, usage: Usage) -> bool {
    match certificate.extended_key_usage() {
        Ok(None) => true,
        Ok(Some(named)) => {
            let named = named.value;
            named.any
                || match usage {
                    Usage::Client => named.client_auth,
                    Usage::Server => named.server_auth,
                }
        }
        Err(_) => false,
    }
}
