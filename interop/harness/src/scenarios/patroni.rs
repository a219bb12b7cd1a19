//! Patroni: what two PostgreSQL servers agree on lies in three members, which want TLS and a user, and are killed.

use std::path::Path;
use std::process::Command;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, ensure};
use quorate_interop::{Ca, Cluster, Process, free_port, http_get, http_send, wait_until};
use serde_json::{Value, json};

use super::SIZE;
use crate::tools::{Tools, output};

const SERVERS: usize = 2;
/// PostgreSQL refuses to run as root. A namespace makes somebody else of us who still reaches our files; whoever kills it kills all
/// that runs in it, as a machine that dies does.
pub const ON_A_MACHINE: &str =
    "--user --map-user=65534 --map-group=65534 --pid --mount-proc --fork --kill-child=KILL";

/// Sets up a user that may write where Patroni does.
const USERS: &[&str] = &[
    "user add root:secret",
    "user grant-role root root",
    "user add patroni:own",
    "role add patroni",
    "role grant-permission patroni readwrite /service/ --prefix",
    "user grant-role patroni patroni",
    "auth enable",
];

/// One PostgreSQL server, and the Patroni that looks after it.
struct Server {
    command: Command,
    log: std::path::PathBuf,
    /// Where Patroni answers.
    api: String,
    port: u16,
    machine: Option<Process>,
}

impl Server {
    fn new(tools: &Tools, folder: &Path, number: usize, store: &Value) -> anyhow::Result<Self> {
        let name = format!("server{number}");
        let (api, port) = (format!("127.0.0.1:{}", free_port()), free_port());
        let address = format!("127.0.0.1:{port}");
        let who = |name: &str| json!({"username": name, "password": "it"});
        // All times are Patroni's own.
        let config = json!({
            "scope": "it", "name": name, "etcd3": store,
            "restapi": {"listen": api, "connect_address": api},
            "bootstrap": {
                "dcs": {"postgresql": {"use_pg_rewind": true}},
                "initdb": [{"encoding": "UTF8"}, {"locale": "C"}, "data-checksums"],
            },
            "postgresql": {
                "listen": address, "connect_address": address,
                "data_dir": folder.join(&name), "pgpass": folder.join(format!("{name}.pass")),
                "bin_dir": tools.postgresql,
                "authentication": {
                    "superuser": who("admin"), "replication": who("copier"), "rewind": who("rewinder"),
                },
                "parameters": {"unix_socket_directories": "", "shared_buffers": "16MB"},
                "pg_hba": ["host all all 127.0.0.1/32 md5", "host replication all 127.0.0.1/32 md5"],
            },
        });
        let file = folder.join(format!("{name}.json"));
        std::fs::write(&file, config.to_string())?;
        let mut command = Command::new("unshare");
        command.args(ON_A_MACHINE.split(' ')).arg(tools.gateway.as_ref().context("no Patroni")?);
        command.args(["-m", "patroni"]).arg(file);
        Ok(Self { command, log: folder.join(format!("{name}.log")), api, port, machine: None })
    }

    fn start(&mut self) -> anyhow::Result<()> {
        self.machine = Some(Process::start(&mut self.command, &self.log)?);
        Ok(())
    }

    fn told(&self) -> Option<Value> {
        // The status says which part it has; the text is the same.
        serde_json::from_str(&http_get(&self.api, "/patroni").ok()?.1).ok()
    }

    fn is(&self, role: &str) -> bool {
        self.told().is_some_and(|told| told["role"] == role && told["state"] == "running")
    }

    /// When Patroni last reached the members, in seconds since 1970.
    fn reached_members_at(&self) -> u64 {
        self.told().and_then(|told| told["dcs_last_seen"].as_u64()).unwrap_or_default()
    }

    fn sql(&self, tools: &Tools, text: &str) -> anyhow::Result<String> {
        let psql = tools.postgresql.as_ref().context("no PostgreSQL")?.join("psql");
        let server = format!(
            "host=127.0.0.1 port={} user=admin password=it dbname=postgres connect_timeout=5",
            self.port
        );
        Ok(output(Command::new(psql).args([&server, "-AtXc", text]))?.trim().to_owned())
    }
}

/// With one member dead, the machine of the primary dies, too: the other server takes over, and the first one comes back as its
/// copy. Then each member is dead for a while, and the two change places.
pub fn on_members(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    let ca = Ca::new(scratch, "ca");
    let mut cluster = Cluster::plan(&tools.binary, scratch, SIZE, &[])?;
    cluster.secure_but_watched(&ca, scratch);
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
    let servers = (1..=SERVERS).map(|number| Server::new(tools, scratch, number, &store));
    let mut servers: Vec<Server> = servers.collect::<anyhow::Result<_>>()?;
    servers.iter_mut().try_for_each(Server::start)?;
    let mut primary = 0;
    wait_until("one server copies the other", || {
        primary = usize::from(servers[1].is("primary"));
        servers[primary].is("primary") && servers[1 - primary].is("replica")
    })?;

    servers[primary].sql(tools, "create table seen (what text)")?;
    let dead = cluster.leader()?;
    cluster.members[dead].kill();
    all_go_on(&servers).context("without the members' leader")?;
    ensure!(servers[primary].is("primary"), "a member's death cost the primary its place");
    servers[primary].sql(tools, "insert into seen values ('before')")?;
    let copy = &servers[1 - primary];
    wait_until("the copy has all", || {
        copy.sql(tools, "select * from seen").is_ok_and(|rows| rows == "before")
    })?;

    servers[primary].machine = None;
    let died = Instant::now();
    let copy = &servers[1 - primary];
    wait_until("the other server takes over", || {
        copy.sql(tools, "insert into seen values ('after')").is_ok()
    })?;
    println!("         writes went on {:.1} s after the primary had died", died.elapsed().as_secs_f64());
    servers[primary].start()?;
    wait_until("the old primary is a copy", || {
        servers[primary].is("replica")
            && servers[primary].sql(tools, "select * from seen").is_ok_and(|rows| rows == "before\nafter")
    })?;
    primary = 1 - primary;

    cluster.start_all()?;
    for number in 0..SIZE {
        cluster.members[number].kill();
        all_go_on(&servers).with_context(|| format!("without m{}", number + 1))?;
        cluster.start_all()?;
    }
    ensure!(servers[primary].is("primary"), "members that died in turn cost the primary its place");
    change_places(&servers, primary)?;
    drop(servers);
    cluster.terminate()
}

/// Waits until each Patroni has heard from a member since now.
fn all_go_on(servers: &[Server]) -> anyhow::Result<()> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    wait_until("Patroni reaches the members that are left", || {
        servers.iter().all(|server| server.reached_members_at() > now)
    })
}

fn change_places(servers: &[Server], primary: usize) -> anyhow::Result<()> {
    let names = [primary, 1 - primary].map(|place| format!("server{}", place + 1));
    let wish = json!({"leader": names[0], "candidate": names[1]}).to_string();
    let (status, told) = http_send(&servers[primary].api, "POST", "/switchover", &wish)?;
    ensure!(status == 200, "a switchover is answered with {status}: {told}");
    wait_until("the two have changed places", || {
        servers[1 - primary].is("primary") && servers[primary].is("replica")
    })
}
