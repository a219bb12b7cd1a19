//! Finds out why a connection failed.
//!
//! A client that disagrees with a port about TLS only sees the connection break. The cause shows when the port
//! is probed with HTTP/1, to which servers respond with a readable error. A probe carries no credentials.

use hyper::Uri;
use quorate::client::{Error, ErrorKind, Outcome};
use quorate_admin_wire::{AdminError, ClusterStatus, ErrorCode};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::ConnectionSettings;
use crate::admin_client::AdminClient;

const PORT_DEFAULT: u16 = 2379;
const PROBE: &[u8] = b"GET /livez HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
const PROBE_RESPONSE_BYTES_MAX: u64 = 1024;
/// The first byte of a TLS alert.
const TLS_ALERT: char = '\x15';

/// Sends the probe and returns the start of the response.
async fn probe(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> std::io::Result<String> {
    // If the server has closed the connection, its reason is still there to be read.
    let _ = stream.write_all(PROBE).await;
    let mut response = Vec::new();
    match stream.take(PROBE_RESPONSE_BYTES_MAX).read_to_end(&mut response).await {
        Err(error) if response.is_empty() => Err(error),
        _ => Ok(String::from_utf8_lossy(&response).into_owned()),
    }
}

/// Explains the text of a TLS error. The client library exposes no more than that.
fn explain_tls_error(text: &str) -> Option<AdminError> {
    let (code, explanation) = if text.contains("not valid for name") || text.contains("NotValidForName") {
        (
            ErrorCode::CertificateNameMismatch,
            "the server's certificate is not valid for this host; use a name that it lists, or --server-name",
        )
    } else if text.contains("invalid peer certificate") && text.to_ascii_lowercase().contains("expired") {
        (
            ErrorCode::CertificateUntrusted,
            "the server's certificate has expired; renew it, or check the clock",
        )
    } else if text.contains("invalid peer certificate") {
        (
            ErrorCode::CertificateUntrusted,
            "the server's certificate is not signed by a trusted CA; name the cluster's CA with --cacert or \
             SSL_CERT_FILE",
        )
    } else if text.contains("CertificateRequired") {
        (
            ErrorCode::ClientCertificateRequired,
            "the server requires a client certificate; add --cert and --key, and check that this is not a peer port",
        )
    } else if ["Certificate", "UnknownCA", "AccessDenied", "DecryptError"]
        .iter()
        .any(|alert| text.contains(alert))
    {
        (
            ErrorCode::ClientCertificateRejected,
            "the server rejected the client certificate; --cert must be current and signed by a CA that the \
             server trusts",
        )
    } else {
        return None;
    };
    Some(code.error(format!("{explanation} ({text})")))
}

impl ConnectionSettings {
    /// Probes an endpoint, and returns the error if it and these settings disagree about TLS. No request can
    /// have reached the member in that case.
    pub async fn diagnose(&self, endpoint: &str) -> Option<AdminError> {
        let diagnosis = tokio::time::timeout(self.dial_timeout, self.probe_tls(endpoint)).await;
        Some(diagnosis.ok()??.about(endpoint))
    }

    async fn probe_tls(&self, endpoint: &str) -> Option<AdminError> {
        let uri: Uri = self.url(endpoint).parse().ok()?;
        let host = uri.host()?.trim_matches(['[', ']']);
        let connect = async || TcpStream::connect((host, uri.port_u16().unwrap_or(PORT_DEFAULT))).await.ok();
        let uses_tls = uri.scheme_str() == Some("https");
        if uses_tls {
            let text = match self.tls.clone().unwrap_or_default().secure(host, connect().await?).await {
                // With TLS 1.3, a rejected client certificate shows only on the first read.
                Ok(stream) => probe(stream).await.err()?.to_string(),
                Err(error) => error.message().to_owned(),
            };
            if let Some(error) = explain_tls_error(&text) {
                return Some(error);
            }
        }
        let response = probe(connect().await?).await.ok()?;
        let port_has_tls = response.starts_with(TLS_ALERT)
            || ["this port has TLS", "to an HTTPS server"].iter().any(|text| response.contains(text));
        match (uses_tls, port_has_tls) {
            (false, true) => Some(ErrorCode::TlsRequired.error(
                "this port uses TLS; write the endpoint with https://, and name the cluster's CA with --cacert \
                 unless the system trusts it",
            )),
            (true, false) if response.starts_with("HTTP/") => {
                Some(ErrorCode::TlsNotEnabled.error("this port does not use TLS; write the endpoint with http://"))
            }
            _ => None,
        }
    }

    /// Returns whether the member at `endpoint` reports that it has no quorum. A request that arrives before the
    /// member has noticed that merely times out.
    async fn lacks_quorum(&self, endpoint: Option<&str>) -> bool {
        let Some(endpoint) = endpoint else { return false };
        let client = AdminClient::new(self.clone()).only(endpoint);
        let status = tokio::time::timeout(self.dial_timeout, client.get::<ClusterStatus>("status")).await;
        status.is_ok_and(|status| status.is_ok_and(|status| !status.has_quorum))
    }

    /// Returns the cause of an error of the etcd v3 client, with its code. Returns `None` if the error has no
    /// code and its own message is all that is known.
    pub async fn explain(&self, error: &Error) -> Option<AdminError> {
        let is_transport_error = matches!(error.kind(), ErrorKind::Unreachable | ErrorKind::ConnectionLost);
        if let Some(endpoint) = error.endpoint().filter(|_| is_transport_error)
            && let Some(diagnosis) = self.diagnose(endpoint).await
        {
            return Some(diagnosis);
        }
        let no_quorum = "no quorum: the member cannot reach a majority of the voters; run 'quorate status'";
        let is_timeout = matches!(error.kind(), ErrorKind::Timeout | ErrorKind::ClusterTimedOut);
        let lacks_quorum = is_timeout && self.lacks_quorum(error.endpoint()).await;
        let (code, advice) = match error.kind() {
            _ if lacks_quorum && error.outcome() == Outcome::Unknown => {
                (ErrorCode::OutcomeUnknown, no_quorum)
            }
            _ if lacks_quorum => (ErrorCode::NoQuorum, no_quorum),
            ErrorKind::NoLeader => (ErrorCode::NoQuorum, no_quorum),
            ErrorKind::Unreachable => {
                (ErrorCode::Unreachable, "check --endpoints, and that the member is running")
            }
            ErrorKind::AuthenticationFailed => {
                (ErrorCode::AuthenticationFailed, "check --user and the password")
            }
            ErrorKind::UserNameEmpty if self.user.is_none() => {
                (ErrorCode::AuthenticationRequired, "authentication is enabled, so add --user")
            }
            ErrorKind::PermissionDenied => {
                (ErrorCode::PermissionDenied, "the user lacks a role that allows this")
            }
            ErrorKind::NoSpace => (ErrorCode::NoSpace, "delete keys and compact, or raise the quota"),
            _ if error.outcome() == Outcome::Unknown => {
                (ErrorCode::OutcomeUnknown, "check the state before retrying")
            }
            _ => return None,
        };
        Some(code.error(format!("{error}; {advice}")))
    }
}
