//! Event Store gRPC calls.

use anyhow::{bail, ensure};
use bytes::{BufMut as _, BytesMut};
use http::{HeaderMap, Request};

use crate::session::{Session, connect};
use crate::{protobuf, take_word};

impl Session<'_> {
    pub(crate) async fn call_grpc(&mut self, mut line: &[u8], stays_open: bool) -> anyhow::Result<()> {
        let method = take_word(&mut line);
        let package = if method.starts_with("kurrentdb.") { "" } else { "event_store.client." };
        let stream = connect(self.endpoints.eventstore).await?;
        let request = Request::post(format!("http://{}/{package}{method}", stream.peer_addr()?))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())?;
        let (client, connection) = h2::client::handshake(stream).await?;
        // The task ends when the call's last handle is dropped.
        tokio::spawn(connection);
        let (response, mut requests) = client.ready().await?.send_request(request, false)?;
        let mut frames = BytesMut::new();
        for message in line.split(|byte| *byte == b'|').map(protobuf::encode) {
            frames.put_u8(0);
            frames.put_u32(u32::try_from(message.len())?);
            frames.put_slice(&message);
        }
        // Only the call that consumes a persistent subscription ends with its request stream.
        let keeps_sending = stays_open && method.ends_with("PersistentSubscriptions/Read");
        requests.send_data(frames.freeze(), !keeps_sending)?;

        let (head, mut body) = response.await?.into_parts();
        if head.headers.contains_key("grpc-status") {
            return check_status(&head.headers);
        }
        while let Some(data) = body.data().await {
            body.flow_control().release_capacity(data?.len())?;
            if stays_open {
                self.open_calls.push(Box::new((requests, body)));
                return Ok(());
            }
        }
        match body.trailers().await? {
            Some(trailers) => check_status(&trailers),
            None => bail!("the response has no status"),
        }
    }
}

fn check_status(headers: &HeaderMap) -> anyhow::Result<()> {
    ensure!(headers.get("grpc-status").is_some_and(|status| status == "0"), "the call failed: {headers:?}");
    Ok(())
}
