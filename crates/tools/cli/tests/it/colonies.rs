//! Servers of Colonies as processes, and their command line.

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

fn signed(key: &PrivateKey, message: &Value) -> String {
    let payload = STANDARD.encode(message.to_string());
    json!({ "payloadtype": message["msgtype"], "signature": key.sign(&payload), "payload": payload })
        .to_string()
}

/// What an answer says.
fn said(answer: &str) -> String {
    let answer: Value = serde_json::from_str(answer).expect(answer);
    let text = STANDARD.decode(answer["payload"].as_str().expect("a payload")).expect("base64");
    String::from_utf8_lossy(&text).into_owned()
}

/// The status and the text of the answer to a signed message.
fn call(port: u16, key: &PrivateKey, message: &Value) -> (u16, String) {
    let (status, answer) = curl(&["-kd", &signed(key, message), &format!("https://127.0.0.1:{port}/api")]);
    (status, said(&answer))
}

#[test]
fn two_servers_demand_certificates_and_take_a_call_once() {
    let (_guard, folder) = scratch();
    let (ca, owner, base) = (Ca::new(&folder, "ca"), PrivateKey::generate().expect("a key"), free_ports(8));
    let ((cert, key), id) = (ca.sign(&folder, "server"), hex::encode(owner.identity()));
    let [ca, cert, key] = [&ca.file, &cert, &key].map(|path| path.display().to_string());
    let [lenient, strict] = [base, base + 4];
    let all = [lenient, strict].map(|api| format!("s{api}=127.0.0.1:{}:1:{api}", api + 2)).join(",");
    let mut servers = [(lenient, "optional"), (strict, "admin")].map(|(api, nonces)| {
        let [client, peer, console] = [api + 1, api + 2, api + 3];
        let line = format!(
            "colonies server start --port {api} --etcdname s{api} --etcdhost 127.0.0.1 --etcdclientport {client} \
             --etcdpeerport {peer} --console {console} --initial-cluster {all} --etcddatadir ."
        );
        let mut command = Command::new(binary());
        command.args(line.split(' ')).args(["--tlscert", &cert, "--tlskey", &key]);
        command.args(["--etcdtlscert", &cert, "--etcdtlskey", &key, "--etcdtlsca", &ca]);
        command.current_dir(&folder).env_clear().env("COLONIES_SERVER_ID", &id).env("COLONIES_NONCES", nonces);
        Process::start(&mut command, &folder.join(nonces)).expect("started")
    });
    servers.iter_mut().for_each(|server| server.wait_for_output("server is ready").expect("in time"));

    for (port, path) in [(base + 1, "version"), (base + 3, "")] {
        let url = format!("https://127.0.0.1:{port}/{path}");
        assert_eq!(curl(&["--cacert", &ca, &url]).0, 0, "{url}");
        assert_eq!(curl(&["--cacert", &ca, "--cert", &cert, "--key", &key, &url]).0, 200, "{url}");
    }
    assert!(curl(&[&format!("http://127.0.0.1:{}", base + 2)]).1.contains("this port has TLS"));

    let refuses = |port, message: &Value, why: &str| {
        let (status, text) = call(port, &owner, message);
        assert!(status == 403 && text.contains(why), "{status} {text}");
    };
    let add = json!({ "msgtype": "addcolonymsg", "colony": { "name": "c", "colonyid": id } });
    let remove =
        |at: u64| json!({ "msgtype": "removecolonymsg", "colonyname": "c", "nonce": "n", "issuedat": at });
    let now = std::time::UNIX_EPOCH.elapsed().expect("later").as_secs();
    refuses(strict, &add, "has no nonce");
    for message in [&add, &remove(now), &add] {
        assert_eq!(call(lenient, &owner, message).0, 200, "{message}");
    }
    for port in [lenient, strict] {
        refuses(port, &remove(now), "used before");
        refuses(port, &remove(now - 3600), "was issued at");
        refuses(port, &remove(now + 3600), "was issued at");
    }
    assert!(
        call(strict, &owner, &json!({ "msgtype": "getcoloniesmsg" })).1.contains(&id),
        "it is still there"
    );

    let variables =
        [("COLONIES_TLS", "true"), ("SSL_CERT_FILE", &ca), ("COLONIES_SERVER_PRVKEY", &owner.reveal())];
    let line = format!("colonies server chid --serverid {id} --host 127.0.0.1 --port {strict}");
    let output = quorate(&line.split(' ').collect::<Vec<_>>(), &variables);
    assert!(output.status.success(), "the command line sends nonces: {output:?}");
}

/// A cluster of `quorate dev`, and the variables by which commands reach its colony.
struct Trial {
    _dev: Process,
    /// The first member's port for Colonies.
    address: String,
    variables: Vec<(String, String)>,
}

impl Trial {
    fn start(folder: &Path) -> Self {
        let (mut command, base) = (Command::new(binary()), free_ports(26));
        command.args(["dev", "--port-base", &base.to_string(), "--data-dir"]).arg(folder).env_clear();
        let mut dev = Process::start(&mut command, &folder.join("log")).expect("started");
        dev.wait_for_output("Ctrl-C stops it").expect("it welcomes");
        let text = std::fs::read_to_string(folder.join("colonies.env")).expect("written");
        let pairs = text.lines().filter_map(|line| line.strip_prefix("export ")?.split_once('='));
        let variables = pairs.map(|(name, value)| (name.to_owned(), value.trim_matches('"').to_owned()));
        Self { _dev: dev, address: format!("127.0.0.1:{}", base + 3), variables: variables.collect() }
    }

    fn variable(&self, name: &str) -> &str {
        &self.variables.iter().find(|(known, _)| known == name).expect(name).1
    }

    /// The status and the text of the answer to a message of the colony's executor.
    fn call(&self, message: &Value) -> (u16, String) {
        let body = signed(&self.variable("COLONIES_PRVKEY").parse().expect("a key"), message);
        let (status, answer) =
            quorate_interop::http_send(&self.address, "POST", "/api", &body).expect("an answer");
        (status, said(&answer))
    }

    fn run(&self, line: &str, more: &[(&str, &str)]) -> Output {
        let variables = self.variables.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let words: Vec<&str> = std::iter::once("colonies").chain(line.split(' ')).collect();
        quorate(&words, &variables.chain(more.iter().copied()).collect::<Vec<_>>())
    }

    fn json(&self, line: &str) -> Value {
        let output = self.run(&format!("{line} --json"), &[]);
        assert!(output.status.success(), "{line}: {output:?}");
        serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{line}: {error}: {output:?}"))
    }

    fn refuses(&self, line: &str, more: &[(&str, &str)], why: &str) {
        let output = self.run(line, more);
        assert!(
            !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(why),
            "{line}: {output:?}"
        );
    }
}

#[test]
fn scripts_read_json_and_lose_no_key_by_a_command_that_fails() {
    let (_guard, folder) = scratch();
    let trial = Trial::start(&folder);
    let [keypath, idpath, spec] = ["key", "id", "spec"].map(|name| folder.join(name).display().to_string());
    std::fs::write(&spec, r#"{"executorname": "of-the-file", "executortype": "t"}"#).expect("written");
    let create =
        format!("executor create --spec {spec} --name e --approve --keypath {keypath} --idpath {idpath}");
    let executor = trial.json(&create);
    assert_eq!((&executor["executorname"], &executor["executortype"]), (&json!("e"), &json!("t")));
    trial.refuses(&create, &[], "already exists");
    let [key, id] = [&keypath, &idpath].map(|path| std::fs::read_to_string(path).expect("kept"));
    assert_eq!(executor["executorid"], id);
    assert_eq!(trial.json(&format!("security id --prvkey {key}"))["id"], id);

    let process =
        trial.json(&format!("function exec --func f --targettype t --targetid {id}"))["processid"].take();
    assert_eq!(trial.json("process psw --ids"), json!([process]));
    assert_eq!(trial.json(&format!("process assign --prvkey {key}"))["processid"], process);
    assert!(trial.run(&format!("process close --out done --prvkey {key}"), &[]).status.success());
    assert_eq!(
        trial.json(&format!("process get --out -p {}", process.as_str().expect("an id"))),
        json!(["done"])
    );
    for line in ["executor ls --full", "security generate", "server alive", "config", "version"] {
        trial.json(line);
    }

    trial.refuses("server alive", &[("COLONIES_TLS", "TRUE")], "neither true nor false");
    trial.refuses(&format!("cron add --name c --spec {spec} --cron @daily --interval 5"), &[], "either");
}

#[test]
fn a_command_passes_over_a_server_that_takes_connections_and_never_answers() {
    let (_guard, folder) = scratch();
    let (trial, frozen) = (Trial::start(&folder), TcpListener::bind("127.0.0.1:0").expect("a port"));
    let frozen = frozen.local_addr().expect("an address");
    assert!(trial.json(&format!("colony ls --host {frozen},{}", trial.address)).is_array());
}

/// These requests once locked the tables twice, which deadlocked beside a writer. A debug build panics if they do.
#[test]
fn lookups_by_id_lock_the_tables_only_once() {
    let (_guard, dir) = scratch();
    let trial = Trial::start(&dir);
    let (colony, unknown_id) = (trial.variable("COLONIES_COLONY_NAME"), "0".repeat(64));
    for (request, id_field) in [
        ("getcronmsg", "cronid"),
        ("getfilemsg", "fileid"),
        ("getsnapshotmsg", "snapshotid"),
        ("getblueprinthistorymsg", "blueprintid"),
    ] {
        let (status, text) =
            trial.call(&json!({ "msgtype": request, "colonyname": colony, id_field: unknown_id }));
        assert!(matches!(status, 400 | 404 | 500), "{request}: {status} {text}");
    }
}

#[test]
fn what_would_swell_in_a_server_is_refused() {
    let (_guard, folder) = scratch();
    let trial = Trial::start(&folder);
    let colony = trial.variable("COLONIES_COLONY_NAME");
    let roots: Vec<Value> = (0..1000).map(|node| json!({ "nodename": node.to_string() })).collect();
    let workflow = json!({ "functionspecs": roots }).to_string();
    let generator = json!({ "colonyname": colony, "name": "g", "trigger": 5, "workflowspec": workflow });
    let (_, added) = trial.call(&json!({ "msgtype": "addgeneratormsg", "generator": generator }));
    let id = serde_json::from_str::<Value>(&added).expect("JSON")["generatorid"].take();
    let pack = |bytes| {
        trial.call(&json!({ "msgtype": "packgeneratormsg", "generatorid": id, "arg": "x".repeat(bytes) }))
    };
    assert_eq!(pack(10_000).0, 200);
    let (status, why) = pack(20_000);
    assert!(status == 400 && why.contains("to 1000 processes"), "{status} {why}");

    let (status, why) =
        trial.call(&json!({ "msgtype": "getcoloniesmsg", "ballast": vec![json!({ "": 0 }); 250_000] }));
    assert!(status == 503 && why.contains("memory for bodies"), "{status} {why}");
}

/// A WebSocket, as far as the test needs one.
struct Socket(BufReader<TcpStream>);

impl Socket {
    fn open(address: &str) -> Self {
        let mut stream = BufReader::new(TcpStream::connect(address).expect("connected"));
        stream.get_ref().set_read_timeout(Some(WAIT_MAX)).expect("a time");
        let upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: a2V5";
        write!(stream.get_mut(), "GET /pubsub HTTP/1.1\r\nHost: {address}\r\n{upgrade}\r\n\r\n")
            .expect("sent");
        stream.by_ref().lines().find(|line| line.as_ref().expect("a head").is_empty());
        Self(stream)
    }

    fn send(&mut self, text: &str) {
        // A text, with a length in two bytes and a mask of zeros.
        let len = u16::try_from(text.len()).expect("short").to_be_bytes();
        self.0
            .get_mut()
            .write_all(&[&[0x81, 0xfe], &len[..], &[0; 4], text.as_bytes()].concat())
            .expect("sent");
    }

    fn next(&mut self) -> String {
        let mut read = |len: usize| {
            let mut bytes = vec![0; len];
            self.0.read_exact(&mut bytes).map(|()| bytes).expect("a message")
        };
        let len = match read(2)[1] {
            126 => read(2).iter().fold(0, |len, byte| len << 8 | usize::from(*byte)),
            len => len.into(),
        };
        said(&String::from_utf8_lossy(&read(len)))
    }
}

#[test]
fn a_subscriber_that_was_rejected_hears_of_no_more_processes() {
    let (_guard, folder) = scratch();
    let (trial, key) = (Trial::start(&folder), PrivateKey::generate().expect("a key"));
    trial.json(&format!(
        "executor add --name e --type t --approve --executorid {}",
        hex::encode(key.identity())
    ));
    let id = trial.json("function exec --func first --targettype cli")["processid"].take();
    let mut socket = Socket::open(&trial.address);
    let subscribe =
        |state| json!({ "msgtype": "subscribeprocessmsg", "processid": id, "state": state, "timeout": 600 });
    socket.send(&signed(&key, &subscribe(1)));
    socket.send(&signed(&key, &subscribe(0)));
    assert!(socket.next().contains("first"), "it waits");
    assert!(trial.run("executor reject --name e", &[]).status.success());
    trial.json("process assign");
    let told = socket.next();
    assert!(told.contains("403") && !told.contains("first"), "{told}");
}

#[test]
fn servers_that_lost_their_folders_are_replaced_as_the_pages_say() {
    let (_guard, folder) = scratch();
    let (owner, base) = (PrivateKey::generate().expect("a key"), free_ports(6));
    let (id, key) = (hex::encode(owner.identity()), owner.reveal());
    let all = format!("a=127.0.0.1:{}:1:{base},b=127.0.0.1:{}:1:{}", base + 2, base + 5, base + 3);
    let start = |name: &str, api: u16, more: &str| {
        let line = format!(
            "colonies server start --insecure --port {api} --etcdname {name} --etcdhost 127.0.0.1 --etcdclientport {} \
             --etcdpeerport {} --initial-cluster {all} --etcddatadir . {more}",
            api + 1,
            api + 2
        );
        let mut command = Command::new(binary());
        command.args(line.split_whitespace()).current_dir(&folder).env_clear().env("COLONIES_SERVER_ID", &id);
        Process::start(&mut command, &folder.join(format!("{name}{more}.log"))).expect("started")
    };
    let ready = |server: &mut Process| server.wait_for_output("server is ready").expect("in time");
    let run =
        |line: String| quorate(&line.split(' ').collect::<Vec<_>>(), &[("COLONIES_SERVER_PRVKEY", &key)]);
    let mut founders = [start("a", base, ""), start("b", base + 3, "")];
    founders.iter_mut().for_each(ready);
    assert!(run(format!("colonies colony add --name kept --colonyid {id} --port {base}")).status.success());
    drop(founders);
    std::fs::remove_dir_all(folder.join("b.etcd")).expect("it was there");

    let mut survivor = start("a", base, "--force-new-cluster");
    ready(&mut survivor);
    let add = format!(
        "ctl --endpoints 127.0.0.1:{} member add b --peer-urls http://127.0.0.1:{}",
        base + 1,
        base + 5
    );
    wait_until("b is added", || run(add.clone()).status.success()).expect("in time");
    let mut added = start("b", base + 3, "--initial-cluster-state existing");
    ready(&mut added);
    let listed = run(format!("colonies colony ls --port {}", base + 3));
    assert!(String::from_utf8_lossy(&listed.stdout).contains("kept"), "{listed:?}");
}
