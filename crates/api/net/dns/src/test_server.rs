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
        let addr = socket.local_addr().expect("the socket is bound");
        if let Ok(listener) = tokio::net::TcpListener::bind(addr).await {
            break (socket, listener);
        }
    };
    let server = datagrams.local_addr().expect("the socket is bound");
    let respond = move |query: &[u8], truncate: bool| {
        let query = Packet::parse(query).expect("the query is a valid DNS packet");
        let query_name = query.questions[0].qname.to_string();
        let mut response = Packet::new_reply(query.id());
        let matching = records.iter().filter(|(name, ..)| *name == query_name);
        for (_, host, port) in matching.clone() {
            let target = Name::new_unchecked(host);
            let data = SRV { priority: 0, weight: 0, port: *port, target };
            let name = query.questions[0].qname.clone();
            response.answers.push(ResourceRecord::new(name, CLASS::IN, 1, RData::SRV(data)));
        }
        if matching.count() == 0 {
            *response.rcode_mut() = RCODE::NameError;
        }
        if truncate {
            response.answers.clear();
            response.set_flags(PacketFlag::TRUNCATION);
        }
        response.build_bytes_vec().expect("the response can be encoded")
    };
    tokio::spawn(async move {
        let mut query = vec![0; DATAGRAM_BYTES_MAX];
        while let Ok((len, from)) = datagrams.recv_from(&mut query).await {
            datagrams
                .send_to(&respond(&query[..len], truncate_udp), from)
                .await
                .expect("the response can be sent");
        }
    });
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut query =
                vec![0; usize::from(stream.read_u16().await.expect("the query's length prefix is received"))];
            stream.read_exact(&mut query).await.expect("the query is received");
            let response = respond(&query, false);
            stream
                .write_u16(u16::try_from(response.len()).expect("the response's length fits in 16 bits"))
                .await
                .expect("the length prefix can be sent");
            stream.write_all(&response).await.expect("the response can be sent");
        }
    });
    Resolver { servers: vec![server], search: Vec::new() }
}
