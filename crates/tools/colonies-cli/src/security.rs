//! The `security`, `database` and `config` commands.

use std::fs::File;
use std::io::{stderr, stdout};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::fs::MetadataExt as _;

use clap::{Args, Subcommand};
use quorate_colonies_client::session::{GlobalOptions, print_json_or_text, variable};
use quorate_colonies_wire::{KeyError, PrivateKey};
use quorate_command::table::TextTable;
use serde_json::json;

use crate::console::report;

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

/// Prints a result that a status line has already shown, unless both go to the same place. Scripts for
/// Colonies redirect standard error there, and expect nothing but the status line.
fn print_unless_duplicate(text: &str) -> anyhow::Result<()> {
    let identify = |stream: BorrowedFd<'_>| {
        let metadata = File::from(stream.try_clone_to_owned().ok()?).metadata().ok()?;
        Some((metadata.dev(), metadata.ino()))
    };
    let is_same = identify(stdout().as_fd()).is_some_and(|output| Some(output) == identify(stderr().as_fd()));
    if is_same { Ok(()) } else { quorate_command::print::write(text.as_bytes()) }
}

impl SecurityCommand {
    pub fn run(self, options: &GlobalOptions) -> anyhow::Result<()> {
        match self {
            Self::Generate => {
                let key = PrivateKey::generate()?;
                let (prvkey, id) = (key.reveal(), key_id(&key));
                if options.json {
                    return print_json_or_text(true, &json!({ "prvkey": prvkey, "id": id }), "");
                }
                report!("Generated new private key", Id = id, PrvKey = prvkey);
                print_unless_duplicate(&format!("PrvKey {prvkey}\nId     {id}\n"))
            }
            Self::Id { prvkey } => {
                let key: PrivateKey =
                    prvkey.parse().map_err(|error: KeyError| anyhow::anyhow!("--prvkey: {error}"))?;
                if options.json {
                    return print_json_or_text(true, &json!({ "id": key_id(&key) }), "");
                }
                report!("Corresponding Id for the given private key", Id = key_id(&key));
                print_unless_duplicate(&(key_id(&key) + "\n"))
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
                report!(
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
