//! Three members that serve counters; one stops, and no number is given twice. `cargo xtask example` runs it.

mod api;

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

use quorate::{Config, ApiPort, Server};

use crate::api::Counters;

type Error = Box<dyn std::error::Error>;

const API_PORT_SETTING: &str = "listen-counter-urls";
const ANY: [&str; 1] = ["http://127.0.0.1:0"];

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let free = || TcpListener::bind("127.0.0.1:0");
    let mut peers = Vec::new();
    for (name, port) in [("m1", free()?), ("m2", free()?), ("m3", free()?)] {
        peers.push((name, format!("http://{}", port.local_addr()?)));
    }
    let founders: Vec<String> = peers.iter().map(|(name, url)| format!("{name}={url}")).collect();
    let mut members = Vec::new();
    for (name, url) in peers {
        let config = Config::new(name)
            .api_port(ApiPort::new(API_PORT_SETTING, ANY, |handle, _| Counters(handle.clone())))
            .memory_only()
            .listen_client_urls(ANY)
            .listen_peer_urls([url])
            .initial_cluster(founders.join(","));
        members.push(Server::start(config)?);
    }
    for (member, number) in members.iter().zip(["1", "2", "3"]) {
        member.ready().await?;
        assert_eq!(ask(member, "POST /counters/tickets")?, number);
    }
    members.remove(0).shutdown().await;
    assert_eq!(ask(&members[0], "POST /counters/tickets")?, "4");
    assert_eq!(ask(&members[1], "GET /counters/tickets")?, "4");
    assert_eq!(ask(&members[1], "GET /counters/others")?, "0");
    assert!(ask(&members[1], "POST /counters/")?.contains("from 1 to 255 bytes"));
    println!("tickets 1 to 4, by three members and by two");
    Ok(())
}

/// The body of the answer.
fn ask(member: &Server, request: &str) -> Result<String, Error> {
    let mut stream = TcpStream::connect(member.api_addrs(API_PORT_SETTING)[0])?;
    write!(stream, "{request} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer.split_once("\r\n\r\n").ok_or("an answer without a body")?.1.to_owned())
}
