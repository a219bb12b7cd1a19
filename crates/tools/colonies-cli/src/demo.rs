//! The demo colony of `quorate dev`: a colony, an executor, and an environment file with their settings.

use std::fs::{OpenOptions, Permissions};
use std::io::Write as _;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow};
use quorate_colonies_client::client::{ColoniesClient, ServerAddress};
use quorate_colonies_wire::PrivateKey;
use serde_json::json;

use super::security::key_id;

/// The names of the colony, its executor, and the executor's type.
const COLONY: &str = "dev";
const EXECUTOR: &str = "dev-executor";
const EXECUTOR_TYPE: &str = "cli";

const SERVER_KEY: &str = "COLONIES_SERVER_PRVKEY";
const COLONY_KEY: &str = "COLONIES_COLONY_PRVKEY";
const EXECUTOR_KEY: &str = "COLONIES_PRVKEY";

/// The keys of the demo colony. They are generated once and stored in a file that only its owner can read.
pub struct DemoColony {
    pub path: PathBuf,
    server: PrivateKey,
    colony: PrivateKey,
    executor: PrivateKey,
}

impl DemoColony {
    /// Loads the keys from `dir`, generating any that are missing, and rewrites the environment file with
    /// `port` as the API port.
    pub fn open(dir: &Path, port: u16) -> anyhow::Result<Self> {
        let path = dir.join("colonies.env");
        let existing = std::fs::read_to_string(&path).unwrap_or_default();
        let key = |name: &str| match exported_value(&existing, name) {
            Some(text) => {
                text.parse::<PrivateKey>().map_err(|error| anyhow!("{}: {name}: {error}", path.display()))
            }
            None => PrivateKey::generate().context("cannot get random bytes from the operating system"),
        };
        let (server, colony, executor) = (key(SERVER_KEY)?, key(COLONY_KEY)?, key(EXECUTOR_KEY)?);
        let text = format!(
            "# Server address and keys for Colonies clients. Load them with: source {}\nexport \
             COLONIES_SERVER_HOST=127.0.0.1\nexport COLONIES_SERVER_PORT={port}\nexport \
             COLONIES_TLS=false\nexport COLONIES_SERVER_TLS=false\nexport \
             COLONIES_COLONY_NAME={COLONY}\nexport COLONIES_EXECUTOR_NAME={EXECUTOR}\nexport \
             COLONIES_EXECUTOR_TYPE={EXECUTOR_TYPE}\nexport {SERVER_KEY}={}\nexport \
             {COLONY_KEY}={}\nexport {EXECUTOR_KEY}={}\n",
            path.display(),
            server.reveal(),
            colony.reveal(),
            executor.reveal(),
        );
        let write = || {
            let mut file =
                OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&path)?;
            file.set_permissions(Permissions::from_mode(0o600))?;
            file.write_all(text.as_bytes())
        };
        write().with_context(|| format!("cannot write {}", path.display()))?;
        Ok(Self { path, server, colony, executor })
    }

    /// Returns the ID of the server owner.
    pub fn server_id(&self) -> String {
        key_id(&self.server)
    }

    /// Creates the colony and its executor unless they exist.
    pub async fn ensure_created(&self, port: u16) -> anyhow::Result<()> {
        let client = ColoniesClient::new(vec![ServerAddress { host: "127.0.0.1".to_owned(), port }], None);
        let check_exists =
            || client.call("getcolonymsg", Some(&self.executor), json!({ "colonyname": COLONY }));
        if check_exists().await.is_ok() {
            return Ok(());
        }
        let colony = json!({ "name": COLONY, "colonyid": key_id(&self.colony) });
        let executor = json!({
            "executorname": EXECUTOR,
            "executorid": key_id(&self.executor),
            "executortype": EXECUTOR_TYPE,
            "colonyname": COLONY,
        });
        let approved = json!({ "colonyname": COLONY, "executorname": EXECUTOR });
        // An interrupted start may have created some of these, so errors are ignored and the final check
        // decides.
        drop(client.call("addcolonymsg", Some(&self.server), json!({ "colony": colony })).await);
        drop(client.call("addexecutormsg", Some(&self.colony), json!({ "executor": executor })).await);
        drop(client.call("approveexecutormsg", Some(&self.colony), approved).await);
        check_exists().await.map(drop).context("cannot create the demo colony")
    }
}

fn exported_value<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix("export ")?.strip_prefix(name)?.strip_prefix('='))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_generated_once_and_readable_only_by_the_owner() {
        let dir = tempfile::tempdir().expect("create a temporary directory");
        let first = DemoColony::open(dir.path(), 1).expect("the keys can be generated");
        let again = DemoColony::open(dir.path(), 2).expect("the keys can be loaded");
        assert_eq!(first.server_id(), again.server_id());
        assert_eq!(first.executor.reveal(), again.executor.reveal());
        let text = std::fs::read_to_string(&again.path).expect("the file exists");
        assert_eq!(exported_value(&text, "COLONIES_SERVER_PORT"), Some("2"));
        let mode = std::fs::metadata(&again.path).expect("the file exists").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }
}
