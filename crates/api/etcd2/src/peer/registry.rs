//! The cluster information stored in the key tree under `/_etcd`: machines, standbys and the cluster
//! settings.
//!
//! The member list is authoritative, and the tree mirrors it for clients.
//!
//! Invariant: an entry is created or updated only if it differs from the member list, and only if it is
//! unchanged since it was read. Restarts, elections and retries therefore consume no tree index. Removal is
//! unconditional.

use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use quorate_ids::TreeIndex;
use quorate_member::MemberHandle;
use quorate_models::tree::{
    self, Command, Conditions, GetQuery, NodeWrite, Path, Tree, TreeError, TreeResult,
};
use quorate_replica::{Member, RequestError};

use super::settings::ClusterSettings;

pub const MACHINES: &[u8] = b"/_etcd/machines";
pub const STANDBYS: &[u8] = b"/_etcd/standbys";
const SETTINGS: &[u8] = b"/_etcd/config";
/// The size limit of a listing of machines.
const LISTING_BYTES_MAX: usize = 1 << 20;

/// An error from reading or writing the tree.
#[derive(Debug, thiserror::Error)]
pub enum RegistryError {
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error(transparent)]
    Tree(#[from] TreeError),
    #[error("the command returned an unexpected result")]
    UnexpectedResult,
}

/// A file under `/_etcd`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegistryEntry {
    pub name: String,
    pub value: String,
    pub modified: TreeIndex,
}

/// Reads and writes the cluster information under `/_etcd`.
#[derive(Clone)]
pub struct MachineRegistry {
    pub handle: MemberHandle,
}

impl MachineRegistry {
    /// Returns the files of a directory, or none if the directory does not exist.
    pub async fn list(&self, directory: &'static [u8]) -> Result<Vec<RegistryEntry>, RegistryError> {
        self.read(move |store| {
            let query = GetQuery { path: path(directory)?, recursive: false, bytes_max: LISTING_BYTES_MAX };
            let reply = match tree::get(store, &query) {
                Err(TreeError::NotFound { .. }) => return Ok(Vec::new()),
                reply => reply?,
            };
            let files = reply.descendants.iter().filter(|node| !node.dir);
            files.map(|node| entry(store, node)).collect()
        })
        .await
    }

    /// Returns one file, if it exists.
    async fn file(&self, file_path: Path) -> Result<Option<RegistryEntry>, RegistryError> {
        self.read(move |store| {
            let query = GetQuery { path: file_path, recursive: false, bytes_max: LISTING_BYTES_MAX };
            match tree::get(store, &query) {
                Err(TreeError::NotFound { .. } | TreeError::NotDirectory { .. }) => Ok(None),
                reply => {
                    let reply = reply?;
                    if reply.node.dir { Ok(None) } else { entry(store, &reply.node).map(Some) }
                }
            }
        })
        .await
    }

    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&quorate_store::Store) -> Result<T, TreeError> + Send + 'static,
    ) -> Result<T, RegistryError> {
        let read = self.handle.blocking(read).await;
        Ok(read.ok_or_else(|| RequestError::Stopped { reason: "the member is stopping".to_owned() })??)
    }

    /// Returns whether the tree lists `name` as a machine or a standby.
    pub async fn is_listed(&self, name: &str) -> Result<bool, RegistryError> {
        for directory in [MACHINES, STANDBYS] {
            if self.file(path(directory)?.child(name.as_bytes()).map_err(TreeError::from)?).await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Sets the value of the file `name`, provided that it still matches `existing`, the entry that was read
    /// earlier.
    pub async fn put(
        &self,
        directory: &'static [u8],
        name: &str,
        value: String,
        existing: Option<&RegistryEntry>,
    ) -> Result<(), RegistryError> {
        let file_path = path(directory)?.child(name.as_bytes()).map_err(TreeError::from)?;
        self.write(file_path, value, existing).await
    }

    async fn write(
        &self,
        file_path: Path,
        value: String,
        existing: Option<&RegistryEntry>,
    ) -> Result<(), RegistryError> {
        let write = NodeWrite::file(file_path, Bytes::from(value));
        let command = match existing {
            None => Command::Create(write),
            Some(existing) => Command::CompareAndSwap {
                write,
                conditions: Conditions { value: None, index: Some(existing.modified) },
            },
        };
        self.propose(&command).await
    }

    /// Deletes the file `name` if it exists, even if it has changed since the caller read it.
    pub async fn remove(&self, directory: &'static [u8], name: &str) -> Result<(), RegistryError> {
        let file_path = path(directory)?.child(name.as_bytes()).map_err(TreeError::from)?;
        match self.propose(&Command::Delete { path: file_path, dir: false, recursive: false }).await {
            Err(RegistryError::Tree(TreeError::NotFound { .. })) => Ok(()),
            result => result,
        }
    }

    async fn propose(&self, command: &Command) -> Result<(), RegistryError> {
        let applied = self.handle.propose::<Tree>(tree::encode(command)).await?;
        match applied.reply {
            TreeResult::Changed(_) => Ok(()),
            TreeResult::Rejected { error, .. } => Err(error.into()),
            _ => Err(RegistryError::UnexpectedResult),
        }
    }

    /// Returns the stored cluster settings, or `bootstrap_settings` if none are stored.
    pub async fn settings(
        &self,
        bootstrap_settings: ClusterSettings,
    ) -> Result<ClusterSettings, RegistryError> {
        Ok(match self.file(path(SETTINGS)?).await? {
            Some(entry) => {
                bootstrap_settings.merged_with(entry.value.as_bytes()).unwrap_or(bootstrap_settings)
            }
            None => bootstrap_settings,
        })
    }

    /// Stores the cluster's settings.
    pub async fn put_settings(&self, settings: ClusterSettings) -> Result<(), RegistryError> {
        let file_path = path(SETTINGS)?;
        let existing = self.file(file_path.clone()).await?;
        if existing.as_ref().is_some_and(|existing| existing.value == settings.json()) {
            return Ok(());
        }
        self.write(file_path, settings.json(), existing.as_ref()).await
    }
}

fn path(text: &'static [u8]) -> Result<Path, TreeError> {
    Ok(Path::clean(text)?)
}

fn entry(store: &quorate_store::Store, node: &tree::Node) -> Result<RegistryEntry, TreeError> {
    Ok(RegistryEntry {
        name: String::from_utf8_lossy(node.path.name()).into_owned(),
        value: String::from_utf8_lossy(&tree::load_value(store, &node.value)?).into_owned(),
        modified: node.modified,
    })
}

/// Returns a member's value in the tree: its first client URL and then its first peer URL, form-encoded.
#[must_use]
pub fn entry_value(member: &Member) -> Option<String> {
    let (client, peer) = (member.client_urls.first()?, member.peer_urls.first()?);
    Some(format!("etcd={}&raft={}", percent_encoded(client), percent_encoded(peer)))
}

/// Returns whether a value has the format that [`entry_value`] produces.
#[must_use]
pub fn is_entry_value(value: &str) -> bool {
    value.starts_with("etcd=") && value.contains("&raft=")
}

/// Percent-encodes `text` for a form or a query string.
#[must_use]
pub fn percent_encoded(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
    utf8_percent_encode(text, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machine_value_is_a_form_with_the_client_url_first() {
        let mut member = Member {
            name: "machine1".to_owned(),
            peer_urls: vec!["http://127.0.0.1:7001".to_owned()],
            ..Member::default()
        };
        assert_eq!(entry_value(&member), None, "there is no value until the client URL is published");
        member.client_urls = vec!["http://127.0.0.1:4001".to_owned()];
        let value = entry_value(&member).expect("both URLs are known");
        assert_eq!(value, "etcd=http%3A%2F%2F127.0.0.1%3A4001&raft=http%3A%2F%2F127.0.0.1%3A7001");
        assert!(is_entry_value(&value) && !is_entry_value("a client's own value"));
    }
}
