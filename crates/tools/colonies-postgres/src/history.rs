//! Writes the history, while this server leads.
//!
//! Invariant: rows and the position that they lead to are one transaction, which begins by locking that position. So each entry
//! is written once, whoever believes to lead, and whenever a server or the database dies.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Context as _;
use quorate::colonies::{HistoryBacklog, HistoryMark, HistoryPage};
use quorate_colonies_wire::format_time;
use serde::Serialize;
use serde_json::{Value, json};
use tokio_postgres::{Client, Transaction};
use tracing::{info, warn};

use super::tables::{ATTRIBUTES, COLONIES, EXECUTORS, GRAPHS, LOGS, PROCESSES, STATISTICS, Table};
use super::{Connection, Database, has_table};

/// Between two looks at the backlog, unless it has so many entries.
const PAUSE: Duration = Duration::from_millis(100);
const HURRY_ENTRIES: u64 = 500;
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(1);
/// A database that takes longer for one page is connected to anew.
const TURN_TIMEOUT: Duration = Duration::from_secs(60);
/// A leader that hangs lets go of the position; a commit is on the database's disk before the cluster hears of it.
const TRANSACTION: &str = "SET LOCAL idle_in_transaction_session_timeout = '20s'; SET LOCAL lock_timeout = '30s'; \
    SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') = 'off'";

/// The tables of the history, and the indexes of those that are made here.
const WRITTEN: [(Table, &[&str]); 7] = [
    (PROCESSES, &["target_colony_name, state, submission_time", "end_time"]),
    (ATTRIBUTES, &["target_id"]),
    (GRAPHS, &["target_colony_name, state, submission_time"]),
    (LOGS, &["process_id", "colony_name, added"]),
    (COLONIES, &[]),
    (EXECUTORS, &[]),
    (STATISTICS, &[]),
];

/// Where the history goes.
pub struct Target {
    pub database: Database,
    /// A table of logs that is made here is a hypertable of TimescaleDB.
    pub is_timescale: bool,
}

struct Writer {
    history: HistoryBacklog,
    target: Target,
    connection: Option<Connection>,
    /// The minute since 1970 whose statistics were written last.
    counted: u64,
}

/// Never returns. What fails is said once, and tried again.
pub async fn write(history: HistoryBacklog, target: Target) {
    let mut writer = Writer { history, target, connection: None, counted: 0 };
    let mut said = None;
    loop {
        let mut pause = if writer.history.measure() < HURRY_ENTRIES { PAUSE } else { Duration::ZERO };
        if writer.history.is_writer() {
            let turn = tokio::time::timeout(TURN_TIMEOUT, writer.turn()).await;
            let outcome =
                turn.context("PostgreSQL does not answer").flatten().map_err(|error| format!("{error:#}"));
            match &outcome {
                _ if said.as_ref() == Some(&outcome) => {}
                Ok(()) => info!("The history is written to {:?}", writer.target.database),
                Err(why) => warn!("The history waits in the cluster: {why}"),
            }
            if said.insert(outcome).is_err() {
                (writer.connection, pause) = (None, PAUSE_AFTER_FAILURE);
            }
        } else {
            (writer.connection, said, pause) = (None, None, PAUSE);
        }
        tokio::time::sleep(pause).await;
    }
}

impl Writer {
    async fn turn(&mut self) -> anyhow::Result<()> {
        let client = match &mut self.connection {
            Some(connection) => &mut connection.client,
            none => {
                let client = &mut none.insert(self.target.database.connect().await?).client;
                let prepared = prepare(client, &self.history.cluster(), self.target.is_timescale).await;
                prepared.context("cannot make its tables")?;
                client
            }
        };
        if self.history.measure() > 0 {
            write_page(client, &self.history).await?;
        }
        let minute = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs() / 60;
        if minute != self.counted {
            write_census(client, &self.history, &format_time(minute * 60_000_000_000)).await?;
            self.counted = minute;
        }
        Ok(())
    }
}

async fn begin(client: &mut Client) -> anyhow::Result<Transaction<'_>> {
    let transaction = client.transaction().await?;
    transaction.batch_execute(TRANSACTION).await?;
    Ok(transaction)
}

/// Tables that are there stay as they are.
async fn prepare(client: &mut Client, cluster: &str, is_timescale: bool) -> anyhow::Result<()> {
    let transaction = begin(client).await?;
    for (table, indexes) in &WRITTEN {
        if !has_table(&transaction, table.name).await? {
            transaction.batch_execute(&table.create()).await?;
            for columns in *indexes {
                transaction.batch_execute(&format!("CREATE INDEX ON {} ({columns})", table.name)).await?;
            }
            if is_timescale && table.name == LOGS.name {
                partition_logs(&transaction).await?;
            }
        }
    }
    if !has_table(&transaction, "quorate_history").await? {
        let create = "CREATE TABLE quorate_history (cluster text PRIMARY KEY, position bigint NOT NULL, time_nanos bigint NOT NULL)";
        transaction.batch_execute(create).await?;
    }
    transaction
        .execute("INSERT INTO quorate_history VALUES ($1, 0, 0) ON CONFLICT DO NOTHING", &[&cluster])
        .await?;
    Ok(transaction.commit().await?)
}

/// By days, as Colonies has them. Without the extension the history is worth more than its layout.
async fn partition_logs(transaction: &Transaction<'_>) -> anyhow::Result<()> {
    if transaction.query_opt("SELECT FROM pg_extension WHERE extname = 'timescaledb'", &[]).await?.is_none() {
        warn!(
            "COLONIES_DB_TIMESCALEDB: the database lacks the extension timescaledb; {} is a plain table",
            LOGS.name
        );
        return Ok(());
    }
    let partition = format!(
        "SELECT create_hypertable('{}', 'added', chunk_time_interval => interval '1 day')",
        LOGS.name
    );
    Ok(transaction.batch_execute(&partition).await?)
}

async fn write_page(client: &mut Client, history: &HistoryBacklog) -> anyhow::Result<()> {
    let (transaction, cluster) = (begin(client).await?, history.cluster());
    let lock = "SELECT position, time_nanos FROM quorate_history WHERE cluster = $1 FOR UPDATE";
    let row = transaction.query_one(lock, &[&cluster]).await?;
    let (position, at): (i64, i64) = (row.try_get(0)?, row.try_get(1)?);
    let mark = HistoryMark { position: position.try_into()?, time_ns: at.cast_unsigned() };
    let HistoryPage { through, mark, missed, processes, graphs, logs } = history.page(mark).await?;
    if !processes.is_empty() {
        // A process that was imported while it was open has left some here, under other ids.
        let ids: Vec<&String> = processes
            .iter()
            .filter(|process| !process.attributes.is_empty())
            .map(|process| &process.processid)
            .collect();
        transaction.execute("DELETE FROM prod_attributes WHERE target_id = ANY($1)", &[&ids]).await?;
    }
    let attributes = processes
        .iter()
        .flat_map(|process| process.attributes.iter().map(|one| added(one, &process.endtime)))
        .collect();
    insert(&transaction, &PROCESSES, processes.iter().map(|process| json!(process)).collect()).await?;
    insert(&transaction, &ATTRIBUTES, attributes).await?;
    insert(&transaction, &GRAPHS, graphs.iter().map(|graph| json!(graph)).collect()).await?;
    insert(&transaction, &LOGS, logs.iter().map(|log| added(log, &format_time(log.timestamp))).collect()).await?;
    let advance = "UPDATE quorate_history SET position = $2, time_nanos = $3 WHERE cluster = $1";
    transaction.execute(advance, &[&cluster, &i64::try_from(mark.position)?, &mark.time_ns.cast_signed()]).await?;
    transaction.commit().await?;
    if missed > 0 {
        warn!(
            "The history lacks {missed} entries: more than COLONIES_HISTORY_BACKLOG had waited, \
             or this database is another or an older one than was written to"
        );
    }
    Ok(history.mark_written(through).await?)
}

async fn write_census(client: &mut Client, history: &HistoryBacklog, minute: &str) -> anyhow::Result<()> {
    let (all, transaction) = (history.census().await?, begin(client).await?);
    for census in all {
        let mut statistics = added(&census.statistics, minute);
        statistics["colonyname"] = json!(census.colony.name);
        insert(&transaction, &STATISTICS, vec![statistics]).await?;
        insert(&transaction, &COLONIES, vec![json!(census.colony)]).await?;
        insert(&transaction, &EXECUTORS, census.executors.iter().map(|executor| json!(executor)).collect())
            .await?;
    }
    Ok(transaction.commit().await?)
}

/// An object with the time that its table wants to know.
fn added(object: &impl Serialize, time: &str) -> Value {
    let mut object = json!(object);
    object["added"] = time.into();
    object
}

async fn insert(transaction: &Transaction<'_>, table: &Table, objects: Vec<Value>) -> anyhow::Result<()> {
    /// A statement ends with the row that makes it longer.
    const STATEMENT_BYTES: usize = 8 << 20;
    /// Who makes a hypertable of a table has to add a time to its key.
    const PRIMARY_KEY: &str = "SELECT string_agg(quote_ident(attname), ', ') FROM pg_index JOIN pg_attribute \
        ON attrelid = indrelid AND attnum = ANY(indkey) WHERE indrelid = $1::text::regclass AND indisprimary";
    if objects.is_empty() {
        return Ok(());
    }
    let statement = table.insert(transaction.query_one(PRIMARY_KEY, &[&table.name]).await?.try_get(0)?);
    let (mut rows, mut objects) = (String::new(), objects.into_iter().peekable());
    while let Some(object) = objects.next() {
        rows.push(if rows.is_empty() { '[' } else { ',' });
        rows += &table.row(&object).to_string();
        if rows.len() > STATEMENT_BYTES || objects.peek().is_none() {
            let inserted = transaction.execute(&statement, &[&(std::mem::take(&mut rows) + "]")]).await;
            inserted.with_context(|| format!("cannot write to {}", table.name))?;
        }
    }
    Ok(())
}
