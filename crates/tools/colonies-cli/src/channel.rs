//! `colonies channel`: what the one who submitted a process and its executor say to each other.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::{Args, Subcommand};
use quorate_colonies_client::session::{At, Session, Signer, Ways};
use quorate_colonies_wire::objects::MsgEntry;
use serde_json::json;

/// Channels of processes, for who submitted one and who runs it.
#[derive(Debug, Args)]
pub struct Channel {
    #[command(flatten)]
    at: At,
    /// The key that signs, in place of that of the environment.
    #[arg(long, global = true)]
    prvkey: Option<String>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Args)]
struct Which {
    /// Id of the process.
    #[arg(short, long)]
    processid: String,
    /// One of the "channels" of its specification.
    #[arg(short, long)]
    name: String,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Say something.
    Append {
        #[command(flatten)]
        which: Which,
        /// What is said.
        #[arg(short, long)]
        msg: String,
        /// The sender's own count.
        #[arg(long, default_value_t = 1)]
        sequence: i64,
    },
    /// What was said, 1,000 entries at most.
    Read {
        #[command(flatten)]
        which: Which,
        /// Leave out so many at the beginning.
        #[arg(long, default_value_t = 0)]
        after: u32,
    },
}

impl Channel {
    pub async fn run(self, ways: &Ways) -> anyhow::Result<()> {
        let session = Session::new(&self.at, ways)?;
        let key = session.key(self.prvkey.as_deref(), Signer::Member)?;
        match self.command {
            Command::Append { which: Which { processid, name }, msg, sequence } => {
                let payload = STANDARD.encode(msg);
                let message =
                    json!({ "processid": processid, "name": name, "sequence": sequence, "payload": payload });
                session.tell("channelappendmsg", &key, message).await
            }
            Command::Read { which: Which { processid, name }, after } => {
                let message = json!({ "processid": processid, "name": name, "afterseq": after });
                let entries: Vec<MsgEntry> = session.ask("channelreadmsg", &key, message).await?;
                session.rows(&entries, &["TIME", "SENDER", "SEQUENCE", "MESSAGE"], |entry| {
                    let said = STANDARD.decode(&entry.payload).unwrap_or_default();
                    let said = String::from_utf8_lossy(&said).into_owned();
                    vec![entry.timestamp.clone(), entry.senderid.clone(), entry.sequence.to_string(), said]
                })
            }
        }
    }
}
