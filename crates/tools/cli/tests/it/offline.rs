//! End-to-end tests of `quorate dump-log` and `quorate backup --data-dir`.

use std::path::Path;

use quorate_interop::{Cluster, Machine, wait_until};
use serde_json::Value;

use super::format_versions::read_tree;
use super::{binary, quorate, scratch};

fn run(arguments: &[&str]) -> String {
    let output = quorate(arguments, &[]);
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn assert_fails(arguments: &[&str], message: &str) {
    let output = quorate(arguments, &[]);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && stderr.contains(message), "{arguments:?}: {output:?}");
}

fn text(path: &Path) -> String {
    path.display().to_string()
}

#[test]
fn killed_member_is_dumped_and_backed_up_without_changing_its_directory() {
    let (_guard, dir) = scratch();
    let mut cluster = Cluster::start(binary(), &dir, 1).expect("the member starts");
    let endpoint = cluster.endpoints();
    let member = &mut cluster.members[0];
    let (data_dir, whole, partial) =
        (text(&member.data_dir), text(&dir.join("whole")), text(&dir.join("partial")));
    run(&["ctl", "--endpoints", &endpoint, "put", "key", "secret"]);
    run(&["ctl", "--endpoints", &endpoint, "put", "key", "last"]);
    assert_fails(&["dump-log", &data_dir], "in use by a running member");
    assert_fails(&["backup", &whole, "--data-dir", &data_dir], "in use by a running member");
    member.kill();
    let before = read_tree(&member.data_dir);

    let (table, lines) = (run(&["dump-log", &data_dir]), run(&["dump-log", &data_dir, "--json"]));
    assert!(table.contains("Publish") && !table.contains("secret") && !lines.contains("secret"), "{table}");
    let entries = lines.lines().map(|line| serde_json::from_str::<Value>(line).expect("each line is JSON"));
    let puts: Vec<Value> =
        entries.filter(|entry| entry["model"] == "keys" && entry["kind"] == "Put").collect();
    let [first, last] = &puts[..] else { panic!("expected two puts: {lines}") };
    assert!(first["time"].as_str().is_some_and(|time| time.ends_with('Z')), "{first}");
    let (first, last) = (first["index"].to_string(), last["index"].to_string());
    let decoded = run(&["dump-log", &data_dir, "--decode", "--json", "--from", &first, "--to", &first]);
    assert!(decoded.contains("secret") && decoded.lines().count() == 1, "{decoded}");

    run(&["backup", &whole, "--data-dir", &data_dir]);
    assert!(
        run(&["backup", &partial, "--data-dir", &data_dir, "--before-index", &last]).contains("left out")
    );
    let older = quorate(&["backup", &whole, "--data-dir", &data_dir, "--before-index", &last], &[]);
    assert_eq!(older.status.code(), Some(8), "a backup with more data is not replaced: {older:?}");
    assert_fails(&["dump-log", &text(&dir)], &format!("but {data_dir} is"));
    assert!(read_tree(&member.data_dir) == before, "the directory was changed");

    for (backup, expected) in [(whole, "key\nlast\n"), (partial, "key\nsecret\n")] {
        std::fs::remove_dir_all(&data_dir).expect("the directory can be removed");
        let url = format!("--initial-advertise-peer-urls={}", member.peer_url());
        run(&["restore", &backup, "--data-dir", &data_dir, "--name", &member.name, &url]);
        member.start().expect("the member starts");
        member.wait_healthy().expect("the member is healthy");
        assert_eq!(run(&["ctl", "--endpoints", &endpoint, "get", "key"]), expected);
        member.kill();
    }
}

#[test]
fn etcd2_machine_is_restored_from_an_offline_backup() {
    let (_guard, dir) = scratch();
    let mut machine = Machine::new(binary(), &dir, "one");
    machine.run(&[]).expect("the machine starts");
    machine.put("/key", "kept").expect("the machine responds");
    assert_eq!(machine.get("/health").expect("the machine responds").0, 200);
    machine.kill();
    let (data_dir, backup) = (text(&machine.data_dir), text(&dir.join("backup")));
    assert!(run(&["dump-log", &data_dir]).contains("tree"));
    run(&["backup", &backup, "--data-dir", &data_dir]);
    std::fs::remove_dir_all(&data_dir).expect("the directory can be removed");
    run(&["restore", &backup, "--data-dir", &data_dir]);
    machine.run(&[]).expect("the machine restarts");
    wait_until("the key is restored", || machine.has_value("/key", "kept")).expect("the key is restored");
}
