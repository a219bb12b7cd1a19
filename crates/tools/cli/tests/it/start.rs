//! Tests of `quorate init` and `quorate start`, and of the configurations that the compatibility commands print.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use quorate_interop::{Process, free_ports, wait_until};

use super::{binary, curl, quorate, scratch};

const EXIT_TIMEOUT: Duration = Duration::from_secs(60);
const READY: &str = "ready to serve client requests";
/// The offsets from `--port-base` at which `quorate init` puts the ports.
const ETCD3: u16 = 0;
const EVENTSTORE: u16 = 1;
const ETCD2: u16 = 2;
const BALSA: u16 = 3;
const COLONIES: u16 = 4;
const CONSOLE: u16 = 5;
const PEER: u16 = 6;

fn text(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

fn succeed(arguments: &[&str], variables: &[(&str, &str)]) -> String {
    let output = quorate(arguments, variables);
    assert!(output.status.success(), "{arguments:?}: {}", text(&output));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn spawn(arguments: &[&str], variables: &[(&str, &str)], log: &Path) -> Process {
    let mut command = Command::new(binary());
    command.args(arguments).env_clear().envs(variables.iter().copied());
    Process::start(&mut command, log).expect("the process starts")
}

fn terminate(mut process: Process) {
    process.signal("TERM").expect("the process is running");
    assert!(process.wait(EXIT_TIMEOUT).expect("the process exits").success(), "{}", process.output());
}

/// The files of a cluster on this machine.
struct GeneratedCluster {
    dir: PathBuf,
    base: u16,
    root: String,
}

impl GeneratedCluster {
    fn new(dir: PathBuf, apis: &str, members: usize) -> Self {
        let base = free_ports(40);
        let (dir_flag, base_flag) = (format!("--dir={}", dir.display()), format!("--port-base={base}"));
        let printed = succeed(
            &[&["init", &dir_flag, &base_flag, "--apis", apis], &vec!["localhost"; members][..]].concat(),
            &[],
        );
        let password = std::fs::read_to_string(dir.join("root.password")).expect("the password is generated");
        assert!(!printed.contains(password.trim()));
        Self { dir, base, root: format!("root:{}", password.trim()) }
    }

    fn path(&self, name: &str) -> String {
        self.dir.join(name).display().to_string()
    }

    fn start(&self, name: &str) -> Process {
        let file = self.path(&format!("{name}/quorate.toml"));
        let flags = ["--auth-bcrypt-cost=4", "--log-level=debug", "--clients-max-request-size=1MiB"];
        spawn(
            &[&["start", "--config", &file], &flags[..]].concat(),
            &[],
            &self.dir.join(format!("{name}.log")),
        )
    }

    /// Runs an administration command with the generated context.
    fn admin(&self, arguments: &[&str]) -> String {
        succeed(arguments, &[("QUORATE_CONTEXTS_FILE", &self.path("contexts.toml"))])
    }

    fn request(&self, member: u16, offset: u16, path: &str, options: &[&str]) -> (u16, String) {
        let url = format!("https://localhost:{}{path}", self.base + 10 * member + offset);
        curl(&[&["--cacert", &self.path("ca.pem"), &url], options].concat())
    }
}

/// A read and a write on each API that has users, with the status for a client without credentials.
const PROTECTED: [(u16, &str, &[&str], u16); 7] = [
    (ETCD2, "/v2/keys/k", &["-XPUT", "-d", "value=v"], 401),
    (ETCD2, "/v2/keys/k", &[], 401),
    (BALSA, "/set?key=k&value=v&ttl=600", &[], 403),
    (BALSA, "/get?key=k", &[], 403),
    (EVENTSTORE, "/streams/s", &["-d1", "-HContent-Type:application/json", "-HES-EventType:E"], 401),
    (EVENTSTORE, "/streams/s/0", &["-HAccept:application/json"], 401),
    (COLONIES, "/quorate/v1/status", &[], 401),
];

#[test]
fn generated_cluster_serves_every_api_and_is_never_open() {
    let (_guard, dir) = scratch();
    let cluster = GeneratedCluster::new(dir, "etcd3,eventstore,etcd2,balsa,colonies,console", 3);
    let mut members = vec![cluster.start("m1")];
    members[0].wait_for_output("member started").expect("the member starts without a quorum");
    assert_eq!(cluster.request(0, ETCD3, "/livez", &[]).0, 200);
    let serializable_read = ["-d", r#"{"key":"YQ==","serializable":true}"#];
    assert_eq!(cluster.request(0, ETCD3, "/v3/kv/range", &serializable_read).0, 503);
    assert_eq!(cluster.request(0, ETCD2, "/v2/keys/", &[]).0, 503);
    members.extend(["m2", "m3"].map(|name| cluster.start(name)));
    for member in &mut members {
        member.wait_for_output(READY).expect("the member becomes ready");
    }
    assert!(cluster.request(1, ETCD3, "/v3/kv/range", &serializable_read).1.contains("user name is empty"));
    for (offset, path, options, rejection) in PROTECTED {
        assert_eq!(cluster.request(1, offset, path, options).0, rejection, "{path}");
        assert!(
            (401..=403).contains(&cluster.request(1, offset, path, &[options, &["-uroot:wrong"]].concat()).0),
            "{path}"
        );
        let (status, body) = cluster.request(2, offset, path, &[options, &["-u", &cluster.root]].concat());
        assert!((200..300).contains(&status), "{path}: {status} {body}");
    }
    assert!(cluster.admin(&["ctl", "get", "balsa/k"]).contains('v'));
    assert!(cluster.request(0, CONSOLE, "/", &[]).1.contains("<title>"));
    // Each API tells its clients about its own ports.
    let port_of_m3 = |offset: u16| (cluster.base + 20 + offset).to_string();
    let gossip = cluster.request(0, EVENTSTORE, "/gossip", &[]).1;
    assert!(gossip.contains(&port_of_m3(EVENTSTORE)) && !gossip.contains(&port_of_m3(ETCD3)), "{gossip}");
    assert!(cluster.request(0, ETCD2, "/v2/members", &[]).1.contains(&port_of_m3(ETCD2)));
    let listed = cluster.admin(&["ctl", "member", "list"]);
    assert!(listed.contains(&port_of_m3(ETCD3)) && !listed.contains("unix://"), "{listed}");

    cluster.admin(&[
        "init",
        "--join",
        "--dir",
        &cluster.path(""),
        "localhost",
        "localhost",
        "localhost",
        "localhost",
    ]);
    let peer_url = format!("--peer-urls=https://localhost:{}", cluster.base + 30 + PEER);
    cluster.admin(&["ctl", "member", "add", "m4", "--learner", &peer_url]);
    members.push(cluster.start("m4"));
    members[3].wait_for_output(READY).expect("the new member joins");
    assert_eq!(cluster.request(3, BALSA, "/get?key=k", &[]).0, 403);
    assert_eq!(cluster.request(3, BALSA, "/get?key=k", &["-u", &cluster.root]).0, 200);
    let password = cluster.root.trim_start_matches("root:");
    assert!(members.iter().all(|member| !member.output().contains(password)));
}

#[test]
fn each_api_runs_alone_with_a_metrics_port() {
    for (api, offset) in
        [("eventstore", EVENTSTORE), ("etcd2", ETCD2), ("balsa", BALSA), ("colonies", COLONIES)]
    {
        let (_guard, dir) = scratch();
        let cluster = GeneratedCluster::new(dir, api, 1);
        let metrics = format!("http://127.0.0.1:{}", cluster.base + 9);
        let file = cluster.path("localhost/quorate.toml");
        let flags = [
            "start",
            "-c",
            &file,
            "--auth-bcrypt-cost=4",
            "--clients-max-request-size=1MiB",
            "--metrics-listen",
            &metrics,
        ];
        let mut member = spawn(&flags, &[], &cluster.dir.join("log"));
        member.wait_for_output(READY).expect("the member becomes ready");
        for (_, path, options, rejection) in PROTECTED.into_iter().filter(|request| request.0 == offset) {
            assert_eq!(cluster.request(0, offset, path, options).0, rejection, "{path}");
            let (status, body) =
                cluster.request(0, offset, path, &[options, &["-u", &cluster.root]].concat());
            assert!((200..300).contains(&status), "{path}: {status} {body}");
        }
        assert!(!cluster.request(0, offset, "/v3/kv/range", &["-d{}"]).1.contains("etcdserver"), "{api}");
        for (path, expected) in
            [("/livez", 200), ("/readyz", 200), ("/metrics", 200), ("/quorate/v1/about", 404)]
        {
            assert_eq!(curl(&[&format!("{metrics}{path}")]).0, expected, "{api} {path}");
        }
        terminate(member);
    }
}

#[test]
fn init_changes_no_file_and_keeps_secrets_private() {
    let (_guard, dir) = scratch();
    let cluster = GeneratedCluster::new(dir, "etcd3", 2);
    for name in ["ca.key", "root.password", "m1/member.key", "m2/root.password"] {
        let metadata = std::fs::metadata(cluster.path(name)).expect("the file exists");
        assert_eq!(metadata.permissions().mode() & 0o077, 0, "{name}");
    }
    let key = std::fs::read(cluster.path("ca.key")).expect("the file exists");
    let again = quorate(&["init", "--dir", &cluster.path(""), "other"], &[]);
    assert!(!again.status.success() && text(&again).contains("ca.key"), "{}", text(&again));
    assert_eq!(std::fs::read(cluster.path("ca.key")).ok(), Some(key));
    assert!(!cluster.dir.join("other").exists());
}

#[test]
fn an_invalid_configuration_writes_nothing() {
    let (_guard, dir) = scratch();
    let file = dir.join("quorate.toml");
    let settings = "data_dir = 'data'\nnmae = 'a'\nlog.outputs = 'log'\ntls.self_signed = 1\n";
    std::fs::write(&file, settings).expect("the file can be written");
    let output = quorate(&["start"], &[("QUORATE_CONFIG", &file.display().to_string())]);
    assert_eq!(output.status.code(), Some(2));
    assert!(
        text(&output).contains("quorate.toml:2: unknown key nmae; did you mean name?"),
        "{}",
        text(&output)
    );
    assert!(text(&output).contains("quorate.toml:4: tls.self_signed: expected true or false"));
    assert_eq!(std::fs::read_dir(&dir).expect("the directory exists").count(), 1);
}

/// Runs a compatibility command until `write` succeeds. Then starts the printed configuration on the same data,
/// and waits until the response to `read` contains `expected`.
fn check_printed(
    dir: &Path,
    line: &str,
    variables: &[(&str, &str)],
    write: &[&str],
    read: &[&str],
    expected: &str,
) {
    let arguments: Vec<&str> = line.split_whitespace().collect();
    let file = dir.join("printed.toml");
    std::fs::write(&file, succeed(&[&arguments[..], &["--print-config"]].concat(), variables))
        .expect("the file can be written");
    assert!(!dir.join("data").exists(), "printing must not create the data directory");
    let original = spawn(&arguments, variables, &dir.join("original.log"));
    wait_until("a write succeeds", || (200..300).contains(&curl(write).0))
        .unwrap_or_else(|_| panic!("{}", original.output()));
    terminate(original);
    let mut native = spawn(
        &["start", "--config", &file.display().to_string(), "--log-level=info"],
        variables,
        &dir.join("native.log"),
    );
    native.wait_for_output(READY).expect("the printed configuration starts");
    let (_, body) = curl(read);
    assert!(body.contains(expected), "{line}: {body}");
    terminate(native);
}

#[test]
fn printed_etcd_configurations_start_the_same_member() {
    for command in [
        "server --name a --data-dir DATA --enable-v2 --listen-client-urls http://CLIENT --advertise-client-urls \
         http://CLIENT --listen-peer-urls http://PEER --initial-advertise-peer-urls http://PEER",
        "etcd2 -name a -data-dir DATA -addr CLIENT -peer-addr PEER",
    ] {
        let ((_guard, dir), port) = (scratch(), free_ports(2));
        let line = command
            .replace("CLIENT", &format!("127.0.0.1:{port}"))
            .replace("PEER", &format!("127.0.0.1:{}", port + 1));
        let line = line.replace("DATA", &dir.join("data").display().to_string());
        let url = format!("http://127.0.0.1:{port}/v2/keys/k");
        check_printed(&dir, &line, &[], &[&url, "-XPUT", "-dvalue=kept"], &[&url], "kept");
    }
}

#[test]
fn printed_balsa_configuration_starts_the_same_member() {
    let ((_guard, dir), port) = (scratch(), free_ports(2));
    let (http, raft, data) =
        (port.to_string(), (port + 1).to_string(), dir.join("data").display().to_string());
    let variables = [
        ("HTTP_SERVER_PORT", &*http),
        ("RAFT_SERVER_PORT", &raft),
        ("RAFT_NODE_ID", "a"),
        ("RAFT_VOLUME_DIR", &data),
        ("HTTP_TOKEN", "t"),
    ];
    let [write, read] =
        ["set?key=k&value=kept", "get?key=k"].map(|path| format!("http://127.0.0.1:{port}/{path}&token=t"));
    check_printed(&dir, "balsa", &variables, &[&write], &[&read], "kept");
}

#[test]
fn printed_eventstore_configuration_starts_the_same_member() {
    let ((_guard, dir), port) = (scratch(), free_ports(2));
    let line = format!(
        "eventstore --insecure --db {0}/data --log {0}/logs --max-append-size 1048576 --node-port {port} --replication-port {1}",
        dir.display(),
        port + 1
    );
    let [write, read] = ["s", "s/0"].map(|path| format!("http://127.0.0.1:{port}/streams/{path}"));
    let write = [&write, "-d4711", "-HContent-Type:application/json", "-HES-EventType:E"];
    check_printed(&dir, &line, &[], &write, &[&read, "-HAccept:application/json"], "4711");
}

#[test]
fn an_eventstore_cluster_gains_the_etcd_apis_with_its_own_administrator() {
    let ((_guard, dir), port) = (scratch(), free_ports(3));
    let shared =
        format!("--data-dir={} --auth-bcrypt-cost=4 --peer-listen={port}", dir.join("data").display());
    let start = |flags: String, variables: &[(&str, &str)]| {
        let events = format!("--eventstore-listen={} --eventstore-max-append-size=1MiB", port + 1);
        let line = format!("start {shared} {events} {flags}");
        let mut member = spawn(&line.split_whitespace().collect::<Vec<_>>(), variables, &dir.join("log"));
        member.wait_for_output(READY).expect("the member becomes ready");
        member
    };
    let passwords = [("QUORATE_EVENTSTORE_ADMIN_PASSWORD", "a"), ("QUORATE_EVENTSTORE_OPS_PASSWORD", "o")];
    terminate(start("--apis=eventstore".to_owned(), &passwords));
    let member =
        start(format!("--apis=eventstore,etcd3,etcd2 --auth-required --etcd3-listen={}", port + 2), &[]);
    let url = format!("http://127.0.0.1:{}/v2/keys/", port + 2);
    assert_eq!([curl(&[&url]).0, curl(&[&url, "-uadmin:a"]).0], [401, 200]);
    assert!(!member.output().contains("anyone can read"), "{}", member.output());
}

#[test]
fn printed_colonies_configuration_starts_the_same_member() {
    let ((_guard, dir), port) = (scratch(), free_ports(3));
    let line = format!(
        "colonies server start --insecure --etcdhost 127.0.0.1 --port {port} --etcdclientport {} --etcdpeerport {} --etcddatadir {}/data",
        port + 1,
        port + 2,
        dir.display()
    );
    let [write, read] =
        ["put", "range"].map(|method| format!("http://127.0.0.1:{}/v3/kv/{method}", port + 1));
    let pair = r#"-d{"key":"aw==","value":"a2VwdA=="}"#;
    let variables = [("COLONIES_SERVER_ID", &*"a".repeat(64))];
    check_printed(&dir, &line, &variables, &[&write, pair], &[&read, r#"-d{"key":"aw=="}"#], "a2VwdA==");
    let log = std::fs::read_to_string(dir.join("original.log")).expect("the log exists");
    assert!(log.lines().all(|line| line.starts_with("20") && line.contains("Z ")), "{log}");
}
