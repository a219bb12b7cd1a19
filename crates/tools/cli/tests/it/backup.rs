//! End-to-end test of `quorate backup` and `quorate restore`: every model is restored on three independently
//! restored members.

use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_interop::{Process, free_ports, http_get, http_send, wait_until};
use serde_json::Value;

use super::{binary, quorate, scratch};

/// Port offsets of a `dev` member, relative to its first port.
const TREE_PORT_OFFSET: u16 = 2;
const STREAMS_PORT_OFFSET: u16 = 4;

fn run(arguments: &[&str], variables: &[(&str, &str)]) -> String {
    let output = quorate(arguments, variables);
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// A running `quorate dev` cluster.
struct DevCluster {
    _process: Process,
    dir: PathBuf,
    port_base: u16,
}

impl DevCluster {
    fn start(dir: &Path, port_base: u16) -> Self {
        let mut command = Command::new(binary());
        command.args(["dev", &format!("--port-base={port_base}"), "--data-dir"]).arg(dir);
        let mut process =
            Process::start(&mut command, &dir.with_extension("log")).expect("the process starts");
        process.wait_for_output("colonies.env").expect("the cluster starts serving");
        Self { _process: process, dir: dir.to_owned(), port_base }
    }

    fn address(&self, port_offset: u16) -> String {
        format!("127.0.0.1:{}", self.port_base + port_offset)
    }

    fn colonies(&self, line: &str) -> String {
        let file =
            std::fs::read_to_string(self.dir.join("colonies.env")).expect("dev writes the environment file");
        let variables = file.lines().filter_map(|line| line.strip_prefix("export ")?.split_once('='));
        let variables: Vec<_> = variables.map(|(name, value)| (name, value.trim_matches('"'))).collect();
        run(&line.split(' ').collect::<Vec<_>>(), &variables)
    }

    /// Checks that the counters have increased by a million, and that older watches must resynchronize.
    fn assert_bumped(&self) {
        let variables = [("QUORATE_ENDPOINTS", &*self.address(0))];
        let number = |arguments: &[&str], pointer: &str| {
            let output: Value =
                serde_json::from_str(&run(arguments, &variables)).expect("the output is JSON");
            output.pointer(pointer).and_then(Value::as_u64).expect(pointer)
        };
        assert_eq!(number(&["ctl", "put", "new", "x", "-w", "json"], "/header/revision"), 1_000_003);
        assert!(
            String::from_utf8_lossy(&quorate(&["ctl", "get", "key", "--rev=2"], &variables).stderr)
                .contains("compacted")
        );
        let position = number(&["stream", "append", "stream", "T", "--expect=0", "--json"], "/position");
        // A subscriber's checkpoint from the lost cluster falls into the gap.
        let resumed = number(&["stream", "tail", "$all", "--from=5000", "--limit=1", "--json"], "/position");
        assert!((1_000_001..=position).contains(&resumed), "{resumed}, {position}");
        let tree = self.address(TREE_PORT_OFFSET);
        let (_, page) = http_send(&tree, "PUT", "/v2/keys/node", "value=new").expect("the member responds");
        assert!(page.contains("\"modifiedIndex\":1000002"), "{page}");
        let (_, page) = http_get(&tree, "/v2/keys/node?wait=true&waitIndex=1").expect("the member responds");
        assert!(page.contains("\"errorCode\":401"), "{page}");
    }

    fn assert_restored(&self) {
        assert_eq!(run(&["ctl", "--endpoints", &self.address(10), "get", "key"], &[]), "key\nkept\n");
        assert!(self.colonies("colonies process psw").contains("kept"));
        for (port_offset, path) in
            [(TREE_PORT_OFFSET, "/v2/keys/node"), (STREAMS_PORT_OFFSET, "/subscriptions")]
        {
            let is_visible = || {
                http_get(&self.address(20 + port_offset), path).is_ok_and(|(_, page)| page.contains("kept"))
            };
            wait_until(path, is_visible).expect("the restored data is visible");
        }
    }
}

#[test]
fn skip_entry_requires_root_and_refuses_an_applied_entry() {
    let (_guard, dir) = scratch();
    let cluster = DevCluster::start(&dir.join("cluster"), free_ports(26));
    let address = cluster.address(0);
    for line in ["user add root:secret", "user add app:secret", "user grant-role root root", "auth enable"] {
        let arguments: Vec<&str> =
            ["ctl", "--endpoints", &address].into_iter().chain(line.split(' ')).collect();
        run(&arguments, &[]);
    }
    for (user, index, error) in [
        ("", "2", "[authentication-required]"),
        ("app:secret", "2", "[permission-denied]"),
        ("root:secret", "2", "a member has applied this log entry"),
        ("root:secret", "1000000", "the leader is not paused at this log entry"),
    ] {
        let is_refused = || {
            let output = quorate(
                &["cluster", "skip-entry", index, "--yes", "--endpoints", &address],
                &[("QUORATE_USER", user)],
            );
            assert!(!output.status.success(), "{output:?}");
            String::from_utf8_lossy(&output.stderr).contains(error)
        };
        wait_until(error, is_refused).expect("the request is refused");
    }
}

#[test]
fn all_models_are_restored_and_a_corrupt_backup_creates_no_dir() {
    let (_guard, dir) = scratch();
    let (port_base, file) = (free_ports(26), dir.join("all.backup").display().to_string());
    let first = DevCluster::start(&dir.join("first"), port_base);
    run(&["ctl", "--endpoints", &first.address(0), "put", "key", "kept"], &[]);
    http_send(&first.address(TREE_PORT_OFFSET), "PUT", "/v2/keys/node", "value=kept")
        .expect("the member responds");
    http_send(&first.address(STREAMS_PORT_OFFSET), "PUT", "/subscriptions/stream/kept", "{}")
        .expect("the member responds");
    run(&["stream", "append", "stream", "T", "--endpoints", &first.address(0)], &[]);
    first.colonies("colonies function exec --func kept --targettype cli");
    let piped = quorate(&["backup", "-"], &[("QUORATE_ENDPOINTS", &first.address(10))]);
    assert!(piped.status.success(), "{piped:?}");
    std::fs::write(&file, piped.stdout).expect("the file can be written");
    drop(first);

    let peer = |number: u16| format!("http://127.0.0.1:{}", port_base + 10 * number - 9);
    let initial_cluster = [1, 2, 3].map(|number| format!("m{number}={}", peer(number))).join(",");
    for number in 1..=3 {
        let data_dir = dir.join(format!("first/m{number}")).display().to_string();
        std::fs::remove_dir_all(&data_dir).expect("remove the data directory");
        let (name, url) =
            (format!("--name=m{number}"), format!("--initial-advertise-peer-urls={}", peer(number)));
        run(
            &[
                "restore",
                &file,
                "--data-dir",
                &data_dir,
                &name,
                &url,
                "--initial-cluster",
                &initial_cluster,
                "--bump-revision=1000000",
            ],
            &[],
        );
    }
    let second = DevCluster::start(&dir.join("first"), port_base);
    second.assert_restored();
    second.colonies("colonies process assign");
    second.assert_bumped();

    let bytes = std::fs::read(&file).expect("read the backup");
    std::fs::write(&file, &bytes[..bytes.len() - 1]).expect("the backup can be truncated");
    assert_eq!(quorate(&["backup", "verify", &file], &[]).status.code(), Some(1));
    let unused_dir = dir.join("never");
    let output = quorate(&["restore", &file, "--data-dir", &unused_dir.display().to_string()], &[]);
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("the backup is truncated") && !unused_dir.exists(),
        "{output:?}"
    );
}
