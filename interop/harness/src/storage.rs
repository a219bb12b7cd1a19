//! Tests the storage library with etcd's own clients and servers, and replays snet-daemon's requests.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use quorate_client::Client;
use quorate_interop::{Cluster, Process, free_port, http_get, wait_until};
use quorate_snet_storage::conformance::{self, CASES};
use quorate_snet_storage::{AtomicStorage as _, Cluster as Storage, Locks};

use crate::scenarios::CLUSTER_SIZE;
use crate::tools::Tools;

/// Replays snet-daemon's requests with the Go client (status probe, 10 s session, mutex and its compare
/// forms) against three embedded members, while the leader and then each member in turn is killed.
pub fn snetd(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    const ROUNDS_PER_PHASE: usize = 15;
    let mut cluster = Cluster::configure_snet(&tools.binary, scratch, CLUSTER_SIZE)?;
    cluster.start_all()?;
    let rounds = scratch.join("rounds");
    let load = tools.start_snetd(&cluster.endpoints(), &rounds)?;
    load.wait_for(ROUNDS_PER_PHASE)?;
    let leader = cluster.leader()?;
    cluster.members[leader].kill();
    load.wait_for(ROUNDS_PER_PHASE).context("after the leader was killed")?;
    cluster.start_all()?;
    for number in 0..CLUSTER_SIZE {
        load.wait_for(ROUNDS_PER_PHASE)?;
        cluster.members[number].kill();
        load.wait_for(ROUNDS_PER_PHASE).with_context(|| format!("while m{} was down", number + 1))?;
        cluster.start_all()?;
    }
    load.finish()?;
    let output = std::fs::read_to_string(&rounds)?;
    println!("         {}", output.lines().last().unwrap_or_default());
    cluster.terminate()
}

fn block_on<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?.block_on(work)
}

/// Checks that the library and etcdctl read each other's writes, and that their locks exclude each other.
pub fn library(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&tools.binary, scratch, CLUSTER_SIZE)?;
    let endpoints = cluster.endpoints();
    block_on(check_with_etcdctl(tools, &endpoints))?;
    cluster.terminate()
}

async fn check_with_etcdctl(tools: &Tools, endpoints: &str) -> anyhow::Result<()> {
    let storage = Arc::new(Storage::new(Client::new(endpoints.split(','))?));
    let key = "net//payment-channel/storage/{ID: 42}|a=b:c";
    let etcdctl = |arguments: &[&str]| tokio::task::block_in_place(|| tools.etcdctl(endpoints, arguments));
    etcdctl(&["put", key, "by etcdctl"])?;
    let entry = storage.get(key.as_bytes()).await?.context("the key that etcdctl wrote is missing")?;
    ensure!(entry.value == "by etcdctl", "the library read {entry:?}");
    ensure!(
        storage.compare_and_swap(key.as_bytes(), b"by etcdctl", b"by the library").await?,
        "the compare-and-swap failed"
    );
    let printed = etcdctl(&["get", "net//", "--prefix"])?;
    ensure!(printed == format!("{key}\nby the library\n"), "etcdctl read {printed:?}");
    // etcdctl and the library use the same lock queue.
    let lock = Locks::new(storage.clone(), "library").try_lock(b"net//lock").await?;
    let queued = etcdctl(&["get", "net//lock/", "--prefix", "--keys-only"])?;
    ensure!(queued.trim().starts_with("net//lock/"), "unexpected lock keys: {queued:?}");
    let mut waiter = tools.etcdctl_command(endpoints)?;
    let waiter =
        waiter.args(["lock", "net//lock", "echo", "etcdctl has it"]).stdout(std::process::Stdio::piped());
    let child = waiter.spawn().context("cannot start etcdctl lock")?;
    let mut waiting = 0;
    while waiting == 0 {
        let state = quorate_snet_storage::inspect_lock(&*storage, b"net//lock")
            .await?
            .context("the lock is not held")?;
        ensure!(state.holder.owner == "library", "{state:?}");
        waiting = state.waiting;
    }
    ensure!(lock.unlock().await?, "the lock was lost before it was released");
    let output = tokio::task::block_in_place(|| child.wait_with_output())?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    ensure!(output.status.success() && text.contains("etcdctl has it"), "etcdctl lock: {text}");
    Ok(())
}

/// Keys with characters that are special in paths, JSON, Go's formatting or C strings, and keys with
/// arbitrary bytes.
const OPAQUE_KEYS: [&[u8]; 8] = [
    b"sepolia/org/Z3JvdXA=//payment-channel/storage/{ID: 42}",
    b"sepolia/org/Z3JvdXA=//payment-channel/storage/{ID:11/P}",
    b"sepolia/org//",
    b"sepolia/org//a=b:c|d",
    b"sepolia/org/../%2f?x#y",
    b"sepolia/org/\0 in it\0",
    b"sepolia/org/\xff\xfe\x80",
    "sepolia/org/\u{e4}\u{1f511}".as_bytes(),
];

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Checks that keys and values are opaque: the library and Python's etcd3 can read, swap and list each
/// other's writes.
pub fn python(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&tools.binary, scratch, CLUSTER_SIZE)?;
    let endpoints = cluster.endpoints();
    let python = tools.python.as_ref().context("Python is not available")?;
    let call_python = |request: &serde_json::Value| -> anyhow::Result<serde_json::Value> {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../python/storage.py");
        let first = endpoints.split(',').next().context("the cluster has no endpoint")?;
        let file = scratch.join("question");
        std::fs::write(&file, request.to_string())?;
        let mut command = Command::new(python);
        let output = crate::tools::output(command.arg(script).arg(first).arg(&file))?;
        Ok(serde_json::from_str(&output)?)
    };
    block_on(check_opaque_keys(&endpoints, &call_python))?;
    cluster.terminate()
}

async fn check_opaque_keys(
    endpoints: &str,
    call_python: &dyn Fn(&serde_json::Value) -> anyhow::Result<serde_json::Value>,
) -> anyhow::Result<()> {
    let storage = Storage::new(Client::new(endpoints.split(','))?);
    let value =
        |number: usize, key: &[u8]| [&[u8::try_from(number).unwrap_or(255), 0, 0xff, b'\n'], key].concat();
    let (library_keys, python_keys) = OPAQUE_KEYS.split_at(OPAQUE_KEYS.len() / 2);
    let (mut read, mut swap, mut write) = (Vec::new(), serde_json::Map::new(), serde_json::Map::new());
    for (number, key) in library_keys.iter().enumerate() {
        storage.put(key, &value(number, key)).await?;
        read.push(hex(key));
        swap.insert(hex(key), serde_json::json!([hex(&value(number, key)), hex(&value(100 + number, key))]));
    }
    for (number, key) in python_keys.iter().enumerate() {
        write.insert(hex(key), hex(&value(50 + number, key)).into());
    }
    let prefix: &[u8] = b"sepolia/org/";
    let request = serde_json::json!({ "read": read, "swap": swap, "write": write, "prefix": hex(prefix) });
    let response = tokio::task::block_in_place(|| call_python(&request))?;
    for (number, key) in library_keys.iter().enumerate() {
        let actual = &response["read"][hex(key)];
        ensure!(
            *actual == hex(&value(number, key)),
            "etcd3 read {actual} for the key {}",
            key.escape_ascii()
        );
    }
    let swapped = serde_json::json!(vec![true; library_keys.len()]);
    ensure!(
        response["swapped"] == swapped,
        "etcd3 could not swap all values that the library wrote: {}",
        response["swapped"]
    );
    // Both clients must list the same entries, and the library must be able to swap the values that etcd3
    // wrote.
    let listed = storage.get_prefix(prefix).await?;
    let library_entries: serde_json::Map<String, serde_json::Value> =
        listed.iter().map(|entry| (hex(&entry.key), hex(&entry.value).into())).collect();
    ensure!(
        response["prefix"] == serde_json::Value::Object(library_entries),
        "etcd3 listed {}, but the library listed {listed:?}",
        response["prefix"]
    );
    ensure!(listed.len() == OPAQUE_KEYS.len(), "unexpected number of keys: {}", listed.len());
    for (number, key) in library_keys.iter().enumerate() {
        let stored = storage.get(key).await?.context("the key that etcd3 swapped is missing")?;
        ensure!(stored.value == value(100 + number, key), "the library read {stored:?}");
    }
    for (number, key) in python_keys.iter().enumerate() {
        let old = value(50 + number, key);
        ensure!(storage.compare_and_swap(key, &old, b"swapped").await?, "{}", key.escape_ascii());
    }
    println!("         {} keys verified in both directions", OPAQUE_KEYS.len());
    Ok(())
}

/// Runs the library's conformance suite against Debian's etcd.
pub fn on_etcd(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    let (client, peer) = (format!("127.0.0.1:{}", free_port()), format!("127.0.0.1:{}", free_port()));
    let (client_url, peer_url) = (format!("http://{client}"), format!("http://{peer}"));
    let mut command = Command::new(tools.etcd.as_ref().context("etcd is not available")?);
    command.env_clear().arg("--data-dir").arg(scratch.join("data")).args([
        "--name",
        "alone",
        "--listen-client-urls",
        &client_url,
        "--advertise-client-urls",
        &client_url,
        "--listen-peer-urls",
        &peer_url,
        "--initial-advertise-peer-urls",
        &peer_url,
        "--initial-cluster",
        &format!("alone={peer_url}"),
    ]);
    let _etcd = Process::start(&mut command, &scratch.join("etcd.log"))?;
    wait_until("etcd is healthy", || {
        http_get(&client, "/health").is_ok_and(|(_, body)| body.contains("true"))
    })?;
    block_on(async {
        let storage = Storage::new(Client::new([client])?);
        for case in CASES {
            // A failing case panics, so run it in its own task.
            let storage = Arc::new(storage.clone());
            tokio::spawn(conformance::run(case, storage, "suite"))
                .await
                .map_err(|error| anyhow::anyhow!("{}: {error}", case.name))?;
        }
        println!("         {} cases", CASES.len());
        Ok(())
    })
}
