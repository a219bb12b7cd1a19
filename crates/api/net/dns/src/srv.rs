//! DNS SRV records: which hosts serve something in a domain.
//!
//! Invariants: an answer counts only if it is to the question that was asked; what does not fit a datagram is asked for again
//! over TCP; each server has a bounded time.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};

/// Where systems say which name servers there are.
const RESOLV_CONF: &str = "/etc/resolv.conf";
const DNS_PORT: u16 = 53;
/// What one server has for an answer; each is asked twice.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
const ROUNDS: usize = 2;
/// What a datagram without extensions holds at most; some servers send more.
pub(crate) const DATAGRAM_BYTES_MAX: usize = 4096;

/// One record: a host, and when to prefer it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Without the dot at its end.
    pub host: String,
    pub port: u16,
    /// The lowest goes first.
    pub priority: u16,
    /// Of those with the same priority: how often, in proportion.
    pub weight: u16,
}

/// Why there are no records.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SrvError {
    #[error("{0:?} can't be a name in DNS")]
    Name(String),
    #[error("{name}: no name server gave an answer: {last}")]
    Unanswered { name: String, last: String },
    #[error("{0}: there are no SRV records")]
    None(String),
}

/// The name servers that are asked, and the domains in which short names are looked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolver {
    pub servers: Vec<SocketAddr>,
    pub search: Vec<String>,
}

impl Resolver {
    /// Those of this machine.
    #[must_use]
    pub fn of_system() -> Self {
        Self::parse(&std::fs::read_to_string(RESOLV_CONF).unwrap_or_default())
    }

    fn parse(text: &str) -> Self {
        let mut found = Self { servers: Vec::new(), search: Vec::new() };
        for line in text.lines() {
            let mut words = line.split_whitespace();
            match words.next() {
                Some("nameserver") => {
                    // An address may have a zone behind it (fe80::1%eth0), which only the system could resolve.
                    let ip = words.next().and_then(|ip| ip.parse::<IpAddr>().ok());
                    found.servers.extend(ip.map(|ip| SocketAddr::new(ip, DNS_PORT)));
                }
                // The last one counts.
                Some("search" | "domain") => found.search = words.map(str::to_owned).collect(),
                _ => {}
            }
        }
        if found.servers.is_empty() {
            found.servers.push(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), DNS_PORT));
        }
        found
    }

    /// The records of `_service._tcp.domain`.
    pub async fn look_up(&self, service: &str, domain: &str) -> Result<Vec<Record>, SrvError> {
        self.look_up_name(&format!("_{service}._tcp.{}", domain.trim_end_matches('.'))).await
    }

    /// The records of a whole name, without a dot at its end.
    pub async fn look_up_name(&self, name: &str) -> Result<Vec<Record>, SrvError> {
        let in_search = self.search.iter().map(|search| format!("{name}.{}", search.trim_end_matches('.')));
        for name in std::iter::once(name.to_owned()).chain(in_search) {
            let records = self.records(&name).await?;
            if !records.is_empty() {
                return Ok(records);
            }
        }
        Err(SrvError::None(name.to_owned()))
    }

    async fn records(&self, name: &str) -> Result<Vec<Record>, SrvError> {
        let mut last = "there is none".to_owned();
        for server in std::iter::repeat_n(&self.servers, ROUNDS).flatten() {
            let asked = tokio::time::timeout(ANSWER_TIMEOUT, ask(*server, name)).await;
            match asked.unwrap_or(Err(Failure::Late)) {
                Ok(records) => return Ok(records),
                Err(Failure::Name) => return Err(SrvError::Name(name.to_owned())),
                Err(error) => last = format!("{server}: {error}"),
            }
        }
        Err(SrvError::Unanswered { name: name.to_owned(), last })
    }
}

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("the name is none")]
    Name,
    #[error("no answer within {} s", ANSWER_TIMEOUT.as_secs())]
    Late,
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("an answer that makes no sense: {0}")]
    Malformed(simple_dns::SimpleDnsError),
    #[error("it answered with {0:?}")]
    Refused(RCODE),
}

async fn ask(server: SocketAddr, name: &str) -> Result<Vec<Record>, Failure> {
    // Nobody can guess it who does not see the question.
    let id = quorate_tls::random() as u16;
    let mut question = Packet::new_query(id);
    question.set_flags(PacketFlag::RECURSION_DESIRED);
    let asked = Name::new(name).map_err(|_| Failure::Name)?;
    question.questions.push(Question::new(asked, TYPE::SRV.into(), CLASS::IN.into(), false));
    let question = question.build_bytes_vec().map_err(|_| Failure::Name)?;
    let here = if server.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let socket = UdpSocket::bind(here).await?;
    // Takes answers of this server alone.
    socket.connect(server).await?;
    socket.send(&question).await?;
    let mut answer = vec![0; DATAGRAM_BYTES_MAX];
    loop {
        let len = socket.recv(&mut answer).await?;
        match Packet::parse(&answer[..len]) {
            Ok(packet) if packet.id() != id => {}
            Ok(packet) if packet.has_flags(PacketFlag::TRUNCATION) => break,
            Ok(packet) => return records_in(&packet),
            Err(error) => return Err(Failure::Malformed(error)),
        }
    }
    let mut stream = TcpStream::connect(server).await?;
    let len = u16::try_from(question.len()).map_err(|_| Failure::Name)?;
    stream.write_all(&[&len.to_be_bytes(), question.as_slice()].concat()).await?;
    let mut answer = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut answer).await?;
    records_in(&Packet::parse(&answer).map_err(Failure::Malformed)?)
}

fn records_in(packet: &Packet<'_>) -> Result<Vec<Record>, Failure> {
    match packet.rcode() {
        RCODE::NoError => {}
        RCODE::NameError => return Ok(Vec::new()),
        refused => return Err(Failure::Refused(refused)),
    }
    let record = |data: &RData<'_>| match data {
        RData::SRV(record) => Some(Record {
            host: record.target.to_string().trim_end_matches('.').to_owned(),
            port: record.port,
            priority: record.priority,
            weight: record.weight,
        }),
        _ => None,
    };
    let mut records: Vec<Record> = packet.answers.iter().filter_map(|answer| record(&answer.rdata)).collect();
    // Servers answer in an order that changes.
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
    async fn records_come_by_datagram_and_where_they_are_cut_by_stream() {
        for cuts in [false, true] {
            let resolver = name_server(RECORDS, cuts).await;
            let records = resolver.look_up("etcd-server", "example.com.").await.expect("records");
            let hosts: Vec<&str> = records.iter().map(|record| record.host.as_str()).collect();
            assert_eq!(hosts, ["a.example.com", "b.example.com"], "cut: {cuts}");
            assert_eq!(records[0].port, 2380);
        }
    }

    #[tokio::test]
    async fn short_domains_are_looked_for_where_the_system_says() {
        let mut resolver = name_server(RECORDS, false).await;
        let missing = resolver.look_up("etcd-client", "short").await;
        assert_eq!(missing, Err(SrvError::None("_etcd-client._tcp.short".to_owned())));
        resolver.search = vec!["ns.cluster.local".to_owned(), "cluster.local.".to_owned()];
        let records = resolver.look_up("etcd-client", "short").await.expect("records");
        assert_eq!(records[0].host, "c.cluster.local");
    }

    #[tokio::test]
    async fn a_server_that_is_not_there_is_named() {
        // A port that was free a moment ago.
        let gone =
            UdpSocket::bind("127.0.0.1:0").await.and_then(|socket| socket.local_addr()).expect("a port");
        let resolver = Resolver { servers: vec![gone], search: Vec::new() };
        let error = resolver.look_up("etcd-server", "example.com").await.expect_err("nobody answers");
        assert!(error.to_string().contains(&gone.to_string()), "{error}");
    }

    #[test]
    fn the_systems_file_is_read() {
        let text =
            "# made by hand\nnameserver 10.0.0.1\nnameserver ::1 \ndomain a\nsearch b.c d\noptions ndots:5\n";
        let resolver = Resolver::parse(text);
        let servers = ["10.0.0.1:53", "[::1]:53"].map(|addr| addr.parse().expect("an address"));
        assert_eq!(resolver, Resolver { servers: servers.to_vec(), search: vec!["b.c".into(), "d".into()] });
        assert_eq!(Resolver::parse("").servers, ["127.0.0.1:53".parse().expect("an address")]);
    }
}
