//! Where the members of a domain take clients, by its SRV records.

use std::path::PathBuf;
use std::time::Duration;

use quorate_dns::{Record, Resolver, SrvError};
use quorate_http::system_cas;
use quorate_tls::{Connector, Port, Settings};
use tokio::net::TcpStream;

use super::DiscoveryError;

/// What one endpoint has to prove itself.
const PROOF_TIMEOUT: Duration = Duration::from_secs(5);

/// Which records count.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Trust {
    /// All of them: whoever can forge DNS can lead clients anywhere.
    Anything,
    /// Those whose endpoint has TLS and a certificate from one of these CAs; from those of the system without a file.
    Certificates(Option<PathBuf>),
}

/// The records `_etcd-client-ssl._tcp` and `_etcd-client._tcp` of a domain, each with `-suffix` if there is one.
pub async fn clients(
    domain: &str,
    suffix: &str,
    resolver: &Resolver,
    trust: &Trust,
) -> Result<Vec<Record>, DiscoveryError> {
    let service = |name: &str| if suffix.is_empty() { name.to_owned() } else { format!("{name}-{suffix}") };
    let found = |outcome| match outcome {
        Err(SrvError::None(_)) => Ok(Vec::new()),
        outcome => outcome,
    };
    let secure = found(resolver.look_up(&service("etcd-client-ssl"), domain).await)?;
    let ca = match trust {
        Trust::Anything => {
            let plain = found(resolver.look_up(&service("etcd-client"), domain).await)?;
            return Ok(secure.into_iter().chain(plain).collect());
        }
        Trust::Certificates(Some(file)) => file.clone(),
        Trust::Certificates(None) => system_cas()?.to_owned(),
    };
    let settings = Settings { trusted_ca_file: Some(ca), ..Settings::default() };
    let connector = Connector::new(Port::Client, &settings, None, &[b"h2"])?;
    let mut proven = Vec::new();
    for record in secure {
        match prove(&connector, &record).await {
            Ok(()) => proven.push(record),
            Err(error) => {
                tracing::warn!(
                    host = record.host,
                    port = record.port,
                    error,
                    "left out an endpoint that does not prove itself"
                );
            }
        }
    }
    Ok(proven)
}

async fn prove(connector: &Connector, record: &Record) -> Result<(), String> {
    let dial = TcpStream::connect((record.host.as_str(), record.port));
    let stream =
        tokio::time::timeout(PROOF_TIMEOUT, dial).await.map_err(|_| "no connection in time".to_owned())?;
    let stream = stream.map_err(|error| error.to_string())?;
    connector.connect(&record.host, stream, PROOF_TIMEOUT).await.map(drop).map_err(|error| error.to_string())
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
    async fn only_what_proves_itself_is_trusted() {
        let resolver = name_server(RECORDS, false).await;
        let all = clients("example.com", "", &resolver, &Trust::Anything).await.expect("records");
        assert_eq!(all.iter().map(|record| record.port).collect::<Vec<_>>(), [1, 2379]);
        let folder = tempfile::tempdir().expect("a folder");
        let settings = Settings { auto: true, ..Settings::default() };
        settings.identity(Port::Client, Some(folder.path()), &["localhost".to_owned()]).expect("made");
        let trust = Trust::Certificates(Some(folder.path().join("cert.pem")));
        let proven = clients("example.com", "", &resolver, &trust).await.expect("records");
        assert_eq!(proven, [], "nobody listens with TLS");
    }
}
