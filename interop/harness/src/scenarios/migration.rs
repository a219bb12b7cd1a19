//! Migrates the v2 API data of a killed etcd 3.4 to Quorate processes.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, bail, ensure};
use quorate_interop::{Process, WAIT_MAX, free_port, http_get, http_send, wait_until};
use serde_json::Value;

use crate::tools::{Tools, output};

/// Low enough that etcd writes snapshots, and has log entries after the last one.
const SNAPSHOT_COUNT: &str = "25";
const KEYS: usize = 80;

/// The compared attributes of a node: value, directory flag, indexes and expiration.
#[derive(Clone, Debug, PartialEq, Eq)]
struct NodeAttributes {
    value: Option<String>,
    dir: bool,
    created: u64,
    modified: u64,
    expiration: Option<String>,
}

type Listing = BTreeMap<String, NodeAttributes>;

fn put(addr: &str, path: &str, form: &str) -> anyhow::Result<u64> {
    write_request(addr, "PUT", path, form)
}

/// Sends a v2 write request, and returns the index that it consumed.
fn write_request(addr: &str, method: &str, path: &str, form: &str) -> anyhow::Result<u64> {
    let (status, body) = http_send(addr, method, &format!("/v2/keys{path}"), form)?;
    ensure!(matches!(status, 200 | 201), "{method} {path} {form}: {status} {body}");
    let response: Value = serde_json::from_str(&body)?;
    response["node"]["modifiedIndex"].as_u64().context("the response has no modifiedIndex")
}

/// Lists all nodes of a server, including the known hidden ones.
fn listing(addr: &str) -> anyhow::Result<Listing> {
    let mut all = Listing::new();
    for root in ["/", "/_hidden"] {
        let (status, body) = http_get(addr, &format!("/v2/keys{root}?recursive=true&quorum=true"))?;
        ensure!(status == 200, "{root}: {status} {body}");
        let response: Value = serde_json::from_str(&body)?;
        collect(&response["node"], &mut all)?;
    }
    Ok(all)
}

fn collect(node: &Value, all: &mut Listing) -> anyhow::Result<()> {
    let text = |name: &str| node[name].as_str().map(str::to_owned);
    if let Some(key) = text("key").filter(|key| key != "/") {
        let number = |name: &str| node[name].as_u64().with_context(|| format!("{name} of {key}"));
        let attributes = NodeAttributes {
            value: text("value"),
            dir: node["dir"] == true,
            created: number("createdIndex")?,
            modified: number("modifiedIndex")?,
            expiration: text("expiration"),
        };
        all.insert(key, attributes);
    }
    for child in node["nodes"].as_array().into_iter().flatten() {
        collect(child, all)?;
    }
    Ok(())
}

fn assert_same(context: &str, expected: &Listing, actual_listing: &Listing) -> anyhow::Result<()> {
    for (key, attributes) in expected {
        let actual = actual_listing.get(key).with_context(|| format!("{context}: {key} is missing"))?;
        ensure!(actual == attributes, "{context}: {key} is {actual:?}, but was {attributes:?}");
    }
    let unexpected: Vec<_> = actual_listing.keys().filter(|key| !expected.contains_key(*key)).collect();
    ensure!(unexpected.is_empty(), "{context}: unexpected keys {unexpected:?}");
    Ok(())
}

/// Writes files, directories, in-order keys, hidden keys and TTLs, then updates and deletes some, and waits
/// for one expiry. Returns the last index.
fn fill(addr: &str) -> anyhow::Result<u64> {
    for number in 0..KEYS {
        put(addr, &format!("/many/{}/{number}", number % 4), &format!("value=v%20{number}%3C%26%3E"))?;
    }
    put(addr, "/empty", "value=")?;
    put(addr, "/directory", "dir=true")?;
    put(addr, "/ends/later", "value=x&ttl=5000")?;
    put(addr, "/ends/directory", "dir=true&ttl=6000")?;
    put(addr, "/ends/directory/file", "value=in%20it")?;
    put(addr, "/ends/soon", "value=x&ttl=1")?;
    put(addr, "/_hidden/file", "value=h")?;
    for job in 0..5 {
        write_request(addr, "POST", "/queue", &format!("value=job{job}"))?;
    }
    put(addr, "/many/0/0", "value=changed&prevExist=true")?;
    put(addr, "/many/0/4", "value=swapped&prevValue=v%204%3C%26%3E")?;
    put(addr, "/many/0/8", "ttl=7000&refresh=true&prevExist=true")?;
    put(addr, "/ends/directory", "dir=true&ttl=8000&prevExist=true")?;
    write_request(addr, "DELETE", "/many/1?recursive=true", "")?;
    write_request(addr, "DELETE", "/many/2/2", "")?;
    let (status, _) = http_send(addr, "PUT", "/v2/keys/many/0/0", "value=no&prevExist=false")?;
    ensure!(status == 412, "a conflicting write was not rejected: {status}");
    wait_until("a TTL expires", || matches!(http_get(addr, "/v2/keys/ends/soon"), Ok((404, _))))?;
    put(addr, "/last", "value=of%20all")
}

fn start_etcd(etcd: &Path, dir: &Path, log: &Path) -> anyhow::Result<(Process, String)> {
    let (client, peer) = (format!("127.0.0.1:{}", free_port()), format!("127.0.0.1:{}", free_port()));
    let mut command = Command::new(etcd);
    command.env_clear().args(["--name", "etcd", "--enable-v2", "--snapshot-count", SNAPSHOT_COUNT]);
    command.arg("--data-dir").arg(dir);
    for (flag, addr) in [
        ("--listen-client-urls", &client),
        ("--advertise-client-urls", &client),
        ("--listen-peer-urls", &peer),
        ("--initial-advertise-peer-urls", &peer),
    ] {
        command.arg(flag).arg(format!("http://{addr}"));
    }
    command.arg("--initial-cluster").arg(format!("etcd=http://{peer}"));
    let process = Process::start(&mut command, log)?;
    wait_until("etcd serves", || matches!(http_get(&client, "/health"), Ok((200, _))))?;
    wait_until("etcd has its version", || {
        http_get(&client, "/version").is_ok_and(|(_, version)| version.contains("\"etcdcluster\":\"3.4"))
    })?;
    // etcd's own member record consumes an index too, and may be written late.
    let published = format!("\"clientURLs\":[\"http://{client}\"]");
    wait_until("etcd has published its client URL", || {
        http_get(&client, "/v2/members").is_ok_and(|(_, members)| members.contains(&published))
    })?;
    Ok((process, client))
}

fn migrate(tools: &Tools, from: &Path, to: &Path, extra: &[&str]) -> anyhow::Result<String> {
    let mut command = Command::new(&tools.binary);
    command.arg("migrate").arg("--from").arg(from).arg("--data-dir").arg(to).args(extra);
    output(&mut command)
}

/// Runs a migration that must fail, and returns its error.
fn migration_error(tools: &Tools, from: &Path, to: &Path) -> anyhow::Result<String> {
    match migrate(tools, from, to, &[]) {
        Ok(message) => bail!("{} was migrated: {message}", from.display()),
        Err(error) => Ok(format!("{error:#}")),
    }
}

/// Starts a migrated Quorate member, and waits until it serves the v2 API.
fn start(tools: &Tools, log: &Path, arguments: &[String], client: &str) -> anyhow::Result<Process> {
    let mut process = Process::start(Command::new(&tools.binary).env_clear().args(arguments), log)?;
    process.wait_for_output("ready to serve client requests")?;
    wait_until("the member serves the v2 API", || matches!(http_get(client, "/v2/keys/"), Ok((200, _))))?;
    Ok(process)
}

/// Migrates the v2 tree of etcd 3.4, with all indexes and TTLs, to `quorate server`, to `quorate etcd2`, and
/// to v3 keys.
pub fn from_etcd(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    let etcd = tools.etcd.as_ref().context("etcd is not available")?;
    let from = scratch.join("etcd");
    let (mut process, client) = start_etcd(etcd, &from, &scratch.join("etcd.log"))?;
    let last = fill(&client)?;
    let expected = listing(&client)?;
    let message = migration_error(tools, &from, &scratch.join("too-early"))?;
    ensure!(
        message.contains("etcd is still running on this directory"),
        "unexpected error for the directory of a running etcd: {message}"
    );
    process.kill();
    let snapshots = std::fs::read_dir(from.join("member/snap"))?
        .filter_map(Result::ok)
        .filter(|entry| entry.path().extension().is_some_and(|extension| extension == "snap"));
    ensure!(snapshots.count() > 0, "etcd wrote no snapshot");

    check_migration_to_server(tools, scratch, &from, &expected, last)?;
    check_migration_to_etcd2(tools, scratch, &from, &expected, last)?;
    check_migration_to_v3_keys(tools, scratch, &from, &expected)?;
    check_corrupt_wal_is_rejected(tools, scratch, &from)?;
    println!("         {} nodes, last change at index {last}", expected.len());
    Ok(())
}

fn check_migration_to_server(
    tools: &Tools,
    scratch: &Path,
    from: &Path,
    expected: &Listing,
    last: u64,
) -> anyhow::Result<()> {
    let to = scratch.join("server");
    let (client, peer) = (format!("127.0.0.1:{}", free_port()), format!("127.0.0.1:{}", free_port()));
    let peer_url = format!("http://{peer}");
    migrate(tools, from, &to, &["--name", "m1", "--peer-url", &peer_url])?;
    let message = migration_error(tools, from, &to)?;
    ensure!(
        message.contains("is not empty and was left unchanged"),
        "unexpected error for a second migration: {message}"
    );
    let mut arguments = vec!["server".to_owned(), "--enable-v2".to_owned()];
    for (flag, value) in [
        ("--name", "m1"),
        ("--data-dir", &to.display().to_string()),
        ("--listen-client-urls", &format!("http://{client}")),
        ("--advertise-client-urls", &format!("http://{client}")),
        ("--listen-peer-urls", &peer_url),
        ("--initial-advertise-peer-urls", &peer_url),
    ] {
        arguments.extend([flag.to_owned(), value.to_owned()]);
    }
    let log = scratch.join("server.log");
    for round in 0..2u64 {
        let mut process = start(tools, &log, &arguments, &client)?;
        let mut actual_listing = listing(&client)?;
        if round > 0 {
            actual_listing.remove("/after");
        }
        assert_same("on quorate server", expected, &actual_listing)?;
        let index = put(&client, "/after", "value=x")?;
        ensure!(
            index == last + 1 + round,
            "the next change has index {index}, but expected {}",
            last + 1 + round
        );
        process.signal("TERM")?;
        process.wait(WAIT_MAX)?;
    }
    Ok(())
}

/// Migrates the first machine, and joins a second one to it.
fn check_migration_to_etcd2(
    tools: &Tools,
    scratch: &Path,
    from: &Path,
    expected: &Listing,
    last: u64,
) -> anyhow::Result<()> {
    let to = scratch.join("machine1");
    let addresses: Vec<String> = (0..4).map(|_| format!("127.0.0.1:{}", free_port())).collect();
    // A machine that starts with a different peer address than the migrated one may be registered twice,
    // which consumes an extra index.
    let peer_url = format!("http://{}", addresses[1]);
    migrate(tools, from, &to, &["--for", "etcd2", "--name", "machine1", "--peer-url", &peer_url])?;
    let arguments = |number: usize, dir: &Path| {
        let mut arguments = vec!["etcd2".to_owned()];
        for (flag, value) in [
            ("-name", format!("machine{number}")),
            ("-data-dir", dir.display().to_string()),
            ("-addr", addresses[2 * number - 2].clone()),
            ("-peer-addr", addresses[2 * number - 1].clone()),
            ("-bind-addr", "127.0.0.1".to_owned()),
            ("-peer-bind-addr", "127.0.0.1".to_owned()),
        ] {
            arguments.extend([flag.to_owned(), value]);
        }
        arguments
    };
    let _first = start(tools, &scratch.join("machine1.log"), &arguments(1, &to), &addresses[0])?;
    let mut second = arguments(2, &scratch.join("machine2"));
    second.extend(["-peers".to_owned(), addresses[1].clone()]);
    let _second = start(tools, &scratch.join("machine2.log"), &second, &addresses[2])?;
    for addr in [&addresses[0], &addresses[2]] {
        assert_same("on quorate etcd2", expected, &listing(addr)?)?;
    }
    let index = put(&addresses[0], "/after", "value=x")?;
    // The registrations of both machines consume an index each.
    ensure!(index == last + 3, "the next change has index {index}, but expected {}", last + 3);
    Ok(())
}

fn check_migration_to_v3_keys(
    tools: &Tools,
    scratch: &Path,
    from: &Path,
    expected: &Listing,
) -> anyhow::Result<()> {
    let to = scratch.join("keys");
    let (client, peer) = (format!("127.0.0.1:{}", free_port()), format!("127.0.0.1:{}", free_port()));
    let peer_url = format!("http://{peer}");
    migrate(tools, from, &to, &["--to", "v3", "--prefix", "old", "--name", "m1", "--peer-url", &peer_url])?;
    let mut arguments = vec!["server".to_owned(), "--enable-v2".to_owned()];
    for (flag, value) in [
        ("--name", "m1"),
        ("--data-dir", &to.display().to_string()),
        ("--listen-client-urls", &format!("http://{client}")),
        ("--advertise-client-urls", &format!("http://{client}")),
        ("--listen-peer-urls", &peer_url),
        ("--initial-advertise-peer-urls", &peer_url),
    ] {
        arguments.extend([flag.to_owned(), value.to_owned()]);
    }
    let _process = start(tools, &scratch.join("keys.log"), &arguments, &client)?;
    let ctl = |arguments: &[&str]| {
        output(Command::new(&tools.binary).args(["ctl", "--endpoints", &client]).args(arguments))
    };
    let keys = ctl(&["get", "old/", "--prefix", "--keys-only"])?;
    let actual_keys: Vec<&str> = keys.lines().filter(|line| !line.is_empty()).collect();
    let files = expected.iter().filter(|(_, attributes)| !attributes.dir).map(|(key, _)| format!("old{key}"));
    let mut files: Vec<String> = files.collect();
    files.sort();
    ensure!(actual_keys == files, "v3 keys are {actual_keys:?}, but expected {files:?}");
    let value = ctl(&["get", "old/many/0/4", "--print-value-only"])?;
    ensure!(value.trim() == "swapped", "old/many/0/4: {value:?}");
    let leases = ctl(&["lease", "list"])?;
    // The leases belong to /ends/later, /ends/directory/file (through its directory), and /many/0/8.
    ensure!(leases.contains("found 3 leases"), "leases: {leases}");
    Ok(())
}

/// Corrupts one byte of the WAL. The error must name the file and offset, and nothing may be written.
fn check_corrupt_wal_is_rejected(tools: &Tools, scratch: &Path, from: &Path) -> anyhow::Result<()> {
    let dir = from.join("member/wal");
    let mut files: Vec<_> = std::fs::read_dir(&dir)?
        .filter_map(Result::ok)
        .map(|entry| entry.path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "wal"))
        .collect();
    files.sort();
    let file = files.last().context("no WAL file exists")?;
    let mut bytes = std::fs::read(file)?;
    let value = b"of all";
    let offset = bytes
        .windows(value.len())
        .rposition(|window| window == value)
        .context("the WAL does not contain the last value")?;
    bytes[offset] ^= 1;
    std::fs::write(file, &bytes)?;
    let to = scratch.join("corrupt");
    let message = migration_error(tools, from, &to)?;
    let name = file.display().to_string();
    ensure!(
        message.contains(&format!("{name} is corrupt at byte ")),
        "unexpected error for a corrupt WAL: {message}"
    );
    ensure!(!to.exists(), "a data directory was created from a corrupt WAL");
    Ok(())
}
