//! Signed Colonies calls.

use anyhow::ensure;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Request;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};

use crate::session::{Session, connect};
use crate::take_word;

/// The first byte of an unfragmented WebSocket text frame.
const TEXT_FRAME: u8 = 0x81;
const MASKED: u8 = 0x80;

impl Session<'_> {
    /// Builds the signed envelope of `SIGNER TYPE JSON`. The JSON is not parsed, so it may be invalid.
    fn envelope(&self, mut line: &[u8]) -> anyhow::Result<Vec<u8>> {
        let (key, kind) = (self.key(&take_word(&mut line))?, take_word(&mut line));
        let message = match line.strip_prefix(b"{") {
            Some(b"}") => json!({ "msgtype": kind }).to_string().into_bytes(),
            Some(fields) => [format!("{{\"msgtype\":\"{kind}\",").as_bytes(), fields].concat(),
            None => line.to_vec(),
        };
        let payload = STANDARD.encode(message);
        let envelope = json!({ "payloadtype": kind, "signature": key.sign(&payload), "payload": payload });
        Ok(envelope.to_string().into_bytes())
    }

    pub(crate) async fn call_colonies(&mut self, line: &[u8]) -> anyhow::Result<()> {
        let request = Request::post("/api").body(self.envelope(line)?)?;
        let response = self.exchange(self.endpoints.colonies, request, false).await?;
        let envelope: Value = serde_json::from_slice(&response)?;
        let payload = STANDARD.decode(envelope["payload"].as_str().unwrap_or_default())?;
        let Value::Object(fields) = serde_json::from_slice(&payload)? else { return Ok(()) };
        for (name, value) in fields {
            match value {
                Value::String(text) if !text.is_empty() => self.variables.insert(name, text),
                Value::Number(number) => self.variables.insert(name, number.to_string()),
                _ => None,
            };
        }
        Ok(())
    }

    pub(crate) async fn subscribe_to_colonies(&mut self, line: &[u8]) -> anyhow::Result<()> {
        let envelope = self.envelope(line)?;
        let stream = connect(self.endpoints.colonies).await?;
        let upgrade = format!(
            "GET /pubsub HTTP/1.1\r\nHost: {}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
             Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: {}\r\n\r\n",
            stream.peer_addr()?,
            STANDARD.encode([0; 16])
        );
        let mut stream = BufReader::new(stream);
        stream.write_all(upgrade.as_bytes()).await?;
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            ensure!(stream.read_line(&mut head).await? > 0, "the connection closed after {head:?}");
        }
        ensure!(head.starts_with("HTTP/1.1 101"), "the upgrade was refused: {head}");
        // An envelope is too long for the 7-bit length. A mask of zeros leaves the payload unchanged.
        let length = match u16::try_from(envelope.len()) {
            Ok(length) => [&[MASKED | 126][..], &length.to_be_bytes()].concat(),
            Err(_) => [&[MASKED | 127][..], &(envelope.len() as u64).to_be_bytes()].concat(),
        };
        stream.write_all(&[&[TEXT_FRAME][..], &length, &[0; 4], &envelope].concat()).await?;
        ensure!(stream.read_u8().await? == TEXT_FRAME, "the response is not a text frame");
        self.open_calls.push(Box::new(stream));
        Ok(())
    }
}
