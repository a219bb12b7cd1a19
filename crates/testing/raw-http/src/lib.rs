//! Sends HTTP/1 requests byte for byte, so that tests of the APIs can send malformed requests and inspect the
//! raw responses.

#![forbid(unsafe_code)]

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// How long a test waits for a response or for a condition.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// Polls `condition` until it is true. Panics with `description` after [`TIMEOUT`].
pub async fn poll_until(description: &str, condition: impl AsyncFn() -> bool) {
    let polling = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, polling)
        .await
        .unwrap_or_else(|_| panic!("timed out waiting for: {description}"));
}

/// A parsed HTTP/1 response. `head` holds the status line and the headers exactly as received.
#[derive(Debug)]
pub struct HttpResponse {
    pub status: u16,
    pub head: String,
    pub body: String,
}

impl HttpResponse {
    /// Returns the value of the first header called `name`. The comparison is case-sensitive.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }
}

/// Returns the text of a request that closes the connection. A non-empty `form` becomes its URL-encoded body.
pub fn request(method: &str, path: &str, form: &str) -> String {
    let mut text = format!("{method} {path} HTTP/1.1\r\nHost: test\r\nConnection: close\r\n");
    if !form.is_empty() {
        text +=
            &format!("Content-Type: application/x-www-form-urlencoded\r\nContent-Length: {}\r\n", form.len());
    }
    text + "\r\n" + form
}

/// Sends a request with an optional URL-encoded form body and returns the response.
pub async fn send_form(addr: SocketAddr, method: &str, path: &str, form: &str) -> HttpResponse {
    send(addr, &request(method, path, form)).await
}

/// Sends a raw request and reads the response. The request must ask the server to close the connection.
pub async fn send(addr: SocketAddr, request: &str) -> HttpResponse {
    let exchange = async {
        let mut stream = TcpStream::connect(addr).await.expect("the port is open");
        stream.write_all(request.as_bytes()).await.expect("the request can be sent");
        let mut bytes = Vec::new();
        stream.read_to_end(&mut bytes).await.expect("the response can be read");
        parse_response(&String::from_utf8(bytes).expect("the response is valid UTF-8"))
    };
    tokio::time::timeout(TIMEOUT, exchange).await.unwrap_or_else(|_| panic!("no response to {request}"))
}

/// Parses an HTTP response and reassembles a chunked body.
pub fn parse_response(text: &str) -> HttpResponse {
    let (head, body) =
        text.split_once("\r\n\r\n").unwrap_or_else(|| panic!("the response has no header section: {text:?}"));
    let status = head
        .split(' ')
        .nth(1)
        .expect("the response has a status code")
        .parse()
        .expect("the status code is a number");
    let mut decoded_body = String::new();
    if head.to_ascii_lowercase().contains("transfer-encoding: chunked") {
        let mut rest = body;
        while let Some((length, after)) = rest.split_once("\r\n") {
            let length = usize::from_str_radix(length, 16).expect("the chunk length is a hexadecimal number");
            decoded_body.push_str(&after[..length]);
            rest = after[length..].trim_start_matches("\r\n");
        }
    } else {
        decoded_body.push_str(body);
    }
    HttpResponse { status, head: head.to_owned(), body: decoded_body }
}
