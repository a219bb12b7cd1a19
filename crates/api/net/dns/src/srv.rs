//! A resolver for DNS SRV records, which list the hosts that provide a service in a domain.
//!
//! Invariants:
//!
//! - A response is accepted only if it belongs to the query that was sent.
//! - A query with a truncated UDP response is repeated over TCP.
//! - Each query to a server has a timeout.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};

/// The file that lists the system's name servers.
const RESOLV_CONF: &str = "/etc/resolv.conf";
const DNS_PORT: u16 = 53;
/// The timeout for one query to one server. Each server is tried twice.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
const ROUNDS: usize = 2;
/// The size of the receive buffer. It exceeds the limit for DNS without extensions, because some servers send
/// more.
pub(crate) const DATAGRAM_BYTES_MAX: usize = 4096;

/// An SRV record: a host and port with their priority and weight.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SrvRecord {
    /// The target host, without the trailing dot.
    pub host: String,
    /// The port of the service.
    pub port: u16,
    /// The priority. Lower values are preferred.
    pub priority: u16,
    /// The relative share of traffic among records with the same priority.
    pub weight: u16,
}

/// The reason why an SRV lookup returned no records.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SrvError {
    /// The name is not a valid DNS name.
    #[error("{0:?} is not a valid DNS name")]
    Name(String),
    /// No name server responded successfully.
    #[error("{name}: no name server responded successfully: {last_error}")]
    NoResponse { name: String, last_error: String },
    /// The name has no SRV records.
    #[error("{0}: no SRV records found")]
    NoRecords(String),
}

/// The name servers to query and the search domains for short names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolver {
    /// The name servers, tried in order.
    pub servers: Vec<SocketAddr>,
    /// The domains appended to a name that has no records of its own.
    pub search: Vec<String>,
}

impl Resolver {
    /// Returns the system's resolver, read from `/etc/resolv.conf`. If no name server is listed there, it
    /// uses 127.0.0.1.
    #[must_use]
    pub fn from_system() -> Self {
        Self::parse(&std::fs::read_to_string(RESOLV_CONF).unwrap_or_default())
    }

    fn parse(text: &str) -> Self {
        let mut resolver = Self { servers: Vec::new(), search: Vec::new() };
        for line in text.lines() {
            let mut words = line.split_whitespace();
            match words.next() {
                Some("nameserver") => {
                    // Addresses with a zone, such as `fe80::1%eth0`, are skipped because only the system can
                    // resolve the zone.
                    let ip = words.next().and_then(|ip| ip.parse::<IpAddr>().ok());
                    resolver.servers.extend(ip.map(|ip| SocketAddr::new(ip, DNS_PORT)));
                }
                // The last such line wins.
                Some("search" | "domain") => resolver.search = words.map(str::to_owned).collect(),
                _ => {}
            }
        }
        if resolver.servers.is_empty() {
            resolver.servers.push(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), DNS_PORT));
        }
        resolver
    }

    /// Looks up the SRV records of `_service._tcp.domain`.
    ///
    /// # Errors
    /// The same as for [`Resolver::look_up_name`].
    pub async fn look_up(&self, service: &str, domain: &str) -> Result<Vec<SrvRecord>, SrvError> {
        self.look_up_name(&format!("_{service}._tcp.{}", domain.trim_end_matches('.'))).await
    }

    /// Looks up the SRV records of `name`, which must not end with a dot. If it has none, each search domain
    /// is tried in turn. The records are sorted by priority, host and port.
    ///
    /// # Errors
    /// - [`SrvError::Name`]: the name is invalid; correct it.
    /// - [`SrvError::NoResponse`]: no name server responded successfully; it is safe to retry.
    /// - [`SrvError::NoRecords`]: the name has no SRV records; check the DNS zone.
    pub async fn look_up_name(&self, name: &str) -> Result<Vec<SrvRecord>, SrvError> {
        let search_names =
            self.search.iter().map(|search| format!("{name}.{}", search.trim_end_matches('.')));
        for name in std::iter::once(name.to_owned()).chain(search_names) {
            let records = self.records(&name).await?;
            if !records.is_empty() {
                return Ok(records);
            }
        }
        Err(SrvError::NoRecords(name.to_owned()))
    }

    async fn records(&self, name: &str) -> Result<Vec<SrvRecord>, SrvError> {
        let mut last_error = "no name server is configured".to_owned();
        for server in std::iter::repeat_n(&self.servers, ROUNDS).flatten() {
            let result = tokio::time::timeout(QUERY_TIMEOUT, query_server(*server, name)).await;
            match result.unwrap_or(Err(DnsQueryError::Timeout)) {
                Ok(records) => return Ok(records),
                Err(DnsQueryError::Name) => return Err(SrvError::Name(name.to_owned())),
                Err(error) => last_error = format!("{server}: {error}"),
            }
        }
        Err(SrvError::NoResponse { name: name.to_owned(), last_error })
    }
}

#[derive(Debug, thiserror::Error)]
enum DnsQueryError {
    #[error("invalid name")]
    Name,
    #[error("no response within {} s", QUERY_TIMEOUT.as_secs())]
    Timeout,
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("malformed response: {0}")]
    Malformed(simple_dns::SimpleDnsError),
    #[error("the server responded with {0:?}")]
    ErrorCode(RCODE),
}

async fn query_server(server: SocketAddr, name: &str) -> Result<Vec<SrvRecord>, DnsQueryError> {
    // A random ID cannot be guessed by an attacker who does not see the query.
    let id = quorate_tls::random() as u16;
    let mut query = Packet::new_query(id);
    query.set_flags(PacketFlag::RECURSION_DESIRED);
    let query_name = Name::new(name).map_err(|_| DnsQueryError::Name)?;
    query.questions.push(Question::new(query_name, TYPE::SRV.into(), CLASS::IN.into(), false));
    let query = query.build_bytes_vec().map_err(|_| DnsQueryError::Name)?;
    let local_addr = if server.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let socket = UdpSocket::bind(local_addr).await?;
    // Connecting makes the socket accept datagrams only from this server.
    socket.connect(server).await?;
    socket.send(&query).await?;
    let mut response = vec![0; DATAGRAM_BYTES_MAX];
    loop {
        let len = socket.recv(&mut response).await?;
        match Packet::parse(&response[..len]) {
            Ok(packet) if packet.id() != id => {}
            Ok(packet) if packet.has_flags(PacketFlag::TRUNCATION) => break,
            Ok(packet) => return records_in(&packet),
            Err(error) => return Err(DnsQueryError::Malformed(error)),
        }
    }
    let mut stream = TcpStream::connect(server).await?;
    let len = u16::try_from(query.len()).map_err(|_| DnsQueryError::Name)?;
    stream.write_all(&[&len.to_be_bytes(), query.as_slice()].concat()).await?;
    let mut response = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut response).await?;
    records_in(&Packet::parse(&response).map_err(DnsQueryError::Malformed)?)
}

fn records_in(packet: &Packet<'_>) -> Result<Vec<SrvRecord>, DnsQueryError> {
    match packet.rcode() {
        RCODE::NoError => {}
        RCODE::NameError => return Ok(Vec::new()),
        code => return Err(DnsQueryError::ErrorCode(code)),
    }
    let record = |data: &RData<'_>| match data {
        RData::SRV(record) => Some(SrvRecord {
            host: record.target.to_string().trim_end_matches('.').to_owned(),
            port: record.port,
            priority: record.priority,
            weight: record.weight,
        }),
        _ => None,
    };
    let mut records: Vec<SrvRecord> =
        packet.answers.iter().filter_map(|resource| record(&resource.rdata)).collect();
    // Servers return records in varying order, so sort them.
    records.sort_by(|a, b| (a.priority, &a.host, a.port).cmp(&(b.priority, &b.host, b.port)));
    Ok(records)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_server::name_server;

    const RECORDS: &[(&str, &str, u16)] = &[
        ("_etcd-server._tcp.example.com", "b.example.com", 2380),
        ("_etcd-server._tcp.example.com", "a.example.com", 2380),
        ("_etcd-client._tcp.short.cluster.local", "c.cluster.local", 2379),
    ];

    #[tokio::test]
    async fn lookup_uses_udp_and_falls_back_to_tcp_when_truncated() {
        for truncate_udp in [false, true] {
            let resolver = name_server(RECORDS, truncate_udp).await;
            let records =
                resolver.look_up("etcd-server", "example.com.").await.expect("the lookup finds the records");
            let hosts: Vec<&str> = records.iter().map(|record| record.host.as_str()).collect();
            assert_eq!(hosts, ["a.example.com", "b.example.com"], "truncated: {truncate_udp}");
            assert_eq!(records[0].port, 2380);
        }
    }

    #[tokio::test]
    async fn short_names_are_resolved_in_search_domains() {
        let mut resolver = name_server(RECORDS, false).await;
        let missing = resolver.look_up("etcd-client", "short").await;
        assert_eq!(missing, Err(SrvError::NoRecords("_etcd-client._tcp.short".to_owned())));
        resolver.search = vec!["ns.cluster.local".to_owned(), "cluster.local.".to_owned()];
        let records = resolver
            .look_up("etcd-client", "short")
            .await
            .expect("the lookup finds the record in a search domain");
        assert_eq!(records[0].host, "c.cluster.local");
    }

    #[tokio::test]
    async fn error_names_the_unreachable_server() {
        // Use a port that was just released.
        let closed_addr = UdpSocket::bind("127.0.0.1:0")
            .await
            .and_then(|socket| socket.local_addr())
            .expect("a port is free");
        let resolver = Resolver { servers: vec![closed_addr], search: Vec::new() };
        let error = resolver.look_up("etcd-server", "example.com").await.expect_err("no server responds");
        assert!(error.to_string().contains(&closed_addr.to_string()), "{error}");
    }

    #[test]
    fn resolv_conf_is_parsed() {
        let text =
            "# made by hand\nnameserver 10.0.0.1\nnameserver ::1 \ndomain a\nsearch b.c d\noptions ndots:5\n";
        let resolver = Resolver::parse(text);
        let servers = ["10.0.0.1:53", "[::1]:53"].map(|addr| addr.parse().expect("the address is valid"));
        assert_eq!(resolver, Resolver { servers: servers.to_vec(), search: vec!["b.c".into(), "d".into()] });
        assert_eq!(Resolver::parse("").servers, ["127.0.0.1:53".parse().expect("the address is valid")]);
    }
}
