//! Turns handshake failures into messages that tell the operator what to check. In these messages, "it" is
//! the remote side.

use std::io;

use rustls::{AlertDescription, CertificateError, Error};

use crate::HandshakeError;
use crate::exact_trust::UntrustedCaCertificate;
use crate::verifiers::NameNotAllowed;

/// The file and setting names that handshake error messages refer to.
#[derive(Clone, Debug, Default)]
pub(crate) struct HandshakeErrorContext {
    /// The CA file against which the remote certificate is verified.
    pub ca_file: String,
    /// The certificate that this side presents.
    pub own_certificate: String,
    /// The setting that requires client certificates.
    pub client_auth_setting: String,
}

impl HandshakeErrorContext {
    pub(crate) fn handshake_error(&self, error: &io::Error) -> HandshakeError {
        match as_tls_error(error) {
            Some(error) => HandshakeError::Failed(self.explain(error)),
            None if is_connection_closed(error) => HandshakeError::Closed,
            None => HandshakeError::Failed(error.to_string()),
        }
    }

    /// Describes the TLS error inside `error`, if there is one.
    pub(crate) fn explain_io(&self, error: &io::Error) -> Option<String> {
        as_tls_error(error).map(|error| self.explain(error))
    }

    fn explain(&self, error: &Error) -> String {
        match error {
            Error::InvalidCertificate(error) => self.explain_certificate_error(error),
            Error::NoCertificatesPresented => {
                format!("it presented no certificate, but {} requires one", self.client_auth_setting)
            }
            Error::AlertReceived(alert) => self.explain_alert(*alert),
            Error::InvalidMessage(_) => format!("it is not using TLS ({error})"),
            Error::PeerIncompatible(_) => {
                format!("it has no TLS version or cipher suite in common with us ({error})")
            }
            _ => error.to_string(),
        }
    }

    fn explain_certificate_error(&self, error: &CertificateError) -> String {
        match error {
            CertificateError::UnknownIssuer => {
                format!("its certificate was not signed by a CA in {}", self.ca_file)
            }
            CertificateError::BadSignature => {
                format!("its certificate's signature does not match any CA in {}", self.ca_file)
            }
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
                format!("its certificate has expired ({error}); issue a new one")
            }
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                format!("its certificate is not valid yet ({error}); check the clocks on both hosts")
            }
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
                format!(
                    "its certificate is not valid for this purpose ({error}); check its extended key usage"
                )
            }
            CertificateError::Revoked => {
                "its certificate was rejected: it has been revoked; issue a new one".to_owned()
            }
            CertificateError::Other(other) if other.0.is::<NameNotAllowed>() => other.0.to_string(),
            CertificateError::Other(other) if other.0.is::<UntrustedCaCertificate>() => {
                format!(
                    "its certificate is a CA certificate that is not itself in {}; add it there, or use \
                     a certificate that is not a CA certificate",
                    self.ca_file
                )
            }
            _ => format!("its certificate was rejected: {error}"),
        }
    }

    fn explain_alert(&self, alert: AlertDescription) -> String {
        let own_certificate = if self.own_certificate.is_empty() { "(none)" } else { &self.own_certificate };
        match alert {
            AlertDescription::UnknownCA
            | AlertDescription::BadCertificate
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::DecryptError
            | AlertDescription::AccessDenied => {
                format!(
                    "it rejected our certificate {own_certificate} ({alert:?}); check that it \
                     trusts our CA"
                )
            }
            AlertDescription::CertificateRevoked => {
                format!("it rejected our certificate {own_certificate}: revoked")
            }
            AlertDescription::CertificateExpired => {
                format!("it rejected our certificate {own_certificate}: expired, or a clock is wrong")
            }
            AlertDescription::CertificateRequired => {
                "it requires a client certificate, but none was presented".to_owned()
            }
            AlertDescription::ProtocolVersion => {
                "it has no TLS version in common with us, or it is not using TLS".to_owned()
            }
            other => format!("it aborted the handshake ({other:?})"),
        }
    }
}

fn as_tls_error(error: &io::Error) -> Option<&Error> {
    error.get_ref().and_then(|inner| inner.downcast_ref::<Error>())
}

fn is_connection_closed(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe
    )
}
