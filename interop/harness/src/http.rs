//! Blocking HTTP requests for tests. Each request uses its own connection.

use std::time::Duration;

use anyhow::Context as _;
use http::Request;
use http::header::{CONNECTION, CONTENT_TYPE, HOST};
use tokio::net::TcpStream;

const TIMEOUT: Duration = Duration::from_secs(60);
const RESPONSE_BYTES_MAX: usize = 1 << 30;

/// Sends a GET request for `path` to `addr` and returns the status and body.
pub fn get(addr: &str, path: &str) -> anyhow::Result<(u16, String)> {
    send(addr, "GET", path, "")
}

/// Gets `path` from `addr`, and fails if that takes longer than `timeout`.
pub fn get_within(addr: &str, path: &str, timeout: Duration) -> anyhow::Result<(u16, String)> {
    exchange(addr, Request::get(path).body(Vec::new())?, timeout)
}

/// Sends a request with a form body, which may be empty, and returns the status and body.
pub fn send(addr: &str, method: &str, path: &str, form: &str) -> anyhow::Result<(u16, String)> {
    let mut request = Request::builder().method(method).uri(path);
    if !form.is_empty() {
        request = request.header(CONTENT_TYPE, "application/x-www-form-urlencoded");
    }
    exchange(addr, request.body(form.into())?, TIMEOUT)
}

/// Sends `request` to `addr` and returns the status and body of the response. Fails if that takes longer than
/// `timeout`.
pub fn exchange(
    addr: &str,
    mut request: Request<Vec<u8>>,
    timeout: Duration,
) -> anyhow::Result<(u16, String)> {
    request.headers_mut().insert(HOST, addr.parse()?);
    request.headers_mut().insert(CONNECTION, "close".parse()?);
    let exchange = async {
        let stream = TcpStream::connect(addr).await.with_context(|| format!("cannot connect to {addr}"))?;
        let (head, body) = quorate_http::send(stream, request.map(Into::into)).await?.into_parts();
        let body = quorate_http::read_body(body, RESPONSE_BYTES_MAX).await?;
        Ok((head.status.as_u16(), String::from_utf8_lossy(&body).into_owned()))
    };
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let response = runtime.block_on(async { tokio::time::timeout(timeout, exchange).await });
        response.with_context(|| format!("no response from {addr} within {timeout:?}"))?
    };
    // Async tests call this too, and a runtime cannot be started on a thread that already runs one.
    std::thread::scope(|scope| scope.spawn(run).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
