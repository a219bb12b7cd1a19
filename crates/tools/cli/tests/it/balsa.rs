//! End-to-end tests of `quorate balsa`: the workflow that balsa's users know, with their curl commands and
//! console output, and its behavior when nodes are killed, wiped, or sent invalid requests.

mod restore;
mod tls;

use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_interop::{Process, WAIT_MAX, free_port, http_get, wait_until};

use super::{binary, quorate, scratch};

/// A balsa node, configured by the variables that balsa's users set.
struct BalsaNode {
    name: &'static str,
    http_port: u16,
    raft_port: u16,
    volume: PathBuf,
    log: PathBuf,
    variables: Vec<(&'static str, String)>,
    process: Option<Process>,
}

impl BalsaNode {
    fn new(dir: &Path, name: &'static str) -> Self {
        Self {
            name,
            http_port: free_port(),
            raft_port: free_port(),
            volume: dir.join(name),
            log: dir.join(format!("{name}.log")),
            variables: Vec::new(),
            process: None,
        }
    }

    fn with_variable(mut self, variable: &'static str, text: &str) -> Self {
        self.variables.push((variable, text.to_owned()));
        self
    }

    fn environment(&self) -> Vec<(&'static str, String)> {
        let mut all = vec![
            ("HTTP_SERVER_PORT", self.http_port.to_string()),
            ("RAFT_SERVER_PORT", self.raft_port.to_string()),
            ("RAFT_NODE_ID", self.name.to_owned()),
            ("RAFT_VOLUME_DIR", self.volume.display().to_string()),
        ];
        all.extend(self.variables.iter().cloned());
        all
    }

    fn start(&mut self) {
        self.spawn();
        self.wait_until_ready();
    }

    fn spawn(&mut self) {
        let mut command = Command::new(binary());
        command.arg("balsa").env_clear().envs(self.environment());
        self.process = Some(Process::start(&mut command, &self.log).expect("the node starts"));
    }

    /// Starts the node with the example script, as users do.
    fn start_by_script(&mut self) {
        let script = examples().join(format!("start{}.sh", self.name));
        let mut command = Command::new(script);
        command.envs(self.environment()).env("BALSA", binary());
        self.process = Some(Process::start(&mut command, &self.log).expect("the node starts"));
        self.wait_until_ready();
    }

    fn wait_until_ready(&mut self) {
        let name = self.name;
        let ready = wait_until(&format!("{name} is ready"), || {
            http_get(&self.address(), "/readyz").is_ok_and(|(status, _)| status == 200)
        });
        ready.unwrap_or_else(|error| panic!("{error:#}\n{}", self.output()));
    }

    fn address(&self) -> String {
        format!("127.0.0.1:{}", self.http_port)
    }

    fn output(&self) -> String {
        self.process.as_ref().map(Process::output).unwrap_or_default()
    }

    fn get(&self, path: &str) -> (u16, String) {
        http_get(&self.address(), path).unwrap_or_else(|error| panic!("{path}: {error:#}\n{}", self.output()))
    }

    fn get_json(&self, path: &str) -> serde_json::Value {
        let (status, body) = self.get(path);
        assert_eq!(status, 200, "{path}: {body}\n{}", self.output());
        serde_json::from_str(&body).expect("the response is JSON")
    }

    /// Joins `joiner` to this node with the curl command from the documentation.
    fn curl_join(&self, joiner: &Self) {
        let url = format!(
            "http://localhost:{}/join?nodeId={}&raftPort={}",
            self.http_port, joiner.name, joiner.raft_port
        );
        let curl_output = Command::new("curl").args(["-s", "-f", &url]).output().expect("curl is installed");
        let (reply, stderr) = (&curl_output.stdout, &curl_output.stderr);
        let printed = String::from_utf8_lossy(reply);
        assert!(
            curl_output.status.success(),
            "{url}: {printed}{}\n{}",
            String::from_utf8_lossy(stderr),
            self.output()
        );
        let reply: serde_json::Value = serde_json::from_slice(reply).expect("the response is JSON");
        assert_eq!(reply["settled"], true, "{reply}");
        let joined = reply["members"].as_array().into_iter().flatten();
        let joined: Vec<_> = joined.filter(|member| member["node_id"] == joiner.name).collect();
        assert_eq!(joined.len(), 1, "{reply}");
        assert_eq!(joined[0]["suffrage"], "Voter", "{reply}");
    }

    /// Asserts that the console output contains these lines in this order. `*` matches any text within a
    /// line.
    fn assert_printed(&self, lines: &[&str]) {
        let output = self.output();
        let mut rest = output.lines();
        for line in lines {
            let is_present = rest.any(|printed| matches(printed, line));
            assert!(
                is_present,
                "{} did not print {line:?}, or printed it out of order:\n{output}",
                self.name
            );
        }
    }

    /// Asserts that the console output contains none of these texts.
    fn assert_not_printed(&self, texts: &[&str]) {
        let output = self.output();
        for text in texts {
            assert!(!output.contains(text), "{} printed {text:?}:\n{output}", self.name);
        }
    }

    fn kill(&mut self) {
        self.process = None;
    }

    fn terminate(&mut self) {
        let mut process = self.process.take().expect("the node is running");
        process.signal("TERM").expect("the signal can be sent");
        let status = process.wait(WAIT_MAX).expect("the process exits");
        assert!(status.success(), "{status}\n{}", process.output());
    }
}

fn matches(text: &str, pattern: &str) -> bool {
    let mut parts = pattern.split('*');
    let first = parts.next().unwrap_or("");
    let Some(mut rest) = text.strip_prefix(first) else { return false };
    let parts: Vec<&str> = parts.collect();
    let Some((last, middle)) = parts.split_last() else { return rest.is_empty() };
    for part in middle {
        match rest.find(part) {
            Some(offset) => rest = &rest[offset + part.len()..],
            None => return false,
        }
    }
    rest.ends_with(last)
}

fn examples() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../examples/balsa")
}

fn leader(nodes: &[BalsaNode]) -> usize {
    let mut leader_index = None;
    wait_until("a leader", || {
        leader_index = nodes.iter().position(|node| {
            node.process.is_some()
                && http_get(&node.address(), "/status")
                    .is_ok_and(|(status, body)| status == 200 && body.contains(r#""state":"Leader""#))
        });
        leader_index.is_some()
    })
    .expect("a leader is elected");
    leader_index.expect("the wait found a leader")
}

/// Asserts that every running node returns every key from its local state.
fn assert_all_have_keys(nodes: &[BalsaNode], keys: u64) {
    for node in nodes.iter().filter(|node| node.process.is_some()) {
        node.wait_until_caught_up();
        for key in 1..=keys {
            let got = node.get(&format!("/get?key={key}&level=local"));
            assert_eq!(got, (200, key.to_string()), "{} on {}", key, node.name);
        }
    }
}

impl BalsaNode {
    /// Waits for a linearizable read, after which this node has applied all acknowledged writes.
    fn wait_until_caught_up(&self) {
        wait_until("a linearizable read succeeds", || {
            http_get(&self.address(), "/get?key=1").is_ok_and(|(status, _)| status == 200)
        })
        .unwrap_or_else(|error| panic!("{error:#}\n{}", self.output()));
    }
}

#[test]
fn three_nodes_started_one_by_one_joined_by_curl_and_pumped_while_the_leader_dies() {
    const KEYS: u64 = 1000;
    let (_guard, dir) = scratch();
    let mut nodes = ["n1", "n2", "n3"].map(|name| BalsaNode::new(&dir, name));
    nodes.iter_mut().for_each(BalsaNode::start_by_script);
    for node in &nodes {
        let address = format!("127.0.0.1:{}", node.raft_port);
        node.assert_printed(&[
            &format!("Starting node{}", &node.name[1..]),
            "Cleaning the raft volumes.",
            "*T*+0000 [INFO] raft: initial configuration: index=0 servers=[]",
            &format!(
                "*[INFO] raft: entering follower state: follower=\"Node at {address} [Follower]\" leader="
            ),
            "*[WARN] raft: heartbeat timeout reached, starting election: last-leader=",
            &format!("*[INFO] raft: entering candidate state: node=\"Node at {address} [Candidate]\" term=2"),
            "*[DEBUG] raft: votes: needed=1",
            &format!("*[DEBUG] raft: vote granted: from={} term=2 tally=1", node.name),
            "*[INFO] raft: election won: tally=1",
            &format!("*[INFO] raft: entering leader state: leader=\"Node at {address} [Leader]\""),
        ]);
    }
    let [n1, n2, n3] = &nodes;
    n1.curl_join(n2);
    n1.curl_join(n3);
    let (a1, a2, a3) = (
        format!("127.0.0.1:{}", n1.raft_port),
        format!("127.0.0.1:{}", n2.raft_port),
        format!("127.0.0.1:{}", n3.raft_port),
    );
    let first_two_servers =
        format!("{{Suffrage:Voter ID:n1 Address:{a1}}} {{Suffrage:Voter ID:n2 Address:{a2}}}");
    n1.assert_printed(&[
        "Join handler called",
        "*/*/* *:*:* node is n2",
        &format!("INFO[*] Joining node n2 on host {a2} source=\"handler.go:28\""),
        &format!(
            "*[INFO] raft: updating configuration: command=AddStaging server-id=n2 server-addr={a2} servers=\"[{first_two_servers}]\""
        ),
        "*[INFO] raft: added peer, starting replication: peer=n2",
        &format!("*[WARN] raft: appendEntries rejected, sending older logs: peer=\"{{Voter n2 {a2}}}\" next=*"),
        &format!("*[INFO] raft: pipelining replication: peer=\"{{Voter n2 {a2}}}\""),
        "Join handler called",
        "*/*/* *:*:* node is n3",
        &format!("INFO[*] Joining node n3 on host {a3} source=\"handler.go:28\""),
        &format!(
            "*[INFO] raft: updating configuration: command=AddStaging server-id=n3 server-addr={a3} servers=\"[{first_two_servers} {{Suffrage:Voter ID:n3 Address:{a3}}}]\""
        ),
        "*[INFO] raft: added peer, starting replication: peer=n3",
        &format!("*[WARN] raft: appendEntries rejected, sending older logs: peer=\"{{Voter n3 {a3}}}\" next=*"),
        &format!("*[INFO] raft: pipelining replication: peer=\"{{Voter n3 {a3}}}\""),
    ]);
    n1.assert_not_printed(&["command=AddNonvoter", "Nonvoter"]);
    for joined in [n2, n3] {
        let address = format!("127.0.0.1:{}", joined.raft_port);
        let after: Vec<String> = joined
            .output()
            .lines()
            .skip_while(|line| !line.contains("entering leader state"))
            .map(str::to_owned)
            .collect();
        let after: Vec<&str> = after.iter().skip(1).map(String::as_str).collect();
        let expected = [
            "*[WARN] raft: failed to get previous log: previous-index=* last-index=* error=\"log not found\""
                .to_owned(),
            format!(
                "*[INFO] raft: entering follower state: follower=\"Node at {address} [Follower]\" leader={a1}"
            ),
        ];
        assert!(after.len() >= 2, "{after:#?}");
        for (line, expected) in after.iter().zip(&expected) {
            assert!(matches(line, expected), "{line:?} is not {expected:?} in {after:#?}");
        }
    }
    followers_forward_or_name_the_leader(&nodes);

    let acknowledged = dir.join("acknowledged");
    let nodes_text = nodes.iter().map(BalsaNode::address).collect::<Vec<_>>().join(" ");
    let mut pump = Command::new(examples().join("pump.sh"));
    pump.env("NODES", nodes_text).env("COUNT", KEYS.to_string()).env("ACKNOWLEDGED", &acknowledged);
    let mut pump = Process::start(&mut pump, &dir.join("pump.log")).expect("the pump starts");
    let pumped = || std::fs::read_to_string(&acknowledged).unwrap_or_default().lines().count();
    wait_until("300 keys are written", || pumped() >= 300).expect("the pump makes progress");
    let first = leader(&nodes);
    nodes[first].kill();
    assert!(pumped() < 1000, "the leader must be killed while the pump is running");
    let status = pump.wait(4 * WAIT_MAX).expect("the pump exits");
    assert!(status.success(), "{}", pump.output());
    assert_eq!(pumped(), 1000);
    assert_ne!(leader(&nodes), first);
    nodes[first].start();
    assert_all_have_keys(&nodes, KEYS);

    for node in &mut nodes {
        node.terminate();
    }
    nodes.iter_mut().for_each(BalsaNode::spawn);
    nodes.iter_mut().for_each(BalsaNode::wait_until_ready);
    assert_all_have_keys(&nodes, KEYS);
    nodes[0].assert_printed(&[
        "*[INFO] raft: initial configuration: index=* servers=\"[{Suffrage:Voter ID:*}]\"",
    ]);

    // The start script wipes the node. The others still know its name, but the old node no longer responds.
    nodes[1].kill();
    nodes[1].start_by_script();
    nodes[0].curl_join(&nodes[1]);
    assert_all_have_keys(&nodes, KEYS);
    assert_eq!(nodes[2].get_json("/members").as_array().map(Vec::len), Some(3));
}

fn followers_forward_or_name_the_leader(nodes: &[BalsaNode]) {
    let [n1, n2, _] = nodes else { panic!("expected three nodes") };
    let (status, body) = n2.get("/set?key=forwarded&value=no&forward=false");
    assert_eq!(status, 421, "{body}");
    let reply: serde_json::Value = serde_json::from_str(&body).expect("the response is JSON");
    assert_eq!(reply["leader"], format!("http://{}", n1.address()));
    assert_eq!(n2.get("/get?key=forwarded").0, 404);
    assert_eq!(n2.get("/set?key=forwarded&value=yes").0, 200);
    assert_eq!(n1.get("/get?key=forwarded"), (200, "yes".to_owned()));
    let address = n1.address();
    n2.assert_printed(&[
        "Set handler called",
        "*/*/* *:*:* Not a leader, do nothing",
        "Set handler called",
        &format!("*/*/* *:*:* Not a leader, forwarding to n1 at http://{address}"),
    ]);
    let (status, body) = n2.get("/transfer?to=n2&forward=false");
    assert!(status == 421 && body.contains(&address), "{status} {body}");
    assert_eq!(n2.get("/transfer?to=n2").0, 200, "a follower forwards the request");
    assert_eq!(n2.get_json("/status")["state"], "Leader");
    assert_eq!(n2.get("/transfer?to=n1").0, 200);
    assert_eq!(n1.get_json("/status")["state"], "Leader");
    let (status, body) = n2.get("/transfer?to=nobody");
    assert!(status == 404 && body.contains("is not a member of this cluster"), "{status} {body}");
}

#[test]
fn stale_reads_respect_max_stale() {
    let (_guard, dir) = scratch();
    let mut nodes = ["n1", "n2"].map(|name| BalsaNode::new(&dir, name));
    nodes.iter_mut().for_each(BalsaNode::start);
    nodes[0].curl_join(&nodes[1]);
    assert_eq!(nodes[0].get("/set?key=k&value=v").0, 200);
    // The staleness is unknown at first, so this read checks with the leader once.
    assert_eq!(nodes[1].get("/get?key=k&max_stale=1h"), (200, "v".to_owned()));
    nodes[0].kill();
    assert_eq!(nodes[1].get("/get?key=k&max_stale=1h&level=local"), (200, "v".to_owned()));
    assert_eq!(nodes[1].get_json("/keys?max_stale=1h")["keys"][0], "k");
    let (status, body) = nodes[1].get("/get?key=k&max_stale=0s");
    assert!(status == 503 || status == 504, "{status} {body}");
    nodes[0].start();
    assert_eq!(nodes[1].get("/get?key=k&max_stale=0s"), (200, "v".to_owned()));
}

#[test]
fn a_fourth_node_joins_after_the_log_was_compacted_and_one_leaves() {
    let (_guard, dir) = scratch();
    let small = |name| BalsaNode::new(&dir, name).with_variable("RAFT_LOG_RETAINED_BYTES", "0");
    let mut nodes = ["n1", "n2"].map(small);
    nodes.iter_mut().for_each(BalsaNode::start);
    nodes[0].curl_join(&nodes[1]);
    for key in 1..=50 {
        assert_eq!(nodes[0].get(&format!("/set?key={key}&value={key}")).0, 200);
    }
    let snapshot_index = nodes[0].get_json("/snapshot")["index"].as_u64().expect("the response has an index");
    wait_until("the log is compacted", || {
        nodes[0].get_json("/log")["first"].as_u64() > Some(snapshot_index / 2)
    })
    .expect("the log is compacted");
    let mut fourth = BalsaNode::new(&dir, "n4");
    fourth.start();
    nodes[0].curl_join(&fourth);
    assert_all_have_keys(std::slice::from_ref(&fourth), 50);
    assert_eq!(fourth.get_json("/status")["cluster_id"], nodes[0].get_json("/status")["cluster_id"]);

    let leader_index = leader(&nodes);
    assert_eq!(nodes[leader_index].get("/transfer?to=n4").0, 200);
    assert_eq!(fourth.get_json("/status")["state"], "Leader");
    assert_eq!(fourth.get("/remove?nodeId=n2").0, 200);
    let mut removed = nodes[1].process.take().expect("the node is running");
    let status = removed.wait(WAIT_MAX).expect("a removed node exits");
    assert!(
        status.success() && removed.output().contains("was removed from its cluster"),
        "{}",
        removed.output()
    );
    assert_eq!(fourth.get_json("/members").as_array().map(Vec::len), Some(2));
    assert_eq!(fourth.get("/set?key=after&value=1").0, 200);
}

#[test]
fn join_of_a_node_with_keys_is_rejected_with_advice_and_the_node_survives() {
    let (_guard, dir) = scratch();
    let mut nodes = ["n1", "n2"].map(|name| BalsaNode::new(&dir, name));
    nodes.iter_mut().for_each(BalsaNode::start);
    assert_eq!(nodes[1].get("/set?key=mine&value=1").0, 200);
    let join = format!("/join?nodeId=n2&raftPort={}", nodes[1].raft_port);
    let (status, body) = nodes[0].get(&join);
    assert_eq!(status, 409, "{body}");
    assert!(body.contains("would be lost") && body.contains("remove its data directory"), "{body}");
    assert_eq!(nodes[1].get("/get?key=mine"), (200, "1".to_owned()));
    let (status, body) = nodes[0].get(&format!("/join?nodeId=other&raftPort={}", nodes[1].raft_port));
    assert_eq!(status, 409, "{body}");
    for (path, expected) in [
        ("/join?nodeId=n2&raftPort=nine", 400),
        ("/join?nodeId=n2&raftPort=99999", 400),
        ("/join?nodeId=n2&raftPort=", 400),
    ] {
        assert_eq!(nodes[0].get(path).0, expected, "{path}");
    }
    let (status, body) = nodes[0].get(&format!("/join?nodeId=n2&raftPort={}", free_port()));
    assert_eq!(status, 502, "{body}");
    let (status, body) = nodes[0].get(&format!("/join?nodeId=n1&raftPort={}", nodes[0].raft_port));
    assert_eq!(status, 409, "{body}");

    // Apply the suggested fix: an empty volume.
    nodes[1].terminate();
    std::fs::remove_dir_all(&nodes[1].volume).expect("the volume can be removed");
    nodes[1].start();
    nodes[0].curl_join(&nodes[1]);
    nodes[0].curl_join(&nodes[1]);
    let mut imposter = BalsaNode::new(&dir, "n2");
    imposter.volume = dir.join("imposter");
    imposter.log = dir.join("imposter.log");
    imposter.start();
    let (status, body) = nodes[0].get(&format!("/join?nodeId=n2&raftPort={}", imposter.raft_port));
    assert_eq!(status, 409, "{body}");
    assert!(body.contains("a member with this name already exists"), "{body}");
    assert_eq!(nodes[0].get_json("/members").as_array().map(Vec::len), Some(2));
    assert!(imposter.process.as_mut().is_some_and(Process::is_running));
}

#[test]
fn node_joins_through_raft_join() {
    let (_guard, dir) = scratch();
    let mut initial_member = BalsaNode::new(&dir, "n1");
    initial_member.start();
    assert_eq!(initial_member.get("/set?key=1&value=1").0, 200);
    let peers = format!("127.0.0.1:{}", initial_member.raft_port);
    let mut learner =
        BalsaNode::new(&dir, "n2").with_variable("RAFT_JOIN", &peers).with_variable("RAFT_VOTER", "false");
    learner.start();
    assert_all_have_keys(std::slice::from_ref(&learner), 1);
    let reply = learner.get_json("/status");
    assert_eq!((&reply["suffrage"], &reply["leader"]), (&"Nonvoter".into(), &"n1".into()), "{reply}");
    learner.terminate();
    learner.start();
    assert_eq!(learner.get("/set?key=2&value=2").0, 200, "a learner forwards");
    assert_eq!(initial_member.get("/get?key=2"), (200, "2".to_owned()));
}

#[test]
fn startup_error_names_missing_or_malformed_variables() {
    let output = quorate(&["balsa"], &[]);
    assert_eq!(output.status.code(), Some(1));
    let reply = String::from_utf8_lossy(&output.stderr).into_owned();
    for variable in ["HTTP_SERVER_PORT", "RAFT_SERVER_PORT", "RAFT_NODE_ID", "RAFT_VOLUME_DIR"] {
        assert!(reply.contains(&format!("{variable} is not set")), "{reply}");
    }
    let (_guard, dir) = scratch();
    let volume = dir.join("n1").display().to_string();
    let base_variables = [("HTTP_SERVER_PORT", "x"), ("RAFT_SERVER_PORT", "9000"), ("RAFT_NODE_ID", "n1")];
    let mut variables = base_variables.to_vec();
    variables.push(("RAFT_VOLUME_DIR", &volume));
    let bad = quorate(&["balsa"], &variables);
    assert_eq!(bad.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&bad.stderr).contains("HTTP_SERVER_PORT: \"x\" is not a port"));
    assert!(!Path::new(&volume).exists(), "the volume must not be created");
    assert_eq!(quorate(&["balsa", "--data-dir", "x"], &variables).status.code(), Some(2));
    let help = quorate(&["balsa", "--help"], &[]);
    assert!(help.status.success() && String::from_utf8_lossy(&help.stdout).contains("RAFT_NODE_ID"));
}

#[test]
fn binary_invoked_as_balsa_runs_a_node() {
    let (_guard, dir) = scratch();
    let link = dir.join("balsa");
    std::os::unix::fs::symlink(binary(), &link).expect("create the symlink");
    let mut node = BalsaNode::new(&dir, "n1");
    let mut command = Command::new(&link);
    command.env_clear().envs(node.environment());
    node.process = Some(Process::start(&mut command, &node.log).expect("the node starts"));
    node.wait_until_ready();
    assert_eq!(node.get_json("/status")["node_id"], "n1");
    node.terminate();
    let help = Command::new(&link).arg("--help").output().expect("the binary runs");
    assert!(String::from_utf8_lossy(&help.stdout).contains("RAFT_VOLUME_DIR"));
}
