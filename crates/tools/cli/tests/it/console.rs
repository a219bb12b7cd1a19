//! The console's port in each mode: what it hands on, and to whom it does not. Its pages are tried by `cargo xtask console`.

use std::io::{Read as _, Write as _};
use std::path::Path;
use std::process::Command;

use quorate_interop::{Ca, Process, free_ports, wait_until};
use serde_json::Value;

use super::{binary, curl, quorate, scratch};

const RANGE: &str = "api/etcd3/v3/kv/range";

struct Console {
    _process: Process,
    url: String,
    /// Arguments of curl for every call.
    shown: String,
}

impl Console {
    /// Runs a command line with variables before it, in which `PORT1` to `PORT3` are free ports, until it has a leader.
    fn start(folder: &Path, line: &str, shown: &str) -> Self {
        let port = free_ports(4);
        let line = (1..4)
            .fold(line.to_owned(), |line, at| line.replace(&format!("PORT{at}"), &(port + at).to_string()));
        let variables: Vec<_> = line.split(' ').map_while(|word| word.split_once('=')).collect();
        let mut command = Command::new(binary());
        command.args(line.split(' ').skip(variables.len())).args(["--console", &port.to_string()]);
        command.current_dir(folder).env_clear().envs(variables);
        let mut process = Process::start(&mut command, &folder.join(format!("{port}.log"))).expect("started");
        let url = format!("http{}://127.0.0.1:{port}/", if shown.is_empty() { "" } else { "s" });
        let is_led = || {
            assert!(process.is_running(), "{}", process.output());
            ask(&url, "api/about", shown).1.contains("\"hasLeader\":true")
        };
        wait_until("a leader", is_led).expect("in time");
        Self { _process: process, url, shown: shown.to_owned() }
    }

    fn call(&self, path: &str, arguments: &str) -> (u16, String) {
        ask(&self.url, path, &format!("{} {arguments}", self.shown))
    }

    fn json(&self, path: &str, arguments: &str) -> Value {
        let (status, body) = self.call(path, arguments);
        assert_eq!(status, 200, "{path}: {body}");
        serde_json::from_str(&body).expect("JSON")
    }

    /// `root` may do everything, `ann` may read the key `a`.
    fn enable_users(&self) {
        for (call, body) in [
            ("user/add", r#"{"name":"root","password":"r"}"#),
            ("user/add", r#"{"name":"ann","password":"a"}"#),
            ("role/add", r#"{"name":"reader"}"#),
            ("role/grant", r#"{"name":"reader","perm":{"key":"YQ=="}}"#),
            ("user/grant", r#"{"user":"root","role":"root"}"#),
            ("user/grant", r#"{"user":"ann","role":"reader"}"#),
            ("enable", "{}"),
        ] {
            self.json(&format!("api/etcd3/v3/auth/{call}"), &format!("-d {body}"));
        }
    }

    /// The statuses of a look at the cluster, at `a`, at `b`, and of a put of `a`.
    fn allows(&self, who: &str) -> [u16; 4] {
        let (a, b) = (r#"-d {"key":"YQ=="}"#, r#"-d {"key":"Yg=="}"#);
        [("api/cluster", ""), (RANGE, a), (RANGE, b), ("api/etcd3/v3/kv/put", a)]
            .map(|(path, body)| self.call(path, &format!("{who} {body}")).0)
    }
}

/// As the console's own pages do.
fn ask(url: &str, path: &str, arguments: &str) -> (u16, String) {
    let line = format!("-H Quorate-Console:1 {arguments} {url}{path}");
    curl(&line.split_whitespace().collect::<Vec<_>>())
}

fn server(scheme: &str, more: &str) -> String {
    format!(
        "server --listen-client-urls={scheme}://127.0.0.1:PORT1 --advertise-client-urls={scheme}://127.0.0.1:PORT1 \
         --listen-peer-urls=http://127.0.0.1:PORT2 --initial-advertise-peer-urls=http://127.0.0.1:PORT2 --bcrypt-cost=4 {more}"
    )
}

#[test]
fn other_sites_get_nothing_and_users_what_they_may() {
    let (_guard, folder) = scratch();
    let console = Console::start(&folder, &server("http", "--enable-grpc-gateway=false"), "");
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../api/console/src/page");
    for below in ["", "vendor/"] {
        for file in
            std::fs::read_dir(page.join(below)).expect("there").flatten().filter(|file| file.path().is_file())
        {
            let (status, head) =
                curl(&["-I", &format!("{}{below}{}", console.url, file.file_name().display())]);
            assert!(status == 200 && head.contains("script-src 'self';"), "{file:?}: {head}");
        }
    }
    assert_eq!(console.allows("-H Host:localhost:1"), [200; 4]);
    assert_eq!(console.allows("-H Host:localhost.evil.example"), [421; 4]);
    assert_eq!(console.allows("-H Sec-Fetch-Site:same-site"), [403; 4]);
    for method in ["GET", "POST", "OPTIONS"] {
        let (status, all) =
            curl(&["-iX", method, "-HOrigin:http://evil.example", &format!("{}{RANGE}", console.url)]);
        assert!(status == 403 && !all.contains("Access-Control"), "{all}");
    }
    for path in [
        "api/eventstore/streams/$all",
        "api/etcd2/v2/keys",
        "api/etcd3/admin/backup",
        "api/etcd3",
        "api/",
        "../mod.rs",
    ] {
        assert_eq!(console.call(path, "--path-as-is").0, 404, "{path}");
    }
    console.enable_users();
    assert_eq!(console.allows(""), [400; 4]);
    assert_eq!(console.allows("-H Content-Type:application/grpc"), [400; 4]);
    assert_eq!(console.allows("-H Authorization:made.up"), [401; 4]);
    let given = console.json("api/etcd3/v3/auth/authenticate", r#"-d {"name":"ann","password":"a"}"#);
    let token = given["token"].as_str().expect("a token");
    assert_eq!(console.allows(&format!("-H Authorization:{token}")), [200, 200, 403, 403]);
}

#[test]
fn it_demands_the_certificates_that_the_client_port_does() {
    let (_guard, folder) = scratch();
    let ca = Ca::new(&folder, "ca");
    let (cert, key) = ca.sign(&folder, "ann");
    let (ca, cert, key) = (ca.file.display(), cert.display(), key.display());
    let line = server(
        "https",
        &format!("--cert-file={cert} --key-file={key} --trusted-ca-file={ca} --client-cert-auth"),
    );
    let console = Console::start(&folder, &line, &format!("--cacert {ca} --cert {cert} --key {key}"));
    assert_eq!(ask(&console.url, "", &format!("--cacert {ca}")).0, 0);
    assert_eq!(ask(&console.url.replace("https", "http"), "", "").0, 400);
    console.enable_users();
    assert_eq!(console.allows(""), [200, 200, 403, 403]);
}

#[test]
fn it_is_not_listened_on_where_clients_are_not() {
    for (address, said) in
        [("0.0.0.0:1", "can't reach the port for clients"), ("http://x", "neither PORT nor")]
    {
        let output = quorate(&["server", "--console", address], &[]);
        assert!(
            !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(said),
            "{output:?}"
        );
    }
}

#[test]
fn streams_are_behind_their_users_and_are_no_pages() {
    let (_guard, folder) = scratch();
    let ca = Ca::new(&folder, "ca");
    let (cert, key) = ca.sign(&folder, "node");
    let (ca, cert, key) = (ca.file.display(), cert.display(), key.display());
    let line = format!(
        "eventstore --mem-db --node-port PORT1 --replication-port PORT2 --certificate-file {cert} \
         --certificate-private-key-file {key} --trusted-root-certificates-path {ca}"
    );
    let console = Console::start(&folder, &line, &format!("--cacert {ca}"));
    wait_until("accounts", || console.call("api/cluster", "-u ops:changeit").0 == 200).expect("made");
    let event = "-H Content-Type:application/xml -H ES-EventType:T -d <script/>";
    assert_eq!(console.call("api/eventstore/streams/s", &format!("-u admin:changeit {event}")).0, 201);
    let (status, all) = console.call("api/eventstore/streams/s/0?format=xml", "-i -u admin:changeit");
    assert!(status == 200 && all.contains("application/octet-stream") && all.contains("no-store"), "{all}");
    for (path, who) in
        [("cluster", ""), ("eventstore/streams/s", ""), ("eventstore/streams/$all", "-u ops:changeit")]
    {
        assert_eq!(console.call(&format!("api/{path}"), who).0, 401, "{path}");
    }
    assert_eq!(console.call(RANGE, "-d {}").0, 404);
}

#[test]
fn the_token_of_balsa_has_no_way_around_it() {
    let (_guard, folder) = scratch();
    let line =
        "HTTP_SERVER_PORT=PORT1 RAFT_SERVER_PORT=PORT2 RAFT_NODE_ID=n RAFT_VOLUME_DIR=n HTTP_TOKEN=t balsa";
    let console = Console::start(&folder, line, "");
    assert_eq!(console.allows(""), [401, 404, 404, 404]);
    assert_eq!(console.allows("-H Content-Type:application/x-www-form-urlencoded")[0], 401);
    assert_eq!(console.allows("--oauth2-bearer t"), [200, 404, 404, 404]);
    assert_eq!(console.call("api/balsa/keys", "").0, 401);
}

#[test]
fn a_follower_tells_of_the_others_also_when_they_are_gone() {
    let (_guard, folder) = scratch();
    let line = |name| {
        format!("etcd2 -name {name} -data-dir {name} -addr 127.0.0.1:PORT1 -peer-addr 127.0.0.1:PORT2")
    };
    let first = Console::start(&folder, &line("a"), "");
    let told = first.json("api/cluster", "")["cluster"]["members"][0].take();
    let [id, peer] = [&told["id"], &told["peerUrls"][0]].map(|text| text.as_str().expect("a text"));
    let second =
        Console::start(&folder, &format!("{} -peers {}", line("b"), peer.trim_start_matches("http://")), "");
    let data_of_first =
        || second.json("api/cluster", "")["samples"].as_array()?.last()?["members"][id]["data"].as_u64();
    wait_until("word of the first", || data_of_first() > Some(0)).expect("in time");
    let put = || second.call("api/etcd2/v2/keys/k", "-XPUT -d value=v").0;
    wait_until("a write that is not redirected", || matches!(put(), 200 | 201)).expect("in time");
    let own = second.json("api/cluster", "")["cluster"]["own"].take();
    let own = u64::from_str_radix(own.as_str().expect("an id"), 16).expect("digits");
    assert!(asks_without_pass(peer, own).contains("has not connected as a member"));
    drop(first);
    wait_until("no word of the first", || data_of_first().is_none()).expect("in time");
}

/// What a stranger is told who asks a peer port how its member is, in the name of another one.
fn asks_without_pass(peer: &str, member: u64) -> String {
    let question = [&b"\x12\0IOJQ\x01\x06"[..], &member.to_le_bytes(), &[0; 16]].concat();
    let head = [question.len() as u32 + 4, crc32c::crc32c(&question)].map(u32::to_le_bytes);
    let mut stream = std::net::TcpStream::connect(peer.trim_start_matches("http://")).expect("connected");
    stream.write_all(&[head.concat(), question].concat()).expect("sent");
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).expect("answered");
    String::from_utf8_lossy(&answer).into_owned()
}
