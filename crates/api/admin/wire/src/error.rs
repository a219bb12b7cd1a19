//! The errors that operators meet. Each has a stable code with an entry in `docs/troubleshooting.md`.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

macro_rules! codes {
    ($($(#[$doc:meta])* $code:ident = $name:literal, exit $exit:literal, http $http:literal;)*) => {
        /// The stable identifier of a kind of error.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum ErrorCode {
            $($(#[$doc])* $code,)*
        }

        impl ErrorCode {
            /// All codes.
            pub const ALL: &[Self] = &[$(Self::$code,)*];

            /// Returns the name under which the code is printed and documented.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $(Self::$code => $name,)* }
            }

            /// Returns the exit status of a command that fails with this code.
            #[must_use]
            pub fn exit_status(self) -> u8 {
                match self { $(Self::$code => $exit,)* }
            }

            /// Returns the HTTP status of a response with this code.
            #[must_use]
            pub fn http_status(self) -> u16 {
                match self { $(Self::$code => $http,)* }
            }
        }
    };
}

codes! {
    /// Any error without a more specific code.
    Failed = "failed", exit 1, http 500;
    /// A flag, variable, context or request is invalid.
    InvalidArgument = "invalid-argument", exit 2, http 400;
    /// No connection could be established, or the server did not respond.
    Unreachable = "unreachable", exit 3, http 502;
    /// The port uses TLS, and the client did not.
    TlsRequired = "tls-required", exit 3, http 502;
    /// The client used TLS, and the port does not.
    TlsNotEnabled = "tls-not-enabled", exit 3, http 502;
    /// The server's certificate has expired or was not signed by a trusted CA.
    CertificateUntrusted = "certificate-untrusted", exit 3, http 502;
    /// The server's certificate is not valid for the endpoint's host.
    CertificateNameMismatch = "certificate-name-mismatch", exit 3, http 502;
    /// The port requires a client certificate, and none was presented.
    ClientCertificateRequired = "client-certificate-required", exit 3, http 502;
    /// The port rejected the client certificate.
    ClientCertificateRejected = "client-certificate-rejected", exit 3, http 502;
    /// Something responds at the endpoint, but it is not a client port of Quorate.
    WrongEndpoint = "wrong-endpoint", exit 3, http 502;
    /// The request needs credentials, and has none.
    AuthenticationRequired = "authentication-required", exit 4, http 401;
    /// The password, token or key is wrong.
    AuthenticationFailed = "authentication-failed", exit 4, http 401;
    /// The credentials are valid, but do not allow the request.
    PermissionDenied = "permission-denied", exit 4, http 403;
    /// The member cannot reach a majority of the voters. The request had no effect.
    NoQuorum = "no-quorum", exit 5, http 503;
    /// The member is starting, stopping or overloaded. The request had no effect.
    Unavailable = "unavailable", exit 5, http 503;
    /// The member cannot apply a log entry.
    ApplyPaused = "apply-paused", exit 5, http 503;
    /// The disk or the quota is full. The request had no effect.
    NoSpace = "no-space", exit 5, http 507;
    /// The request may or may not have taken effect.
    OutcomeUnknown = "outcome-unknown", exit 6, http 504;
    /// The named object does not exist.
    NotFound = "not-found", exit 7, http 404;
    /// An object with this name exists.
    AlreadyExists = "already-exists", exit 8, http 409;
    /// The current state does not allow the change, or the change would be unsafe.
    Rejected = "rejected", exit 8, http 409;
    /// The endpoints belong to different clusters.
    ClusterMismatch = "cluster-mismatch", exit 8, http 409;
    /// A destructive command was not confirmed. Nothing was changed.
    NotConfirmed = "not-confirmed", exit 9, http 400;
}

impl Serialize for ErrorCode {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

impl<'de> Deserialize<'de> for ErrorCode {
    /// A code that a later version introduced is read as [`ErrorCode::Failed`].
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let name = String::deserialize(deserializer)?;
        Ok(Self::ALL.iter().copied().find(|code| code.name() == name).unwrap_or(Self::Failed))
    }
}

/// An error with a stable code. The message says what failed and what to do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct AdminError {
    pub code: ErrorCode,
    pub message: String,
}

impl ErrorCode {
    /// Returns an error with this code.
    #[must_use]
    pub fn error(self, message: impl Into<String>) -> AdminError {
        AdminError { code: self, message: message.into() }
    }
}

impl AdminError {
    /// Puts `subject`, such as an endpoint, in front of the message.
    #[must_use]
    pub fn about(self, subject: &str) -> Self {
        Self { message: format!("{subject}: {}", self.message), ..self }
    }
}

/// The body of an error response, and the error output of a command with `--json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorBody {
    pub error: AdminError,
}
