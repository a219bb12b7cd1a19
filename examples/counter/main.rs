//! Runs three members that serve counters, stops one, and checks that no number is issued twice. Run it with
//! `cargo xtask example`.

mod api;

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

use quorate::{ApiPort, Config, Server};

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
    let initial_members: Vec<String> = peers.iter().map(|(name, url)| format!("{name}={url}")).collect();
    let mut members = Vec::new();
    for (name, url) in peers {
        let config = Config::new(name)
            .api_port(ApiPort::new(API_PORT_SETTING, ANY, |handle, _| Counters(handle.clone())))
            .memory_only()
            .listen_client_urls(ANY)
            .listen_peer_urls([url])
            .initial_cluster(initial_members.join(","));
        members.push(Server::start(config)?);
    }
    for (member, number) in members.iter().zip(["1", "2", "3"]) {
        member.ready().await?;
        assert_eq!(send(member, "POST /counters/tickets")?, number);
    }
    members.remove(0).shutdown().await;
    assert_eq!(send(&members[0], "POST /counters/tickets")?, "4");
    assert_eq!(send(&members[1], "GET /counters/tickets")?, "4");
    assert_eq!(send(&members[1], "GET /counters/others")?, "0");
    assert!(send(&members[1], "POST /counters/")?.contains("from 1 to 255 bytes"));
    println!("issued tickets 1 to 4, with three members and then with two");
    Ok(())
}

/// Sends an HTTP request to `member`, and returns the response body.
fn send(member: &Server, request: &str) -> Result<String, Error> {
    let mut stream = TcpStream::connect(member.api_addrs(API_PORT_SETTING)[0])?;
    write!(stream, "{request} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response.split_once("\r\n\r\n").ok_or("the response has no body")?.1.to_owned())
}
