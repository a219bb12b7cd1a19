//! Moves keys, users and roles from etcd 3.4 to Quorate and back, through snapshots and through the data
//! directory of a stopped etcd.

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use quorate_interop::{Process, free_port, wait_until};
use serde_json::Value;

use crate::tools::{Tools, output};

/// Enough keys to create a bolt tree with several levels of pages.
const KEYS: usize = 300;

/// A single-member etcd or Quorate server and its client address.
struct Server {
    client: String,
    process: Process,
}

fn start(binary: &Path, is_quorate: bool, dir: &Path, log: &Path) -> anyhow::Result<Server> {
    let client = format!("127.0.0.1:{}", free_port());
    let peer = format!("http://127.0.0.1:{}", free_port());
    let url = format!("http://{client}");
    let mut command = Command::new(binary);
    command.args(is_quorate.then_some("server")).arg("--data-dir").arg(dir).args(["--name", "m1"]);
    command.args(["--listen-client-urls", &url, "--advertise-client-urls", &url]);
    command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
    command.args(["--initial-cluster", &format!("m1={peer}")]);
    Ok(Server { process: Process::start(&mut command, log)?, client })
}

impl Server {
    fn wait_ready(self, tools: &Tools) -> anyhow::Result<Self> {
        wait_until("the server accepts requests", || match tools.etcdctl(&self.client, &["get", "none"]) {
            Ok(_) => true,
            Err(error) => format!("{error:#}").contains("user name is empty"),
        })?;
        Ok(self)
    }

    fn stop(mut self) -> anyhow::Result<()> {
        self.process.signal("TERM")?;
        self.process.wait(quorate_interop::WAIT_MAX)?;
        Ok(())
    }
}

/// The `etcdctl` flags that authenticate as root.
const ROOT: [&str; 2] = ["--user", "root:secret"];

/// Returns the state visible to `root`: the current keys, the keys at revision `past_revision`, the revision,
/// the leases and the permissions. Also checks that another user can read only the keys that its role
/// permits.
fn read_state(tools: &Tools, client: &str, past_revision: &str) -> anyhow::Result<Vec<Value>> {
    let query = |arguments: &[&str]| -> anyhow::Result<Value> {
        let arguments = [arguments, &ROOT, &["-w", "json"]].concat();
        Ok(serde_json::from_str(&tools.etcdctl(client, &arguments)?)?)
    };
    let now = query(&["get", "", "--from-key"])?;
    let before = query(&["get", "", "--from-key", "--rev", past_revision])?;
    let revision = now["header"]["revision"].clone();
    let permitted = tools.etcdctl(client, &["get", "many/1", "--user", "ann:hers"])?;
    let forbidden = tools.etcdctl(client, &["get", "changed", "--user", "ann:hers"]);
    ensure!(
        permitted.starts_with("many/1") && forbidden.is_err(),
        "unexpected results for the user ann: permitted read {permitted:?}, forbidden read {forbidden:?}"
    );
    let (user, role) = (query(&["user", "get", "ann"])?, query(&["role", "get", "many"])?);
    let leases = query(&["lease", "list"])?["leases"].clone();
    Ok(vec![
        now["kvs"].clone(),
        before["kvs"].clone(),
        revision,
        leases,
        user["roles"].clone(),
        role["perm"].clone(),
    ])
}

fn populate(tools: &Tools, client: &str) -> anyhow::Result<()> {
    let run = |arguments: &[&str]| tools.etcdctl(client, arguments);
    let granted = run(&["lease", "grant", "5000"])?;
    let lease = granted.split_whitespace().nth(1).context("the output of lease grant has no lease ID")?;
    run(&["put", "leased", "x", "--lease", lease])?;
    let mut script = String::from("\n");
    for number in 0..KEYS {
        script += &format!("put many/{number} {}\n", "v".repeat(number * 7 % 900 + 1));
        if number % 100 == 99 {
            script += "\n\n";
            let mut txn = tools.etcdctl_command(client)?;
            let mut child = txn.arg("txn").stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?;
            child.stdin.take().context("standard input is not piped")?.write_all(script.as_bytes())?;
            ensure!(child.wait()?.success(), "the transaction with 100 puts failed");
            script = String::from("\n");
        }
    }
    for value in ["1", "2", "3", "4"] {
        run(&["put", "changed", value])?;
    }
    run(&["compaction", "7"])?;
    run(&["del", "many/7"])?;
    run(&["put", "changed", &"large ".repeat(20_000)])?;
    for access in [
        "role add many",
        "role grant-permission many readwrite many/ --prefix",
        "user add ann:hers",
        "user grant-role ann many",
        "user add root:secret",
        "user grant-role root root",
        "auth enable",
    ] {
        run(&access.split(' ').collect::<Vec<_>>())?;
    }
    Ok(())
}

fn restore(tools: &Tools, from: &Path, to: &Path) -> anyhow::Result<String> {
    output(
        Command::new(&tools.binary).arg("restore").arg(from).arg("--data-dir").arg(to).args(["--name", "m1"]),
    )
}

/// Restores Quorate from an etcd snapshot and from a stopped etcd's data directory, then restores etcd from a
/// Quorate snapshot.
pub fn round_trip(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    const PAST_REVISION: &str = "9";
    let etcd = tools.etcd.as_deref().context("etcd is not available")?;
    let path_of = |name: &str| scratch.join(name);
    let path_string = |name: &str| scratch.join(name).display().to_string();
    let etcd_server = start(etcd, false, &path_of("etcd"), &path_of("etcd.log"))?.wait_ready(tools)?;
    populate(tools, &etcd_server.client)?;
    let expected = read_state(tools, &etcd_server.client, PAST_REVISION)?;
    let save = |client: &str, file: &str| {
        tools.etcdctl(client, &[&["snapshot", "save", &path_string(file)], &ROOT[..]].concat())
    };
    save(&etcd_server.client, "theirs.db")?;
    etcd_server.stop()?;

    for (from, to) in [("theirs.db", "of-snapshot"), ("etcd", "of-dir")] {
        restore(tools, &path_of(from), &path_of(to))?;
        let quorate =
            start(&tools.binary, true, &path_of(to), &path_of(&format!("{to}.log")))?.wait_ready(tools)?;
        let actual = read_state(tools, &quorate.client, PAST_REVISION)?;
        ensure!(actual == expected, "the state restored from {from} is {actual:?}\nexpected {expected:?}");
        save(&quorate.client, &format!("{to}.db"))?;
        quorate.stop()?;
    }

    // Restore the Quorate snapshot into both etcd and Quorate.
    let status = |file: &str| tools.etcdctl("", &["snapshot", "status", &path_string(file)]);
    ensure!(
        status("of-snapshot.db")? == status("of-dir.db")?,
        "identical stores must produce identical snapshots"
    );
    let peer = "http://127.0.0.1:1";
    let cluster = format!("m1={peer}");
    let (file, dir) = (path_string("of-snapshot.db"), path_string("etcd-again"));
    let extra_args = ["--initial-cluster", &cluster, "--initial-advertise-peer-urls", peer, "--name", "m1"];
    tools.etcdctl("", &[&["snapshot", "restore", &file, "--data-dir", &dir], &extra_args[..]].concat())?;
    restore(tools, &path_of("of-snapshot.db"), &path_of("ours-again"))?;
    for (binary, quorate, dir) in [(etcd, false, "etcd-again"), (&*tools.binary, true, "ours-again")] {
        let server =
            start(binary, quorate, &path_of(dir), &path_of(&format!("{dir}.log")))?.wait_ready(tools)?;
        let actual = read_state(tools, &server.client, PAST_REVISION)?;
        ensure!(actual == expected, "the state in {dir} is {actual:?}\nexpected {expected:?}");
        server.stop()?;
    }
    Ok(())
}
