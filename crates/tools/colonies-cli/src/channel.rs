//! `colonies channel`: messages between the submitter of a process and its executor.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::{Args, Subcommand};
use quorate_colonies_client::session::{ClientSession, GlobalOptions, ServerAddressArgs, Signer};
use quorate_colonies_wire::objects::MsgEntry;
use serde_json::json;

/// Exchange messages between the submitter of a process and its executor.
#[derive(Debug, Args)]
pub struct ChannelArgs {
    #[command(flatten)]
    server_args: ServerAddressArgs,
    /// Private key to sign with; overrides the environment.
    #[arg(long, global = true)]
    prvkey: Option<String>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Args)]
struct ChannelSelector {
    /// Process ID.
    #[arg(short, long)]
    processid: String,
    /// Channel name, one of the "channels" in the process specification.
    #[arg(short, long)]
    name: String,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Append a message.
    Append {
        #[command(flatten)]
        selector: ChannelSelector,
        /// Message text.
        #[arg(short, long)]
        msg: String,
        /// The sender's sequence number.
        #[arg(long, default_value_t = 1)]
        sequence: i64,
    },
    /// Read up to 1,000 messages.
    Read {
        #[command(flatten)]
        selector: ChannelSelector,
        /// Number of messages to skip.
        #[arg(long, default_value_t = 0)]
        after: u32,
    },
}

impl ChannelArgs {
    pub async fn run(self, options: &GlobalOptions) -> anyhow::Result<()> {
        let session = ClientSession::new(&self.server_args, options)?;
        let key = session.key(self.prvkey.as_deref(), Signer::Member)?;
        match self.command {
            Command::Append { selector: ChannelSelector { processid, name }, msg, sequence } => {
                let payload = STANDARD.encode(msg);
                let message =
                    json!({ "processid": processid, "name": name, "sequence": sequence, "payload": payload });
                session.send("channelappendmsg", &key, message).await
            }
            Command::Read { selector: ChannelSelector { processid, name }, after } => {
                let message = json!({ "processid": processid, "name": name, "afterseq": after });
                let entries: Vec<MsgEntry> = session.request("channelreadmsg", &key, message).await?;
                session.print_rows(&entries, &["TIME", "SENDER", "SEQUENCE", "MESSAGE"], |entry| {
                    let text = STANDARD.decode(&entry.payload).unwrap_or_default();
                    let text = String::from_utf8_lossy(&text).into_owned();
                    vec![entry.timestamp.clone(), entry.senderid.clone(), entry.sequence.to_string(), text]
                })
            }
        }
    }
}
