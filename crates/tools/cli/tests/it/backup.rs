//! `quorate backup` and `quorate restore` from outside: every model comes back, on three members that never met.

use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_interop::{Process, free_ports, http_get, http_send, wait_until};

use super::{binary, quorate, scratch};

/// Of a member of `dev`, counted from its first port.
const TREE: u16 = 2;
const STREAMS: u16 = 4;

fn run(arguments: &[&str], variables: &[(&str, &str)]) -> String {
    let output = quorate(arguments, variables);
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

struct Dev {
    _process: Process,
    folder: PathBuf,
    base: u16,
}

impl Dev {
    fn start(folder: &Path, base: u16) -> Self {
        let mut command = Command::new(binary());
        command.args(["dev", &format!("--port-base={base}"), "--data-dir"]).arg(folder);
        let mut process = Process::start(&mut command, &folder.with_extension("log")).expect("started");
        process.wait_for_output("colonies.env").expect("it serves");
        Self { _process: process, folder: folder.to_owned(), base }
    }

    fn at(&self, port: u16) -> String {
        format!("127.0.0.1:{}", self.base + port)
    }

    fn colonies(&self, line: &str) -> String {
        let file = std::fs::read_to_string(self.folder.join("colonies.env")).expect("dev writes it");
        let variables = file.lines().filter_map(|line| line.strip_prefix("export ")?.split_once('='));
        let variables: Vec<_> = variables.map(|(name, value)| (name, value.trim_matches('"'))).collect();
        run(&line.split(' ').collect::<Vec<_>>(), &variables)
    }

    fn has_everything(&self) {
        assert_eq!(run(&["ctl", "--endpoints", &self.at(10), "get", "key"], &[]), "key\nkept\n");
        assert!(self.colonies("colonies process psw").contains("kept"));
        for (port, path) in [(TREE, "/v2/keys/node"), (STREAMS, "/subscriptions")] {
            let is_there =
                || http_get(&self.at(20 + port), path).is_ok_and(|(_, page)| page.contains("kept"));
            wait_until(path, is_there).expect("it is there");
        }
    }
}

#[test]
fn keys_tree_jobs_and_groups_come_back_and_a_damaged_backup_leaves_no_folder() {
    let (_guard, folder) = scratch();
    let (base, file) = (free_ports(26), folder.join("all.backup").display().to_string());
    let first = Dev::start(&folder.join("first"), base);
    run(&["ctl", "--endpoints", &first.at(0), "put", "key", "kept"], &[]);
    http_send(&first.at(TREE), "PUT", "/v2/keys/node", "value=kept").expect("answered");
    http_send(&first.at(STREAMS), "PUT", "/subscriptions/stream/kept", "{}").expect("answered");
    first.colonies("colonies function exec --func kept --targettype cli");
    run(&["backup", &file, "--from", &format!("http://{}", first.at(10))], &[]);
    drop(first);

    let peer = |number: u16| format!("http://127.0.0.1:{}", base + 10 * number - 9);
    let all = [1, 2, 3].map(|number| format!("m{number}={}", peer(number))).join(",");
    for number in 1..=3 {
        let own = folder.join(format!("first/m{number}")).display().to_string();
        std::fs::remove_dir_all(&own).expect("it is lost");
        let (name, url) =
            (format!("--name=m{number}"), format!("--initial-advertise-peer-urls={}", peer(number)));
        run(&["restore", &file, "--data-dir", &own, &name, &url, "--initial-cluster", &all], &[]);
    }
    let second = Dev::start(&folder.join("first"), base);
    second.has_everything();
    second.colonies("colonies process assign");

    let bytes = std::fs::read(&file).expect("the backup");
    std::fs::write(&file, &bytes[..bytes.len() - 1]).expect("written");
    let never = folder.join("never");
    let output = quorate(&["restore", &file, "--data-dir", &never.display().to_string()], &[]);
    assert!(String::from_utf8_lossy(&output.stderr).contains("cut short") && !never.exists(), "{output:?}");
}
