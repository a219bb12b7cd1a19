//! Colonies servers with a real PostgreSQL: history export while either side crashes, the import of a
//! database written by the original Colonies server, and a comparison with that server.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use quorate_interop::{Process, WAIT_MAX, free_port, free_ports, http_get, wait_until};
use serde_json::Value;

use super::{CLUSTER_SIZE, ColoniesCluster, SERVER_KEY, go_client, original_colonies};
use crate::scenarios::patroni::UNSHARE_OPTIONS;
use crate::tools::{Tools, output};

const PASSWORD: &str = "never-in-a-log";

/// A PostgreSQL server that can be crashed and restarted.
struct Postgres<'a> {
    programs: &'a Path,
    dir: &'a Path,
    port: String,
    /// The server process. Dropping it simulates a crash.
    process: Option<Process>,
}

impl<'a> Postgres<'a> {
    fn new(tools: &'a Tools, dir: &'a Path) -> anyhow::Result<Self> {
        let programs = tools.postgresql.as_ref().context("PostgreSQL is not available")?;
        let mut postgres = Self { programs, dir, port: free_port().to_string(), process: None };
        std::fs::write(dir.join("password"), PASSWORD)?;
        let flags = "-U postgres -A scram-sha-256 -E UTF8 --no-sync --pwfile".split(' ');
        output(postgres.program("initdb").args(flags).arg(dir.join("password")))?;
        postgres.start()?;
        Ok(postgres)
    }

    fn program(&self, name: &str) -> Command {
        let mut command = Command::new("unshare");
        command
            .args(UNSHARE_OPTIONS.split(' '))
            .arg(self.programs.join(name))
            .arg("-D")
            .arg(self.dir.join("postgres"));
        command
    }

    fn start(&mut self) -> anyhow::Result<()> {
        let mut command = self.program("postgres");
        command.args(["-p", &self.port, "-k", "", "-c", "dynamic_shared_memory_type=mmap"]);
        // The original server may hold all of the default 100 connections.
        command.args(["-c", "max_connections=200"]);
        self.process
            .insert(Process::start(&mut command, &self.dir.join("postgres.log"))?)
            .wait_for_output("ready to accept")
    }

    fn variables(&self) -> Vec<(&'static str, String)> {
        let all = [
            ("COLONIES_DB_HOST", "localhost"),
            ("COLONIES_DB_PORT", &self.port),
            ("COLONIES_DB_USER", "postgres"),
            ("COLONIES_DB_PASSWORD", PASSWORD),
        ];
        all.map(|(name, value)| (name, value.to_owned())).into()
    }

    fn history_variables(&self) -> Vec<(&'static str, String)> {
        // The history must work whether or not this PostgreSQL has a usable TimescaleDB extension.
        let history = [("COLONIES_STORE", "postgres"), ("COLONIES_DB_TIMESCALEDB", "true")];
        [self.variables(), history.map(|(name, value)| (name, value.to_owned())).into()].concat()
    }

    fn query_text(&self, query: &str) -> anyhow::Result<String> {
        let mut psql = Command::new(self.programs.join("psql"));
        psql.args(["-XAt", "-h", "localhost", "-U", "postgres", "-p", &self.port, "-c", query]);
        Ok(output(psql.env("PGPASSWORD", PASSWORD))?.trim().to_owned())
    }

    fn wait_until_true(&self, condition: &str) -> anyhow::Result<()> {
        wait_until(condition, || {
            self.query_text(&format!("SELECT {condition}")).is_ok_and(|result| result == "t")
        })
    }
}

/// Has eight executors complete 10,000 processes while leaders are killed, with the database first available,
/// then down, then catching up.
pub fn history(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    let mut postgres = Postgres::new(tools, scratch)?;
    // Retain so few processes that most soon exist only in the history.
    let variables =
        [postgres.history_variables(), vec![("COLONIES_RETENTION_PROCESSES", "100".to_owned())]].concat();
    let mut servers = ColoniesCluster::start(tools, scratch, variables)?;
    let mut client = Process::start(
        go_client(tools, &servers.api_addresses())?.args(["work", "10000"]),
        &scratch.join("client.log"),
    )?;
    for tenth in 1..=8 {
        client.wait_for_output(&format!("tenths closed: {tenth}"))?;
        match tenth {
            2 => postgres.process = None,
            6 => postgres.start().and_then(|()| servers.kill_leader())?,
            // Change the primary key, as converting to a hypertable requires.
            7 => {
                postgres.wait_until_true("count(*) > 0 FROM prod_processes")?;
                postgres.query_text("ALTER TABLE prod_processes DROP CONSTRAINT prod_processes_pkey, ADD PRIMARY KEY (process_id, submission_time)")?;
            }
            1 | 4 | 8 => servers.kill_leader()?,
            _ => {}
        }
    }
    ensure!(client.wait(WAIT_MAX)?.success(), "{}", client.output());
    let logs: u64 = client.output().rsplit("logs:").next().unwrap_or_default().trim().parse()?;
    for condition in [
        "count(*) = 10000 AND count(DISTINCT args) = 10000 AND bool_and(state = 2 AND output = args) \
         FROM prod_processes WHERE funcname = 'count'",
        "count(*) = 10000 FROM prod_attributes",
        // This table has no key, so a row written twice would be visible.
        &format!("count(*) >= {logs} AND count(*) = count(DISTINCT msg) FROM prod_logs"),
        "position = (SELECT count(*) FROM prod_processes) + (SELECT count(*) FROM prod_logs) \
         + (SELECT count(*) FROM prod_processgraphs) FROM quorate_history",
        "count(*) > 0 FROM prod_statistics",
        "count(DISTINCT name) = 8 FROM prod_processes JOIN prod_executors ON executor_id = assigned_executor_id",
        "count(*) > 1 AND count(*) <= extract(epoch FROM max(submission_time) - min(submission_time)) + 2 \
         FROM prod_processgraphs",
    ] {
        postgres.wait_until_true(condition)?;
    }
    let runs = postgres.query_text(
        "SELECT count(*), count(DISTINCT date_trunc('second', at)), \
         percentile_disc(0.5) WITHIN GROUP (ORDER BY at - date_trunc('second', at)), max(gap) FROM \
         (SELECT submission_time AS at, submission_time - lag(submission_time) OVER (ORDER BY submission_time) AS gap \
         FROM prod_processgraphs) runs",
    )?;
    println!("         cron runs | distinct seconds | median delay | longest gap: {runs}");
    for number in 1..=CLUSTER_SIZE {
        let log = std::fs::read_to_string(scratch.join(format!("server{number}.log")))?;
        ensure!(!log.contains(PASSWORD) && !log.contains("history is missing"), "{log}");
    }
    Ok(())
}

/// Checks that Quorate returns the same data as the original server after an import that was killed halfway,
/// and that unfinished work continues.
pub fn migration(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    let postgres = Postgres::new(tools, scratch)?;
    let mut servers = ColoniesCluster::start(tools, scratch, Vec::new())?;
    let before = populate_original(tools, &postgres, &servers.owner)?;
    postgres.query_text(
        "INSERT INTO prod_logs SELECT '', 'interop', 'retired', n, n::text, now() FROM generate_series(1, 20000) n; \
         INSERT INTO prod_generators VALUES ('bad', 'interop', 'never', '{}', 0, 0, now(), now(), '', '')",
    )?;
    let mut migrate = Command::new(&tools.binary);
    migrate.args(["migrate", "colonies", "--host", &servers.api_addresses()]);
    migrate.envs(postgres.variables()).env("COLONIES_SERVER_PRVKEY", SERVER_KEY);
    let log = scratch.join("migrate.log");
    Process::start(&mut migrate, &log)?.wait_for_output("imported 5 of 5 processes")?;
    let mut second = Process::start(&mut migrate, &log)?;
    second.wait_for_output("resuming")?;
    std::thread::sleep(Duration::from_millis(700));
    servers.kill_leader()?;
    ensure!(
        !second.wait(WAIT_MAX)?.success() && second.output().contains("generator_id \"bad\""),
        "{}",
        second.output()
    );
    let mut third = Process::start(migrate.arg("--skip-invalid"), &log)?;
    ensure!(
        third.wait(WAIT_MAX)?.success() && third.output().contains(" 1 were left out"),
        "{}",
        third.output()
    );

    // Reuse the same database for the history.
    servers.variables = postgres.history_variables();
    for number in 0..CLUSTER_SIZE {
        servers.servers[number].process = None;
        servers.start_one(number)?;
        servers.servers[number]
            .process
            .as_mut()
            .context("the server is not running")?
            .wait_for_output("server is ready")?;
    }
    let mut differences = Vec::new();
    collect_differences("", &before, &read_all_data(tools, &servers.api_addresses())?, &mut differences);
    ensure!(differences.is_empty(), "{}", differences.join("\n"));
    output(go_client(tools, &servers.api_addresses())?.arg("go-on"))?;
    postgres.wait_until_true(
        "count(*) = 3 AND bool_and(state = 2) FROM prod_processes WHERE funcname IN ('a', 'b', 'c')",
    )
}

fn read_all_data(tools: &Tools, apis: &str) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(&output(go_client(tools, apis)?.arg("show"))?)?)
}

/// Starts the original server, and returns it with its API address.
fn start_original(
    tools: &Tools,
    postgres: &Postgres<'_>,
    owner: &str,
    variables: &[(&str, String)],
) -> anyhow::Result<(Process, String)> {
    let first = free_ports(4);
    let mut command = original_colonies(tools, first)?;
    command.args(["server", "start", "--initdb", "--insecure", "--etcdhost", "localhost", "--etcddatadir"]);
    command.arg(postgres.dir.join("theirs")).envs(postgres.variables()).env("COLONIES_SERVER_ID", owner);
    for (flag, port) in
        ["--port", "--relayport", "--etcdclientport", "--etcdpeerport"].into_iter().zip(first..)
    {
        command.arg(flag).arg(port.to_string());
    }
    let mut server = Process::start(command.envs(variables.to_vec()), &postgres.dir.join("theirs.log"))?;
    let api = format!("localhost:{first}");
    wait_until("the original server is healthy", || {
        !server.is_running() || http_get(&api, "/health").is_ok()
    })?;
    Ok((server, api))
}

fn populate_original(tools: &Tools, postgres: &Postgres<'_>, owner: &str) -> anyhow::Result<Value> {
    let (server, api) = start_original(tools, postgres, owner, &[])?;
    output(go_client(tools, &api)?.arg("furnish")).with_context(|| server.output())?;
    read_all_data(tools, &api)
}

/// Sends the same random calls to the original server and to Quorate, and compares the responses.
pub fn differential(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    let variables = [
        ("COLONIES_ALLOW_EXECUTOR_REREGISTER", "true"),
        ("COLONIES_STALE_EXECUTOR_DURATION", "86400"),
        // The original server runs a generator twice if a check takes longer than this.
        ("COLONIES_GENERATOR_CHECKER_PERIOD", "2000"),
        ("TZ", "UTC"),
    ]
    .map(|(name, value)| (name, value.to_owned()));
    let postgres = Postgres::new(tools, scratch)?;
    let servers = ColoniesCluster::start(tools, scratch, variables.to_vec())?;
    let (_original, api) = start_original(tools, &postgres, &servers.owner, &variables)?;
    let mut command = Command::new("python3");
    command.arg("-B").arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("../colonies/differential/main.py"));
    command.args([&api, &format!("localhost:{}", servers.port(0, 0)), SERVER_KEY]);
    command.env("PSQL", postgres.programs.join("psql")).env("PGPORT", &postgres.port);
    command.envs([("PGHOST", "localhost"), ("PGUSER", "postgres"), ("PGPASSWORD", PASSWORD)]);
    let finished = command.output()?;
    let report = String::from_utf8_lossy(&finished.stdout);
    ensure!(finished.status.success(), "{report}{}", String::from_utf8_lossy(&finished.stderr));
    report.lines().rev().take(2).for_each(|line| println!("         {line}"));
    Ok(())
}

/// The fields that may differ after an import.
const IGNORED_FIELDS: &[&str] = &[
    // Quorate stores these with microsecond precision.
    "/createdAt",
    "/updatedAt",
    "/prioritytime",
    // These are regenerated.
    "/historyid",
    "/attributeid",
    "/sequencenr",
    "/lastheardfromtime",
    "/firstpack",
    // The original server leaves these empty, at least initially.
    "/nextrun",
    "/checkerperiod",
    "/queuesize",
    "/workflows/nodes",
    "/workflows/edges",
    "/waiting/spec/maxwaittime",
];

fn collect_differences(path: &str, original: &Value, imported: &Value, differences: &mut Vec<String>) {
    let is_empty = |value: &Value| ["null", "[]", "{}"].contains(&value.to_string().as_str());
    match (original, imported) {
        _ if IGNORED_FIELDS.iter().any(|field| path.ends_with(field))
            || (is_empty(original) && is_empty(imported)) => {}
        // The original server creates the processes of a workflow in arbitrary order.
        (Value::Array(original), Value::Array(imported))
            if (path.ends_with("/processids") || path.ends_with("/children"))
                && original.len() == imported.len()
                && original.iter().all(|id| imported.contains(id)) => {}
        (Value::Object(fields), _) => fields.iter().for_each(|(name, value)| {
            collect_differences(&format!("{path}/{name}"), value, &imported[name], differences)
        }),
        (Value::Array(original), Value::Array(imported)) if original.len() == imported.len() => {
            original
                .iter()
                .zip(imported)
                .for_each(|(original, imported)| collect_differences(path, original, imported, differences));
        }
        _ if original != imported => differences.push(format!("{path} was {original}, but is {imported}")),
        _ => {}
    }
}
