//! Servers of Colonies as processes, and their command line.

use std::path::Path;
use std::process::{Command, Output};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_colonies::Key;
use quorate_interop::{Ca, Process, free_ports};
use serde_json::{Value, json};

use super::{binary, curl, quorate, scratch};

/// The status and the text of the answer to a signed message.
fn call(port: u16, key: &Key, message: &Value) -> (u16, String) {
    let payload = STANDARD.encode(message.to_string());
    let envelope =
        json!({ "payloadtype": message["msgtype"], "signature": key.sign(&payload), "payload": payload });
    let (status, answer) = curl(&["-kd", &envelope.to_string(), &format!("https://127.0.0.1:{port}/api")]);
    let answer: Value = serde_json::from_str(&answer).expect(&answer);
    let text = STANDARD.decode(answer["payload"].as_str().expect("a payload")).expect("base64");
    (status, String::from_utf8_lossy(&text).into_owned())
}

#[test]
fn two_servers_demand_certificates_and_take_a_call_once() {
    let (_guard, folder) = scratch();
    let (ca, owner, base) = (Ca::new(&folder, "ca"), Key::generate().expect("a key"), free_ports(8));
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
    variables: Vec<(String, String)>,
}

impl Trial {
    fn start(folder: &Path) -> Self {
        let mut command = Command::new(binary());
        command
            .args(["dev", "--port-base", &free_ports(26).to_string(), "--data-dir"])
            .arg(folder)
            .env_clear();
        let mut dev = Process::start(&mut command, &folder.join("log")).expect("started");
        dev.wait_for_output("Ctrl-C stops it").expect("it welcomes");
        let text = std::fs::read_to_string(folder.join("colonies.env")).expect("written");
        let pairs = text.lines().filter_map(|line| line.strip_prefix("export ")?.split_once('='));
        let variables = pairs.map(|(name, value)| (name.to_owned(), value.trim_matches('"').to_owned()));
        Self { _dev: dev, variables: variables.collect() }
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
