//! Errors for invalid TLS settings and failed handshakes.

use std::path::PathBuf;
use std::time::Duration;

/// An error in the TLS settings or in the files that they name. Messages refer to settings by their flag
/// names.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TlsError {
    #[error("{setting}: cannot read {}: {reason}", .path.display())]
    Unreadable { setting: String, path: PathBuf, reason: String },
    #[error("{setting}: {} contains no certificate; expected PEM with BEGIN CERTIFICATE", .path.display())]
    NoCertificate { setting: String, path: PathBuf },
    #[error(
        "{setting}: {} contains no usable private key; expected PEM without a passphrase", .path.display()
    )]
    NoKey { setting: String, path: PathBuf },
    #[error("{setting}: {}: {reason}", .path.display())]
    Unusable { setting: String, path: PathBuf, reason: String },
    #[error(
        "{}: this key does not match the certificate in {}; specify a matching certificate and key",
        .key.display(), .cert.display()
    )]
    KeyMismatch { cert: PathBuf, key: PathBuf },
    #[error("{given} is set without {missing}; a certificate and its key must be set together")]
    IncompletePair { given: String, missing: String },
    #[error("{required_by} requires {missing}, the CA to verify certificates against")]
    MissingCa { required_by: String, missing: String },
    #[error("{first} and {second} are mutually exclusive; set only one of them")]
    MutuallyExclusive { first: String, second: String },
    #[error("tls-min-version {min} is greater than tls-max-version {max}")]
    InvalidVersionRange { min: String, max: String },
    #[error("{setting}: {text:?} is not a supported TLS version; expected TLS1.2 or TLS1.3")]
    UnknownVersion { setting: &'static str, text: String },
    #[error("cipher-suites: {name:?} is not a supported cipher suite; the supported suites are: {supported}")]
    UnknownCipherSuite { name: String, supported: String },
    #[error("cipher-suites cannot be set when tls-min-version is TLS1.3, because it selects TLS 1.2 suites")]
    CipherSuitesWithTls13,
    #[error("self-signed-cert-validity: must be between 1 and 100 years")]
    InvalidValidityPeriod,
    #[error("cannot generate a certificate for {setting}: {reason}")]
    GenerationFailed { setting: String, reason: String },
    #[error("cannot set up TLS: {0}")]
    Setup(String),
}

/// The reason why a TLS handshake failed.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    #[error("the TLS handshake timed out after {0:?}")]
    Timeout(Duration),
    #[error("the remote side closed the connection during the TLS handshake; it may not be using TLS")]
    Closed,
    #[error("TLS handshake with the remote side failed: {0}")]
    Failed(String),
}
