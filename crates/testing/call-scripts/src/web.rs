//! HTTP/1 calls.

use std::net::SocketAddr;

use anyhow::{bail, ensure};
use http::Request;
use http::header::HOST;
use http_body_util::BodyExt as _;

use crate::session::{Session, connect};
use crate::{split_at_first, take_word};

/// The rest of a longer response is read and discarded.
const RETAINED_BYTES_MAX: usize = 1 << 20;

impl Session<'_> {
    pub(crate) async fn call_http(&mut self, line: &[u8], stays_open: bool) -> anyhow::Result<()> {
        let (mut head, body) = split_at_first(line, b'|');
        let addr = match take_word(&mut head).as_str() {
            "etcd3" => self.endpoints.etcd3,
            "etcd2" => self.endpoints.etcd2,
            "colonies" => self.endpoints.colonies,
            "eventstore" => self.endpoints.eventstore,
            other => bail!("unknown port {other:?}"),
        };
        let mut request = Request::builder().method(take_word(&mut head).as_str()).uri(take_word(&mut head));
        for header in head.split(|byte| *byte == b' ').filter(|header| !header.is_empty()) {
            let (name, value) = split_at_first(header, b':');
            request = request.header(name, value);
        }
        let request = request.body(body.trim_ascii_start().to_vec())?;
        self.exchange(addr, request, stays_open).await.map(drop)
    }

    /// Sends a request and returns the start of the response's body. Fails unless the status is 2xx.
    pub(crate) async fn exchange(
        &mut self,
        addr: Option<SocketAddr>,
        mut request: Request<Vec<u8>>,
        stays_open: bool,
    ) -> anyhow::Result<Vec<u8>> {
        let stream = connect(addr).await?;
        request.headers_mut().insert(HOST, stream.peer_addr()?.to_string().parse()?);
        let (head, mut body) = quorate_http::send(stream, request.map(Into::into)).await?.into_parts();
        let mut retained = Vec::new();
        if stays_open {
            self.open_calls.push(Box::new(body));
        } else {
            while let Some(frame) = body.frame().await {
                if let Some(data) = frame?.data_ref().filter(|_| retained.len() < RETAINED_BYTES_MAX) {
                    retained.extend_from_slice(data);
                }
            }
        }
        ensure!(head.status.is_success(), "{}: {}", head.status, String::from_utf8_lossy(&retained));
        Ok(retained)
    }
}
