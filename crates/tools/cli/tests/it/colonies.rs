//! End-to-end tests of Colonies server processes and the `colonies` command line.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Output};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_colonies_wire::PrivateKey;
use quorate_interop::{Ca, Process, WAIT_MAX, free_ports, wait_until};
use serde_json::{Value, json};

use super::{binary, curl, quorate, scratch};

fn sign_message(key: &PrivateKey, message: &Value) -> String {
    let payload = STANDARD.encode(message.to_string());
    json!({ "payloadtype": message["msgtype"], "signature": key.sign(&payload), "payload": payload })
        .to_string()
}

/// Decodes the payload of a response.
fn decode_payload(response: &str) -> String {
    let response: Value = serde_json::from_str(response).expect(response);
    let text = STANDARD
        .decode(response["payload"].as_str().expect("the response has a payload"))
        .expect("the payload is valid base64");
    String::from_utf8_lossy(&text).into_owned()
}

/// Sends a signed message over TLS, and returns the status and payload of the response.
fn call(port: u16, key: &PrivateKey, message: &Value) -> (u16, String) {
    let (status, response) =
        curl(&["-kd", &sign_message(key, message), &format!("https://127.0.0.1:{port}/api")]);
    (status, decode_payload(&response))
}

#[test]
fn servers_require_certificates_and_reject_replayed_requests() {
    let (_guard, dir) = scratch();
    let (ca, owner, base) =
        (Ca::new(&dir, "ca"), PrivateKey::generate().expect("a key can be generated"), free_ports(8));
    let ((cert, key), id) = (ca.sign(&dir, "server"), hex::encode(owner.identity()));
    let [ca, cert, key] = [&ca.file, &cert, &key].map(|path| path.display().to_string());
    let [lenient, strict] = [base, base + 4];
    let initial_cluster =
        [lenient, strict].map(|api| format!("s{api}=127.0.0.1:{}:1:{api}", api + 2)).join(",");
    let mut servers = [(lenient, "optional"), (strict, "admin")].map(|(api, nonces)| {
        let [client, peer, console] = [api + 1, api + 2, api + 3];
        let line = format!(
            "colonies server start --port {api} --etcdname s{api} --etcdhost 127.0.0.1 --etcdclientport {client} \
             --etcdpeerport {peer} --console {console} --initial-cluster {initial_cluster} --etcddatadir ."
        );
        let mut command = Command::new(binary());
        command.args(line.split(' ')).args(["--tlscert", &cert, "--tlskey", &key]);
        command.args(["--etcdtlscert", &cert, "--etcdtlskey", &key, "--etcdtlsca", &ca]);
        command.current_dir(&dir).env_clear().env("COLONIES_SERVER_ID", &id).env("COLONIES_NONCES", nonces);
        Process::start(&mut command, &dir.join(nonces)).expect("the process starts")
    });
    servers
        .iter_mut()
        .for_each(|server| server.wait_for_output("server is ready").expect("the wait does not time out"));

    for (port, path) in [(base + 1, "version"), (base + 3, "")] {
        let url = format!("https://127.0.0.1:{port}/{path}");
        assert_eq!(curl(&["--cacert", &ca, &url]).0, 0, "{url}");
        assert_eq!(curl(&["--cacert", &ca, "--cert", &cert, "--key", &key, &url]).0, 200, "{url}");
    }
    assert!(curl(&[&format!("http://127.0.0.1:{}", base + 2)]).1.contains("this port has TLS"));

    let assert_rejected = |port, message: &Value, reason: &str| {
        let (status, text) = call(port, &owner, message);
        assert!(status == 403 && text.contains(reason), "{status} {text}");
    };
    let add = json!({ "msgtype": "addcolonymsg", "colony": { "name": "c", "colonyid": id } });
    let remove = |issued_at: u64| json!({ "msgtype": "removecolonymsg", "colonyname": "c", "nonce": "n", "issuedat": issued_at });
    let now = std::time::UNIX_EPOCH.elapsed().expect("the clock is after 1970").as_secs();
    assert_rejected(strict, &add, "has no nonce");
    for message in [&add, &remove(now), &add] {
        assert_eq!(call(lenient, &owner, message).0, 200, "{message}");
    }
    for port in [lenient, strict] {
        assert_rejected(port, &remove(now), "used before");
        assert_rejected(port, &remove(now - 3600), "was issued at");
        assert_rejected(port, &remove(now + 3600), "was issued at");
    }
    assert!(
        call(strict, &owner, &json!({ "msgtype": "getcoloniesmsg" })).1.contains(&id),
        "the colony still exists"
    );

    let variables =
        [("COLONIES_TLS", "true"), ("SSL_CERT_FILE", &ca), ("COLONIES_SERVER_PRVKEY", &owner.reveal())];
    let line = format!("colonies server chid --serverid {id} --host 127.0.0.1 --port {strict}");
    let output = quorate(&line.split(' ').collect::<Vec<_>>(), &variables);
    assert!(output.status.success(), "the command line sends nonces: {output:?}");
}

#[test]
fn published_key_is_reported_and_unusable_for_web_pages_and_unknown_signers_are_not_parsed() {
    const PUBLISHED_KEY: &str = "fcc79953d8a751bf41db661592dc34d30004b1a651ffa0725b03ac227641499d";
    let (_guard, dir) = scratch();
    let (published, port) = (PUBLISHED_KEY.parse::<PrivateKey>().expect("the key is valid"), free_ports(3));
    let line = format!(
        "colonies server start --insecure --port {port} --etcdname s --etcdhost 127.0.0.1 --etcdclientport {} \
         --etcdpeerport {} --etcddatadir .",
        port + 1,
        port + 2
    );
    let mut command = Command::new(binary());
    command.args(line.split(' ')).current_dir(&dir).env_clear();
    command.env("COLONIES_SERVER_ID", hex::encode(published.identity()));
    let mut server = Process::start(&mut command, &dir.join("log")).expect("the process starts");
    server.wait_for_output("is published in the documentation").expect("the warning is logged");

    let url = format!("http://127.0.0.1:{port}/api");
    let post = |key: &PrivateKey, message: &Value, origin: &str| {
        curl(&["-H", &format!("Origin:{origin}"), "-d", &sign_message(key, message), &url])
    };
    let (own_key, list) =
        (PrivateKey::generate().expect("a key can be generated"), json!({ "msgtype": "getcoloniesmsg" }));
    assert_eq!(post(&published, &list, "http://page.example").0, 403);
    let large = json!({ "msgtype": "getcoloniesmsg", "ballast": "x".repeat(20_000) });
    let (status, response) = post(&own_key, &large, "");
    assert!(status == 403 && decode_payload(&response).contains("signer is not known"), "{response}");
    assert_eq!(post(&published, &large, "").0, 200);

    let change = json!({ "msgtype": "changeserveridmsg", "serverid": hex::encode(own_key.identity()) });
    assert_eq!(post(&published, &change, "").0, 200);
    assert_eq!(post(&own_key, &list, "http://page.example").0, 200);
}

/// A `quorate dev` cluster or a single server, with the environment variables that let commands reach its colony.
struct DevColony {
    _dev: Process,
    /// The Colonies API address of the first member.
    address: String,
    variables: Vec<(String, String)>,
}

impl DevColony {
    fn start(dir: &Path) -> Self {
        let (mut command, base) = (Command::new(binary()), free_ports(26));
        command.args(["dev", "--port-base", &base.to_string(), "--data-dir"]).arg(dir).env_clear();
        let mut dev = Process::start(&mut command, &dir.join("log")).expect("the process starts");
        dev.wait_for_output("Press Ctrl-C to stop").expect("the welcome message is printed");
        let text =
            std::fs::read_to_string(dir.join("colonies.env")).expect("dev writes the environment file");
        let pairs = text.lines().filter_map(|line| line.strip_prefix("export ")?.split_once('='));
        let variables = pairs.map(|(name, value)| (name.to_owned(), value.trim_matches('"').to_owned()));
        Self { _dev: dev, address: format!("127.0.0.1:{}", base + 3), variables: variables.collect() }
    }

    /// Starts a single server with additional settings. One key owns the server and its colony, and belongs to
    /// an executor of the type `cli`.
    fn start_server(dir: &Path, settings: &[(&str, &str)]) -> Self {
        let (key, port) = (PrivateKey::generate().expect("a key can be generated"), free_ports(3));
        let line = format!(
            "colonies server start --insecure --port {port} --etcdname s --etcdhost 127.0.0.1 --etcdclientport {} \
             --etcdpeerport {} --etcddatadir .",
            port + 1,
            port + 2
        );
        let (mut command, id) = (Command::new(binary()), hex::encode(key.identity()));
        command.args(line.split(' ')).current_dir(dir).env_clear();
        command.env("COLONIES_SERVER_ID", &id).envs(settings.iter().copied());
        let mut server = Process::start(&mut command, &dir.join("log")).expect("the process starts");
        server.wait_for_output("server is ready").expect("the wait does not time out");
        let variables = vec![
            ("COLONIES_PRVKEY".to_owned(), key.reveal()),
            ("COLONIES_COLONY_NAME".to_owned(), "c".to_owned()),
            ("COLONIES_SERVER_PORT".to_owned(), port.to_string()),
            ("COLONIES_TLS".to_owned(), "false".to_owned()),
        ];
        let colony = Self { _dev: server, address: format!("127.0.0.1:{port}"), variables };
        let executor =
            json!({ "colonyname": "c", "executorname": "e", "executortype": "cli", "executorid": id });
        colony.call_json(&json!({ "msgtype": "addcolonymsg", "colony": { "name": "c", "colonyid": id } }));
        colony.call_json(&json!({ "msgtype": "addexecutormsg", "executor": executor }));
        colony.call_json(&json!({ "msgtype": "approveexecutormsg", "colonyname": "c", "executorname": "e" }));
        colony
    }

    fn variable(&self, name: &str) -> &str {
        &self.variables.iter().find(|(known, _)| known == name).expect(name).1
    }

    /// Sends a message signed by the colony's executor, and returns the status and payload of the response.
    fn call(&self, message: &Value) -> (u16, String) {
        let body = sign_message(
            &self.variable("COLONIES_PRVKEY").parse().expect("a valid key is available"),
            message,
        );
        let (status, response) =
            quorate_interop::http_send(&self.address, "POST", "/api", &body).expect("a response arrives");
        (status, decode_payload(&response))
    }

    /// Sends a message that must succeed, and returns the parsed response.
    fn call_json(&self, message: &Value) -> Value {
        let (status, text) = self.call(message);
        assert_eq!(status, 200, "{text}");
        serde_json::from_str(&text).expect("the response is valid JSON")
    }

    fn run(&self, line: &str, extra: &[(&str, &str)]) -> Output {
        let variables = self.variables.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let words: Vec<&str> = std::iter::once("colonies").chain(line.split(' ')).collect();
        quorate(&words, &variables.chain(extra.iter().copied()).collect::<Vec<_>>())
    }

    fn run_json(&self, line: &str) -> Value {
        let output = self.run(&format!("{line} --json"), &[]);
        assert!(output.status.success(), "{line}: {output:?}");
        serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{line}: {error}: {output:?}"))
    }

    fn assert_rejected(&self, line: &str, extra: &[(&str, &str)], reason: &str) {
        let output = self.run(line, extra);
        assert!(
            !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(reason),
            "{line}: {output:?}"
        );
    }
}

#[test]
fn commands_print_json_and_a_failed_create_keeps_the_key_file() {
    let (_guard, dir) = scratch();
    let colony_env = DevColony::start(&dir);
    let [keypath, idpath, spec] = ["key", "id", "spec"].map(|name| dir.join(name).display().to_string());
    std::fs::write(&spec, r#"{"executorname": "of-the-file", "executortype": "t"}"#)
        .expect("the file can be written");
    let create =
        format!("executor create --spec {spec} --name e --approve --keypath {keypath} --idpath {idpath}");
    let executor = colony_env.run_json(&create);
    assert_eq!((&executor["executorname"], &executor["executortype"]), (&json!("e"), &json!("t")));
    colony_env.assert_rejected(&create, &[], "already exists");
    let [key, id] =
        [&keypath, &idpath].map(|path| std::fs::read_to_string(path).expect("the existing file was kept"));
    assert_eq!(executor["executorid"], id);
    assert_eq!(colony_env.run_json(&format!("security id --prvkey {key}"))["id"], id);

    let process =
        colony_env.run_json(&format!("function exec --func f --targettype t --targetid {id}"))["processid"]
            .take();
    assert_eq!(colony_env.run_json("process psw --ids"), json!([process]));
    assert_eq!(colony_env.run_json(&format!("process assign --prvkey {key}"))["processid"], process);
    assert!(colony_env.run(&format!("process close --out done --prvkey {key}"), &[]).status.success());
    assert_eq!(
        colony_env.run_json(&format!("process get --out -p {}", process.as_str().expect("an ID is present"))),
        json!(["done"])
    );
    for line in ["executor ls --full", "security generate", "server alive", "config", "version"] {
        colony_env.run_json(line);
    }

    colony_env.assert_rejected("server alive", &[("COLONIES_TLS", "TRUE")], "must be true or false");
    colony_env.assert_rejected(
        &format!("cron add --name c --spec {spec} --cron @daily --interval 5"),
        &[],
        "exactly one",
    );
}

#[test]
fn commands_ask_before_removing_and_print_what_scripts_expect() {
    let (_guard, dir) = scratch();
    let colony_env = DevColony::start_server(&dir, &[]);
    let owner = [("COLONIES_COLONY_PRVKEY", colony_env.variable("COLONIES_PRVKEY"))];
    let submitted = colony_env.run("function exec --func f --targettype cli --kwargs args:x", &[]).stderr;
    let submitted = String::from_utf8_lossy(&submitted);
    let (_, id) =
        submitted.trim().split_once(r#" level=info msg="Process submitted" ProcessId="#).expect(&submitted);
    assert_eq!(colony_env.run_json("process assign")["spec"]["kwargs"], json!({ "args": ["x"] }));
    for chunk in ["one\n", "tw", "o\n"] {
        colony_env.call_json(&json!({ "msgtype": "addlogmsg", "processid": id, "message": chunk }));
    }
    assert!(colony_env.run("process close", &[]).status.success());
    for line in [format!("log get -p {id}"), format!("log get -p {id} --follow")] {
        assert_eq!(colony_env.run(&line, &[]).stdout, b"one\ntwo\n", "{line}");
    }
    for line in ["process removeall", "workflow removeall", "fs snapshot removeall", "user remove --name u"] {
        colony_env.assert_rejected(line, &owner, "pass --yes");
    }
    assert_eq!(colony_env.run_json("process pss --ids"), json!([id]));
    assert!(colony_env.run("process removeall --yes", &owner).status.success());
    assert_eq!(colony_env.run_json("process pss --ids"), json!([]));
    assert_eq!(colony_env.run("log get -e e", &[]).stdout, b"one\ntwo\n", "logs outlive their process");
}

#[test]
fn command_over_the_work_budget_is_rejected_and_changes_nothing() {
    let (_guard, dir) = scratch();
    // A debug build may need longer for the command than the default request timeout allows.
    let colony_env = DevColony::start_server(&dir, &[("QUORATE_RAFT_ELECTION_TIMEOUT", "50s")]);
    // Each name takes three rows, so 170 such processes exceed the 500,000 rows that a command may write.
    let names: Vec<String> = (0..1000).map(|index| index.to_string()).collect();
    let conditions = json!({ "colonyname": "c", "cpu": "1m", "executornames": names });
    let import = |count: usize| {
        let record = |index: usize| {
            let process =
                json!({ "processid": format!("{index:064x}"), "spec": { "conditions": conditions } });
            json!({ "process": { "process": process, "executorname": "" } })
        };
        let records: Vec<Value> = (1..=count).map(record).collect();
        colony_env.call(&json!({ "msgtype": "importmsg", "source": "s", "records": records }))
    };
    let state = || {
        let statistics = colony_env.call_json(&json!({ "msgtype": "getcolonystatsmsg", "colonyname": "c" }));
        let progress = colony_env.call_json(&json!({ "msgtype": "getimportmsg" }));
        [statistics["waitingprocesses"].clone(), progress["done"].clone()]
    };
    let (status, reason) = import(170);
    assert!(status == 422 && reason.contains("500000") && reason.contains("rows"), "{status} {reason}");
    assert_eq!(state(), [0, 0]);
    assert_eq!((import(2).0, state()), (200, [json!(2), json!(2)]));
}

#[test]
fn chart_hook_cannot_remove_the_data_with_the_packaged_rm() {
    let (_guard, dir) = scratch();
    let rm = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../packaging/colonies/rm");
    // The trace shows whether the real rm runs.
    let trace = |target: &Path| {
        let output = Command::new("sh").arg("-x").arg(&rm).arg("-rf").arg(target).output().expect("sh runs");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stderr).contains("exec /bin/rm")
    };
    assert!(trace(&dir.join("other")));
    // A broken wrapper must not cost this machine a real directory.
    assert!(Path::new("/var/run/etcd").exists() || !trace(Path::new("/var/run/etcd")));
}

#[test]
fn command_fails_over_from_a_frozen_server() {
    let (_guard, dir) = scratch();
    let (colony_env, frozen) =
        (DevColony::start(&dir), TcpListener::bind("127.0.0.1:0").expect("a port is available"));
    let frozen = frozen.local_addr().expect("the listener has an address");
    assert!(colony_env.run_json(&format!("colony ls --host {frozen},{}", colony_env.address)).is_array());
}

/// These requests must lock the tables only once, because a second lock can deadlock with a waiting writer. A
/// debug build panics on a second lock.
#[test]
fn lookups_by_id_lock_the_tables_only_once() {
    let (_guard, dir) = scratch();
    let colony_env = DevColony::start(&dir);
    let (colony, unknown_id) = (colony_env.variable("COLONIES_COLONY_NAME"), "0".repeat(64));
    for (request, id_field) in [
        ("getcronmsg", "cronid"),
        ("getfilemsg", "fileid"),
        ("getsnapshotmsg", "snapshotid"),
        ("getblueprinthistorymsg", "blueprintid"),
    ] {
        let (status, text) =
            colony_env.call(&json!({ "msgtype": request, "colonyname": colony, id_field: unknown_id }));
        assert!(matches!(status, 400 | 404 | 500), "{request}: {status} {text}");
    }
}

#[test]
fn requests_that_would_amplify_memory_are_rejected() {
    let (_guard, dir) = scratch();
    let colony_env = DevColony::start(&dir);
    let colony = colony_env.variable("COLONIES_COLONY_NAME");
    let roots: Vec<Value> = (0..1000).map(|node| json!({ "nodename": node.to_string() })).collect();
    let workflow = json!({ "functionspecs": roots }).to_string();
    let generator = json!({ "colonyname": colony, "name": "g", "trigger": 1000, "workflowspec": workflow });
    let (_, added) = colony_env.call(&json!({ "msgtype": "addgeneratormsg", "generator": generator }));
    let id = serde_json::from_str::<Value>(&added).expect("the text is valid JSON")["generatorid"].take();
    let pack = |bytes| {
        colony_env
            .call(&json!({ "msgtype": "packgeneratormsg", "generatorid": id, "arg": "x".repeat(bytes) }))
    };
    assert_eq!(pack(10_000).0, 200);
    let (status, reason) = pack(20_000);
    assert!(status == 400 && reason.contains("passes 1000 arguments"), "{status} {reason}");

    let (status, reason) =
        colony_env.call(&json!({ "msgtype": "getcoloniesmsg", "ballast": vec![json!({ "": 0 }); 60_000] }));
    assert!(status == 413 && reason.contains("too many JSON objects"), "{status} {reason}");
}

#[test]
fn large_removal_is_complete_when_it_is_acknowledged() {
    let (_guard, dir) = scratch();
    let colony_env = DevColony::start(&dir);
    let colony = colony_env.variable("COLONIES_COLONY_NAME");
    // Each executor name adds rows, so one command cannot remove the whole workflow.
    let names: Vec<String> = (0..10).map(|index| index.to_string()).collect();
    let function =
        |node: u32| json!({ "nodename": node.to_string(), "conditions": { "executornames": names } });
    let spec = json!({ "colonyname": colony, "functionspecs": (0..1000).map(function).collect::<Vec<_>>() });
    let graph = colony_env.call_json(&json!({ "msgtype": "submitworkflowspecmsg", "spec": spec }));
    let waiting = || {
        colony_env.call_json(&json!({ "msgtype": "getcolonystatsmsg", "colonyname": colony }))["waitingprocesses"].take()
    };
    assert_eq!(waiting(), 1000);
    colony_env
        .call_json(&json!({ "msgtype": "removeprocessgraphmsg", "processgraphid": graph["processgraphid"] }));
    assert_eq!(waiting(), 0);
}

#[test]
fn process_whose_inputs_exceed_the_response_budget_fails_and_stays_readable() {
    let (_guard, dir) = scratch();
    let limits = [("COLONIES_REQUEST_BYTES", "262144"), ("COLONIES_RESPONSE_BYTES", "3145728")];
    let colony_env = DevColony::start_server(&dir, &limits);
    let colony = colony_env.variable("COLONIES_COLONY_NAME");
    let function = |node: &str, parents: &[String]| json!({ "nodename": node, "conditions": { "executortype": "cli", "dependencies": parents } });
    let parents: Vec<String> = (0..12).map(|index| index.to_string()).collect();
    let functions: Vec<Value> =
        parents.iter().map(|node| function(node, &[])).chain([function("last", &parents)]).collect();
    let spec = json!({ "colonyname": colony, "functionspecs": functions });
    let graph = colony_env.call_json(&json!({ "msgtype": "submitworkflowspecmsg", "spec": spec }));
    let assign = json!({ "msgtype": "assignprocessmsg", "colonyname": colony, "timeout": -1 });
    for _ in &parents {
        let id = colony_env.call_json(&assign)["processid"].take();
        colony_env.call_json(
            &json!({ "msgtype": "closesuccessfulmsg", "processid": id, "out": ["x".repeat(120_000)] }),
        );
    }
    assert_eq!(colony_env.call(&assign).0, 404);
    let last =
        colony_env.call_json(&json!({ "msgtype": "getprocessmsg", "processid": graph["processids"][12] }));
    assert!(last["state"] == 3 && last["errors"].to_string().contains("cannot be assigned"), "{last}");
    assert!(last["errors"][1].to_string().contains("are omitted"), "{last}");
}

/// A minimal WebSocket client.
struct TestWebSocket(BufReader<TcpStream>);

impl TestWebSocket {
    fn open(address: &str) -> Self {
        let mut stream = BufReader::new(TcpStream::connect(address).expect("the connection is established"));
        stream.get_ref().set_read_timeout(Some(WAIT_MAX)).expect("set the read timeout");
        let upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: a2V5";
        write!(stream.get_mut(), "GET /pubsub HTTP/1.1\r\nHost: {address}\r\n{upgrade}\r\n\r\n")
            .expect("the data can be sent");
        stream.by_ref().lines().find(|line| line.as_ref().expect("the header is present").is_empty());
        Self(stream)
    }

    fn send(&mut self, text: &str) {
        // Send a text frame with a 16-bit length and an all-zero mask.
        let len = u16::try_from(text.len()).expect("the length fits in 16 bits").to_be_bytes();
        self.0
            .get_mut()
            .write_all(&[&[0x81, 0xfe], &len[..], &[0; 4], text.as_bytes()].concat())
            .expect("the data can be sent");
    }

    fn next(&mut self) -> String {
        let mut read = |len: usize| {
            let mut bytes = vec![0; len];
            self.0.read_exact(&mut bytes).map(|()| bytes).expect("a message arrives")
        };
        let len = match read(2)[1] {
            126 => read(2).iter().fold(0, |len, byte| len << 8 | usize::from(*byte)),
            len => len.into(),
        };
        decode_payload(&String::from_utf8_lossy(&read(len)))
    }
}

#[test]
fn rejected_executor_receives_no_further_notifications() {
    let (_guard, dir) = scratch();
    let (colony_env, key) = (DevColony::start(&dir), PrivateKey::generate().expect("a key can be generated"));
    colony_env.run_json(&format!(
        "executor add --name e --type t --approve --executorid {}",
        hex::encode(key.identity())
    ));
    let id = colony_env.run_json("function exec --func first --targettype cli")["processid"].take();
    let mut socket = TestWebSocket::open(&colony_env.address);
    let subscribe =
        |state| json!({ "msgtype": "subscribeprocessmsg", "processid": id, "state": state, "timeout": 600 });
    socket.send(&sign_message(&key, &subscribe(1)));
    socket.send(&sign_message(&key, &subscribe(0)));
    assert!(socket.next().contains("first"), "the process is reported as waiting");
    assert!(colony_env.run("executor reject --name e", &[]).status.success());
    colony_env.run_json("process assign");
    let notification = socket.next();
    assert!(notification.contains("403") && !notification.contains("first"), "{notification}");
}

#[test]
fn servers_that_lost_their_data_are_replaced_as_documented() {
    let (_guard, dir) = scratch();
    let (owner, base) = (PrivateKey::generate().expect("a key can be generated"), free_ports(6));
    let (id, key) = (hex::encode(owner.identity()), owner.reveal());
    let initial_cluster =
        format!("a=127.0.0.1:{}:1:{base},b=127.0.0.1:{}:1:{}", base + 2, base + 5, base + 3);
    let start = |name: &str, api: u16, extra: &str| {
        let line = format!(
            "colonies server start --insecure --port {api} --etcdname {name} --etcdhost 127.0.0.1 --etcdclientport {} \
             --etcdpeerport {} --initial-cluster {initial_cluster} --etcddatadir . {extra}",
            api + 1,
            api + 2
        );
        let mut command = Command::new(binary());
        command.args(line.split_whitespace()).current_dir(&dir).env_clear().env("COLONIES_SERVER_ID", &id);
        Process::start(&mut command, &dir.join(format!("{name}{extra}.log"))).expect("the process starts")
    };
    let ready =
        |server: &mut Process| server.wait_for_output("server is ready").expect("the wait does not time out");
    let run =
        |line: String| quorate(&line.split(' ').collect::<Vec<_>>(), &[("COLONIES_SERVER_PRVKEY", &key)]);
    let mut initial_members = [start("a", base, ""), start("b", base + 3, "")];
    initial_members.iter_mut().for_each(ready);
    assert!(run(format!("colonies colony add --name kept --colonyid {id} --port {base}")).status.success());
    drop(initial_members);
    std::fs::remove_dir_all(dir.join("b.etcd")).expect("remove the data directory");

    let mut recovered = start("a", base, "--force-new-cluster");
    ready(&mut recovered);
    let add = format!(
        "ctl --endpoints 127.0.0.1:{} member add b --peer-urls http://127.0.0.1:{}",
        base + 1,
        base + 5
    );
    wait_until("b is added", || run(add.clone()).status.success()).expect("the wait does not time out");
    let mut added = start("b", base + 3, "--initial-cluster-state existing");
    ready(&mut added);
    let listed = run(format!("colonies colony ls --port {}", base + 3));
    assert!(String::from_utf8_lossy(&listed.stdout).contains("kept"), "{listed:?}");
}
