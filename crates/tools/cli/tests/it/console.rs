//! Tests of the console port in each mode: which requests it forwards, and which clients it rejects.
//! `cargo xtask console` tests the pages themselves.

use std::io::{Read as _, Write as _};
use std::path::Path;
use std::process::Command;

use quorate_interop::{Ca, Process, free_ports, wait_until};
use serde_json::Value;

use super::{binary, curl, quorate, scratch};

const RANGE_PATH: &str = "api/etcd3/v3/kv/range";

struct ConsoleUnderTest {
    process: Process,
    url: String,
    /// The curl arguments added to every request.
    tls_args: String,
}

impl ConsoleUnderTest {
    /// Runs a command line, which may start with variable assignments, and waits for a leader. `PORT1` to
    /// `PORT3` are replaced by free ports.
    fn start(dir: &Path, line: &str, tls_args: &str) -> Self {
        let port = free_ports(4);
        let line = (1..4).fold(line.to_owned(), |line, offset| {
            line.replace(&format!("PORT{offset}"), &(port + offset).to_string())
        });
        let variables: Vec<_> = line.split(' ').map_while(|word| word.split_once('=')).collect();
        let mut command = Command::new(binary());
        command.args(line.split(' ').skip(variables.len())).args(["--console", &port.to_string()]);
        command.current_dir(dir).env_clear().envs(variables);
        let mut process =
            Process::start(&mut command, &dir.join(format!("{port}.log"))).expect("the process starts");
        let url = format!("http{}://127.0.0.1:{port}/", if tls_args.is_empty() { "" } else { "s" });
        let has_leader = || {
            assert!(process.is_running(), "{}", process.output());
            console_request(&url, "api/about", tls_args).1.contains("\"hasLeader\":true")
        };
        wait_until("a leader", has_leader).expect("the wait does not time out");
        Self { process, url, tls_args: tls_args.to_owned() }
    }

    fn call(&self, path: &str, arguments: &str) -> (u16, String) {
        console_request(&self.url, path, &format!("{} {arguments}", self.tls_args))
    }

    fn json(&self, path: &str, arguments: &str) -> Value {
        let (status, body) = self.call(path, arguments);
        assert_eq!(status, 200, "{path}: {body}");
        serde_json::from_str(&body).expect("the text is valid JSON")
    }

    /// Enables authentication with two users: `root` has full access, and `ann` may read the key `a`.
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

    /// Returns the HTTP statuses of reading the cluster status, reading `a`, reading `b`, and writing `a`.
    fn access_statuses(&self, credentials: &str) -> [u16; 4] {
        let (a, b) = (r#"-d {"key":"YQ=="}"#, r#"-d {"key":"Yg=="}"#);
        [("api/cluster", ""), (RANGE_PATH, a), (RANGE_PATH, b), ("api/etcd3/v3/kv/put", a)]
            .map(|(path, body)| self.call(path, &format!("{credentials} {body}")).0)
    }
}

/// Sends a request with the header that the console's own pages send.
fn console_request(url: &str, path: &str, arguments: &str) -> (u16, String) {
    let line = format!("-H Quorate-Console:1 {arguments} {url}{path}");
    curl(&line.split_whitespace().collect::<Vec<_>>())
}

fn server_command_line(scheme: &str, extra: &str) -> String {
    format!(
        "server --listen-client-urls={scheme}://127.0.0.1:PORT1 --advertise-client-urls={scheme}://127.0.0.1:PORT1 \
         --listen-peer-urls=http://127.0.0.1:PORT2 --initial-advertise-peer-urls=http://127.0.0.1:PORT2 --bcrypt-cost=4 {extra}"
    )
}

#[test]
fn open_v2_api_is_reported_once_v3_requires_authentication() {
    let (_guard, dir) = scratch();
    let mut console = ConsoleUnderTest::start(&dir, &server_command_line("http", "--enable-v2"), "");
    console.enable_users();
    console.process.wait_for_output("the keys of the v2 API").expect("the warning is logged");
}

#[test]
fn cross_site_requests_are_rejected_and_user_permissions_apply() {
    let (_guard, dir) = scratch();
    let console =
        ConsoleUnderTest::start(&dir, &server_command_line("http", "--enable-grpc-gateway=false"), "");
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../api/console/src/page");
    for subdir in ["", "vendor/"] {
        for file in std::fs::read_dir(page.join(subdir))
            .expect("the page directory exists")
            .flatten()
            .filter(|file| file.path().is_file())
        {
            let (status, head) =
                curl(&["-I", &format!("{}{subdir}{}", console.url, file.file_name().display())]);
            assert!(status == 200 && head.contains("script-src 'self';"), "{file:?}: {head}");
        }
    }
    assert_eq!(console.access_statuses("-H Host:localhost:1"), [200; 4]);
    assert_eq!(console.access_statuses("-H Host:localhost.evil.example"), [421; 4]);
    assert_eq!(console.access_statuses("-H Sec-Fetch-Site:same-site"), [403; 4]);
    for method in ["GET", "POST", "OPTIONS"] {
        let (status, response) =
            curl(&["-iX", method, "-HOrigin:http://evil.example", &format!("{}{RANGE_PATH}", console.url)]);
        assert!(status == 403 && !response.contains("Access-Control"), "{response}");
    }
    for path in [
        "api/eventstore/streams/$all",
        "api/etcd2/v2/keys",
        "api/etcd3/quorate/v1/backup",
        "api/etcd3",
        "api/",
        "../mod.rs",
    ] {
        assert_eq!(console.call(path, "--path-as-is").0, 404, "{path}");
    }
    console.enable_users();
    assert_eq!(console.access_statuses(""), [400; 4]);
    assert_eq!(console.access_statuses("-H Content-Type:application/grpc"), [400; 4]);
    assert_eq!(console.access_statuses("-H Authorization:made.up"), [401; 4]);
    let authenticated = console.json("api/etcd3/v3/auth/authenticate", r#"-d {"name":"ann","password":"a"}"#);
    let token = authenticated["token"].as_str().expect("the response has a token");
    assert_eq!(console.access_statuses(&format!("-H Authorization:{token}")), [200, 200, 403, 403]);
}

#[test]
fn console_requires_the_same_certificates_as_the_client_port() {
    let (_guard, dir) = scratch();
    let ca = Ca::new(&dir, "ca");
    let (cert, key) = ca.sign(&dir, "ann");
    let (ca, cert, key) = (ca.file.display(), cert.display(), key.display());
    let line = server_command_line(
        "https",
        &format!("--cert-file={cert} --key-file={key} --trusted-ca-file={ca} --client-cert-auth"),
    );
    let console = ConsoleUnderTest::start(&dir, &line, &format!("--cacert {ca} --cert {cert} --key {key}"));
    assert_eq!(console_request(&console.url, "", &format!("--cacert {ca}")).0, 0);
    assert_eq!(console_request(&console.url.replace("https", "http"), "", "").0, 400);
    console.enable_users();
    assert_eq!(console.access_statuses(""), [200, 200, 403, 403]);
}

#[test]
fn console_cannot_be_exposed_more_widely_than_the_client_port() {
    for (address, expected) in
        [("0.0.0.0:1", "cannot reach the client port"), ("http://x", "must be PORT or HOST:PORT")]
    {
        let output = quorate(&["server", "--console", address], &[]);
        assert!(
            !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(expected),
            "{output:?}"
        );
    }
}

#[test]
fn streams_require_authentication_and_are_not_rendered_as_pages() {
    let (_guard, dir) = scratch();
    let ca = Ca::new(&dir, "ca");
    let (cert, key) = ca.sign(&dir, "node");
    let (ca, cert, key) = (ca.file.display(), cert.display(), key.display());
    let line = format!(
        "eventstore --mem-db --node-port PORT1 --replication-port PORT2 --certificate-file {cert} \
         --certificate-private-key-file {key} --trusted-root-certificates-path {ca}"
    );
    let console = ConsoleUnderTest::start(&dir, &line, &format!("--cacert {ca}"));
    wait_until("accounts", || console.call("api/cluster", "-u ops:changeit").0 == 200)
        .expect("the default accounts are created");
    let event = "-H Content-Type:application/xml -H ES-EventType:T -d <script/>";
    assert_eq!(console.call("api/eventstore/streams/s", &format!("-u admin:changeit {event}")).0, 201);
    let (status, response) = console.call("api/eventstore/streams/s/0?format=xml", "-i -u admin:changeit");
    assert!(
        status == 200 && response.contains("application/octet-stream") && response.contains("no-store"),
        "{response}"
    );
    for (path, credentials) in
        [("cluster", ""), ("eventstore/streams/s", ""), ("eventstore/streams/$all", "-u ops:changeit")]
    {
        assert_eq!(console.call(&format!("api/{path}"), credentials).0, 401, "{path}");
    }
    assert_eq!(console.call(RANGE_PATH, "-d {}").0, 404);
}

#[test]
fn console_cannot_bypass_the_balsa_token() {
    let (_guard, dir) = scratch();
    let line =
        "HTTP_SERVER_PORT=PORT1 RAFT_SERVER_PORT=PORT2 RAFT_NODE_ID=n RAFT_VOLUME_DIR=n HTTP_TOKEN=t balsa";
    let console = ConsoleUnderTest::start(&dir, line, "");
    assert_eq!(console.access_statuses(""), [401, 404, 404, 404]);
    assert_eq!(console.access_statuses("-H Content-Type:application/x-www-form-urlencoded")[0], 401);
    assert_eq!(console.access_statuses("--oauth2-bearer t"), [200, 404, 404, 404]);
    assert_eq!(console.call("api/balsa/keys", "").0, 401);
}

#[test]
fn follower_reports_other_members_and_notices_when_they_stop() {
    let (_guard, dir) = scratch();
    let line = |name| {
        format!("etcd2 -name {name} -data-dir {name} -addr 127.0.0.1:PORT1 -peer-addr 127.0.0.1:PORT2")
    };
    let first = ConsoleUnderTest::start(&dir, &line("a"), "");
    let member = first.json("api/cluster", "")["cluster"]["members"][0].take();
    let [id, peer] =
        [&member["id"], &member["peerUrls"][0]].map(|text| text.as_str().expect("the value is a string"));
    let second = ConsoleUnderTest::start(
        &dir,
        &format!("{} -peers {}", line("b"), peer.trim_start_matches("http://")),
        "",
    );
    let data_of_first =
        || second.json("api/cluster", "")["samples"].as_array()?.last()?["members"][id]["data"].as_u64();
    wait_until("a sample from the first member arrives", || data_of_first() > Some(0))
        .expect("the wait does not time out");
    let put = || second.call("api/etcd2/v2/keys/k", "-XPUT -d value=v").0;
    wait_until("a write that is not redirected", || matches!(put(), 200 | 201))
        .expect("the wait does not time out");
    let local_id = second.json("api/cluster", "")["cluster"]["own"].take();
    let local_id =
        u64::from_str_radix(local_id.as_str().expect("an ID is present"), 16).expect("the ID is hexadecimal");
    assert!(unauthenticated_status_query(peer, local_id).contains("has not connected as a member"));
    drop(first);
    wait_until("samples from the first member stop", || data_of_first().is_none())
        .expect("the wait does not time out");
}

/// Returns the response to an unauthenticated status query that is sent to a peer port in the name of another
/// member.
fn unauthenticated_status_query(peer: &str, member: u64) -> String {
    let query = [&b"\x12\0IOJQ\x02\x06"[..], &member.to_le_bytes(), &[0; 16]].concat();
    let head = [query.len() as u32 + 4, crc32c::crc32c(&query)].map(u32::to_le_bytes);
    let mut stream = std::net::TcpStream::connect(peer.trim_start_matches("http://"))
        .expect("the connection is established");
    stream.write_all(&[head.concat(), query].concat()).expect("the data can be sent");
    let mut response = Vec::new();
    stream.read_to_end(&mut response).expect("the server responds");
    String::from_utf8_lossy(&response).into_owned()
}
