//! Applies the commands of an etcd 0.4 log to the tree. Cluster management commands are included, because
//! they consume indexes too.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::error::Corruption;
use crate::replay::{NameStyle, Preconditions, V2Store, WriteArgs, normalize_path};
use crate::timestamp;

const MACHINES: &[u8] = b"/_etcd/machines";
const STANDBYS: &[u8] = b"/_etcd/standbys";
const CONFIG: &[u8] = b"/_etcd/config";
const ACTIVE_SIZE_DEFAULT: u64 = 9;
const ACTIVE_SIZE_MIN: u64 = 3;

/// The fields of a key command. Each command uses a subset of them.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct KeyCommand {
    key: String,
    value: String,
    dir: bool,
    recursive: bool,
    unique: bool,
    expire_time: Option<String>,
    prev_value: String,
    prev_index: u64,
}

impl KeyCommand {
    fn write_args(&self) -> Result<WriteArgs, Corruption> {
        let expires = self.expire_time.as_deref().map_or(Ok(None), parse_expiration)?;
        Ok(WriteArgs { value: self.value.clone().into_bytes(), dir: self.dir, expires, refresh: false })
    }

    fn conditions(&self) -> Preconditions {
        Preconditions { value: self.prev_value.clone().into_bytes(), index: self.prev_index }
    }
}

#[derive(Deserialize)]
struct SyncCommand {
    time: String,
}

/// A machine that joins or leaves. The URL fields have different names in `etcd:v2:join`.
#[derive(Deserialize)]
struct MachineCommand {
    name: String,
    #[serde(alias = "raftURL", rename = "peerURL", default)]
    peer_url: String,
    #[serde(alias = "etcdURL", rename = "clientURL", default)]
    client_url: String,
}

#[derive(Deserialize)]
struct SetConfigCommand {
    config: serde_json::Map<String, serde_json::Value>,
}

/// The cluster settings of versions that did not store them in the tree.
#[derive(Debug, Default)]
pub(crate) struct LegacyClusterConfig {
    active_size: Option<u64>,
}

fn parse_command<T: DeserializeOwned>(command: &[u8]) -> Result<T, Corruption> {
    serde_json::from_slice(command).map_err(|error| Corruption::malformed("a command", error))
}

fn parse_expiration(text: &str) -> Result<Option<u64>, Corruption> {
    timestamp::parse(text).map_err(|reason| Corruption::malformed("a timestamp", reason))
}

/// Applies one command to the store.
pub(crate) fn apply(
    store: &mut V2Store,
    legacy_config: &mut LegacyClusterConfig,
    name: &str,
    command: &[u8],
) -> Result<(), Corruption> {
    match name {
        "raft:nop" | "raft:join" | "raft:leave" | "etcd:get" => {}
        "etcd:sync" => {
            if let Some(until) = parse_expiration(&parse_command::<SyncCommand>(command)?.time)? {
                store.expire(until);
            }
        }
        "etcd:join" => join(store, legacy_config, &parse_command(command)?, false),
        "etcd:v2:join" => join(store, legacy_config, &parse_command(command)?, true),
        "etcd:remove" | "etcd:v2:remove" => {
            let path = child_path(MACHINES, &parse_command::<MachineCommand>(command)?.name);
            store.delete(&path, false, false);
        }
        "etcd:demote" => demote(store, &parse_command::<MachineCommand>(command)?.name),
        "etcd:setClusterConfig" => set_config(store, legacy_config, command)?,
        "etcd:set"
        | "etcd:create"
        | "etcd:update"
        | "etcd:delete"
        | "etcd:compareAndSwap"
        | "etcd:compareAndDelete" => change(store, name, &parse_command(command)?)?,
        _ => return Err(Corruption::UnknownCommand { name: name.to_owned() }),
    }
    Ok(())
}

fn change(store: &mut V2Store, name: &str, change: &KeyCommand) -> Result<(), Corruption> {
    let path = normalize_path(change.key.as_bytes());
    match name {
        "etcd:set" => store.set(path, change.write_args()?),
        "etcd:create" if change.unique => {
            store.create_in_order(&path, NameStyle::Plain, change.write_args()?)
        }
        "etcd:create" => store.create(path, change.write_args()?),
        "etcd:update" => store.update(&path, change.write_args()?),
        "etcd:compareAndSwap" => store.compare_and_swap(&path, &change.conditions(), change.write_args()?),
        "etcd:compareAndDelete" => store.compare_and_delete(&path, &change.conditions()),
        _ => store.delete(&path, change.dir || change.recursive, change.recursive),
    };
    Ok(())
}

fn child_path(directory: &[u8], name: &str) -> Vec<u8> {
    normalize_path(&[directory, b"/", name.as_bytes()].concat())
}

/// Returns the value of a machine's node: a URL-encoded form with sorted keys.
fn registration(member: &MachineCommand) -> WriteArgs {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
    let encoded = |text: &str| utf8_percent_encode(text, ESCAPED).to_string().replace("%20", "+");
    let value = format!("etcd={}&raft={}", encoded(&member.client_url), encoded(&member.peer_url));
    WriteArgs { value: value.into_bytes(), ..WriteArgs::default() }
}

/// Returns the peer URL from a machine's node, still URL-encoded.
fn raft_url(value: &[u8]) -> &[u8] {
    let mut parts = value.split(|byte| *byte == b'&');
    parts.find_map(|part| part.strip_prefix(b"raft=")).unwrap_or_default()
}

fn join(
    store: &mut V2Store,
    legacy_config: &LegacyClusterConfig,
    member: &MachineCommand,
    may_become_standby: bool,
) {
    let path = child_path(MACHINES, &member.name);
    let write = registration(member);
    let peer_url = raft_url(&write.value).to_vec();
    if let Some(registered) = store.value(&path) {
        if raft_url(registered) != peer_url {
            // The machine keeps the client URL with which it first joined.
            let client_part = registered
                .split(|byte| *byte == b'&')
                .find(|part| part.starts_with(b"etcd="))
                .unwrap_or_default();
            let value = [client_part, b"&raft=", &peer_url].concat();
            store.update(&path, WriteArgs { value, ..WriteArgs::default() });
        }
        return;
    }
    let others: Vec<&[u8]> = store.descendants(MACHINES).filter_map(|path| store.value(path)).collect();
    if others.iter().any(|value| raft_url(value) == peer_url) {
        return;
    }
    let active_size =
        legacy_config.active_size.or_else(|| configured_active_size(store)).unwrap_or(ACTIVE_SIZE_DEFAULT);
    if !others.is_empty() && others.len() as u64 >= active_size {
        if may_become_standby {
            store.create(child_path(STANDBYS, &member.name), write);
        }
        return;
    }
    if may_become_standby {
        store.delete(&child_path(STANDBYS, &member.name), false, false);
    }
    store.create(path, write);
}

fn demote(store: &mut V2Store, name: &str) {
    let path = child_path(MACHINES, name);
    let Some(value) = store.value(&path).map(<[u8]>::to_vec) else { return };
    store.delete(&path, false, false);
    store.create(child_path(STANDBYS, name), WriteArgs { value, ..WriteArgs::default() });
}

fn configured_active_size(store: &V2Store) -> Option<u64> {
    let config: serde_json::Value = serde_json::from_slice(store.value(CONFIG)?).ok()?;
    config.get("activeSize")?.as_u64()
}

/// Applies a cluster configuration. etcd 0.4 stores it in the tree; earlier versions stored it separately,
/// and are recognized by their `promoteDelay` field.
fn set_config(
    store: &mut V2Store,
    legacy_config: &mut LegacyClusterConfig,
    command: &[u8],
) -> Result<(), Corruption> {
    let SetConfigCommand { config } = parse_command(command)?;
    if config.contains_key("promoteDelay") {
        let size = config.get("activeSize").and_then(serde_json::Value::as_u64);
        legacy_config.active_size = size.map(|size| size.max(ACTIVE_SIZE_MIN));
        return Ok(());
    }
    let number = |name: &str, default: f64, min: f64| {
        config.get(name).and_then(serde_json::Value::as_f64).unwrap_or(default).max(min)
    };
    let value = format!(
        "{{\"activeSize\":{},\"removeDelay\":{},\"syncInterval\":{}}}",
        number("activeSize", 9.0, 3.0),
        number("removeDelay", 1800.0, 2.0),
        number("syncInterval", 5.0, 1.0)
    );
    store.set(CONFIG.to_vec(), WriteArgs { value: value.into_bytes(), ..WriteArgs::default() });
    Ok(())
}
