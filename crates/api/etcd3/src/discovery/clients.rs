//! Discovery of a domain's client endpoints from its SRV records.

use std::path::PathBuf;
use std::time::Duration;

use quorate_dns::{Resolver, SrvError, SrvRecord};
use quorate_http::system_cas;
use quorate_tls::{PortKind, TlsConnector, TlsSettings};
use tokio::net::TcpStream;

use super::DiscoveryError;

/// The timeout for connecting to an endpoint, and for the TLS handshake that verifies it.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(5);

/// The policy for trusting discovered endpoints.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EndpointTrust {
    /// Trust all records. An attacker who can forge DNS responses can redirect clients to any server.
    Anything,
    /// Trust only TLS endpoints with a certificate issued by a CA in this file. `None` uses the system's CAs.
    Certificates(Option<PathBuf>),
}

/// Looks up a domain's `_etcd-client-ssl._tcp` and `_etcd-client._tcp` records and returns those that `trust`
/// accepts. If `suffix` is not empty, `-suffix` is appended to each service name.
///
/// The result is empty if there are no such records.
///
/// # Errors
/// - [`DiscoveryError::Srv`]: the lookup failed. Check the domain and the name servers, and retry.
/// - [`DiscoveryError::Tls`]: the CA certificates cannot be loaded. Check the CA file.
pub async fn clients(
    domain: &str,
    suffix: &str,
    resolver: &Resolver,
    trust: &EndpointTrust,
) -> Result<Vec<SrvRecord>, DiscoveryError> {
    let service = |name: &str| if suffix.is_empty() { name.to_owned() } else { format!("{name}-{suffix}") };
    let empty_if_missing = |result| match result {
        Err(SrvError::NoRecords(_)) => Ok(Vec::new()),
        result => result,
    };
    let secure = empty_if_missing(resolver.look_up(&service("etcd-client-ssl"), domain).await)?;
    let ca = match trust {
        EndpointTrust::Anything => {
            let plain = empty_if_missing(resolver.look_up(&service("etcd-client"), domain).await)?;
            return Ok(secure.into_iter().chain(plain).collect());
        }
        EndpointTrust::Certificates(Some(file)) => file.clone(),
        EndpointTrust::Certificates(None) => system_cas()?,
    };
    let settings = TlsSettings { trusted_ca_file: Some(ca), ..TlsSettings::default() };
    let connector = TlsConnector::new(PortKind::Client, &settings, None, &[b"h2"])?;
    let mut verified = Vec::new();
    for record in secure {
        match verify_endpoint(&connector, &record).await {
            Ok(()) => verified.push(record),
            Err(error) => {
                tracing::warn!(
                    host = record.host,
                    port = record.port,
                    error,
                    "ignoring an endpoint that could not be verified with TLS"
                );
            }
        }
    }
    Ok(verified)
}

async fn verify_endpoint(connector: &TlsConnector, record: &SrvRecord) -> Result<(), String> {
    let dial = TcpStream::connect((record.host.as_str(), record.port));
    let stream = tokio::time::timeout(VERIFY_TIMEOUT, dial)
        .await
        .map_err(|_| "the connection timed out".to_owned())?;
    let stream = stream.map_err(|error| error.to_string())?;
    connector.connect(&record.host, stream, VERIFY_TIMEOUT).await.map(drop).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use quorate_dns::test_server::name_server;

    use super::*;

    const RECORDS: &[(&str, &str, u16)] = &[
        ("_etcd-client-ssl._tcp.example.com", "localhost", 1),
        ("_etcd-client._tcp.example.com", "127.0.0.1", 2379),
    ];

    #[tokio::test]
    async fn only_verified_endpoints_are_trusted() {
        let resolver = name_server(RECORDS, false).await;
        let all = clients("example.com", "", &resolver, &EndpointTrust::Anything)
            .await
            .expect("the lookup succeeds");
        assert_eq!(all.iter().map(|record| record.port).collect::<Vec<_>>(), [1, 2379]);
        let dir = tempfile::tempdir().expect("a temporary directory can be created");
        let settings = TlsSettings { auto_tls: true, ..TlsSettings::default() };
        settings
            .identity(PortKind::Client, Some(dir.path()), &["localhost".to_owned()])
            .expect("a certificate can be generated");
        let trust = EndpointTrust::Certificates(Some(dir.path().join("cert.pem")));
        let verified = clients("example.com", "", &resolver, &trust).await.expect("the lookup succeeds");
        assert_eq!(verified, [], "no endpoint listens with TLS");
    }
}
