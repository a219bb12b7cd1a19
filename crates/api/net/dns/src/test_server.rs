//! A name server for tests of discovery.

use simple_dns::rdata::{RData, SRV};
use simple_dns::{CLASS, Name, Packet, PacketFlag, RCODE, ResourceRecord};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UdpSocket;

use crate::srv::{DATAGRAM_BYTES_MAX, Resolver};

/// Starts a name server with the given `(name, host, port)` records. If `truncate_udp` is set, its UDP
/// responses are truncated.
pub async fn name_server(records: &'static [(&str, &str, u16)], truncate_udp: bool) -> Resolver {
    let (datagrams, listener) = loop {
        let socket = UdpSocket::bind("127.0.0.1:0").await.expect("a free port exists");
        let addr = socket.local_addr().expect("the URL is valid");
        if let Ok(listener) = tokio::net::TcpListener::bind(addr).await {
            break (socket, listener);
        }
    };
    let server = datagrams.local_addr().expect("the URL is valid");
    let respond = move |query: &[u8], truncate: bool| {
        let query = Packet::parse(query).expect("the query is received");
        let query_name = query.questions[0].qname.to_string();
        let mut respond = Packet::new_reply(query.id());
        let matching = records.iter().filter(|(name, ..)| *name == query_name);
        for (_, host, port) in matching.clone() {
            let target = Name::new_unchecked(host);
            let data = SRV { priority: 0, weight: 0, port: *port, target };
            let name = query.questions[0].qname.clone();
            respond.answers.push(ResourceRecord::new(name, CLASS::IN, 1, RData::SRV(data)));
        }
        if matching.count() == 0 {
            *respond.rcode_mut() = RCODE::NameError;
        }
        if truncate {
            respond.answers.clear();
            respond.set_flags(PacketFlag::TRUNCATION);
        }
        respond.build_bytes_vec().expect("OPTIONS gets a response")
    };
    tokio::spawn(async move {
        let mut query = vec![0; DATAGRAM_BYTES_MAX];
        while let Ok((len, from)) = datagrams.recv_from(&mut query).await {
            datagrams.send_to(&respond(&query[..len], truncate_udp), from).await.expect("sent");
        }
    });
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut query = vec![0; usize::from(stream.read_u16().await.expect("the file has a length"))];
            stream.read_exact(&mut query).await.expect("the query is received");
            let respond = respond(&query, false);
            stream.write_u16(u16::try_from(respond.len()).expect("short")).await.expect("sent");
            stream.write_all(&respond).await.expect("sent");
        }
    });
    Resolver { servers: vec![server], search: Vec::new() }
}
