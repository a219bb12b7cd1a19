//! Tests of `quorate ctl` and `quorate cluster` against real members.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use quorate_interop::{Cluster, Process, wait_until};

use super::{binary, quorate, scratch};

const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// A running cluster, with helpers to run commands against it.
struct CtlFixture {
    cluster: Cluster,
    dir: PathBuf,
    _guard: tempfile::TempDir,
}

impl CtlFixture {
    fn start(size: usize, flags: &[&str]) -> Self {
        let (guard, dir) = scratch();
        let mut cluster = Cluster::configure(binary(), &dir, size, flags).expect("plan the cluster");
        cluster.start_all().expect("the members start");
        Self { cluster, dir, _guard: guard }
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(binary());
        command.args(arguments).env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command.env("QUORATE_ENDPOINTS", self.cluster.endpoints());
        command
    }

    fn run(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().expect("the binary runs")
    }

    /// Runs a `ctl` command that must succeed, and returns its standard output.
    fn ctl(&self, arguments: &[&str]) -> String {
        let output = self.run(&[&["ctl"], arguments].concat());
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        String::from_utf8(output.stdout).expect("the text is valid UTF-8")
    }

    /// Runs a `ctl` command that must exit with status 1 and no standard output, and returns its standard
    /// error.
    fn ctl_error(&self, arguments: &[&str]) -> String {
        let output = self.run(&[&["ctl"], arguments].concat());
        assert_eq!(output.status.code(), Some(1), "{arguments:?}: {output:?}");
        assert!(output.stdout.is_empty(), "{arguments:?}: {output:?}");
        String::from_utf8(output.stderr).expect("the text is valid UTF-8")
    }

    /// Runs a `ctl` command with `input` on standard input.
    fn run_with_input(&self, arguments: &[&str], input: &str) -> Output {
        let mut child = self
            .command(&[&["ctl"], arguments].concat())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the binary runs");
        child
            .stdin
            .take()
            .expect("the stream is piped")
            .write_all(input.as_bytes())
            .expect("write to standard input");
        child.wait_with_output().expect("the process exits")
    }

    /// Starts a long-running `ctl` command, whose output goes to the file `name`.
    fn spawn(&self, name: &str, arguments: &[&str]) -> Process {
        let mut command = self.command(&[&["ctl"], arguments].concat());
        Process::start(&mut command, &self.dir.join(name)).expect("the process starts")
    }
}

fn json(text: &str) -> serde_json::Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

#[test]
fn key_commands_print_etcdctl_output() {
    let fixture = CtlFixture::start(1, &[]);
    assert_eq!(fixture.ctl(&["put", "a", "1"]), "OK\n");
    assert_eq!(fixture.ctl(&["put", "a", "2", "--prev-kv"]), "OK\na\n1\n");
    assert_eq!(fixture.ctl(&["put", "b", "--", "-3"]), "OK\n");
    assert!(fixture.run_with_input(&["put", "c"], "line 1\nline 2").status.success());
    assert_eq!(fixture.ctl(&["get", "c"]), "c\nline 1\nline 2\n");
    assert_eq!(fixture.ctl(&["get", "a", "c"]), "a\n2\nb\n-3\n");
    assert_eq!(fixture.ctl(&["get", "b", "--from-key", "--keys-only"]), "b\n\nc\n\n");
    assert_eq!(fixture.ctl(&["get", "", "--prefix", "--count-only"]), "3\n");
    assert_eq!(fixture.ctl(&["get", "a", "--print-value-only", "--rev", "2"]), "1\n");
    assert_eq!(
        fixture.ctl(&[
            "get",
            "",
            "--prefix",
            "--sort-by=modify",
            "--order=descend",
            "--limit=1",
            "--keys-only"
        ]),
        "c\n\n"
    );
    assert_eq!(fixture.ctl(&["get", "a", "--hex", "--consistency=s"]), "\\x61\n\\x32\n");
    assert_eq!(fixture.ctl(&["get", "nothing"]), "");
    let response = json(&fixture.ctl(&["get", "a", "-w", "json"]));
    assert_eq!((&response["kvs"][0]["value"], &response["count"]), (&"Mg==".into(), &1.into()));
    let table = fixture.ctl(&["get", "a", "--write-out=table"]);
    assert!(table.contains("| a   | 2     | 2          | 3          | 2       |       |"), "{table}");
    assert_eq!(fixture.ctl(&["del", "a", "--prev-kv"]), "1\na\n2\n");
    assert_eq!(fixture.ctl(&["del", "", "--prefix"]), "2\n");
    assert_eq!(fixture.ctl(&["compaction", "4", "--physical"]), "compacted revision 4\n");
    assert!(fixture.ctl_error(&["get", "a", "--rev", "3"]).contains("required revision has been compacted"));
    assert!(fixture.ctl_error(&["put", "", "x"]).contains("key is not provided"));
}

#[test]
fn invalid_options_are_rejected_without_side_effects() {
    let fixture = CtlFixture::start(1, &[]);
    assert!(
        fixture
            .ctl_error(&["put", "a", "1", "--output", "table"])
            .contains("this command does not support table output")
    );
    assert!(
        fixture.ctl_error(&["get", "a", "--hex", "-w", "json"]).contains("--hex requires --output simple")
    );
    assert!(fixture.ctl_error(&["put", "a", "1", "--cert", "x.pem"]).contains("--cert requires --key"));
    assert!(fixture.ctl_error(&["put", "a", "1", "--endpoints", "h:x"]).contains("is not a valid endpoint"));
    assert_eq!(fixture.ctl(&["get", "a"]), "");
    for arguments in
        [&["ctl"][..], &["ctl", "fly"], &["ctl", "put"], &["ctl", "get", "a", "--fast"], &["cluster"]]
    {
        let output = fixture.run(arguments);
        assert_eq!(output.status.code(), Some(2), "{arguments:?}: {output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("Usage: quorate"), "{output:?}");
    }
    let unreachable =
        fixture.ctl_error(&["get", "a", "--endpoints", "127.0.0.1:1", "--command-timeout", "200ms"]);
    assert!(unreachable.contains("127.0.0.1:1: cannot connect"), "{unreachable}");
    let user =
        fixture.command(&["ctl", "get", "a"]).env("ETCDCTL_USER", "root").output().expect("the command runs");
    assert!(String::from_utf8_lossy(&user.stderr).contains("the password of root is missing"), "{user:?}");
}

#[test]
fn etcdctl_variables_apply_and_quorate_variables_override_them() {
    let fixture = CtlFixture::start(1, &[]);
    fixture.ctl(&["put", "a", "1"]);
    let mut command = fixture.command(&["ctl", "get", "a"]);
    command.env_remove("QUORATE_ENDPOINTS").env("ETCDCTL_ENDPOINTS", fixture.cluster.endpoints());
    let output = command.env("ETCDCTL_WRITE_OUT", "json").output().expect("the command runs");
    assert_eq!(json(&String::from_utf8_lossy(&output.stdout))["kvs"][0]["value"], "MQ==");
    let output = command.env("QUORATE_OUTPUT", "simple").output().expect("the command runs");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "a\n1\n");
    let output = command.env("QUORATE_OUTPUT", "xml").output().expect("the command runs");
    assert!(String::from_utf8_lossy(&output.stderr).contains("QUORATE_OUTPUT=xml"), "{output:?}");
}

#[test]
fn a_transaction_is_read_from_standard_input() {
    let fixture = CtlFixture::start(1, &[]);
    fixture.ctl(&["put", "a", "1"]);
    let text = "value(\"a\") = \"1\"\nversion(\"z\") = \"0\"\n\nput b \"two words\"\nget a\n\ndel a\n\n";
    let output = fixture.run_with_input(&["txn"], text);
    assert_eq!(String::from_utf8_lossy(&output.stdout), "SUCCESS\n\nOK\n\na\n1\n", "{output:?}");
    let output =
        fixture.run_with_input(&["txn", "-w", "json"], "mod(\"b\") > \"100\"\n\nget a\n\nget b\ndel b\n");
    let reply = json(&String::from_utf8_lossy(&output.stdout));
    let response = |number: usize| &reply["responses"][number]["Response"];
    assert_eq!(response(0)["ResponseRange"]["kvs"][0]["value"], "dHdvIHdvcmRz", "{reply}");
    assert_eq!(response(1)["ResponseDeleteRange"]["deleted"], 1, "{reply}");
    assert!(reply.get("succeeded").is_none(), "{reply}");
    let output = fixture.run_with_input(&["txn"], "mod(\"b\") > \"x\"\n\nget a\n\n");
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&output.stderr).contains("line 1: mod(\"b\") > \"x\""), "{output:?}");
}

#[test]
fn leases_are_granted_kept_alive_and_revoked() {
    let fixture = CtlFixture::start(1, &[]);
    let granted = fixture.ctl(&["lease", "grant", "100"]);
    let id = granted.split(' ').nth(1).expect("an ID is present").to_owned();
    assert_eq!(granted, format!("lease {id} granted with TTL(100s)\n"));
    fixture.ctl(&["put", "k", "v", "--lease", &id]);
    let remaining = fixture.ctl(&["lease", "timetolive", &id, "--keys"]);
    assert!(remaining.starts_with(&format!("lease {id} granted with TTL(100s), remaining(")), "{remaining}");
    assert!(remaining.ends_with("attached keys([k])\n"), "{remaining}");
    let remaining = json(&fixture.ctl(&["lease", "timetolive", &id, "--keys", "-w", "json"]));
    assert_eq!((&remaining["granted-ttl"], &remaining["keys"][0]), (&100.into(), &"aw==".into()));
    // The header's fields are inlined, as in etcdctl.
    let names = |value: &serde_json::Value| {
        value.as_object().expect("the value is an object").keys().cloned().collect()
    };
    let mut field_names: Vec<String> = names(&remaining);
    field_names.sort();
    let header = ["cluster_id", "member_id", "raft_term", "revision"];
    assert_eq!(
        field_names,
        ["cluster_id", "granted-ttl", "id", "keys", "member_id", "raft_term", "revision", "ttl"]
    );
    for arguments in [
        &["lease", "timetolive", "1234"][..],
        &["lease", "list"],
        &["lease", "keep-alive", &id, "--once"],
        &["lease", "grant", "50"],
    ] {
        let response = json(&fixture.ctl(&[arguments, &["-w", "json"]].concat()));
        assert!(header.iter().all(|name| response[*name].as_u64() > Some(0)), "{arguments:?}: {response}");
    }
    let remaining = json(&fixture.ctl(&["lease", "timetolive", "1234", "-w", "json"]));
    assert_eq!(
        (&remaining["id"], &remaining["ttl"], &remaining["keys"]),
        (&0x1234.into(), &(-1).into(), &json("null"))
    );
    let listed = fixture.ctl(&["lease", "list"]);
    let other = listed.lines().find(|line| !line.contains(' ') && *line != id).expect("the other lease");
    fixture.ctl(&["lease", "revoke", other]);
    assert_eq!(fixture.ctl(&["lease", "list"]), format!("found 1 leases\n{id}\n"));
    let once = fixture.ctl(&["lease", "keep-alive", &id, "--once"]);
    assert_eq!(once, format!("lease {id} keepalived with TTL(100)\n"));
    assert_eq!(fixture.ctl(&["lease", "revoke", &id]), format!("lease {id} revoked\n"));
    assert_eq!(fixture.ctl(&["get", "k"]), "");
    assert_eq!(fixture.ctl(&["lease", "timetolive", &id]), format!("lease {id} already expired\n"));
    assert!(fixture.ctl_error(&["lease", "revoke", &id]).contains("requested lease not found"));
    // As in etcdctl, the command exits successfully when the lease ends; with `--once`, a missing lease is a
    // failure.
    let expired_line = format!("lease {id} expired or revoked.\n");
    let renewed_id =
        fixture.ctl(&["lease", "grant", "10"]).split(' ').nth(1).expect("an ID is present").to_owned();
    let mut keep_alive = fixture.spawn("keeper", &["lease", "keep-alive", &renewed_id]);
    keep_alive.wait_for_output("keepalived with TTL(10)").expect("the expected message is printed");
    fixture.ctl(&["lease", "revoke", &renewed_id]);
    assert_eq!(keep_alive.wait(EXIT_TIMEOUT).expect("the process exits").code(), Some(0));
    let printed = keep_alive.output();
    assert!(printed.ends_with(&format!("lease {renewed_id} expired or revoked.\n")), "{printed}");
    assert_eq!(fixture.ctl(&["lease", "keep-alive", &id]), expired_line);
    assert_eq!(fixture.ctl(&["lease", "keep-alive", &id, "-w", "json"]), "");
    assert!(fixture.ctl_error(&["lease", "keep-alive", "--once", &id]).contains("requested lease not found"));
    // This lease is not revoked but expires.
    let short = fixture.ctl(&["lease", "grant", "1"]).split(' ').nth(1).expect("an ID is present").to_owned();
    wait_until("the lease expires", || {
        fixture.ctl(&["lease", "timetolive", &short]).contains("already expired")
    })
    .expect("the lease expires");
    assert!(
        fixture.ctl_error(&["lease", "keep-alive", "--once", &short]).contains("requested lease not found")
    );
}

#[test]
fn a_lock_is_held_while_its_command_runs() {
    let fixture = CtlFixture::start(1, &[]);
    let output = fixture.run(&["ctl", "lock", "l", "sh", "-c", "echo $ETCD_LOCK_KEY $ETCD_LOCK_REV; exit 3"]);
    assert_eq!(output.status.code(), Some(3), "{output:?}");
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(printed.starts_with("l/") && printed.trim().ends_with(" 2"), "{printed}");
    let mut holder = fixture.spawn("holder", &["lock", "l"]);
    holder.wait_for_output("l/").expect("the lock is acquired");
    let mut waiting = fixture.spawn("waiting", &["lock", "l", "echo", "my turn"]);
    wait_until("the second is in the queue", || {
        fixture.ctl(&["get", "l/", "--prefix", "--count-only"]) == "2\n"
    })
    .expect("the waiter is queued");
    assert!(!waiting.output().contains("my turn"));
    holder.signal("INT").expect("the signal can be sent");
    assert_eq!(holder.wait(EXIT_TIMEOUT).expect("the process exits").code(), Some(0));
    assert_eq!(waiting.wait(EXIT_TIMEOUT).expect("the process exits").code(), Some(0));
    assert!(waiting.output().contains("my turn"), "{}", waiting.output());
    assert_eq!(fixture.ctl(&["get", "l/", "--prefix", "--count-only"]), "0\n", "nothing is left behind");
    assert_eq!(fixture.ctl(&["lease", "list"]), "found 0 leases\n");
}

#[test]
fn locks_are_listed_and_forcibly_released() {
    const NAME: &str = "net//{ID: 42}";
    let fixture = CtlFixture::start(1, &[]);
    assert_eq!(fixture.ctl(&["lock", "ls"]), "");
    let mut holder = fixture.spawn("holder", &["lock", NAME]);
    holder.wait_for_output("net//").expect("the lock is acquired");
    let listed = fixture.ctl(&["lock", "ls", "net/"]);
    assert!(listed.starts_with("net//{ID: 42}, , ") && listed.ends_with(", 0\n"), "{listed}");
    assert_eq!(json(&fixture.ctl(&["lock", "ls", "-w", "json"]))["locks"][0]["waiting"], 0);
    assert!(fixture.ctl(&["lock", "ls", "-w", "table"]).contains("| SECONDS LEFT |"));
    assert_eq!(fixture.ctl(&["lock", "ls", "other/"]), "");
    let mut waiting = fixture.spawn("waiting", &["lock", NAME, "echo", "my turn"]);
    wait_until("the second waits", || fixture.ctl(&["lock", "ls"]).ends_with(", 1\n"))
        .expect("the waiter is queued");
    assert!(fixture.ctl_error(&["lock", "unlock", NAME, "--lease", "1"]).contains("it was not released"));
    let taken = fixture.ctl(&["lock", "unlock", NAME]);
    assert!(taken.starts_with("lock net//{ID: 42} taken from lease "), "{taken}");
    assert_eq!(waiting.wait(EXIT_TIMEOUT).expect("the process exits").code(), Some(0));
    assert!(waiting.output().contains("my turn"), "{}", waiting.output());
    assert!(fixture.ctl_error(&["lock", "unlock", NAME]).contains("is not held"));
    assert_eq!(holder.wait(EXIT_TIMEOUT).expect("the holder exits").code(), Some(1));
    let printed = holder.output();
    assert!(printed.contains("the lock was lost: it was forcibly released"), "{printed}");
}

#[test]
fn locked_command_is_terminated_on_sigterm_or_lock_loss() {
    const LOOP_SCRIPT: &str = "trap 'echo told; exit 7' TERM; echo runs; while true; do sleep 0.05; done";
    let fixture = CtlFixture::start(1, &[]);
    let mut locked = fixture.spawn("signalled", &["lock", "l", "sh", "-c", LOOP_SCRIPT]);
    locked.wait_for_output("runs").expect("the command runs");
    locked.signal("TERM").expect("the signal can be sent");
    assert_eq!(locked.wait(EXIT_TIMEOUT).expect("the process exits").code(), Some(7));
    assert!(locked.output().contains("told"), "{}", locked.output());
    let mut locked = fixture.spawn("lost", &["lock", "l", "--ttl", "3", "sh", "-c", LOOP_SCRIPT]);
    locked.wait_for_output("runs").expect("the command runs");
    let leases = fixture.ctl(&["lease", "list"]);
    fixture.ctl(&["lease", "revoke", leases.lines().nth(1).expect("a lease exists")]);
    assert_eq!(locked.wait(EXIT_TIMEOUT).expect("the process exits").code(), Some(1));
    let printed = locked.output();
    assert!(
        printed.contains("the lock was lost while sh was running (the lease expired or was revoked)"),
        "{printed}"
    );
    let mut locked = fixture.spawn("taken", &["lock", "l", "sh", "-c", LOOP_SCRIPT]);
    locked.wait_for_output("runs").expect("the command runs");
    fixture.ctl(&["lock", "unlock", "l"]);
    assert_eq!(locked.wait(EXIT_TIMEOUT).expect("the process exits").code(), Some(1));
    let printed = locked.output();
    assert!(
        printed.contains("the lock was lost while sh was running (it was forcibly released)"),
        "{printed}"
    );
}

#[test]
fn one_of_two_candidates_leads_and_observers_are_notified() {
    let fixture = CtlFixture::start(1, &[]);
    let mut listener = fixture.spawn("listener", &["elect", "e", "--listen"]);
    let mut first = fixture.spawn("first", &["elect", "e", "first value"]);
    first.wait_for_output("first value").expect("the candidate is elected");
    listener.wait_for_output("first value").expect("the observer is notified");
    let mut second = fixture.spawn("second", &["elect", "e", "second value"]);
    wait_until("both candidates are campaigning", || {
        fixture.ctl(&["get", "e/", "--prefix", "--count-only"]) == "2\n"
    })
    .expect("the condition becomes true");
    assert!(!second.output().contains("second value"));
    first.signal("INT").expect("the signal can be sent");
    assert_eq!(first.wait(EXIT_TIMEOUT).expect("the leader resigns and exits").code(), Some(0));
    second.wait_for_output("second value").expect("the candidate is elected");
    listener.wait_for_output("second value").expect("the observer is notified");
}

#[test]
fn members_are_added_changed_and_removed() {
    let fixture = CtlFixture::start(1, &[]);
    let added = fixture.ctl(&["member", "add", "m2", "--peer-urls=http://127.0.0.1:1", "--learner"]);
    let id = added.split_whitespace().nth(1).expect("an ID is present").to_owned();
    assert!(added.contains("\nETCD_NAME=\"m2\"\n"), "{added}");
    assert!(added.contains("m2=http://127.0.0.1:1") && added.contains("m1=http://"), "{added}");
    assert!(added.ends_with("ETCD_INITIAL_CLUSTER_STATE=\"existing\"\n"), "{added}");
    let list = fixture.ctl(&["member", "list"]);
    assert!(list.contains(&format!("{id}, unstarted, , http://127.0.0.1:1, , true\n")), "{list}");
    let listed = json(&fixture.ctl(&["member", "list", "-w", "json"]));
    assert_eq!(listed["members"].as_array().map(Vec::len), Some(2), "{listed}");
    assert!(fixture.ctl_error(&["member", "promote", &id]).contains("in sync with leader"));
    let updated = fixture.ctl(&["member", "update", &id, "--peer-urls=http://127.0.0.1:2"]);
    assert!(updated.starts_with(&format!("Member {id:>16} updated in cluster ")), "{updated}");
    let info = String::from_utf8(fixture.run(&["cluster", "info"]).stdout).expect("the text is valid UTF-8");
    assert!(info.contains("not started"), "{info}");
    let removed = fixture.ctl(&["member", "remove", &id]);
    assert!(removed.starts_with(&format!("Member {id:>16} removed from cluster ")), "{removed}");
    assert!(fixture.ctl_error(&["member", "remove", &id]).contains("member not found"));
    assert_eq!(fixture.run(&["ctl", "member", "remove", "m2"]).status.code(), Some(2));
}

/// Returns a member's row in the `cluster info` table.
fn row(fixture: &CtlFixture, name: &str) -> String {
    let output = fixture.run(&["cluster", "info"]);
    assert!(output.status.success(), "{output:?}");
    let table = String::from_utf8(output.stdout).expect("the text is valid UTF-8");
    let row = table.lines().find(|line| line.starts_with(&format!("| {name} "))).expect("the row exists");
    row.to_owned()
}

#[test]
fn cluster_info_and_watch_follow_a_leader_failover() {
    let mut fixture = CtlFixture::start(3, &[]);
    let leader = fixture.cluster.leader().expect("a leader is elected");
    let other = (leader + 1) % 3;
    let names: Vec<String> = fixture.cluster.members.iter().map(|member| member.name.clone()).collect();
    let output = fixture.run(&["cluster", "info"]);
    let table = String::from_utf8(output.stdout).expect("the text is valid UTF-8");
    let head: Vec<&str> = table
        .lines()
        .nth(1)
        .expect("the header is present")
        .split_whitespace()
        .filter(|word| *word != "|")
        .collect();
    assert_eq!(head, ["NAME", "HOST", "CLIENTPORT", "PEERPORT", "STATE", "LEADER"]);
    let port = fixture.cluster.members[leader]
        .client
        .split(':')
        .next_back()
        .expect("the address has a port")
        .to_owned();
    let leading = row(&fixture, &names[leader]);
    assert!(leading.contains("127.0.0.1") && leading.contains(&port), "{leading}");
    assert!(leading.contains("serving") && leading.contains("True"), "{leading}");
    assert!(row(&fixture, &names[other]).contains("False"));

    let status = json(&fixture.ctl(&["endpoint", "status", "--cluster", "-w", "json"]));
    assert_eq!(status.as_array().map(Vec::len), Some(3), "{status}");
    let health = fixture.ctl(&["endpoint", "health"]);
    assert_eq!(health.matches("is healthy: successfully committed proposal: took = ").count(), 3, "{health}");
    let hashes = json(&fixture.ctl(&["endpoint", "hashkv", "-w", "json"]));
    assert_eq!(hashes[0]["HashKV"]["hash"], hashes[2]["HashKV"]["hash"], "{hashes}");

    let info = json(
        &String::from_utf8(fixture.run(&["cluster", "info", "-w", "json"]).stdout)
            .expect("the text is valid UTF-8"),
    );
    let id = |number: usize| info["members"][number]["id"].as_str().expect("an ID is present").to_owned();
    let moved = fixture.ctl(&["move-leader", &id(other)]);
    assert_eq!(moved, format!("Leadership transferred from {} to {}\n", id(leader), id(other)));
    assert!(row(&fixture, &names[other]).contains("True"));

    let mut watch = fixture.spawn("watch", &["watch", "k", "--prefix"]);
    let mut puts = 0;
    wait_until("the watch is established", || {
        puts += 1;
        fixture.ctl(&["put", &format!("k{puts}"), "before"]);
        watch.output().contains("before")
    })
    .expect("the condition becomes true");
    fixture.cluster.members[other].kill();
    fixture.ctl(&["put", "k", "after", "--command-timeout", "60s"]);
    watch.wait_for_output("after").expect("the watch continues after the failover");
    wait_until("the next leader is shown", || {
        names.iter().enumerate().any(|(number, name)| number != other && row(&fixture, name).contains("True"))
    })
    .expect("the condition becomes true");
    assert!(row(&fixture, &names[other]).contains("unreachable"));
    let output = fixture.run(&["ctl", "endpoint", "health", "--command-timeout", "2s"]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let unhealthy =
        format!("{} is unhealthy: failed to commit proposal: ", fixture.cluster.members[other].client);
    assert!(String::from_utf8_lossy(&output.stderr).contains(&unhealthy), "{output:?}");
}

#[test]
fn a_watch_runs_a_command_for_each_event() {
    let fixture = CtlFixture::start(1, &[]);
    fixture.ctl(&["put", "a", "1"]);
    fixture.ctl(&["del", "a"]);
    let script = "echo $ETCD_WATCH_EVENT_TYPE $ETCD_WATCH_KEY $ETCD_WATCH_VALUE";
    let mut watch =
        fixture.spawn("watch", &["watch", "a", "--rev", "1", "--prev-kv", "--", "sh", "-c", script]);
    watch.wait_for_output("\"DELETE\" \"a\" \"\"").expect("the command runs");
    let expected = "PUT\na\n1\n\"PUT\" \"a\" \"1\"\nDELETE\na\n1\na\n\n\"DELETE\" \"a\" \"\"\n";
    assert_eq!(watch.output(), expected);
    fixture.ctl(&["compaction", "3"]);
    assert!(fixture.ctl_error(&["watch", "a", "--rev", "1"]).contains("compacted"));
}

#[test]
fn an_alarm_is_listed_and_disarmed() {
    let fixture = CtlFixture::start(1, &["--quota-backend-bytes", "300000"]);
    assert_eq!(fixture.ctl(&["alarm", "list"]), "");
    let value = "x".repeat(50_000);
    wait_until("the quota is used up", || {
        let output = fixture.run(&["ctl", "put", "k", &value]);
        String::from_utf8_lossy(&output.stderr).contains("database space exceeded")
    })
    .expect("the condition becomes true");
    // The write may be rejected before the alarm that it raises is visible.
    let mut alarms = String::new();
    wait_until("the alarm is raised", || {
        alarms = fixture.ctl(&["alarm", "list"]);
        !alarms.is_empty()
    })
    .expect("the condition becomes true");
    assert!(alarms.starts_with("memberID:") && alarms.ends_with(" alarm:NOSPACE\n"), "{alarms}");
    let output = fixture.run(&["ctl", "endpoint", "health"]);
    assert!(String::from_utf8_lossy(&output.stderr).contains("Active Alarm(s): NOSPACE"), "{output:?}");
    assert_eq!(json(&fixture.ctl(&["alarm", "disarm", "-w", "json"]))["alarms"][0]["alarm"], 1);
    assert_eq!(fixture.ctl(&["alarm", "list"]), "");
    let defragmented = fixture.ctl(&["defrag"]);
    assert!(defragmented.starts_with("Finished defragmenting etcd member["), "{defragmented}");
}

#[test]
fn broken_pipe_is_not_an_error() {
    let fixture = CtlFixture::start(1, &[]);
    fixture.ctl(&["put", "k", &"line\n".repeat(20_000)]);
    let script = format!("{} ctl get k | head -n 1", binary().display());
    let mut command = Command::new("sh");
    command.args(["-c", &script]).env("QUORATE_ENDPOINTS", fixture.cluster.endpoints());
    let output = command.output().expect("sh is installed");
    assert_eq!((output.stdout.as_slice(), output.stderr.as_slice()), (&b"k\n"[..], &b""[..]));
}

#[test]
fn every_command_has_completions_and_a_man_page() {
    let script = quorate(&["completions", "bash"], &[]);
    assert!(script.status.success(), "{script:?}");
    let (_guard, dir) = scratch();
    let file = dir.join("quorate.bash");
    std::fs::write(&file, &script.stdout).expect("the file can be written");
    let check = format!(
        ". {}; COMP_WORDS=(quorate ctl le); COMP_CWORD=2; _quorate quorate le ctl; echo ${{COMPREPLY[@]}}",
        file.display()
    );
    let output = Command::new("bash").args(["-c", &check]).output().expect("bash is installed");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "lease\n", "{output:?}");
    for shell in ["zsh", "fish"] {
        assert!(
            quorate(&["completions", shell], &[]).stdout.starts_with(b"#compdef quorate") == (shell == "zsh")
        );
    }
    assert_eq!(quorate(&["completions", "tcsh"], &[]).status.code(), Some(2));
    let pages = dir.join("man");
    assert!(quorate(&["man", "--dir", &pages.display().to_string()], &[]).status.success());
    for page in [
        "quorate.1",
        "quorate-server.1",
        "quorate-ctl.1",
        "quorate-ctl-lease-grant.1",
        "quorate-cluster-info.1",
    ] {
        assert!(pages.join(page).is_file(), "{page}");
    }
    let page = |path: &Path| std::fs::read_to_string(path).expect("the file is readable");
    assert!(page(&pages.join("quorate-server.1")).contains("initial\\-cluster\\-state"));
    let printed = quorate(&["man", "ctl", "get"], &[]);
    assert!(String::from_utf8_lossy(&printed.stdout).contains("\\-\\-from\\-key"), "{printed:?}");
    assert_eq!(quorate(&["man", "fly"], &[]).status.code(), Some(1));
    for arguments in [&["help", "ctl"][..], &["help", "ctl", "get"], &["ctl", "--help"], &["help", "cluster"]]
    {
        let output = quorate(arguments, &[]);
        assert!(output.status.success(), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stdout).contains("Usage: quorate "), "{output:?}");
    }
}
