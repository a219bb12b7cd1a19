//! Errors for invalid TLS settings and failed handshakes.

use std::path::PathBuf;
use std::time::Duration;

/// An error in the TLS settings or in the files that they name. Messages refer to settings by their flag
/// names.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read.
    #[error("{setting}: cannot read {}: {reason}", .path.display())]
    Unreadable { setting: String, path: PathBuf, reason: String },
    /// A file contains no PEM certificate.
    #[error("{setting}: {} contains no certificate; expected PEM with BEGIN CERTIFICATE", .path.display())]
    NoCertificate { setting: String, path: PathBuf },
    /// A file contains no unencrypted PEM private key.
    #[error(
        "{setting}: {} contains no usable private key; expected PEM without a passphrase", .path.display()
    )]
    NoKey { setting: String, path: PathBuf },
    /// The contents of a file cannot be used.
    #[error("{setting}: {}: {reason}", .path.display())]
    Unusable { setting: String, path: PathBuf, reason: String },
    /// The private key does not match the certificate.
    #[error(
        "{}: this key does not match the certificate in {}; specify a matching certificate and key",
        .key.display(), .cert.display()
    )]
    KeyMismatch { cert: PathBuf, key: PathBuf },
    /// A certificate is set without its key, or a key without its certificate.
    #[error("{given} is set without {missing}; a certificate and its key must be set together")]
    IncompletePair { given: String, missing: String },
    /// A setting requires a CA file, but none is set.
    #[error("{required_by} requires {missing}, the CA to verify certificates against")]
    MissingCa { required_by: String, missing: String },
    /// Two settings that exclude each other are both set.
    #[error("{first} and {second} are mutually exclusive; set only one of them")]
    MutuallyExclusive { first: String, second: String },
    /// The minimum TLS version is greater than the maximum.
    #[error("tls-min-version {min} is greater than tls-max-version {max}")]
    InvalidVersionRange { min: String, max: String },
    /// The TLS version is not supported.
    #[error("{setting}: {text:?} is not a supported TLS version; expected TLS1.2 or TLS1.3")]
    UnknownVersion { setting: &'static str, text: String },
    /// The cipher suite is not supported.
    #[error("cipher-suites: {name:?} is not a supported cipher suite; the supported suites are: {supported}")]
    UnknownCipherSuite { name: String, supported: String },
    /// Cipher suites are set although only TLS 1.3 is allowed.
    #[error("cipher-suites cannot be set when tls-min-version is TLS1.3, because it selects TLS 1.2 suites")]
    CipherSuitesWithTls13,
    /// The validity of self-signed certificates is not between 1 and 100 years.
    #[error("self-signed-cert-validity: must be between 1 and 100 years")]
    InvalidValidityPeriod,
    /// A self-signed certificate cannot be generated.
    #[error("cannot generate a certificate for {setting}: {reason}")]
    GenerationFailed { setting: String, reason: String },
    /// The TLS configuration cannot be built, for the given reason.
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
