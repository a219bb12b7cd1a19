//! End-to-end tests of `quorate stream`, `quorate subscription` and `quorate projection`.

use std::io::Write as _;
use std::process::{Command, Output, Stdio};

use quorate_interop::{Process, WAIT_MAX, free_ports, wait_until};
use serde_json::{Value, json};

use super::{binary, curl, scratch};

/// Runs commands against these endpoints.
struct Shell(String);

impl Shell {
    /// `line` is split at spaces.
    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(binary());
        command.args(line.split(' ')).env_clear().env("QUORATE_ENDPOINTS", &self.0);
        command
    }

    fn output(&self, line: &str, input: &[u8]) -> Output {
        let mut command = self.command(line);
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let mut child = child.expect("the binary runs");
        let _ = child.stdin.take().expect("the input is a pipe").write_all(input);
        child.wait_with_output().expect("the command ends")
    }

    fn pipe(&self, line: &str, input: &[u8]) -> String {
        let output = self.output(line, input);
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    fn run(&self, line: &str) -> String {
        self.pipe(line, b"")
    }

    fn status(&self, line: &str) -> Option<i32> {
        self.output(line, b"").status.code()
    }

    /// Returns one field of each line of JSON output.
    fn field(&self, line: &str, name: &str) -> Value {
        let parse = |line| serde_json::from_str::<Value>(line).expect("each line is JSON")[name].take();
        self.run(&format!("{line} --json")).lines().map(parse).collect()
    }
}

fn check_streams(shell: &Shell) {
    assert_eq!(shell.run("stream list"), "");
    assert_eq!(shell.field("stream append order-1 Placed {\"total\":20}", "revision"), json!([0]));
    shell.pipe("stream append order-1 Placed - --expect 0", b"{\"total\":\n5}");
    shell.pipe("stream append blob Stored - --binary", b"\xff\x00");
    assert_eq!(shell.status("stream append order-1 Placed {} --expect no-stream"), Some(8));
    assert_eq!(shell.status("stream append order-1 Placed {total"), Some(2));
    assert_eq!(shell.status("stream read missing"), Some(7));
    assert_eq!(shell.field("stream read order-1", "data"), json!([{ "total": 20 }, { "total": 5 }]));
    assert_eq!(shell.field("stream read order-1 --backwards --limit 1", "revision"), json!([1]));
    assert_eq!(shell.output("stream read blob --data-only", b"").stdout, b"\xff\x00\n");
    let position = shell.field("stream read blob", "position")[0].take();
    for command in ["read", "read --backwards", "tail"] {
        assert_eq!(
            shell.field(&format!("stream {command} $all --from {position} --limit 1"), "stream"),
            json!(["blob"])
        );
    }

    shell.pipe("stream append copy-1 -", shell.run("stream read order-1 --json").as_bytes());
    assert_eq!(shell.field("stream read copy-1", "id"), shell.field("stream read order-1", "id"));
    assert_eq!(shell.status("stream metadata copy-1 --max-count 1"), Some(9));
    shell.run("stream metadata copy-1 --max-count 1 --yes");
    assert_eq!(shell.field("stream metadata copy-1 --set owner=ann", "$maxCount"), json!([1]));
    assert_eq!(shell.field("stream read copy-1", "revision"), json!([1]));
    assert_eq!(shell.run("stream list"), "order-1\nblob\ncopy-1\n");
    assert_eq!(shell.status("stream delete copy-1"), Some(9));
    shell.run("stream delete copy-1 --yes");
    shell.run("stream delete blob --hard --yes");
    assert_eq!(shell.status("stream append blob Stored"), Some(7));
    assert_eq!(shell.run("stream list"), "order-1\n");
    assert_eq!(shell.run("stream list --category order"), "order-1\n");
    assert_eq!(shell.field("stream tail $ce-order -n 1 --limit 1", "revision"), json!([1]));
}

fn check_subscriptions(shell: &Shell, http: &str) {
    shell.run("subscription create $ce-order billing");
    assert_eq!(shell.status("subscription create $ce-order billing"), Some(8));
    assert_eq!(shell.field("subscription tail $ce-order billing --limit 2", "revision"), json!([0, 1]));
    for revision in [0, 1] {
        assert_eq!(
            shell.field("subscription consume $ce-order billing --limit 1", "revision"),
            json!([revision])
        );
    }
    assert_eq!(shell.field("subscription show $ce-order billing", "checkpoint"), json!([1]));

    shell.run("subscription create order-1 audit --from 1");
    let (url, id) =
        (format!("{http}/subscriptions/order-1/audit"), shell.field("stream read order-1", "id")[1].take());
    assert_eq!(curl(&[&url]).0, 200);
    assert_eq!(
        curl(&["-d", "", &format!("{url}/nack/{}?action=park", id.as_str().expect("an ID is text"))]).0,
        202
    );
    assert_eq!(shell.field("subscription tail order-1 audit --parked --limit 1", "id"), json!([id]));
    shell.run("subscription replay order-1 audit");
    assert_eq!(shell.field("subscription consume order-1 audit --limit 1", "id"), json!([id]));

    shell.run("subscription create $all everything");
    assert_eq!(
        shell.field("subscription consume $all everything --limit 1", "position").as_array().map(Vec::len),
        Some(1)
    );
    assert_eq!(shell.status("subscription delete $all everything"), Some(9));
    shell.run("subscription delete $all everything --yes");
    assert_eq!(shell.status("subscription show $all everything"), Some(7));
    let listed = shell.run("subscription list");
    assert!(
        listed.contains("billing") && listed.contains("audit") && !listed.contains("everything"),
        "{listed}"
    );
}

fn check_projections(shell: &Shell) {
    let source = "fromStream('order-1').when({ $init: () => ({ sum: 0 }), Placed: (s, e) => { s.sum += e.data.total } })";
    let wait_for_sum = |sum: u32| {
        let has_sum = || shell.field("projection state totals", "sum") == json!([sum]);
        wait_until("the projection's state", has_sum).expect("the projection catches up");
    };
    assert_eq!(shell.output("projection create totals -", b"fromAll(").status.code(), Some(8));
    shell.pipe("projection update totals -", source.as_bytes());
    wait_for_sum(25);
    assert!(shell.run("projection show totals").contains(source));
    shell.run("projection disable totals");
    assert_eq!(shell.field("projection show totals", "status"), json!(["Stopped"]));
    shell.pipe("projection update totals -", source.replace("e.data.total", "1").as_bytes());
    assert_eq!(shell.status("projection reset totals"), Some(9));
    shell.run("projection reset totals --yes");
    shell.run("projection enable totals");
    wait_for_sum(2);
    assert!(shell.run("projection list").contains("totals"));
    shell.run("projection delete totals --yes");
    assert_eq!(shell.status("projection state totals"), Some(7));
}

#[test]
fn commands_find_the_event_store_port_of_a_member_with_several_apis() {
    let ((_guard, dir), port) = (scratch(), free_ports(26));
    let mut command = Command::new(binary());
    command.args(["dev", &format!("--port-base={port}"), "--data-dir"]).arg(dir.join("data"));
    let mut cluster = Process::start(&mut command, &dir.join("log")).expect("the process starts");
    cluster.wait_for_output("colonies.env").expect("the cluster starts serving");
    let shell = Shell(format!("127.0.0.1:{port}"));
    check_streams(&shell);
    check_subscriptions(&shell, &format!("http://127.0.0.1:{}", port + 4));
    check_projections(&shell);
}

#[test]
fn tail_continues_without_gaps_or_repeats_after_its_member_restarts() {
    let ((_guard, dir), port) = (scratch(), free_ports(2));
    let shell = Shell(format!("127.0.0.1:{port}"));
    let start = |log: &str| {
        let line =
            format!("eventstore --insecure --db db --node-port {port} --replication-port {}", port + 1);
        let mut node = Process::start(shell.command(&line).current_dir(&dir), &dir.join(log))
            .expect("the process starts");
        node.wait_for_output("ready to serve").expect("the node starts serving");
        node
    };
    let mut node = start("first");
    shell.run("stream append s T 1");
    let mut tail =
        Process::start(&mut shell.command("stream tail s --data-only --limit 2"), &dir.join("tail"));
    let tail = tail.as_mut().expect("the process starts");
    tail.wait_for_output("1\n").expect("the first event is printed");
    node.kill();
    let _node = start("second");
    shell.run("stream append s T 2");
    assert!(tail.wait(WAIT_MAX).expect("the limit is reached").success());
    let output = tail.output();
    assert_eq!(
        output.lines().filter(|line| !line.starts_with("reconnecting")).collect::<Vec<_>>(),
        ["1", "2"]
    );
}
