//! Sends HTTP/1 requests byte for byte, so that tests of the APIs can send malformed requests and inspect the raw responses.

#![forbid(unsafe_code)]

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// How long a test waits for a response or for a condition.
pub const PATIENCE: Duration = Duration::from_secs(30);

pub async fn until(what: &str, is_so: impl AsyncFn() -> bool) {
    let looking = async {
        while !is_so().await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(PATIENCE, looking).await.unwrap_or_else(|_| panic!("{what}: not in time"));
}

#[derive(Debug)]
pub struct Answered {
    pub status: u16,
    pub head: String,
    pub body: String,
}

impl Answered {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }
}

pub fn request(method: &str, path: &str, form: &str) -> String {
    let mut text = format!("{method} {path} HTTP/1.1\r\nHost: test\r\nConnection: close\r\n");
    if !form.is_empty() {
        text +=
            &format!("Content-Type: application/x-www-form-urlencoded\r\nContent-Length: {}\r\n", form.len());
    }
    text + "\r\n" + form
}

pub async fn ask(addr: SocketAddr, method: &str, path: &str, form: &str) -> Answered {
    send(addr, &request(method, path, form)).await
}

/// Sends a request as it is, which closes its connection.
pub async fn send(addr: SocketAddr, request: &str) -> Answered {
    let asking = async {
        let mut stream = TcpStream::connect(addr).await.expect("the port is open");
        stream.write_all(request.as_bytes()).await.expect("sent");
        let mut bytes = Vec::new();
        stream.read_to_end(&mut bytes).await.expect("an answer");
        read(&String::from_utf8(bytes).expect("text"))
    };
    tokio::time::timeout(PATIENCE, asking).await.unwrap_or_else(|_| panic!("no answer to {request}"))
}

/// Reads an answer; one in chunks is put together.
pub fn read(text: &str) -> Answered {
    let (head, body) = text.split_once("\r\n\r\n").unwrap_or_else(|| panic!("no head: {text:?}"));
    let status = head.split(' ').nth(1).expect("a status").parse().expect("a number");
    let mut whole = String::new();
    if head.to_ascii_lowercase().contains("transfer-encoding: chunked") {
        let mut rest = body;
        while let Some((length, after)) = rest.split_once("\r\n") {
            let length = usize::from_str_radix(length, 16).expect("a chunk's length");
            whole.push_str(&after[..length]);
            rest = after[length..].trim_start_matches("\r\n");
        }
    } else {
        whole.push_str(body);
    }
    Answered { status, head: head.to_owned(), body: whole }
}
