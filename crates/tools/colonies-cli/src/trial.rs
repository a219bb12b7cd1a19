//! A colony to try things out in, with an executor, and a file that tells shells and programs of them.

use std::fs::{OpenOptions, Permissions};
use std::io::Write as _;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow};
use quorate_colonies_client::client::{Address, Client};
use quorate_colonies_wire::PrivateKey;
use serde_json::json;

use super::security::id_of;

/// The colony, its executor, and the executor's type.
const COLONY: &str = "dev";
const EXECUTOR: &str = "dev-executor";
const EXECUTOR_TYPE: &str = "cli";

const SERVER_KEY: &str = "COLONIES_SERVER_PRVKEY";
const COLONY_KEY: &str = "COLONIES_COLONY_PRVKEY";
const EXECUTOR_KEY: &str = "COLONIES_PRVKEY";

/// The keys of a colony to try things out in. They are made once, and lie in a file that only its owner reads.
pub struct Trial {
    pub path: PathBuf,
    server: PrivateKey,
    colony: PrivateKey,
    executor: PrivateKey,
}

impl Trial {
    /// The keys in `folder`, made anew where there are none. The file then says that the servers' API is on `port`.
    pub fn open(folder: &Path, port: u16) -> anyhow::Result<Self> {
        let path = folder.join("colonies.env");
        let before = std::fs::read_to_string(&path).unwrap_or_default();
        let key = |name: &str| match value(&before, name) {
            Some(text) => text.parse::<PrivateKey>().map_err(|error| anyhow!("{}: {name}: {error}", path.display())),
            None => PrivateKey::generate().context("the system gives no random numbers"),
        };
        let (server, colony, executor) = (key(SERVER_KEY)?, key(COLONY_KEY)?, key(EXECUTOR_KEY)?);
        let text = format!(
            "# Clients of Colonies find their server and their keys here: source {}\n\
             export COLONIES_SERVER_HOST=127.0.0.1\n\
             export COLONIES_SERVER_PORT={port}\n\
             export COLONIES_TLS=false\n\
             export COLONIES_SERVER_TLS=false\n\
             export COLONIES_COLONY_NAME={COLONY}\n\
             export COLONIES_EXECUTOR_NAME={EXECUTOR}\n\
             export COLONIES_EXECUTOR_TYPE={EXECUTOR_TYPE}\n\
             export {SERVER_KEY}={}\n\
             export {COLONY_KEY}={}\n\
             export {EXECUTOR_KEY}={}\n",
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

    /// Whose the cluster is.
    pub fn server_id(&self) -> String {
        id_of(&self.server)
    }

    /// Sees to it that the colony and its executor are there.
    pub async fn settle(&self, port: u16) -> anyhow::Result<()> {
        let client = Client::new(vec![Address { host: "127.0.0.1".to_owned(), port }], None);
        let is_there = || client.call("getcolonymsg", Some(&self.executor), json!({ "colonyname": COLONY }));
        if is_there().await.is_ok() {
            return Ok(());
        }
        let colony = json!({ "name": COLONY, "colonyid": id_of(&self.colony) });
        let executor = json!({
            "executorname": EXECUTOR,
            "executorid": id_of(&self.executor),
            "executortype": EXECUTOR_TYPE,
            "colonyname": COLONY,
        });
        let approved = json!({ "colonyname": COLONY, "executorname": EXECUTOR });
        // Some of it may be there from a start that was cut off; whether all is there then is asked last.
        drop(client.call("addcolonymsg", Some(&self.server), json!({ "colony": colony })).await);
        drop(client.call("addexecutormsg", Some(&self.colony), json!({ "executor": executor })).await);
        drop(client.call("approveexecutormsg", Some(&self.colony), approved).await);
        is_there().await.map(drop).context("no colony to try things out in")
    }
}

fn value<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix("export ")?.strip_prefix(name)?.strip_prefix('='))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_made_once_and_for_their_owner_alone() {
        let folder = tempfile::tempdir().expect("a folder");
        let first = Trial::open(folder.path(), 1).expect("made");
        let again = Trial::open(folder.path(), 2).expect("read");
        assert_eq!(first.server_id(), again.server_id());
        assert_eq!(first.executor.reveal(), again.executor.reveal());
        let text = std::fs::read_to_string(&again.path).expect("there");
        assert_eq!(value(&text, "COLONIES_SERVER_PORT"), Some("2"));
        let mode = std::fs::metadata(&again.path).expect("there").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }
}
