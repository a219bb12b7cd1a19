//! End-to-end tests of `quorate etcd2`: etcd 0.4 command lines, bootstrap, joining, discovery, restarts, TLS
//! and removal.

use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_interop::{Ca, Cluster, Process, WAIT_MAX, free_port, http_get, http_send, wait_until};

use super::tls;
use super::{binary, quorate, scratch};

const READY_MESSAGE: &str = "ready to serve client requests";

/// The configuration of an etcd 0.4 machine, and its process while it is running.
struct Etcd2Machine {
    name: String,
    client: String,
    peer: String,
    data_dir: PathBuf,
    log: PathBuf,
    program: PathBuf,
    process: Option<Process>,
}

impl Etcd2Machine {
    fn new(dir: &Path, name: &str) -> Self {
        Self {
            name: name.to_owned(),
            client: format!("127.0.0.1:{}", free_port()),
            peer: format!("127.0.0.1:{}", free_port()),
            data_dir: dir.join(name),
            log: dir.join(format!("{name}.log")),
            program: binary().to_owned(),
            process: None,
        }
    }

    fn start(&mut self, flags: &[&str]) -> &mut Process {
        let mut command = Command::new(&self.program);
        if self.program == binary() {
            command.arg("etcd2");
        }
        command.env_clear().args(["-name", &self.name, "-addr", &self.client, "-peer-addr", &self.peer]);
        command.args(["-bind-addr", "127.0.0.1", "-peer-bind-addr", "127.0.0.1"]);
        command.arg("-data-dir").arg(&self.data_dir).args(flags);
        let process = Process::start(&mut command, &self.log).expect("the process starts");
        self.process.insert(process)
    }

    fn start_and_wait(&mut self, flags: &[&str]) {
        self.start(flags).wait_for_output(READY_MESSAGE).expect("the member becomes ready");
    }

    fn process(&mut self) -> &mut Process {
        self.process.as_mut().expect("the process was started")
    }

    fn kill(&mut self) {
        self.process = None;
    }

    fn stop(&mut self) {
        let mut process = self.process.take().expect("the process was started");
        process.signal("INT").expect("the signal can be sent");
        assert_eq!(process.wait(WAIT_MAX).expect("the process stops within the timeout").code(), Some(0));
    }

    fn put(&self, key: &str, value: &str) -> (u16, String) {
        http_send(&self.client, "PUT", &format!("/v2/keys/{key}"), &format!("value={value}"))
            .expect("a response arrives")
    }

    fn get(&self, path: &str) -> (u16, String) {
        http_get(&self.client, path).expect("a response arrives")
    }

    fn has_value(&self, key: &str, value: &str) -> bool {
        http_get(&self.client, &format!("/v2/keys/{key}"))
            .is_ok_and(|(status, body)| status == 200 && body.contains(&format!("\"value\":\"{value}\"")))
    }
}

/// Runs a command that is expected to fail, and returns its standard error and exit status.
fn run_expecting_failure(arguments: &[&str]) -> (String, Option<i32>) {
    let output = quorate(arguments, &[]);
    (String::from_utf8_lossy(&output.stderr).into_owned(), output.status.code())
}

#[test]
fn command_line_errors_explain_the_problem() {
    let (logged, status) = run_expecting_failure(&["etcd2", "-no-such-flag"]);
    assert!(
        logged.contains("Usage:") && logged.contains("flag provided but not defined: -no-such-flag"),
        "{logged}"
    );
    assert_eq!(status, Some(1));
    for (flags, expected) in [
        (
            &["-addr", "http://127.0.0.1:4001"][..],
            "-addr: \"http://127.0.0.1:4001\" must have the form HOST:PORT",
        ),
        (&["-bind-addr", ":4001"], "-bind-addr: \":4001\": IP required can't use a port only"),
        (&["-peers", "127.0.0.1"], "-peers: \"127.0.0.1\" must have the form HOST:PORT"),
        (&["-snapshot-count", "many"], "invalid value \"many\" for flag -snapshot-count"),
        (&["-cert-file", "a.pem"], "-cert-file and -key-file must be set together"),
        (&["-peers-file", "/no/such/file"], "-peers-file: cannot read /no/such/file"),
        (&["-name", "a/b"], "-name: \"a/b\" must not contain"),
    ] {
        let (logged, status) = run_expecting_failure(&[&["etcd2", "-data-dir", "/no/such"], flags].concat());
        assert!(logged.contains(expected), "{flags:?}: {logged}");
        assert_eq!(status, Some(1), "{flags:?}");
    }
    let help = quorate(&["etcd2", "-help"], &[]);
    assert!(help.status.success() && String::from_utf8_lossy(&help.stdout).contains("-peer-bind-addr"));
}

#[test]
fn unreachable_peers_fail_startup_with_an_explanation() {
    let (_guard, dir) = scratch();
    let mut machine = Etcd2Machine::new(&dir, "m1");
    let process = machine.start(&["-peers", "127.0.0.1:1,127.0.0.1:2", "-r", "1", "-retry-interval", "0"]);
    assert_eq!(process.wait(WAIT_MAX).expect("the process exits").code(), Some(1));
    let logged = process.output();
    assert!(logged.contains("cannot connect to existing cluster"), "{logged}");
    assert!(logged.contains("[deprecated] use -max-retry-attempts, not -r"), "{logged}");
}

#[test]
fn invoked_as_etcd_the_flags_and_data_dir_select_the_version() {
    let (_guard, dir) = scratch();
    let etcd = dir.join("etcd");
    std::os::unix::fs::symlink(binary(), &etcd).expect("the link can be created");
    let mut machine = Etcd2Machine::new(&dir, "m1");
    machine.program = etcd.clone();
    machine.start_and_wait(&[]);
    let logged = machine.process().output();
    assert!(logged.contains("running 'quorate etcd2', because -"), "{logged}");
    assert_eq!(machine.get("/version"), (200, "etcd 0.3.0+git".to_owned()));
    machine.stop();
    // The data directory also selects etcd2, even with flags that both versions have. The ports are free
    // again at this point.
    let mut command = Command::new(&etcd);
    command.env_clear().arg("--data-dir").arg(&machine.data_dir).args([
        "--name",
        "m1",
        "--listen-client-urls",
        "x",
    ]);
    let output = command.output().expect("the command runs");
    let logged = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(logged.contains("flag provided but not defined: -listen-client-urls"), "{logged}");
    // 'quorate server' does not accept etcd 0.4 flags.
    let (logged, _) = run_expecting_failure(&["server", "-peer-addr", "127.0.0.1:1"]);
    assert!(logged.contains("flag provided but not defined: -peer-addr"), "{logged}");
}

#[test]
fn data_dir_of_the_other_command_is_not_modified() {
    let (_guard, dir) = scratch();
    let mut machine = Etcd2Machine::new(&dir, "m1");
    machine.start_and_wait(&[]);
    assert_eq!(machine.put("foo", "bar").0, 201);
    machine.stop();
    let mut server = Cluster::configure(binary(), &dir, 1, &[]).expect("plan the cluster");
    assert_eq!(server.members[0].data_dir, machine.data_dir);
    let process = server.members[0].start().expect("the process starts");
    assert_eq!(process.wait(WAIT_MAX).expect("the process exits").code(), Some(1));
    let logged = process.output();
    let path = machine.data_dir.display();
    assert!(
        logged.contains(&format!("the directory {path} belongs to 'quorate etcd2', not to 'quorate server'")),
        "{logged}"
    );
    machine.start_and_wait(&[]);
    assert!(machine.has_value("foo", "bar"), "the data is unchanged");
    machine.stop();

    let mut cluster = Cluster::configure(binary(), &dir.join("server"), 1, &[]).expect("plan the cluster");
    cluster.start_all().expect("the server starts serving");
    cluster.terminate().expect("shutdown is clean");
    let mut other = Etcd2Machine::new(&dir, "m2");
    other.data_dir.clone_from(&cluster.members[0].data_dir);
    for flags in [&[][..], &["-f"]] {
        assert_eq!(other.start(flags).wait(WAIT_MAX).expect("the process exits").code(), Some(1));
        let logged = other.process().output();
        assert!(logged.contains("belongs to 'quorate server', not to 'quorate etcd2'"), "{logged}");
    }
    cluster.start_all().expect("the data directory is unchanged");
    cluster.terminate().expect("shutdown is clean");
}

#[test]
fn machine_keeps_its_data_unless_started_with_force() {
    let (_guard, dir) = scratch();
    let mut machine = Etcd2Machine::new(&dir, "m1");
    machine.start_and_wait(&[]);
    let (status, body) = machine.put("foo", "bar");
    assert_eq!(status, 201, "{body}");
    assert!(body.contains("\"modifiedIndex\":2"), "the machine's own join is index 1: {body}");
    machine.kill();
    machine.start_and_wait(&["-peers", "127.0.0.1:1"]);
    assert!(machine.has_value("foo", "bar"));
    machine.stop();
    machine.start_and_wait(&["-f"]);
    let (status, body) = machine.get("/v2/keys/foo");
    assert_eq!(status, 404, "{body}");
    assert_eq!(machine.put("foo", "new").0, 201);
    machine.stop();
    let mut renamed = Etcd2Machine::new(&dir, "m2");
    renamed.data_dir.clone_from(&machine.data_dir);
    renamed.start_and_wait(&[]);
    assert!(renamed.has_value("foo", "new"), "a sole machine may change its name and addresses");
}

#[test]
fn machines_find_each_other_through_discovery() {
    let (_guard, dir) = scratch();
    let mut service = Etcd2Machine::new(&dir, "service");
    service.start_and_wait(&[]);
    let url = format!("http://{}/v2/keys/_etcd/registry/token", service.client);
    let mut first = Etcd2Machine::new(&dir, "m1");
    first.start_and_wait(&["-discovery", &url]);
    let mut second = Etcd2Machine::new(&dir, "m2");
    second.start_and_wait(&["-discovery", &url]);
    assert_eq!(first.put("foo", "bar").0, 201);
    wait_until("the second machine has the key", || second.has_value("foo", "bar"))
        .expect("the write is replicated");
    let (_, listed) = service.get("/v2/keys/_etcd/registry/token");
    assert!(listed.contains(&first.peer) && listed.contains(&second.peer), "{listed}");
    // The discovery service is unreachable, and no peers are configured as a fallback.
    let mut alone = Etcd2Machine::new(&dir, "m3");
    let process = alone.start(&["-discovery", "http://127.0.0.1:1/token"]);
    assert_eq!(process.wait(WAIT_MAX).expect("the process exits").code(), Some(1));
    let logged = process.output();
    assert!(logged.contains("must register itself to discovery service as required"), "{logged}");
}

#[test]
fn restart_at_new_addresses_consumes_one_index() {
    let (_guard, dir) = scratch();
    let index = |machine: &Etcd2Machine, key: &str| {
        let (status, body) = machine.put(key, "bar");
        assert_eq!(status, 201, "{body}");
        let index = body.split("\"modifiedIndex\":").nth(1).and_then(|rest| rest.split([',', '}']).next());
        index.and_then(|index| index.parse::<u64>().ok()).expect("the response has an index")
    };
    let move_to_new_ports = |machine: &mut Etcd2Machine| {
        machine.stop();
        machine.client = format!("127.0.0.1:{}", free_port());
        machine.peer = format!("127.0.0.1:{}", free_port());
        machine.start_and_wait(&[]);
    };
    let is_listed = |by: &Etcd2Machine, machine: &Etcd2Machine| {
        let port = |address: &str| address.rsplit(':').next().expect("the address has a port").to_owned();
        let (_, listed) = by.get(&format!("/v2/keys/_etcd/machines/{}", machine.name));
        listed.contains(&port(&machine.client)) && listed.contains(&port(&machine.peer))
    };
    let mut first = Etcd2Machine::new(&dir, "m1");
    first.start_and_wait(&[]);
    assert_eq!(index(&first, "alone"), 2);
    move_to_new_ports(&mut first);
    wait_until("the machine is listed at its new addresses", || is_listed(&first, &first))
        .expect("the machine is listed");
    assert_eq!(index(&first, "moved"), 4);
    let (mut second, mut third) = (Etcd2Machine::new(&dir, "m2"), Etcd2Machine::new(&dir, "m3"));
    second.start_and_wait(&["-peers", &first.peer]);
    third.start_and_wait(&["-peers", &first.peer]);
    assert_eq!(index(&first, "three"), 7);
    move_to_new_ports(&mut third);
    wait_until("the machine is listed at its new addresses", || is_listed(&first, &third))
        .expect("the machine is listed");
    assert_eq!(index(&first, "three-moved"), 9);
}

#[test]
fn a_removed_machine_leaves_with_status_0_and_joins_again_as_a_new_one() {
    let (_guard, dir) = scratch();
    let mut first = Etcd2Machine::new(&dir, "m1");
    first.start_and_wait(&[]);
    let mut second = Etcd2Machine::new(&dir, "m2");
    second.start_and_wait(&["-peers", &first.peer]);
    let id = |machine: &mut Etcd2Machine| {
        let logged = machine.process().output();
        logged
            .split("member=")
            .nth(1)
            .and_then(|rest| rest.split(' ').next())
            .expect("an ID is present")
            .to_owned()
    };
    let before = id(&mut second);
    let (status, body) =
        http_send(&first.peer, "DELETE", "/v2/admin/machines/m2", "").expect("a response arrives");
    assert_eq!(status, 200, "{body}");
    assert_eq!(second.process().wait(WAIT_MAX).expect("the removed machine exits").code(), Some(0));
    wait_until("the machine is removed from the list", || first.get("/v2/keys/_etcd/machines/m2").0 == 404)
        .expect("the machine leaves the list");
    let (status, body) = http_send(&first.peer, "DELETE", "/remove/m2", "").expect("a response arrives");
    assert_eq!(status, 404, "{body}");
    // The machine remembers the addresses of its former peers.
    second.start_and_wait(&[]);
    assert_ne!(id(&mut second), before);
    assert_eq!(first.put("foo", "bar").0, 201);
    wait_until("the rejoined machine has the key", || second.has_value("foo", "bar"))
        .expect("the write is replicated");
}

#[test]
fn machines_beyond_the_active_size_are_standbys_until_a_slot_is_free() {
    let (_guard, dir) = scratch();
    let mut machines: Vec<Etcd2Machine> =
        (1..=4).map(|n| Etcd2Machine::new(&dir, &format!("m{n}"))).collect();
    let peer = machines[0].peer.clone();
    machines[0].start_and_wait(&["-cluster-active-size", "3"]);
    for machine in &mut machines[1..] {
        machine.start_and_wait(&["-peers", &peer]);
    }
    let modes = |peer: &str| http_get(peer, "/v2/admin/machines").expect("a response arrives").1;
    // Under heavy load one machine too many may be promoted, and is then demoted again.
    let mut listed = String::new();
    wait_until("there are three voters and one standby", || {
        listed = modes(&peer);
        listed.matches("\"mode\":\"peer\"").count() == 3
            && listed.matches("\"mode\":\"standby\"").count() == 1
    })
    .unwrap_or_else(|error| panic!("{error:#}: {listed}"));
    wait_until("the key tree lists the standby", || {
        machines[0].get("/v2/keys/_etcd/standbys/m4").0 == 200
            && machines[0].get("/v2/keys/_etcd/machines/m4").0 == 404
    })
    .expect("the machine is listed");
    // Removing a machine frees a voter slot.
    assert_eq!(http_send(&peer, "DELETE", "/v2/admin/machines/m3", "").expect("a response arrives").0, 200);
    wait_until("the standby is promoted", || machines[0].get("/v2/keys/_etcd/machines/m4").0 == 200)
        .expect("the promotion happens");
    wait_until("the machine is removed from the standby list", || {
        machines[0].get("/v2/keys/_etcd/standbys/m4").0 == 404
    })
    .expect("the machine leaves the list");
    machines[2].process().wait(WAIT_MAX).expect("a removed machine exits");
    // Raising the active size also promotes a standby.
    machines[2].start_and_wait(&["-peers", &peer]);
    wait_until("the machine is a standby", || machines[0].get("/v2/keys/_etcd/standbys/m3").0 == 200)
        .expect("the machine becomes a standby");
    let (status, body) = http_send(&machines[1].peer, "PUT", "/v2/admin/config", "{\"activeSize\":5}")
        .expect("a response arrives");
    assert_eq!((status, body.contains("\"activeSize\":5")), (200, true), "{body}");
    wait_until("the standby is promoted", || machines[0].get("/v2/keys/_etcd/machines/m3").0 == 200)
        .expect("the promotion happens");
}

#[test]
fn both_ports_use_tls_and_plain_text_gets_an_explanation() {
    let (_guard, dir) = scratch();
    let ca = Ca::new(&dir, "ca");
    let files = ca.sign(&dir, "machine");
    let path = |path: &Path| path.display().to_string();
    let mut flags = Vec::new();
    for prefix in ["", "peer-"] {
        flags.extend([
            format!("-{prefix}ca-file"),
            path(&ca.file),
            format!("-{prefix}cert-file"),
            path(&files.0),
        ]);
        flags.extend([format!("-{prefix}key-file"), path(&files.1)]);
    }
    let mut first = Etcd2Machine::new(&dir, "m1");
    first.start_and_wait(&flags.iter().map(String::as_str).collect::<Vec<_>>());
    let mut second = Etcd2Machine::new(&dir, "m2");
    flags.extend(["-peers".to_owned(), first.peer.clone()]);
    second.start_and_wait(&flags.iter().map(String::as_str).collect::<Vec<_>>());
    let machines =
        tls::get(&second.client, "/v2/machines", &ca.file, Some(&files)).expect("a response arrives");
    assert!(machines.contains(&format!("https://{}", first.client)), "{machines}");
    let name = tls::get(&first.peer, "/name", &ca.file, Some(&files)).expect("a response arrives");
    assert!(name.ends_with("m1"), "{name}");
    assert!(
        tls::get(&first.client, "/v2/machines", &ca.file, None).is_err(),
        "a client certificate is required"
    );
    // When plain text reaches a TLS port, both sides report the mismatch.
    let (status, body) = http_get(&first.peer, "/name").expect("a response arrives");
    assert_eq!((status, body.as_str()), (400, "this port has TLS: use https://\n"));
    let mut plain = Etcd2Machine::new(&dir, "m3");
    let process = plain.start(&["-peers", &first.peer, "-max-retry-attempts", "1", "-retry-interval", "0"]);
    assert_eq!(process.wait(WAIT_MAX).expect("the process exits").code(), Some(1));
    let logged = process.output();
    assert!(logged.contains("peer port has TLS"), "{logged}");
    first.process().wait_for_output("it uses plain text").expect("the expected message is printed");
}
