//! What keeps strangers out of servers of Colonies: certificates on the ports beside the API, and nonces.

use std::process::Command;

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
