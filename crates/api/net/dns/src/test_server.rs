//! A name server for tests of discovery.

use simple_dns::rdata::{RData, SRV};
use simple_dns::{CLASS, Name, Packet, PacketFlag, RCODE, ResourceRecord};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UdpSocket;

use crate::srv::{DATAGRAM_BYTES_MAX, Resolver};

/// A name server that has these records (name, host, port), and cuts what it sends by datagram where it is told to.
pub async fn name_server(records: &'static [(&str, &str, u16)], cuts: bool) -> Resolver {
    let (datagrams, listener) = loop {
        let socket = UdpSocket::bind("127.0.0.1:0").await.expect("a port");
        let addr = socket.local_addr().expect("an address");
        if let Ok(listener) = tokio::net::TcpListener::bind(addr).await {
            break (socket, listener);
        }
    };
    let server = datagrams.local_addr().expect("an address");
    let answer = move |question: &[u8], cut: bool| {
        let question = Packet::parse(question).expect("a question");
        let asked = question.questions[0].qname.to_string();
        let mut answer = Packet::new_reply(question.id());
        let found = records.iter().filter(|(name, ..)| *name == asked);
        for (_, host, port) in found.clone() {
            let target = Name::new_unchecked(host);
            let data = SRV { priority: 0, weight: 0, port: *port, target };
            let name = question.questions[0].qname.clone();
            answer.answers.push(ResourceRecord::new(name, CLASS::IN, 1, RData::SRV(data)));
        }
        if found.count() == 0 {
            *answer.rcode_mut() = RCODE::NameError;
        }
        if cut {
            answer.answers.clear();
            answer.set_flags(PacketFlag::TRUNCATION);
        }
        answer.build_bytes_vec().expect("an answer")
    };
    tokio::spawn(async move {
        let mut question = vec![0; DATAGRAM_BYTES_MAX];
        while let Ok((len, from)) = datagrams.recv_from(&mut question).await {
            datagrams.send_to(&answer(&question[..len], cuts), from).await.expect("sent");
        }
    });
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut question = vec![0; usize::from(stream.read_u16().await.expect("a length"))];
            stream.read_exact(&mut question).await.expect("a question");
            let answer = answer(&question, false);
            stream.write_u16(u16::try_from(answer.len()).expect("short")).await.expect("sent");
            stream.write_all(&answer).await.expect("sent");
        }
    });
    Resolver { servers: vec![server], search: Vec::new() }
}
