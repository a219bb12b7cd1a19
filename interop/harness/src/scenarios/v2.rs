//! The v2 API, as served by `quorate server --enable-v2` and by `quorate etcd2`.

use std::path::Path;
use std::process::{Command, Output};

use anyhow::{Context as _, ensure};
use quorate_interop::{Cluster, Process, WAIT_MAX, free_port, http_get, wait_until};

use super::CLUSTER_SIZE;
use crate::tools::{Tools, output};

const FLAGS: [&str; 1] = ["--enable-v2"];

fn script(tools: &Tools, name: &str) -> anyhow::Result<Command> {
    let mut command = Command::new(tools.python.as_ref().context("Python is not available")?);
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("../python").join(name));
    Ok(command)
}

/// A client that a scenario runs against all members of a cluster.
type ClientRun = fn(&Tools, &str, &[&str]) -> anyhow::Result<()>;

fn python_etcd(tools: &Tools, endpoints: &str, extra: &[&str]) -> anyhow::Result<()> {
    output(script(tools, "smoke_v2.py")?.arg(endpoints).args(extra)).map(drop)
}

fn node_etcd(tools: &Tools, endpoints: &str, extra: &[&str]) -> anyhow::Result<()> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../node/v2.mjs");
    let dir = tools.node.as_ref().context("the npm package directory is not available")?;
    output(Command::new("node").arg(script).arg(endpoints).args(extra).env("NODE_DIR", dir)).map(drop)
}

/// Runs Go's `go.etcd.io/etcd/client/v2`.
fn go_client(tools: &Tools, endpoints: &str, extra: &[&str]) -> anyhow::Result<()> {
    let extra: Vec<&str> = extra.iter().map(|&flag| if flag == "--old" { "-old" } else { flag }).collect();
    tools.go(&[&["v2", "-endpoints", endpoints], &extra[..]].concat()).map(drop)
}

fn on_servers(tools: &Tools, scratch: &Path, run: ClientRun) -> anyhow::Result<()> {
    let mut cluster = Cluster::configure(&tools.binary, scratch, CLUSTER_SIZE, &FLAGS)?;
    cluster.start_all()?;
    run(tools, &cluster.endpoints(), &[])?;
    cluster.terminate()
}

/// Runs a client against three etcd 0.4 style machines, whose followers redirect clients to the leader.
fn on_machines(tools: &Tools, scratch: &Path, run: ClientRun) -> anyhow::Result<()> {
    let address = || format!("127.0.0.1:{}", free_port());
    let peers: Vec<String> = (0..CLUSTER_SIZE).map(|_| address()).collect();
    let (mut clients, mut machines) = (Vec::new(), Vec::new());
    for (number, peer) in peers.iter().enumerate() {
        let (name, client) = (format!("machine{}", number + 1), address());
        let mut command = Command::new(&tools.binary);
        command.env_clear().args(["etcd2", "-name", &name, "-addr", &client, "-peer-addr", peer]);
        command.arg("-data-dir").arg(scratch.join(&name));
        if number > 0 {
            command.args(["-peers", &peers[..number].join(",")]);
        }
        let mut machine = Process::start(&mut command, &scratch.join(format!("{name}.log")))?;
        machine.wait_for_output("ready to serve client requests").with_context(|| name)?;
        machines.push(machine);
        clients.push(client);
    }
    run(tools, &clients.join(","), &["--old"])?;
    for mut machine in machines {
        machine.signal("TERM")?;
        let status = machine.wait(WAIT_MAX)?;
        ensure!(status.success(), "a machine exited with {status}");
    }
    Ok(())
}

pub fn python_on_servers(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    on_servers(tools, scratch, python_etcd)
}

pub fn python_on_machines(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    on_machines(tools, scratch, python_etcd)
}

pub fn node_on_servers(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    on_servers(tools, scratch, node_etcd)
}

pub fn node_on_machines(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    on_machines(tools, scratch, node_etcd)
}

pub fn go_on_servers(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    on_servers(tools, scratch, go_client)
}

pub fn go_on_machines(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    on_machines(tools, scratch, go_client)
}

pub fn etcdctl_on_machines(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    on_machines(tools, scratch, |tools, endpoints, _| {
        for endpoint in endpoints.split(',') {
            // Without `--no-sync`, etcdctl requests the member list, which etcd 0.4 does not have.
            let run = |arguments: &[&str]| {
                output(etcdctl_command(tools, endpoint)?.arg("--no-sync").args(arguments))
            };
            check_keys_with_etcdctl(&run)?;
            run(&["rm", "--recursive", "/ctl"])?;
        }
        Ok(())
    })
}

fn etcdctl_command(tools: &Tools, endpoint: &str) -> anyhow::Result<Command> {
    let mut command = Command::new(tools.etcdctl.as_ref().context("etcdctl is not available")?);
    command.env("ETCDCTL_API", "2").args(["--endpoints", &format!("http://{endpoint}")]);
    Ok(command)
}

/// A function that runs etcdctl with the given arguments and returns its output.
type EtcdctlRunner<'a> = &'a dyn Fn(&[&str]) -> anyhow::Result<String>;

fn expect_output(run: EtcdctlRunner<'_>, arguments: &[&str], expected: &str) -> anyhow::Result<()> {
    let printed = run(arguments)?;
    ensure!(printed.trim() == expected, "{arguments:?} printed {printed:?}, but expected {expected:?}");
    Ok(())
}

fn check_keys_with_etcdctl(run: EtcdctlRunner<'_>) -> anyhow::Result<()> {
    expect_output(run, &["set", "/ctl/a", "1"], "1")?;
    expect_output(run, &["get", "--quorum", "/ctl/a"], "1")?;
    ensure!(run(&["mk", "/ctl/a", "2"]).is_err(), "creating an existing key succeeded");
    expect_output(run, &["set", "/ctl/a", "2", "--swap-with-value", "1"], "2")?;
    run(&["setdir", "/ctl/dir", "--ttl", "100"])?;
    expect_output(run, &["ls", "--recursive", "--sort", "-p", "--quorum", "/ctl"], "/ctl/a\n/ctl/dir/")
}

/// Creates users and roles through one member, and checks them through another.
fn check_users_with_etcdctl(tools: &Tools, cluster: &Cluster) -> anyhow::Result<()> {
    let (one, other) = (&cluster.members[0].client, &cluster.members[CLUSTER_SIZE - 1].client);
    let execute = |endpoint: &str, user: &str, arguments: &[&str]| -> anyhow::Result<Output> {
        let mut command = etcdctl_command(tools, endpoint)?;
        if !user.is_empty() {
            command.args(["-u", user]);
        }
        command.args(arguments).output().context("etcdctl")
    };
    let run = |endpoint: &str, user: &str, arguments: &[&str]| -> anyhow::Result<String> {
        let output = execute(endpoint, user, arguments)?;
        ensure!(output.status.success(), "{arguments:?} as {user:?}: {output:?}");
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    };
    const ROOT: &str = "root:rootpw";
    run(one, "", &["user", "add", ROOT])?;
    run(one, "", &["role", "add", "ctl"])?;
    run(one, "", &["role", "grant", "ctl", "--path", "/ctl/*", "--readwrite"])?;
    run(one, "", &["user", "add", "someone:pw"])?;
    run(one, "", &["user", "grant", "someone", "--roles", "ctl"])?;
    run(one, "", &["auth", "enable"])?;
    expect_output(&|arguments| run(other, "someone:pw", arguments), &["set", "/ctl/x", "1"], "1")?;
    for (user, arguments) in [
        ("someone:pw", &["set", "/other", "1"][..]),
        ("someone:guess", &["get", "/ctl/x"]),
        ("someone:pw", &["user", "list"]),
        ("", &["auth", "disable"]),
    ] {
        let output = execute(other, user, arguments)?;
        ensure!(!output.status.success(), "{arguments:?} as {user:?} was not rejected: {output:?}");
    }
    expect_output(&|arguments| run(other, ROOT, arguments), &["user", "list"], "root\nsomeone")?;
    expect_output(&|arguments| run(other, ROOT, arguments), &["role", "list"], "ctl\nguest\nroot")?;
    run(other, ROOT, &["auth", "disable"])?;
    for arguments in [["user", "remove", "someone"], ["role", "remove", "ctl"], ["user", "remove", "root"]] {
        run(one, "", &arguments)?;
    }
    run(one, "", &["rm", "--recursive", "/ctl"]).map(drop)
}

/// Runs etcdctl against each member.
pub fn etcdctl_on_servers(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    let mut cluster = Cluster::configure(&tools.binary, scratch, CLUSTER_SIZE, &FLAGS)?;
    cluster.start_all()?;
    for member in &cluster.members {
        let run = |arguments: &[&str]| output(etcdctl_command(tools, &member.client)?.args(arguments));
        check_keys_with_etcdctl(&run)?;
        let members = run(&["member", "list"])?;
        ensure!(
            members.lines().count() == CLUSTER_SIZE && members.contains("isLeader=true"),
            "members: {members}"
        );
        let health = run(&["cluster-health"])?;
        ensure!(health.contains("cluster is healthy"), "health: {health}");
        run(&["rm", "--recursive", "/ctl"])?;
    }
    check_users_with_etcdctl(tools, &cluster)?;
    cluster.terminate()
}

/// A real etcd server with the v2 API enabled.
struct EtcdServer {
    name: String,
    client: String,
    peer: String,
}

/// Starts an etcd cluster of `size` members, and waits until it is ready. Dropping the returned processes
/// stops it.
fn start_etcd(tools: &Tools, scratch: &Path, size: usize) -> anyhow::Result<(Vec<EtcdServer>, Vec<Process>)> {
    let etcd = tools.etcd.as_ref().context("etcd is not available")?;
    let address = || format!("127.0.0.1:{}", free_port());
    let servers: Vec<EtcdServer> = (1..=size)
        .map(|number| EtcdServer { name: format!("etcd{number}"), client: address(), peer: address() })
        .collect();
    let all: Vec<String> =
        servers.iter().map(|server| format!("{}=http://{}", server.name, server.peer)).collect();
    let all = all.join(",");
    let mut running = Vec::new();
    for EtcdServer { name, client, peer } in &servers {
        let mut command = Command::new(etcd);
        command.env_clear().args(["--name", name, "--enable-v2", "--initial-cluster", &all]);
        for (flag, value) in [
            ("--data-dir", scratch.join(name).display().to_string()),
            ("--listen-client-urls", format!("http://{client}")),
            ("--advertise-client-urls", format!("http://{client}")),
            ("--listen-peer-urls", format!("http://{peer}")),
            ("--initial-advertise-peer-urls", format!("http://{peer}")),
        ] {
            command.arg(flag).arg(value);
        }
        running.push(Process::start(&mut command, &scratch.join(format!("{name}.log")))?);
    }
    for EtcdServer { client, .. } in &servers {
        wait_until("etcd serves", || matches!(http_get(client, "/health"), Ok((200, _))))?;
        // The cluster version is the last thing that etcd writes about itself.
        wait_until("etcd has its version", || {
            http_get(client, "/version").is_ok_and(|(_, version)| version.contains("\"etcdcluster\":\"3.4"))
        })?;
    }
    Ok((servers, running))
}

fn run_comparison_script(
    tools: &Tools,
    name: &str,
    etcd_urls: &[String],
    quorate_urls: &[String],
) -> anyhow::Result<()> {
    let compared = output(script(tools, name)?.arg(etcd_urls.join(",")).arg(quorate_urls.join(",")))?;
    println!("         {}", compared.trim());
    Ok(())
}

fn urls<'a>(clients: impl Iterator<Item = &'a String>) -> Vec<String> {
    clients.map(|client| format!("http://{client}")).collect()
}

/// Compares Quorate with a real etcd. The same requests must get the same responses, field by field, and
/// after the same load on three members each, the replication statistics must have the same fields.
pub fn compare_with_etcd(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    for (size, name) in [(1, "compare_v2.py"), (CLUSTER_SIZE, "compare_v2_stats.py")] {
        let scratch = scratch.join(name);
        let mut cluster = Cluster::configure(&tools.binary, &scratch, size, &FLAGS)?;
        cluster.start_all()?;
        let (servers, _running) = start_etcd(tools, &scratch, size)?;
        let etcd_urls = urls(servers.iter().map(|server| &server.client));
        let quorate_urls = urls(cluster.members.iter().map(|member| &member.client));
        run_comparison_script(tools, name, &etcd_urls, &quorate_urls)?;
        cluster.terminate()?;
    }
    Ok(())
}
