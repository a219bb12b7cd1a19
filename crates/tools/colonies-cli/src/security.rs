//! The `security`, `database` and `config` commands.

use clap::{Args, Subcommand};
use quorate_colonies_client::session::{GlobalOptions, print_json_or_text, variable};
use quorate_colonies_wire::{KeyError, PrivateKey};
use quorate_command::table::TextTable;
use serde_json::json;
use tracing::info;

/// Generate keys and show their IDs.
#[derive(Debug, Subcommand)]
pub enum SecurityCommand {
    /// Generate a private key, and print it with its ID.
    Generate,
    /// Print the ID of a private key.
    Id {
        /// The private key.
        #[arg(long)]
        prvkey: String,
    },
}

/// Returns the ID by which clients and servers identify the holder of `key`.
pub fn key_id(key: &PrivateKey) -> String {
    hex::encode(key.identity())
}

impl SecurityCommand {
    pub fn run(self, options: &GlobalOptions) -> anyhow::Result<()> {
        match self {
            Self::Generate => {
                let key = PrivateKey::generate()?;
                let (prvkey, id) = (key.reveal(), key_id(&key));
                print_json_or_text(
                    options.json,
                    &json!({ "prvkey": prvkey, "id": id }),
                    format!("PrvKey {prvkey}\nId     {id}\n"),
                )
            }
            Self::Id { prvkey } => {
                let key: PrivateKey =
                    prvkey.parse().map_err(|error: KeyError| anyhow::anyhow!("--prvkey: {error}"))?;
                print_json_or_text(options.json, &json!({ "id": key_id(&key) }), key_id(&key) + "\n")
            }
        }
    }
}

/// Accepted for compatibility; Quorate needs no database.
#[derive(Debug, Subcommand)]
pub enum DatabaseCommand {
    /// Does nothing: the first server to start sets the cluster's owner.
    Create(IgnoredDatabaseArgs),
    /// Not supported: remove the servers' data directories instead.
    Drop(IgnoredDatabaseArgs),
}

/// Database flags, which are accepted for compatibility and ignored.
#[derive(Debug, Args)]
pub struct IgnoredDatabaseArgs {
    /// Ignored; accepted for compatibility.
    #[arg(long)]
    dbhost: Option<String>,
    /// Ignored; accepted for compatibility.
    #[arg(long)]
    dbport: Option<String>,
    /// Ignored; accepted for compatibility.
    #[arg(long)]
    dbuser: Option<String>,
    /// Ignored; accepted for compatibility.
    #[arg(long)]
    dbpassword: Option<String>,
}

impl DatabaseCommand {
    pub fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Create(_) => {
                info!(
                    "no database is needed: the servers store all data themselves and initialize it on \
                     first start"
                );
                Ok(())
            }
            Self::Drop(_) => {
                anyhow::bail!(
                    "there is no database to drop: stop the servers and remove their directories under \
                     --etcddatadir"
                )
            }
        }
    }
}

/// The environment variables that commands read. Private keys are never printed.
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

/// Prints the values of the environment variables.
pub fn print_config(options: &GlobalOptions) -> anyhow::Result<()> {
    let (mut table, mut set) = (TextTable::new(&["VARIABLE", "VALUE"]), json!({}));
    for name in VARIABLES {
        let value = match variable(name) {
            None => "(not set)".to_owned(),
            Some(text) if name.ends_with("PRVKEY") => match text.trim().parse::<PrivateKey>() {
                Ok(key) => format!("(key with ID {})", key_id(&key)),
                Err(error) => format!("({error})"),
            },
            Some(text) => text,
        };
        set[name] = variable(name).map(|_| value.as_str()).into();
        table.add_row([name.to_owned(), value]);
    }
    print_json_or_text(options.json, &set, table)
}
