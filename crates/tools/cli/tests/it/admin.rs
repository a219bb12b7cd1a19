//! Tests of the admin API and its commands, in every mode.

use std::path::Path;
use std::process::{Command, Output};

use quorate_command::ErrorCode;
use quorate_interop::{Ca, Cluster, Process, free_ports, http_get, http_send, wait_until};
use serde_json::Value;

use super::{binary, curl, quorate, scratch};

/// The ID of a Colonies key that is not from the documentation of Colonies, and that key.
const SERVER_ID: &str = "16279109b7e4a5bb2e003d185777aa4266b82edfb221dbe0ca73992a68dc8543";
const SERVER_KEY: &str = "1111111111111111111111111111111111111111111111111111111111111111";

/// An operator's shell: the variables that select a cluster and its credentials.
#[derive(Clone)]
struct Operator(Vec<(&'static str, String)>);

impl Operator {
    fn at(endpoints: &str) -> Self {
        Self(vec![("QUORATE_ENDPOINTS", endpoints.to_owned()), ("QUORATE_DIAL_TIMEOUT", "30s".to_owned())])
    }

    fn with(&self, name: &'static str, value: &str) -> Self {
        Self([&self.0[..], &[(name, value.to_owned())]].concat())
    }

    fn output(&self, line: &str) -> Output {
        let variables: Vec<(&str, &str)> =
            self.0.iter().map(|(name, value)| (*name, value.as_str())).collect();
        quorate(&line.split(' ').collect::<Vec<_>>(), &variables)
    }

    fn run(&self, line: &str) -> String {
        let output = self.output(line);
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{line} --json"))).expect("the output is JSON")
    }

    /// Checks that a command fails with this code, and returns its message.
    fn fails(&self, line: &str, code: ErrorCode) -> String {
        let output = self.output(&format!("{line} --json"));
        let error = String::from_utf8_lossy(&output.stderr).lines().last().map(serde_json::from_str::<Value>);
        let error = error.and_then(Result::ok).unwrap_or_else(|| panic!("{line}: {output:?}"));
        let status = if line.starts_with("ctl") { 1 } else { code.exit_status().into() };
        assert_eq!(
            (error["error"]["code"].as_str(), output.status.code()),
            (Some(code.name()), Some(status)),
            "{line}: {error}"
        );
        error["error"]["message"].to_string()
    }

    fn add_user(&self, dir: &Path, name: &str, role: &str) {
        std::fs::write(dir.join("password"), "secret\n").expect("the file can be written");
        self.run(&format!(
            "user add {name} --role {role} --new-password-file {}",
            dir.join("password").display()
        ));
    }

    fn wait_for_members(&self, count: usize) {
        let is_complete =
            || self.json("status --wait 120s")["members"].as_array().map(Vec::len) == Some(count);
        wait_until("all members are up", is_complete).expect("the members start");
    }
}

/// Runs a shell command line in a directory of its own, with `quorate` standing for the binary under test.
fn start(dir: &Path, name: &str, line: &str) -> Process {
    let dir = dir.join(name);
    std::fs::create_dir_all(&dir).expect("the directory can be created");
    let line = format!("exec env {}", line.replacen("quorate ", &format!("{} ", binary().display()), 1));
    let mut command = Command::new("/bin/sh");
    command.args(["-c", &line]).current_dir(&dir).env_clear().env("PATH", "/usr/bin:/bin").env("HOME", &dir);
    Process::start(&mut command, &dir.with_extension("log")).expect("the process starts")
}

/// Checks what every mode has in common, on a cluster of one member whose client port is `port`. The second member
/// gets the ports `port + 2` and `port + 3`, and `settings` before and after the printed command.
fn check_mode(operator: &Operator, dir: &Path, port: u16, member: &str, settings: (&str, &str)) -> Process {
    operator.wait_for_members(1);
    for path in ["/livez", "/readyz"] {
        assert_eq!(
            http_get(&format!("127.0.0.1:{port}"), path).expect("the member responds").0,
            200,
            "{path}"
        );
    }
    operator.add_user(dir, "ann", "root");
    assert_eq!(operator.json("user show ann")["has_password"], true);
    let urls =
        format!("--client-urls http://127.0.0.1:{} --peer-urls http://127.0.0.1:{}", port + 2, port + 3);
    let added = operator.json(&format!("member add {member} {urls}"));
    let command = added["start_command"].as_str().expect("a start command is printed");
    let second = start(dir, "second", &format!("{} {command} {}", settings.0, settings.1));
    operator.wait_for_members(2);
    assert!(operator.run("doctor").contains("problems: 0"));
    assert!(operator.run("audit").contains("user.add"));
    let name = member.split(' ').next().expect("the name comes first");
    operator.fails(&format!("member remove {name}"), ErrorCode::NotConfirmed);
    second
}

fn post_status(port: u16, path: &str, options: &[&str]) -> u16 {
    curl(
        &[options, &["-X", "POST", "-o", "/dev/null", &format!("http://127.0.0.1:{port}/quorate/v1/{path}")]]
            .concat(),
    )
    .0
}

#[test]
fn a_server_gets_a_learner_that_is_promoted_by_name() {
    let ((_guard, dir), port) = (scratch(), free_ports(4));
    let urls = format!(
        "--listen-client-urls http://127.0.0.1:{port} --listen-peer-urls http://127.0.0.1:{}",
        port + 1
    );
    let peer = format!("--initial-advertise-peer-urls http://127.0.0.1:{}", port + 1);
    let _first = start(
        &dir,
        "first",
        &format!("quorate server --name m1 {urls} {peer} --advertise-client-urls http://127.0.0.1:{port}"),
    );
    let operator = Operator::at(&format!("127.0.0.1:{port}"));
    let _second = check_mode(&operator, &dir, port, "m2", ("", ""));
    assert_eq!(operator.json("member list")[1]["is_learner"], true);
    assert_eq!(operator.json("member promote m2")["member"]["is_learner"], false);
    operator.fails("member add m2 --host 127.0.0.9", ErrorCode::AlreadyExists);
    operator.fails("member promote m9", ErrorCode::NotFound);
    operator.run("member remove m1 --yes");
    Operator::at(&format!("127.0.0.1:{}", port + 2)).wait_for_members(1);
}

#[test]
fn an_event_store_node_joins_with_the_printed_command() {
    let ((_guard, dir), port) = (scratch(), free_ports(4));
    let line = format!(
        "quorate eventstore --insecure --mem-db=false --node-port {port} --replication-port {}",
        port + 1
    );
    let _first = start(&dir, "first", &line);
    let operator = Operator::at(&format!("127.0.0.1:{port}"));
    let _second = check_mode(&operator, &dir, port, &format!("127.0.0.1:{}", port + 2), ("", ""));
    assert!(operator.run("cluster info").contains("True"));
    operator.add_user(&dir, "olga", "$ops");
    operator.add_user(&dir, "bob", "readers");
    operator.run("auth enable");
    let user = |name: &str| operator.with("QUORATE_USER", &format!("{name}:secret"));
    let (status, page) = curl(&["-u", "ann:secret", &format!("http://127.0.0.1:{port}/users/ann")]);
    assert!(status == 200 && page.contains("$admins"), "{status} {page}");
    user("olga").run("status");
    user("olga").fails("user list", ErrorCode::PermissionDenied);
    user("bob").fails("status", ErrorCode::PermissionDenied);
    operator.fails("status", ErrorCode::AuthenticationRequired);
    user("ann").fails("user remove ann --yes", ErrorCode::Rejected);
}

#[test]
fn an_etcd2_machine_trusts_only_local_clients_and_root_users() {
    let ((_guard, dir), port) = (scratch(), free_ports(4));
    let _first = start(
        &dir,
        "first",
        &format!("quorate etcd2 -name m1 -addr 127.0.0.1:{port} -peer-addr 127.0.0.1:{}", port + 1),
    );
    let _second = check_mode(&Operator::at(&format!("127.0.0.1:{port}")), &dir, port, "m2", ("", ""));
    let proxied = ["-H", "X-Forwarded-For: 192.0.2.1"];
    assert_eq!(["backup", "members", "users"].map(|path| post_status(port, path, &proxied)), [401; 3]);
    assert_eq!(post_status(port, "backup", &[&proxied[..], &["-u", "ann:secret"]].concat()), 200);
    assert!(
        http_get(&format!("127.0.0.1:{port}"), "/metrics")
            .expect("it responds")
            .1
            .contains("quorate_members")
    );
}

#[test]
fn a_balsa_node_requires_its_token() {
    let ((_guard, dir), port) = (scratch(), free_ports(4));
    let ports = format!("HTTP_SERVER_PORT={port} RAFT_SERVER_PORT={}", port + 1);
    let _first = start(
        &dir,
        "first",
        &format!("{ports} RAFT_NODE_ID=n1 RAFT_VOLUME_DIR=v HTTP_TOKEN=t0 quorate balsa"),
    );
    let anonymous = Operator::at(&format!("127.0.0.1:{port}"));
    let _second = check_mode(&anonymous.with("QUORATE_TOKEN", "t0"), &dir, port, "n2", ("HTTP_TOKEN=t0", ""));
    assert_eq!(["backup", "members", "users"].map(|path| post_status(port, path, &[])), [401; 3]);
    assert_eq!(http_get(&format!("127.0.0.1:{port}"), "/metrics").expect("it responds").0, 401);
    anonymous.with("QUORATE_TOKEN", "t1").fails("status", ErrorCode::AuthenticationFailed);
}

#[test]
fn a_colonies_server_requires_its_key_and_is_unhealthy_without_a_quorum() {
    let ((_guard, dir), port) = (scratch(), free_ports(6));

    let variables = format!("COLONIES_SERVER_ID={SERVER_ID}");
    let ports = format!("--port {port} --etcdpeerport {} --etcdclientport {}", port + 1, port + 4);
    let line = format!(
        "{variables} quorate colonies server start --insecure --etcdname s1 --etcddatadir data {ports}"
    );
    let mut first = start(&dir, "first", &line);
    let address = format!("127.0.0.1:{port}");
    let health = || http_get(&address, "/health").map(|(status, _)| status).ok();
    wait_until("the server has an owner", || health() == Some(200))
        .unwrap_or_else(|_| panic!("{}", first.output()));
    let (anonymous, member) = (Operator::at(&address), format!("s2 --colonies-port {}", port + 5));
    let owner = anonymous.with("COLONIES_SERVER_PRVKEY", SERVER_KEY);
    let mut second = check_mode(&owner, &dir, port, &member, (&variables, "--insecure --etcddatadir data"));
    assert_eq!(["backup", "members", "users"].map(|path| post_status(port, path, &[])), [401; 3]);
    anonymous
        .with("COLONIES_SERVER_PRVKEY", &"2".repeat(64))
        .fails("status", ErrorCode::AuthenticationFailed);
    owner.run("member promote s2");
    second.kill();
    wait_until("/health fails", || health() == Some(503)).expect("the lost quorum shows");
    owner.fails("status", ErrorCode::NoQuorum);
    first.kill();
}

#[test]
fn a_member_is_replaced_in_one_step_and_diagnosis_needs_no_quorum() {
    let (_guard, dir) = scratch();
    let mut cluster = Cluster::start(binary(), &dir, 3).expect("the members start");
    let anonymous = Operator::at(&cluster.members[0].client);
    anonymous.add_user(&dir, "root", "root");
    anonymous.run("auth enable");
    let root = anonymous.with("QUORATE_USER", "root:secret");
    cluster.members[2].kill();
    let name = cluster.members[2].name.clone();
    let replaced = root.json(&format!("member replace {name} --yes --command-timeout 60s"));
    assert_eq!(replaced["member"]["is_learner"], false);
    let mut third =
        start(&dir, "replacement", replaced["start_command"].as_str().expect("a command is printed"));
    root.wait_for_members(3);
    let record = &root.json("audit member.remove")["records"][0];
    assert_eq!(record["user"], "root", "{record}");

    third.kill();
    cluster.members[1].kill();
    wait_until("the quorum is lost", || root.output("status").status.code() == Some(5))
        .expect("it is reported");
    assert!(
        String::from_utf8_lossy(&root.output("status").stdout).contains("NO QUORUM; 1 of 3 voters are up")
    );
    assert!(
        String::from_utf8_lossy(&root.output("doctor").stdout).contains("no quorum: 1 of 3 voters respond")
    );
    root.run("ctl endpoint status --command-timeout 60s");
    assert!(root.fails("user list --command-timeout 2s", ErrorCode::NoQuorum).contains("1 of 3 voters"));
    let with_dead_members = format!("ctl put a b --endpoints {}", cluster.endpoints());
    assert!(root.fails(&with_dead_members, ErrorCode::NoQuorum).contains("no quorum"));
    anonymous.fails("status", ErrorCode::AuthenticationRequired);
    anonymous.with("QUORATE_USER", "root:wrong").fails("status", ErrorCode::AuthenticationFailed);
}

#[test]
fn errors_name_what_is_wrong_with_tls_and_with_the_endpoints() {
    let (_guard, dir) = scratch();
    let (ca, other_ca) = (Ca::new(&dir, "ca"), Ca::new(&dir, "other"));
    let mut secured =
        Cluster::configure(binary(), &dir.join("secured"), 1, &[]).expect("the flags are valid");
    secured.secure(&ca, &dir);
    secured.start_all().expect("the member starts");
    let plain =
        [1, 2].map(|n| Cluster::start(binary(), &dir.join(n.to_string()), 1).expect("the member starts"));
    let ca_file = ca.file.display().to_string();
    let with_certificate = |operator: Operator, (cert, key): (std::path::PathBuf, std::path::PathBuf)| {
        operator
            .with("QUORATE_CERT", &cert.display().to_string())
            .with("QUORATE_KEY", &key.display().to_string())
    };
    let https = Operator::at(&format!("https://{}", secured.members[0].client));
    let trusting = https.with("SSL_CERT_FILE", &ca_file);
    with_certificate(trusting.clone(), ca.sign(&dir, "client")).run("status");
    let cases = [
        (Operator::at(&secured.members[0].client), ErrorCode::TlsRequired),
        (
            Operator::at(&format!("https://{}", plain[0].members[0].client)).with("QUORATE_CACERT", &ca_file),
            ErrorCode::TlsNotEnabled,
        ),
        (https.with("SSL_CERT_FILE", &other_ca.file.display().to_string()), ErrorCode::CertificateUntrusted),
        (trusting.with("QUORATE_SERVER_NAME", "elsewhere"), ErrorCode::CertificateNameMismatch),
        (trusting.clone(), ErrorCode::ClientCertificateRequired),
        (with_certificate(trusting, other_ca.sign(&dir, "foreign")), ErrorCode::ClientCertificateRejected),
        (Operator::at("127.0.0.1:1"), ErrorCode::Unreachable),
    ];
    std::thread::scope(|scope| {
        for (operator, code) in &cases {
            scope.spawn(|| operator.fails("status", *code));
            scope.spawn(|| operator.fails("ctl get a", *code));
        }
    });
    let mixed = Operator::at(&format!("{},{}", plain[0].endpoints(), plain[1].endpoints()));
    mixed.fails("status", ErrorCode::ClusterMismatch);
    mixed.fails("member add m9 --host 127.0.0.9", ErrorCode::ClusterMismatch);
    assert!(String::from_utf8_lossy(&mixed.output("doctor").stdout).contains("PROBLEM  clusters"));
}

#[test]
fn deletions_through_every_api_are_audited_without_values() {
    let ((_guard, dir), port) = (scratch(), free_ports(26));
    let mut dev = start(&dir, "dev", &format!("quorate dev --port-base {port} --data-dir data"));
    dev.wait_for_output("colonies.env").expect("the cluster starts");
    let address = |offset: u16| format!("127.0.0.1:{}", port + offset);
    let operator = Operator::at(&address(0));
    for line in ["ctl put a/1 hidden", "ctl put a/2 hidden", "ctl del a/ --prefix", "ctl del absent"] {
        operator.run(line);
    }
    for (method, path, form) in [("PUT", "/v2/keys/node", "value=hidden"), ("DELETE", "/v2/keys/node", "")] {
        http_send(&address(12), method, path, form).expect("the member responds");
    }
    let stream = format!("http://{}/streams/orders", address(24));
    curl(&[
        "-d",
        "\"hidden\"",
        "-H",
        "Content-Type: application/json",
        "-H",
        "ES-EventType: Placed",
        &stream,
    ]);
    curl(&["-X", "DELETE", &stream]);
    let environment =
        std::fs::read_to_string(dir.join("dev/data/colonies.env")).expect("dev writes the file");
    let variables = environment.lines().filter_map(|line| line.strip_prefix("export ")?.split_once('='));
    let variables: Vec<_> = variables.map(|(name, value)| (name, value.trim_matches('"'))).collect();
    let removed = quorate(&["colonies", "colony", "remove", "--name", "dev"], &variables);
    assert!(removed.status.success(), "{removed:?}");
    let log = operator.json("audit");
    let records = log["records"].as_array().expect("there are records");
    let summary = |record: &Value| {
        ["api", "action", "object"].map(|field| record[field].as_str().unwrap_or("")).join(" ")
    };
    let summaries: Vec<String> = records.iter().map(summary).collect();
    let expected = [
        r#"etcd3 key.delete from "a/" to "a0" (2 keys)"#,
        r#"etcd2 tree.delete "/node""#,
        r#"eventstore stream.delete "orders""#,
        r#"colonies removecolony colonyname="dev""#,
    ];
    assert!(summaries.ends_with(&expected.map(str::to_owned)), "{summaries:#?}");
    assert!(!log.to_string().contains("hidden"), "{log}");
}

#[test]
fn a_context_serves_every_command_and_stores_no_password() {
    let (_guard, dir) = scratch();
    let cluster = Cluster::start(binary(), &dir, 1).expect("the member starts");
    let operator = Operator(vec![("HOME", dir.display().to_string())]);
    operator.run(&format!("context set test --endpoints {}", cluster.endpoints()));
    operator.run("ctl put a b");
    assert_eq!(operator.json("status")["has_quorum"], true);
    operator.fails("context set test --user root:secret", ErrorCode::InvalidArgument);
    operator.fails("context use other", ErrorCode::NotFound);
}

#[test]
fn every_error_code_is_documented_with_its_exit_status() {
    let page = include_str!("../../../../../docs/troubleshooting.md");
    for code in ErrorCode::ALL {
        let row = format!("\n| `{}` | {} | ", code.name(), code.exit_status());
        assert!(page.contains(&row), "docs/troubleshooting.md has no row that starts with {row:?}");
    }
}

#[test]
fn a_native_member_has_a_dedicated_admin_port_and_joins_with_the_printed_command() {
    let ((_guard, dir), port) = (scratch(), free_ports(5));
    let settings = |client: u16| {
        format!("data_dir = 'data'\n[etcd3]\nlisten = '{client}'\n[peer]\nlisten = '{}'\n", client + 1)
    };
    for (name, client) in [("first", port), ("second", port + 2)] {
        std::fs::create_dir(dir.join(name)).expect("the directory can be created");
        std::fs::write(dir.join(name).join("quorate.toml"), settings(client))
            .expect("the file can be written");
    }
    let _first = start(
        &dir,
        "first",
        &format!("quorate start --config quorate.toml --name m1 --admin-listen {}", port + 4),
    );
    let address = format!("127.0.0.1:{}", port + 4);
    let _second = check_mode(&Operator::at(&address), &dir, port, "m2", ("", ""));
    assert_eq!(http_get(&address, "/metrics").expect("the member responds").0, 200);
    assert_eq!(http_send(&address, "POST", "/v3/kv/range", "{}").expect("the member responds").0, 404);
}
