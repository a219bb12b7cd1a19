//! Calls in Event Store's legacy TCP protocol.

use anyhow::{Context as _, ensure};
use prost::encoding::decode_varint;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::session::{Session, connect};
use crate::{protobuf, take_word};

/// The size of a package's command, flags and correlation ID.
const HEADER_BYTES: usize = 18;
/// A heartbeat response, an acknowledgement and a negative acknowledgement.
const REQUESTS_WITHOUT_RESPONSE: [u8; 3] = [0x02, 0xCC, 0xCD];
/// Bad request, not handled and not authenticated.
const ERROR_RESPONSES: [u8; 3] = [0xF0, 0xF1, 0xF4];
/// The responses whose first field is a result code, in which 0 means success.
const RESPONSES_WITH_RESULT: [u8; 6] = [0x83, 0x8B, 0xB1, 0xC9, 0xCB, 0xCF];
const TRANSACTION_STARTED: u8 = 0x85;

impl Session<'_> {
    /// Takes the session's connection. The caller puts it back if it is still usable.
    async fn take_tcp(&mut self) -> anyhow::Result<TcpStream> {
        match self.tcp.take() {
            Some(stream) => Ok(stream),
            None => connect(self.endpoints.eventstore_tcp).await,
        }
    }

    pub(crate) async fn send_tcp_bytes(&mut self, line: &[u8]) -> anyhow::Result<()> {
        let mut stream = self.take_tcp().await?;
        stream.write_all(&protobuf::encode(line)).await?;
        self.tcp = Some(stream);
        Ok(())
    }

    pub(crate) async fn call_tcp(&mut self, mut line: &[u8]) -> anyhow::Result<()> {
        let command = u8::from_str_radix(&take_word(&mut line), 16)?;
        let id = take_word(&mut line).parse::<u128>()?.to_le_bytes();
        let message = protobuf::encode(line);
        let length = u32::try_from(HEADER_BYTES + message.len())?.to_le_bytes();
        let mut stream = self.take_tcp().await?;
        stream.write_all(&[&length[..], &[command, 0], &id, &message].concat()).await?;
        if REQUESTS_WITHOUT_RESPONSE.contains(&command) {
            self.tcp = Some(stream);
            return Ok(());
        }
        let package = loop {
            let mut package = vec![0; stream.read_u32_le().await? as usize];
            stream.read_exact(&mut package).await?;
            if package.get(2..HEADER_BYTES).context("a package is truncated")? == id {
                break package;
            }
        };
        self.tcp = Some(stream);
        let (response, body) = (package[0], &package[HEADER_BYTES..]);
        let is_rejected = RESPONSES_WITH_RESULT.contains(&response) && !body.starts_with(&[8, 0]);
        ensure!(
            !is_rejected && !ERROR_RESPONSES.contains(&response),
            "response {response:#x}: {}",
            body.escape_ascii()
        );
        if response == TRANSACTION_STARTED {
            let transaction = decode_varint(&mut body.get(1..).unwrap_or_default())?;
            self.variables.insert("transaction".to_owned(), transaction.to_string());
        }
        Ok(())
    }
}
