//! An operator's week, with the same administrative commands in every mode: start, status, add a user, replace a
//! member, back up, lose everything, restore, upgrade, and recover from a lost quorum.
//!
//! It follows `docs/backup-restore.md`, `docs/upgrades.md` and `docs/disaster-recovery.md`. Only the command that
//! starts a member and the API through which data is written differ between the modes.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use quorate_colonies_wire::PrivateKey;
use quorate_interop::{Process, WAIT_MAX, free_ports, wait_until};
use serde_json::Value;

use super::{binary, scratch};

const MEMBERS: [u16; 3] = [0, 1, 2];
/// The offsets of a member's ports. The third is for Colonies, or for Event Store in `quorate start`.
const CLIENT: u16 = 0;
const PEER: u16 = 1;
const SECOND_API: u16 = 2;
const PORTS_PER_MEMBER: u16 = 3;
const ROOT_PASSWORD: &str = "the-root-password";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Start,
    Server,
    Etcd2,
    Balsa,
    Colonies,
    EventStore,
}

/// Three machines, each with its own working directory, in which the data directory is `data`.
struct Site {
    mode: Mode,
    dir: PathBuf,
    first_port: u16,
    owner: PrivateKey,
    processes: [Option<Process>; 3],
    starts: usize,
    /// The names that have been written, and that must be readable.
    written: Vec<&'static str>,
}

/// The commands that differ between the modes.
impl Site {
    fn usual_command(&self, member: u16) -> String {
        let (name, [client, peer, api]) =
            (self.name(member), [CLIENT, PEER, SECOND_API].map(|port| self.port(member, port)));
        let listed = |entry: &dyn Fn(u16) -> String| MEMBERS.map(entry).join(",");
        let first_peer = self.address(0, PEER);
        match self.mode {
            Mode::Start => "quorate start --config quorate.toml".to_owned(),
            Mode::Server => format!(
                "quorate server --name {name} --data-dir data --listen-client-urls http://127.0.0.1:{client} \
                 --advertise-client-urls http://127.0.0.1:{client} --listen-peer-urls http://127.0.0.1:{peer} \
                 --initial-advertise-peer-urls http://127.0.0.1:{peer} --initial-cluster {}",
                listed(&|other| format!("{}=http://{}", self.name(other), self.address(other, PEER)))
            ),
            Mode::Etcd2 => format!(
                "quorate etcd2 -name {name} -data-dir data -addr 127.0.0.1:{client} -peer-addr 127.0.0.1:{peer} {}",
                if member == 0 { String::new() } else { format!("-peers {first_peer}") }
            ),
            Mode::Balsa => format!(
                "RAFT_NODE_ID={name} RAFT_VOLUME_DIR=data HTTP_SERVER_PORT={client} RAFT_SERVER_PORT={peer} {} quorate balsa",
                if member == 0 { String::new() } else { format!("RAFT_JOIN={first_peer}") }
            ),
            Mode::Colonies => format!(
                "quorate colonies server start --insecure --port {api} --etcdname {name} --etcdhost 127.0.0.1 \
                 --etcdclientport {client} --etcdpeerport {peer} --etcddatadir data --initial-cluster {}",
                listed(&|other| format!(
                    "{}={}:1:{}",
                    self.name(other),
                    self.address(other, PEER),
                    self.port(other, SECOND_API)
                ))
            ),
            Mode::EventStore => format!(
                "quorate eventstore --insecure --db data --node-port {client} --replication-port {peer} \
                 --cluster-size 3 --gossip-seed {}",
                listed(&|other| self.address(other, CLIENT))
            ),
        }
    }

    fn write_configuration(&self, member: u16) {
        let members = MEMBERS.map(|other| format!("{}={}", self.name(other), self.address(other, PEER)));
        let [client, peer, api] = [CLIENT, PEER, SECOND_API].map(|port| self.address(member, port));
        let text = format!(
            "name = '{}'\ndata_dir = 'data'\napis = ['etcd3', 'eventstore']\ncluster.members = {members:?}\n\
             peer.listen = ['{peer}']\netcd3.listen = ['{client}']\neventstore.listen = ['{api}']\n\
             auth.root_password = '{ROOT_PASSWORD}'\nauth.bcrypt_cost = 4\n",
            self.name(member)
        );
        std::fs::write(self.machine(member).join("quorate.toml"), text).expect("the file can be written");
    }

    fn joining_command(&self, member: u16) -> String {
        self.usual_command(member)
            + match self.mode {
                Mode::Start => " --cluster-state existing",
                Mode::Server | Mode::Colonies => " --initial-cluster-state existing",
                Mode::Etcd2 | Mode::Balsa | Mode::EventStore => "",
            }
    }

    fn forcing_command(&self, member: u16) -> String {
        match self.mode {
            Mode::Balsa => format!("RAFT_FORCE_NEW_CLUSTER=true {}", self.usual_command(member)),
            _ => format!("{} --force-new-cluster", self.usual_command(member)),
        }
    }

    /// Returns the commands that write `name` through the mode's own API, and that succeed if it exists.
    fn data_commands(&self, member: u16, name: &str) -> [String; 2] {
        let (client, api) = (self.address(member, CLIENT), self.port(member, SECOND_API));
        let (write, read) = match self.mode {
            Mode::Start => (
                format!("quorate ctl put {name} {name} && quorate stream append {name} {name}"),
                format!(
                    "quorate ctl get {name} --print-value-only | grep -q . && quorate stream read {name}"
                ),
            ),
            Mode::Server => (format!("quorate ctl put {name} {name}"), format!("quorate ctl get {name}")),
            Mode::Etcd2 => (
                format!("curl -fsSL -XPUT {client}/v2/keys/{name} -d value={name}"),
                format!("curl -fsSL '{client}/v2/keys/{name}?quorum=true'"),
            ),
            Mode::Balsa => (
                format!("curl -fsSL '{client}/set?key={name}&value={name}&forward=true'"),
                format!("curl -fsSL '{client}/get?key={name}'"),
            ),
            Mode::Colonies => (
                format!(
                    "quorate colonies colony add --port {api} --name {name} --colonyid $(printf %064x $$)"
                ),
                format!("quorate colonies colony ls --port {api}"),
            ),
            Mode::EventStore => {
                (format!("quorate stream append {name} {name}"), format!("quorate stream read {name}"))
            }
        };
        [write, format!("({read}) | grep {name}")]
            .map(|command| format!("export QUORATE_ENDPOINTS={client}; {command}"))
    }
}

impl Site {
    fn new(mode: Mode, dir: &Path) -> Self {
        let site = Self {
            mode,
            dir: dir.to_owned(),
            first_port: free_ports(3 * PORTS_PER_MEMBER),
            owner: PrivateKey::generate().expect("a key can be generated"),
            processes: [None, None, None],
            starts: 0,
            written: Vec::new(),
        };
        for member in MEMBERS {
            std::fs::create_dir(site.machine(member)).expect("the directory can be created");
            site.write_configuration(member);
        }
        site
    }

    fn port(&self, member: u16, offset: u16) -> u16 {
        self.first_port + member * PORTS_PER_MEMBER + offset
    }

    fn address(&self, member: u16, offset: u16) -> String {
        format!("127.0.0.1:{}", self.port(member, offset))
    }

    fn name(&self, member: u16) -> String {
        if self.mode == Mode::EventStore { self.address(member, CLIENT) } else { format!("m{member}") }
    }

    fn machine(&self, member: u16) -> PathBuf {
        self.dir.join(format!("machine{member}"))
    }

    fn shell(&self, member: u16, script: &str) -> Command {
        let path =
            format!("{}:/usr/bin:/bin", binary().parent().expect("the binary is in a directory").display());
        let mut command = Command::new("sh");
        command.args(["-c", script]).current_dir(self.machine(member)).env_clear().env("PATH", path);
        if self.mode == Mode::Colonies {
            command
                .env("COLONIES_SERVER_ID", hex::encode(self.owner.identity()))
                .env("COLONIES_SERVER_PRVKEY", self.owner.reveal());
            command.env("COLONIES_TLS", "false").env("COLONIES_SERVER_HOST", "127.0.0.1");
        }
        command
    }

    /// Runs a script on a machine, with the connection variables that an operator would have set.
    fn output(&self, member: u16, script: &str) -> Output {
        let mut command = self.shell(member, script);
        command.env("QUORATE_ENDPOINTS", MEMBERS.map(|member| self.address(member, CLIENT)).join(","));
        command.env("QUORATE_COMMAND_TIMEOUT", "60s");
        if self.mode == Mode::Start {
            command.env("QUORATE_USER", "root").env("QUORATE_PASSWORD", ROOT_PASSWORD);
        }
        command.output().expect("the shell runs")
    }

    fn json(&self, member: u16, script: &str) -> Value {
        let output = self.output(member, &format!("{script} --json"));
        assert!(output.status.success(), "{script}: {output:?}\n{}", self.logs());
        serde_json::from_slice(&output.stdout).expect("the output is JSON")
    }

    fn logs(&self) -> String {
        self.processes.iter().flatten().map(Process::output).collect::<Vec<_>>().join("\n")
    }

    /// Repeats a script until it succeeds, because an election may happen at any time on a busy machine.
    fn eventually(&self, script: &str) {
        let mut last = None;
        let result = wait_until(script, || last.insert(self.output(0, script)).status.success());
        assert!(result.is_ok(), "{script}: {last:?}\n{}", self.logs());
    }

    fn start(&mut self, member: u16, command: &str) {
        self.starts += 1;
        let log = self.dir.join(format!("start{}-machine{member}.log", self.starts));
        let process = Process::start(&mut self.shell(member, &format!("exec env {command}")), &log);
        self.processes[usize::from(member)] = Some(process.expect("the process starts"));
    }

    /// Starts all members. Where the others join the first one, it must be running before them.
    fn start_all(&mut self, commands: [String; 3]) -> Value {
        for (member, command) in MEMBERS.into_iter().zip(commands) {
            self.start(member, &command);
            if matches!(self.mode, Mode::Etcd2 | Mode::Balsa) {
                self.wait_for_voters(member + 1);
            }
        }
        self.wait_for_voters(3)
    }

    fn stop(&mut self, member: u16) {
        let mut process = self.processes[usize::from(member)].take().expect("the member is running");
        process.signal("TERM").expect("the signal is sent");
        assert!(process.wait(WAIT_MAX).expect("the member stops").success(), "{}", process.output());
    }

    fn lose(&mut self, member: u16) {
        self.processes[usize::from(member)].take().expect("the member is running").kill();
        std::fs::remove_dir_all(self.machine(member).join("data")).expect("the directory can be removed");
    }

    /// Waits until the cluster consists of `count` voters that are all ready, and returns its status.
    fn wait_for_voters(&self, count: u16) -> Value {
        let mut status = Value::Null;
        let result = wait_until("the voters", || {
            status =
                serde_json::from_slice(&self.output(0, "quorate status --json").stdout).unwrap_or_default();
            let members = status["members"].as_array().map_or(&[][..], Vec::as_slice);
            let is_voting = |member: &Value| member["state"] == "up" && member["is_learner"] == false;
            status["has_quorum"] == true
                && members.len() == usize::from(count)
                && members.iter().all(is_voting)
        });
        assert!(result.is_ok(), "expected {count} voters: {status}\n{}", self.logs());
        (0..count).for_each(|member| {
            self.eventually(&format!("curl -fsS {}/readyz", self.address(member, CLIENT)))
        });
        status
    }

    fn write(&mut self, member: u16, name: &'static str) {
        let [write, exists] = self.data_commands(member, name);
        self.eventually(&format!("({write}) || ({exists})"));
        self.written.push(name);
    }

    /// Starts a member that `change` has added, and makes it a voter.
    fn join(&mut self, member: u16, change: &Value) {
        self.start(member, &self.joining_command(member));
        if change["member"]["is_learner"] == true {
            self.eventually(&format!("quorate member promote {}", self.name(member)));
        }
        self.wait_for_voters(member + 1);
    }

    fn check_data(&self) {
        for member in MEMBERS {
            self.written.iter().for_each(|name| self.eventually(&self.data_commands(member, name)[1]));
        }
        self.eventually("quorate user show ann");
    }
}

fn replace_a_member(site: &mut Site) {
    site.lose(2);
    let replace = format!("quorate member replace {}", site.name(2));
    assert_eq!(site.output(0, &replace).status.code(), Some(9), "a replacement needs confirmation");
    let change = site.json(0, &format!("{replace} --yes"));
    site.join(2, &change);
}

/// Takes a backup, writes once more, loses all machines, and restores with the commands that `restore` prints.
fn back_up_and_restore(site: &mut Site, old_status: &Value) {
    site.eventually("quorate backup ../all.backup");
    assert_eq!(site.json(0, "quorate backup verify ../all.backup")["cluster_id"], old_status["cluster_id"]);
    site.write(0, "after-the-backup");
    site.written.pop();
    MEMBERS.into_iter().for_each(|member| site.lose(member));
    let commands = MEMBERS.map(|member| {
        let place = if site.mode == Mode::Start { "--config quorate.toml" } else { "--data-dir data" };
        let restore = format!(
            "quorate restore - {place} --name {} --bump-revision 1000000 < ../all.backup",
            site.name(member)
        );
        let command = site.json(member, &restore)["start"][0]["command"]
            .as_str()
            .expect("a command is printed")
            .to_owned();
        assert_eq!(site.output(member, &restore).status.code(), Some(8), "a second restore is refused");
        match site.mode {
            // A backup records only the API port of its own server, and these servers share a host.
            Mode::Colonies => {
                let recorded = command
                    .split(' ')
                    .skip_while(|word| *word != "--port")
                    .nth(1)
                    .expect("the port is named");
                command.replacen(
                    &format!("--port {recorded}"),
                    &format!("--port {}", site.port(member, SECOND_API)),
                    1,
                )
            }
            _ => command,
        }
    });
    assert_ne!(site.start_all(commands)["cluster_id"], old_status["cluster_id"]);
    site.check_data();
    assert!(!site.output(0, &site.data_commands(0, "after-the-backup")[1]).status.success());
    let overwrite = site.output(0, "quorate backup ../all.backup");
    assert_eq!(
        overwrite.status.code(),
        Some(8),
        "the backup of the lost cluster is not replaced: {overwrite:?}"
    );
}

fn upgrade(site: &mut Site) {
    for (member, name) in MEMBERS.into_iter().zip(["upgrade-a", "upgrade-b", "upgrade-c"]) {
        site.stop(member);
        site.write((member + 1) % 3, name);
        site.start(member, &site.usual_command(member));
        site.wait_for_voters(3);
    }
}

fn recover_from_a_lost_quorum(site: &mut Site) {
    // The remaining member must have received all writes, or the recovery may lose them.
    site.write(0, "before-the-disaster");
    [1, 2].into_iter().for_each(|member| site.lose(member));
    site.eventually("quorate status --json | grep '\"has_quorum\":false'");
    site.stop(0);
    site.start(0, &site.forcing_command(0));
    site.wait_for_voters(1);
    site.stop(0);
    site.start(0, &site.usual_command(0));
    site.wait_for_voters(1);
    for member in [1, 2] {
        let [client, peer] = [CLIENT, PEER].map(|port| site.address(member, port));
        let add = format!(
            "quorate member add {} --peer-urls http://{peer} --client-urls http://{client}",
            site.name(member)
        );
        let change = site.json(0, &add);
        site.join(member, &change);
    }
}

fn run_week(mode: Mode) {
    let (_guard, dir) = scratch();
    let mut site = Site::new(mode, &dir);
    let status = site.start_all(MEMBERS.map(|member| site.usual_command(member)));
    site.write(0, "monday");
    site.eventually("echo her-password | quorate user add ann || quorate user show ann");
    replace_a_member(&mut site);
    site.write(2, "tuesday");
    back_up_and_restore(&mut site, &status);
    site.write(1, "wednesday");
    upgrade(&mut site);
    recover_from_a_lost_quorum(&mut site);
    site.write(2, "friday");
    site.check_data();
}

#[test]
fn with_quorate_start() {
    run_week(Mode::Start);
}

#[test]
#[ignore = "part of 'cargo xtask test --full'"]
fn with_eventstore() {
    run_week(Mode::EventStore);
}

#[test]
#[ignore = "part of 'cargo xtask test --full'"]
fn with_server() {
    run_week(Mode::Server);
}

#[test]
#[ignore = "part of 'cargo xtask test --full'"]
fn with_etcd2() {
    run_week(Mode::Etcd2);
}

#[test]
#[ignore = "part of 'cargo xtask test --full'"]
fn with_balsa() {
    run_week(Mode::Balsa);
}

#[test]
#[ignore = "part of 'cargo xtask test --full'"]
fn with_colonies() {
    run_week(Mode::Colonies);
}
