//! Servers of Colonies beside a real PostgreSQL: the history while either dies, and the import of what their own server left.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use quorate_interop::{Process, WAIT_MAX, free_port, free_ports, http_get, wait_until};
use serde_json::Value;

use super::{SERVER_KEY, SIZE, Servers, go_client, their_program};
use crate::scenarios::patroni::ON_A_MACHINE;
use crate::tools::{Tools, output};

const PASSWORD: &str = "never-in-a-log";

struct Postgres<'a> {
    programs: &'a Path,
    folder: &'a Path,
    port: String,
    /// Dropped, it dies as by a crash.
    process: Option<Process>,
}

impl<'a> Postgres<'a> {
    fn new(tools: &'a Tools, folder: &'a Path) -> anyhow::Result<Self> {
        let programs = tools.postgresql.as_ref().context("no PostgreSQL")?;
        let mut postgres = Self { programs, folder, port: free_port().to_string(), process: None };
        std::fs::write(folder.join("password"), PASSWORD)?;
        let flags = "-U postgres -A scram-sha-256 -E UTF8 --no-sync --pwfile".split(' ');
        output(postgres.program("initdb").args(flags).arg(folder.join("password")))?;
        postgres.start()?;
        Ok(postgres)
    }

    fn program(&self, name: &str) -> Command {
        let mut command = Command::new("unshare");
        command
            .args(ON_A_MACHINE.split(' '))
            .arg(self.programs.join(name))
            .arg("-D")
            .arg(self.folder.join("postgres"));
        command
    }

    fn start(&mut self) -> anyhow::Result<()> {
        let mut command = self.program("postgres");
        command.args(["-p", &self.port, "-k", "", "-c", "dynamic_shared_memory_type=mmap"]);
        self.process
            .insert(Process::start(&mut command, &self.folder.join("postgres.log"))?)
            .wait_for_output("ready to accept")
    }

    fn variables(&self) -> Vec<(&'static str, String)> {
        let all = [
            ("COLONIES_DB_HOST", "localhost"),
            ("COLONIES_DB_PORT", &self.port),
            ("COLONIES_DB_USER", "postgres"),
            // This one has no such extension.
            ("COLONIES_DB_TIMESCALEDB", "true"),
            ("COLONIES_DB_PASSWORD", PASSWORD),
        ];
        all.map(|(name, value)| (name, value.to_owned())).into()
    }

    fn for_history(&self) -> Vec<(&'static str, String)> {
        [self.variables(), vec![("COLONIES_STORE", "postgres".to_owned())]].concat()
    }

    fn ask(&self, query: &str) -> anyhow::Result<String> {
        let mut psql = Command::new(self.programs.join("psql"));
        psql.args(["-XAt", "-h", "localhost", "-U", "postgres", "-p", &self.port, "-c", query]);
        Ok(output(psql.env("PGPASSWORD", PASSWORD))?.trim().to_owned())
    }

    fn holds(&self, condition: &str) -> anyhow::Result<()> {
        wait_until(condition, || self.ask(&format!("SELECT {condition}")).is_ok_and(|answer| answer == "t"))
    }
}

/// Eight executors work off 10,000 processes while leaders are killed: with the database there, away, and catching up.
pub fn history(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    let mut postgres = Postgres::new(tools, scratch)?;
    // What the history has is soon nowhere else.
    let variables =
        [postgres.for_history(), vec![("COLONIES_RETENTION_PROCESSES", "100".to_owned())]].concat();
    let mut servers = Servers::start(tools, scratch, variables)?;
    let mut client = Process::start(
        go_client(tools, &servers.apis())?.args(["work", "10000"]),
        &scratch.join("client.log"),
    )?;
    for tenth in 1..=8 {
        client.wait_for_output(&format!("tenths closed: {tenth}"))?;
        match tenth {
            2 => postgres.process = None,
            6 => postgres.start().and_then(|()| servers.kill_leader())?,
            // As for a hypertable.
            7 => {
                postgres.holds("count(*) > 0 FROM prod_processes")?;
                postgres.ask("ALTER TABLE prod_processes DROP CONSTRAINT prod_processes_pkey, ADD PRIMARY KEY (process_id, submission_time)")?;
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
        // This table has no key that would hide a row written twice.
        &format!("count(*) >= {logs} AND count(*) = count(DISTINCT msg) FROM prod_logs"),
        "position = (SELECT count(*) FROM prod_processes) + (SELECT count(*) FROM prod_logs) \
         + (SELECT count(*) FROM prod_processgraphs) FROM quorate_history",
        "count(*) > 0 FROM prod_statistics",
        "count(DISTINCT name) = 8 FROM prod_processes JOIN prod_executors ON executor_id = assigned_executor_id",
        "count(*) > 1 AND count(*) <= extract(epoch FROM max(submission_time) - min(submission_time)) + 2 \
         FROM prod_processgraphs",
    ] {
        postgres.holds(condition)?;
    }
    let runs = postgres.ask(
        "SELECT count(*), count(DISTINCT date_trunc('second', at)), \
         percentile_disc(0.5) WITHIN GROUP (ORDER BY at - date_trunc('second', at)), max(gap) FROM \
         (SELECT submission_time AS at, submission_time - lag(submission_time) OVER (ORDER BY submission_time) AS gap \
         FROM prod_processgraphs) runs",
    )?;
    println!("         runs of the cron | in so many different seconds | median delay | longest gap: {runs}");
    for number in 1..=SIZE {
        let log = std::fs::read_to_string(scratch.join(format!("server{number}.log")))?;
        ensure!(!log.contains(PASSWORD) && !log.contains("history lacks"), "{log}");
    }
    Ok(())
}

/// What their server showed, ours show after an import that was killed in the middle; and what was half done goes on.
pub fn migration(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    let postgres = Postgres::new(tools, scratch)?;
    let mut servers = Servers::start(tools, scratch, Vec::new())?;
    let before = furnish_theirs(tools, &postgres, &servers.owner)?;
    postgres.ask(
        "INSERT INTO prod_logs SELECT '', 'interop', 'retired', n, n::text, now() FROM generate_series(1, 20000) n; \
         INSERT INTO prod_generators VALUES ('bad', 'interop', 'never', '{}', 0, 0, now(), now(), '', '')",
    )?;
    let mut migrate = Command::new(&tools.binary);
    migrate.args(["migrate", "colonies", "--host", &servers.apis()]);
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

    // The same database goes on as the history.
    servers.variables = postgres.for_history();
    for number in 0..SIZE {
        servers.all[number].process = None;
        servers.start_one(number)?;
        servers.all[number].process.as_mut().context("started")?.wait_for_output("server is ready")?;
    }
    let mut differences = Vec::new();
    compare("", &before, &show(tools, &servers.apis())?, &mut differences);
    ensure!(differences.is_empty(), "{}", differences.join("\n"));
    output(go_client(tools, &servers.apis())?.arg("go-on"))?;
    postgres
        .holds("count(*) = 3 AND bool_and(state = 2) FROM prod_processes WHERE funcname IN ('a', 'b', 'c')")
}

fn show(tools: &Tools, apis: &str) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(&output(go_client(tools, apis)?.arg("show"))?)?)
}

fn furnish_theirs(tools: &Tools, postgres: &Postgres<'_>, owner: &str) -> anyhow::Result<Value> {
    let first = free_ports(4);
    let mut command = their_program(tools, first)?;
    command.args(["server", "start", "--initdb", "--insecure", "--etcdhost", "localhost", "--etcddatadir"]);
    command.arg(postgres.folder.join("theirs")).envs(postgres.variables()).env("COLONIES_SERVER_ID", owner);
    for (flag, port) in
        ["--port", "--relayport", "--etcdclientport", "--etcdpeerport"].into_iter().zip(first..)
    {
        command.arg(flag).arg(port.to_string());
    }
    let mut server = Process::start(&mut command, &postgres.folder.join("theirs.log"))?;
    let api = format!("localhost:{first}");
    wait_until("their server", || !server.is_running() || http_get(&api, "/health").is_ok())?;
    output(go_client(tools, &api)?.arg("furnish")).with_context(|| server.output())?;
    show(tools, &api)
}

/// Fields that are other ones after an import.
const UNLIKE: &[&str] = &[
    // To the microsecond here.
    "/createdAt",
    "/updatedAt",
    "/prioritytime",
    // Made anew.
    "/historyid",
    "/attributeid",
    "/sequencenr",
    "/lastheardfromtime",
    "/firstpack",
    // Left empty by their server, at least at first.
    "/nextrun",
    "/checkerperiod",
    "/queuesize",
    "/workflows/nodes",
    "/workflows/edges",
    "/waiting/spec/maxwaittime",
];

fn compare(at: &str, theirs: &Value, ours: &Value, differences: &mut Vec<String>) {
    let is_empty = |value: &Value| ["null", "[]", "{}"].contains(&value.to_string().as_str());
    match (theirs, ours) {
        _ if UNLIKE.iter().any(|field| at.ends_with(field)) || (is_empty(theirs) && is_empty(ours)) => {}
        // Their server makes the processes of a workflow in any order.
        (Value::Array(theirs), Value::Array(ours))
            if (at.ends_with("/processids") || at.ends_with("/children"))
                && theirs.len() == ours.len()
                && theirs.iter().all(|id| ours.contains(id)) => {}
        (Value::Object(fields), _) => fields
            .iter()
            .for_each(|(name, value)| compare(&format!("{at}/{name}"), value, &ours[name], differences)),
        (Value::Array(theirs), Value::Array(ours)) if theirs.len() == ours.len() => {
            theirs.iter().zip(ours).for_each(|(theirs, ours)| compare(at, theirs, ours, differences));
        }
        _ if theirs != ours => differences.push(format!("{at} was {theirs}, and is {ours}")),
        _ => {}
    }
}
