//! Keys, and what commands take from the environment.

use clap::{Args, Subcommand};
use quorate_colonies_client::session::{Ways, either, variable};
use quorate_colonies_wire::{PrivateKey, KeyError};
use quorate_command::table::Table;
use serde_json::json;
use tracing::info;

/// Make keys, and see whose they are.
#[derive(Debug, Subcommand)]
pub enum Security {
    /// Make a private key, and print it with its id.
    Generate,
    /// Print the id that a private key stands for.
    Id {
        /// The private key.
        #[arg(long)]
        prvkey: String,
    },
}

/// The id that clients and servers know somebody by.
pub fn id_of(key: &PrivateKey) -> String {
    hex::encode(key.identity())
}

impl Security {
    pub fn run(self, ways: &Ways) -> anyhow::Result<()> {
        match self {
            Self::Generate => {
                let key = PrivateKey::generate()?;
                let (prvkey, id) = (key.reveal(), id_of(&key));
                either(
                    ways.json,
                    &json!({ "prvkey": prvkey, "id": id }),
                    format!("PrvKey {prvkey}\nId     {id}\n"),
                )
            }
            Self::Id { prvkey } => {
                let key: PrivateKey =
                    prvkey.parse().map_err(|error: KeyError| anyhow::anyhow!("--prvkey: {error}"))?;
                either(ways.json, &json!({ "id": id_of(&key) }), id_of(&key) + "\n")
            }
        }
    }
}

/// There is no database to look after.
#[derive(Debug, Subcommand)]
pub enum Database {
    /// Not needed: the first server that starts gives the cluster its owner.
    Create(Given),
    /// Not needed: remove the servers' data folders.
    Drop(Given),
}

/// Accepted, and without effect.
#[derive(Debug, Args)]
pub struct Given {
    /// Accepted and not needed.
    #[arg(long)]
    dbhost: Option<String>,
    /// Accepted and not needed.
    #[arg(long)]
    dbport: Option<String>,
    /// Accepted and not needed.
    #[arg(long)]
    dbuser: Option<String>,
    /// Accepted and not needed.
    #[arg(long)]
    dbpassword: Option<String>,
}

impl Database {
    pub fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Create(_) => {
                info!("no database is needed: the servers keep everything, and the first start sets them up");
                Ok(())
            }
            Self::Drop(_) => {
                anyhow::bail!(
                    "there is no database: stop the servers and remove their folders below --etcddatadir"
                )
            }
        }
    }
}

/// Variables that commands look at; keys are not shown.
const VARIABLES: [&str; 15] = [
    "COLONIES_SERVER_HOST",
    "COLONIES_SERVER_PORT",
    "COLONIES_SERVER_HTTP_HOST",
    "COLONIES_SERVER_HTTP_PORT",
    "COLONIES_TLS",
    "COLONIES_SERVER_TLS",
    "COLONIES_SERVER_ID",
    "COLONIES_SERVER_PRVKEY",
    "COLONIES_COLONY_NAME",
    "COLONIES_COLONY_ID",
    "COLONIES_COLONY_PRVKEY",
    "COLONIES_EXECUTOR_NAME",
    "COLONIES_EXECUTOR_TYPE",
    "COLONIES_PRVKEY",
    "COLONIES_EXECUTOR_PRVKEY",
];

/// Prints what is set.
pub fn config(ways: &Ways) -> anyhow::Result<()> {
    let (mut table, mut set) = (Table::new(&["VARIABLE", "VALUE"]), json!({}));
    for name in VARIABLES {
        let value = match variable(name) {
            None => "(not set)".to_owned(),
            Some(text) if name.ends_with("PRVKEY") => match text.trim().parse::<PrivateKey>() {
                Ok(key) => format!("(a key of {})", id_of(&key)),
                Err(error) => format!("({error})"),
            },
            Some(text) => text,
        };
        set[name] = variable(name).map(|_| value.as_str()).into();
        table.row([name.to_owned(), value]);
    }
    either(ways.json, &set, table)
}
