//! Runs Patroni with two PostgreSQL servers against three members that require TLS and authentication, and
//! kills members and servers.

use std::path::Path;
use std::process::Command;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, ensure};
use quorate_interop::{Ca, Cluster, Process, free_port, http_get, http_send, wait_until};
use serde_json::{Value, json};

use super::CLUSTER_SIZE;
use crate::tools::{Tools, output};

const SERVERS: usize = 2;
/// The `unshare` options that simulate a separate host. PostgreSQL refuses to run as root, so a user
/// namespace maps us to another user who can still access our files. Killing the namespace kills all its
/// processes, like a host failure.
pub const UNSHARE_OPTIONS: &str =
    "--user --map-user=65534 --map-group=65534 --pid --mount-proc --fork --kill-child=KILL";

/// The `ctl` commands that create a user with write access to Patroni's prefix.
const USERS: &[&str] = &[
    "user add root:secret",
    "user grant-role root root",
    "user add patroni:own",
    "role add patroni",
    "role grant-permission patroni readwrite /service/ --prefix",
    "user grant-role patroni patroni",
    "auth enable",
];

/// One PostgreSQL server and the Patroni that manages it.
struct PatroniServer {
    command: Command,
    log: std::path::PathBuf,
    /// The address of Patroni's REST API.
    api: String,
    port: u16,
    host: Option<Process>,
}

impl PatroniServer {
    fn new(tools: &Tools, dir: &Path, number: usize, store: &Value) -> anyhow::Result<Self> {
        let name = format!("server{number}");
        let (api, port) = (format!("127.0.0.1:{}", free_port()), free_port());
        let address = format!("127.0.0.1:{port}");
        let account = |name: &str| json!({"username": name, "password": "it"});
        // All timeouts are Patroni's defaults.
        let config = json!({
            "scope": "it", "name": name, "etcd3": store,
            "restapi": {"listen": api, "connect_address": api},
            "bootstrap": {
                "dcs": {"postgresql": {"use_pg_rewind": true}},
                "initdb": [{"encoding": "UTF8"}, {"locale": "C"}, "data-checksums"],
            },
            "postgresql": {
                "listen": address, "connect_address": address,
                "data_dir": dir.join(&name), "pgpass": dir.join(format!("{name}.pass")),
                "bin_dir": tools.postgresql,
                "authentication": {
                    "superuser": account("admin"), "replication": account("copier"), "rewind": account("rewinder"),
                },
                "parameters": {"unix_socket_directories": "", "shared_buffers": "16MB"},
                "pg_hba": ["host all all 127.0.0.1/32 md5", "host replication all 127.0.0.1/32 md5"],
            },
        });
        let file = dir.join(format!("{name}.json"));
        std::fs::write(&file, config.to_string())?;
        let mut command = Command::new("unshare");
        command
            .args(UNSHARE_OPTIONS.split(' '))
            .arg(tools.gateway.as_ref().context("Patroni is not available")?);
        command.args(["-m", "patroni"]).arg(file);
        Ok(Self { command, log: dir.join(format!("{name}.log")), api, port, host: None })
    }

    fn start(&mut self) -> anyhow::Result<()> {
        self.host = Some(Process::start(&mut self.command, &self.log)?);
        Ok(())
    }

    fn status(&self) -> Option<Value> {
        // The HTTP status depends on the server's role, but the body has the same form.
        serde_json::from_str(&http_get(&self.api, "/patroni").ok()?.1).ok()
    }

    fn has_role(&self, role: &str) -> bool {
        self.status().is_some_and(|status| status["role"] == role && status["state"] == "running")
    }

    /// Returns when Patroni last reached the members, in seconds since the Unix epoch.
    fn reached_members_at(&self) -> u64 {
        self.status().and_then(|status| status["dcs_last_seen"].as_u64()).unwrap_or_default()
    }

    fn sql(&self, tools: &Tools, text: &str) -> anyhow::Result<String> {
        let psql = tools.postgresql.as_ref().context("PostgreSQL is not available")?.join("psql");
        let server = format!(
            "host=127.0.0.1 port={} user=admin password=it dbname=postgres connect_timeout=5",
            self.port
        );
        Ok(output(Command::new(psql).args([&server, "-AtXc", text]))?.trim().to_owned())
    }
}

/// Kills one member and then the primary's host: the other server must take over, and the old primary must
/// return as its replica. Then kills each member in turn, and finally performs a switchover.
pub fn on_members(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    let ca = Ca::new(scratch, "ca");
    let mut cluster = Cluster::configure(&tools.binary, scratch, CLUSTER_SIZE, &[])?;
    cluster.secure_with_plaintext_monitoring(&ca, scratch);
    cluster.start_all()?;
    let (cert, key) = ca.sign(scratch, "client");
    for arguments in USERS {
        let mut ctl = Command::new(&tools.binary);
        ctl.args(["ctl", "--endpoints", &cluster.secured_endpoints(), "--cacert"]).arg(&ca.file);
        output(ctl.arg("--cert").arg(&cert).arg("--key").arg(&key).args(arguments.split(' ')))?;
    }
    let store = json!({
        "hosts": cluster.endpoints(), "protocol": "https", "cacert": ca.file, "cert": cert, "key": key,
        "username": "patroni", "password": "own",
    });
    let servers = (1..=SERVERS).map(|number| PatroniServer::new(tools, scratch, number, &store));
    let mut servers: Vec<PatroniServer> = servers.collect::<anyhow::Result<_>>()?;
    servers.iter_mut().try_for_each(PatroniServer::start)?;
    let mut primary = 0;
    wait_until("one server replicates from the other", || {
        primary = usize::from(servers[1].has_role("primary"));
        servers[primary].has_role("primary") && servers[1 - primary].has_role("replica")
    })?;

    servers[primary].sql(tools, "create table seen (what text)")?;
    let dead = cluster.leader()?;
    cluster.members[dead].kill();
    wait_all_reconnected(&servers).context("without the members' leader")?;
    ensure!(servers[primary].has_role("primary"), "the primary was demoted when a member died");
    servers[primary].sql(tools, "insert into seen values ('before')")?;
    let replica = &servers[1 - primary];
    wait_until("the replica has caught up", || {
        replica.sql(tools, "select * from seen").is_ok_and(|rows| rows == "before")
    })?;

    servers[primary].host = None;
    let died = Instant::now();
    let replica = &servers[1 - primary];
    wait_until("the other server takes over", || {
        replica.sql(tools, "insert into seen values ('after')").is_ok()
    })?;
    println!("         writes resumed {:.1} s after the primary died", died.elapsed().as_secs_f64());
    servers[primary].start()?;
    wait_until("the old primary is a replica", || {
        servers[primary].has_role("replica")
            && servers[primary].sql(tools, "select * from seen").is_ok_and(|rows| rows == "before\nafter")
    })?;
    primary = 1 - primary;

    cluster.start_all()?;
    for number in 0..CLUSTER_SIZE {
        cluster.members[number].kill();
        wait_all_reconnected(&servers).with_context(|| format!("without m{}", number + 1))?;
        cluster.start_all()?;
    }
    ensure!(
        servers[primary].has_role("primary"),
        "the primary was demoted while members were killed in turn"
    );
    switch_over(&servers, primary)?;
    drop(servers);
    cluster.terminate()
}

/// Waits until each Patroni has reached a member again after this call began.
fn wait_all_reconnected(servers: &[PatroniServer]) -> anyhow::Result<()> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    wait_until("Patroni reaches the remaining members", || {
        servers.iter().all(|server| server.reached_members_at() > now)
    })
}

fn switch_over(servers: &[PatroniServer], primary: usize) -> anyhow::Result<()> {
    let names = [primary, 1 - primary].map(|index| format!("server{}", index + 1));
    let request = json!({"leader": names[0], "candidate": names[1]}).to_string();
    let (status, body) = http_send(&servers[primary].api, "POST", "/switchover", &request)?;
    ensure!(status == 200, "the switchover failed with status {status}: {body}");
    wait_until("the servers have swapped roles", || {
        servers[1 - primary].has_role("primary") && servers[primary].has_role("replica")
    })
}
