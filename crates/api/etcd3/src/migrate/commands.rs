//! Converts an etcd key tree into the commands that recreate it in a member.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_ids::{TreeIndex, WallTime};
use quorate_migrate::{ImportedTree, TreeNode};
use quorate_models::ModelId;
use quorate_models::keys::{self, Op, Put, Txn};
use quorate_models::tree::{self, IMPORTED_PER_COMMAND_MAX, ImportedNode, Path};

use super::bootstrap::check_command_size;
use super::{ImportForm, MigrateError, MigrationStats};

/// The target size of a command. Several commands of this size fit in one log write.
pub(super) const CHUNK_BYTES: usize = 256 << 10;
const PUTS_PER_COMMAND_MAX: usize = 100;
/// The space that a node or key takes in a command, in addition to its path and value.
pub(super) const OVERHEAD_BYTES: usize = 64;
const NANOS_PER_SECOND: u64 = 1_000_000_000;
/// The maximum lease TTL that etcd allows.
const TTL_SECONDS_MAX: u64 = 9_000_000_000;
/// The subtree in which the cluster stored its own metadata.
const CLUSTER_METADATA_PATH: &[u8] = b"/_etcd";

/// The commands that import a tree.
pub(super) struct ImportCommands {
    tree: Option<(Vec<Vec<ImportedNode>>, TreeIndex)>,
    pub keys: Vec<keys::Command>,
    pub stats: MigrationStats,
}

impl ImportCommands {
    /// Builds the commands for `source`. `now` is in nanoseconds since the Unix epoch.
    pub fn new(source: &ImportedTree, form: &ImportForm, now: u64) -> Result<Self, MigrateError> {
        let mut prepared = Self { tree: None, keys: Vec::new(), stats: MigrationStats::default() };
        if let ImportForm::Tree | ImportForm::Both { .. } = form {
            let nodes = source.nodes.iter().map(to_imported_node).collect::<Result<Vec<_>, _>>()?;
            prepared.stats.nodes = nodes.len();
            let chunks = chunks(nodes, IMPORTED_PER_COMMAND_MAX, |node| {
                node.path.as_bytes().len() + node.value.as_ref().map_or(0, Bytes::len)
            });
            prepared.tree = Some((chunks, TreeIndex(source.index)));
        }
        if let ImportForm::Keys { prefix } | ImportForm::Both { prefix } = form {
            prepared.add_keys(&source.nodes, prefix.as_bytes(), now);
        }
        Ok(prepared)
    }

    /// Returns all commands, encoded.
    pub fn commands(&self) -> impl Iterator<Item = (ModelId, Bytes)> + '_ {
        let tree = self.tree_commands().map(|command| (ModelId::TREE, tree::encode(&command)));
        tree.chain(self.keys.iter().map(|command| (ModelId::KEYS, keys::encode(command))))
    }

    fn tree_commands(&self) -> impl Iterator<Item = tree::Command> + '_ {
        let imports = self.tree.iter().flat_map(|(chunks, _)| chunks);
        let imports = imports.map(|nodes| tree::Command::Import { nodes: nodes.clone() });
        let end = self.tree.iter().map(|(_, index)| tree::Command::EndImport { index: *index });
        imports.chain(end)
    }

    /// Adds a key for each file that has not expired. A file that expires, by its own TTL or that of an
    /// ancestor directory, gets its own lease.
    fn add_keys(&mut self, nodes: &[TreeNode], prefix: &[u8], now: u64) {
        // For each directory, the earliest expiration among itself and its ancestors.
        let mut dir_expirations: BTreeMap<&[u8], u64> = BTreeMap::new();
        let mut puts = Vec::new();
        for node in nodes {
            let slash = node.path.iter().rposition(|byte| *byte == b'/').unwrap_or(0);
            let parent_expiration = dir_expirations.get(&node.path[..slash]).copied();
            let expires = [parent_expiration, node.expires].into_iter().flatten().min();
            let Some(value) = &node.value else {
                self.stats.directories += 1;
                if let Some(expires) = expires {
                    dir_expirations.insert(&node.path, expires);
                }
                continue;
            };
            if node.path.strip_prefix(CLUSTER_METADATA_PATH).is_some_and(|rest| rest.starts_with(b"/")) {
                continue;
            }
            let mut lease = 0;
            if let Some(expires) = expires {
                let remaining_seconds = expires.saturating_sub(now).div_ceil(NANOS_PER_SECOND);
                if remaining_seconds == 0 {
                    self.stats.expired += 1;
                    continue;
                }
                lease = self.keys.len() as i64 + 1;
                let ttl_seconds = remaining_seconds.min(TTL_SECONDS_MAX) as i64;
                self.keys.push(keys::Command::LeaseGrant { id: lease, ttl_seconds });
            }
            puts.push(Put {
                key: [prefix, &node.path].concat().into(),
                value: value.clone().into(),
                lease,
                prev_kv: false,
                ignore_value: false,
                ignore_lease: false,
            });
        }
        self.stats.keys = puts.len();
        for puts in chunks(puts, PUTS_PER_COMMAND_MAX, |put| put.key.len() + put.value.len()) {
            let success = puts.into_iter().map(Op::Put).collect();
            self.keys.push(keys::Command::Txn(Txn { compare: Vec::new(), success, failure: Vec::new() }));
        }
    }
}

/// Splits `items`, in order, into chunks of at most `count_max` items and about [`CHUNK_BYTES`] bytes.
fn chunks<T>(items: Vec<T>, count_max: usize, bytes_of: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    let mut all = Vec::new();
    let (mut chunk, mut bytes) = (Vec::new(), 0);
    for item in items {
        let item_bytes = OVERHEAD_BYTES + bytes_of(&item);
        if !chunk.is_empty() && (chunk.len() == count_max || bytes + item_bytes > CHUNK_BYTES) {
            all.push(std::mem::take(&mut chunk));
            bytes = 0;
        }
        bytes += item_bytes;
        chunk.push(item);
    }
    if !chunk.is_empty() {
        all.push(chunk);
    }
    all
}

fn to_imported_node(node: &TreeNode) -> Result<ImportedNode, MigrateError> {
    let import_error = |reason: String| MigrateError::Node {
        path: String::from_utf8_lossy(&node.path).into_owned(),
        reason,
    };
    let path = Path::clean(&node.path).map_err(|error| import_error(error.to_string()))?;
    let value = node.value.clone().map(Bytes::from);
    let bytes = OVERHEAD_BYTES + path.as_bytes().len() + value.as_ref().map_or(0, Bytes::len);
    check_command_size(bytes).map_err(import_error)?;
    Ok(ImportedNode {
        path,
        value,
        created: TreeIndex(node.created),
        modified: TreeIndex(node.modified),
        expiration: node.expires.map(WallTime),
    })
}

#[cfg(test)]
mod tests {
    use quorate_models::staged::COMMAND_BYTES_MAX;

    use super::*;
    use quorate_migrate::{EtcdVersion, LogExtent};

    fn node(path: &str, value: Option<&str>, expires: Option<u64>) -> TreeNode {
        let value = value.map(|value| value.as_bytes().to_vec());
        TreeNode { path: path.into(), value, created: 1, modified: 2, expires }
    }

    fn source(nodes: Vec<TreeNode>) -> ImportedTree {
        ImportedTree {
            version: EtcdVersion::V2,
            nodes,
            index: 9,
            log: LogExtent::default(),
            notes: Vec::new(),
        }
    }

    const SECOND: u64 = NANOS_PER_SECOND;

    #[test]
    fn files_become_keys_with_leases_for_their_remaining_or_inherited_ttl() {
        let nodes = vec![
            node("/a", Some("1"), None),
            node("/b", None, Some(20 * SECOND)),
            node("/b/c", Some("2"), Some(90 * SECOND)),
            node("/d", Some("3"), Some(10 * SECOND)),
            node("/e", Some("4"), Some(11 * SECOND + 1)),
            node("/_etcd/machines/m", Some("5"), None),
            node("/_hidden", Some("6"), None),
        ];
        let form = ImportForm::Keys { prefix: "v2".to_owned() };
        let prepared =
            ImportCommands::new(&source(nodes), &form, 10 * SECOND).expect("the nodes can be imported");
        assert_eq!(prepared.tree_commands().count(), 0);
        assert_eq!(prepared.stats, MigrationStats { nodes: 0, keys: 4, expired: 1, directories: 1 });
        let [
            keys::Command::LeaseGrant { id: 1, ttl_seconds: 10 },
            keys::Command::LeaseGrant { id: 2, ttl_seconds: 2 },
            keys::Command::Txn(txn),
        ] = &prepared.keys[..]
        else {
            panic!("{:?}", prepared.keys)
        };
        let puts: Vec<(&[u8], i64)> = txn
            .success
            .iter()
            .map(|op| match op {
                Op::Put(put) => (&put.key[..], put.lease),
                other => panic!("{other:?}"),
            })
            .collect();
        assert_eq!(puts, [(&b"v2/a"[..], 0), (b"v2/b/c", 1), (b"v2/e", 2), (b"v2/_hidden", 0)]);
    }

    #[test]
    fn commands_are_limited_in_nodes_and_bytes_and_end_import_comes_last() {
        let small = (0..2500).map(|n| node(&format!("/{n}"), Some("x"), None)).collect();
        let prepared =
            ImportCommands::new(&source(small), &ImportForm::Tree, 0).expect("the nodes can be imported");
        let counts: Vec<usize> = prepared
            .tree_commands()
            .map(|command| match command {
                tree::Command::Import { nodes } => nodes.len(),
                tree::Command::EndImport { index } => index.0 as usize,
                other => panic!("{other:?}"),
            })
            .collect();
        assert_eq!(counts, [1000, 1000, 500, 9]);
        let large = vec![node("/a", Some(&"x".repeat(CHUNK_BYTES)), None), node("/b", Some("y"), None)];
        let prepared =
            ImportCommands::new(&source(large), &ImportForm::Tree, 0).expect("the nodes can be imported");
        assert_eq!(prepared.tree_commands().count(), 3, "each node gets its own command");
        let multi_entry = vec![node("/huge", Some(&"x".repeat(5 << 20)), None)];
        assert!(ImportCommands::new(&source(multi_entry), &ImportForm::Tree, 0).is_ok());
        assert!(
            check_command_size(COMMAND_BYTES_MAX).is_ok()
                && check_command_size(COMMAND_BYTES_MAX + 1).is_err()
        );
    }
}
