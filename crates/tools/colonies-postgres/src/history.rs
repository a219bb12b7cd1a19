//! Exports the history to PostgreSQL while this server is the leader.
//!
//! Invariant: the rows and the new export position are written in one transaction, which starts by locking
//! that position. Each entry is therefore written exactly once, even if several servers believe they are the
//! leader, or a server or the database crashes.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Context as _;
use quorate::colonies::{HistoryBacklog, HistoryMark, HistoryPage};
use quorate_colonies_wire::format_time;
use serde::Serialize;
use serde_json::{Value, json};
use tokio_postgres::{Client, Transaction};
use tracing::{info, warn};

use super::tables::{ATTRIBUTES, COLONIES, EXECUTORS, GRAPHS, LOGS, PROCESSES, STATISTICS, TableSchema};
use super::{PostgresArgs, PostgresConnection, has_table};

/// The interval between backlog checks. There is no pause while the backlog has at least `CATCH_UP_ENTRIES`
/// entries.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const CATCH_UP_ENTRIES: u64 = 500;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The exporter reconnects if the database takes longer than this for one page.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(60);
/// Settings for every transaction. The timeouts make a hung leader release the position lock. Synchronous
/// commit ensures that a commit is durable before the cluster is told about it.
const TRANSACTION_SETTINGS: &str = "SET LOCAL idle_in_transaction_session_timeout = '20s'; SET LOCAL lock_timeout = '30s'; \
    SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') = 'off'";

/// The history tables, with the indexes to create along with each table.
const HISTORY_TABLES: [(TableSchema, &[&str]); 7] = [
    (PROCESSES, &["target_colony_name, state, submission_time", "end_time"]),
    (ATTRIBUTES, &["target_id"]),
    (GRAPHS, &["target_colony_name, state, submission_time"]),
    (LOGS, &["process_id", "colony_name, added"]),
    (COLONIES, &[]),
    (EXECUTORS, &[]),
    (STATISTICS, &[]),
];

/// The destination of the history.
pub struct HistoryTarget {
    pub database: PostgresArgs,
    /// Whether a newly created log table is made a TimescaleDB hypertable.
    pub is_timescale: bool,
}

/// The state of the export loop.
struct HistoryExporter {
    history: HistoryBacklog,
    target: HistoryTarget,
    connection: Option<PostgresConnection>,
    /// The minute, counted from the Unix epoch, for which statistics were last written.
    last_statistics_minute: u64,
}

/// Exports the history and never returns. A failure is logged once and retried.
pub async fn export_loop(history: HistoryBacklog, target: HistoryTarget) {
    let mut exporter = HistoryExporter { history, target, connection: None, last_statistics_minute: 0 };
    let mut last_logged = None;
    loop {
        let mut pause =
            if exporter.history.update_metrics() < CATCH_UP_ENTRIES { POLL_INTERVAL } else { Duration::ZERO };
        if exporter.history.is_writer() {
            let attempt = tokio::time::timeout(EXPORT_TIMEOUT, exporter.export_once()).await;
            let result =
                attempt.context("PostgreSQL timed out").flatten().map_err(|error| format!("{error:#}"));
            match &result {
                _ if last_logged.as_ref() == Some(&result) => {}
                Ok(()) => info!("Exporting the history to {:?}", exporter.target.database),
                Err(reason) => warn!("Cannot export the history; it remains queued in the cluster: {reason}"),
            }
            if last_logged.insert(result).is_err() {
                (exporter.connection, pause) = (None, RETRY_INTERVAL);
            }
        } else {
            (exporter.connection, last_logged, pause) = (None, None, POLL_INTERVAL);
        }
        tokio::time::sleep(pause).await;
    }
}

impl HistoryExporter {
    async fn export_once(&mut self) -> anyhow::Result<()> {
        let client = match &mut self.connection {
            Some(connection) => &mut connection.client,
            none => {
                let client = &mut none.insert(self.target.database.connect().await?).client;
                let prepared =
                    create_missing_tables(client, &self.history.cluster(), self.target.is_timescale).await;
                prepared.context("cannot create the history tables")?;
                client
            }
        };
        if self.history.update_metrics() > 0 {
            write_page(client, &self.history).await?;
        }
        let minute = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs() / 60;
        if minute != self.last_statistics_minute {
            write_statistics(client, &self.history, &format_time(minute * 60_000_000_000)).await?;
            self.last_statistics_minute = minute;
        }
        Ok(())
    }
}

async fn begin(client: &mut Client) -> anyhow::Result<Transaction<'_>> {
    let transaction = client.transaction().await?;
    transaction.batch_execute(TRANSACTION_SETTINGS).await?;
    Ok(transaction)
}

/// Creates the missing tables. Existing history tables are not modified.
async fn create_missing_tables(client: &mut Client, cluster: &str, is_timescale: bool) -> anyhow::Result<()> {
    let transaction = begin(client).await?;
    for (table, indexes) in &HISTORY_TABLES {
        if !has_table(&transaction, table.name).await? {
            transaction.batch_execute(&table.create_statement()).await?;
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

/// Partitions the log table by day, as Colonies does. Without the extension the table stays unpartitioned,
/// because exporting the history matters more than its layout.
async fn partition_logs(transaction: &Transaction<'_>) -> anyhow::Result<()> {
    if transaction.query_opt("SELECT FROM pg_extension WHERE extname = 'timescaledb'", &[]).await?.is_none() {
        warn!(
            "COLONIES_DB_TIMESCALEDB: the timescaledb extension is not installed; {} is a plain table",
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
    let (position, time_nanos): (i64, i64) = (row.try_get(0)?, row.try_get(1)?);
    let mark = HistoryMark { position: position.try_into()?, time_ns: time_nanos.cast_unsigned() };
    let HistoryPage { through, mark, missed, processes, graphs, logs } = history.page(mark).await?;
    if !processes.is_empty() {
        // A process that was imported while unfinished already has attributes in this table, under different
        // IDs.
        let ids: Vec<&String> = processes
            .iter()
            .filter(|process| !process.attributes.is_empty())
            .map(|process| &process.processid)
            .collect();
        transaction.execute("DELETE FROM prod_attributes WHERE target_id = ANY($1)", &[&ids]).await?;
    }
    let attributes = processes
        .iter()
        .flat_map(|process| {
            process.attributes.iter().map(|attribute| with_added_time(attribute, &process.endtime))
        })
        .collect();
    insert(&transaction, &PROCESSES, processes.iter().map(|process| json!(process)).collect()).await?;
    insert(&transaction, &ATTRIBUTES, attributes).await?;
    insert(&transaction, &GRAPHS, graphs.iter().map(|graph| json!(graph)).collect()).await?;
    insert(
        &transaction,
        &LOGS,
        logs.iter().map(|log| with_added_time(log, &format_time(log.timestamp))).collect(),
    )
    .await?;
    let advance = "UPDATE quorate_history SET position = $2, time_nanos = $3 WHERE cluster = $1";
    transaction
        .execute(advance, &[&cluster, &i64::try_from(mark.position)?, &mark.time_ns.cast_signed()])
        .await?;
    transaction.commit().await?;
    if missed > 0 {
        warn!(
            "The history is missing {missed} entries: the backlog exceeded COLONIES_HISTORY_BACKLOG, or \
             this database is a different one or an older copy of the one written to before"
        );
    }
    Ok(history.mark_written(through).await?)
}

async fn write_statistics(client: &mut Client, history: &HistoryBacklog, minute: &str) -> anyhow::Result<()> {
    let (snapshots, transaction) = (history.census().await?, begin(client).await?);
    for snapshot in snapshots {
        let mut statistics = with_added_time(&snapshot.statistics, minute);
        statistics["colonyname"] = json!(snapshot.colony.name);
        insert(&transaction, &STATISTICS, vec![statistics]).await?;
        insert(&transaction, &COLONIES, vec![json!(snapshot.colony)]).await?;
        insert(&transaction, &EXECUTORS, snapshot.executors.iter().map(|executor| json!(executor)).collect())
            .await?;
    }
    Ok(transaction.commit().await?)
}

/// Serializes `object` and sets the "added" timestamp that its table requires.
fn with_added_time(object: &impl Serialize, time: &str) -> Value {
    let mut object = json!(object);
    object["added"] = time.into();
    object
}

async fn insert(
    transaction: &Transaction<'_>,
    table: &TableSchema,
    objects: Vec<Value>,
) -> anyhow::Result<()> {
    /// A statement ends with the first row that makes it exceed this size.
    const STATEMENT_BYTES: usize = 8 << 20;
    /// The primary key is queried, because converting a table to a hypertable requires adding a time column
    /// to it.
    const PRIMARY_KEY: &str = "SELECT string_agg(quote_ident(attname), ', ') FROM pg_index JOIN pg_attribute \
        ON attrelid = indrelid AND attnum = ANY(indkey) WHERE indrelid = $1::text::regclass AND indisprimary";
    if objects.is_empty() {
        return Ok(());
    }
    let statement =
        table.upsert_statement(transaction.query_one(PRIMARY_KEY, &[&table.name]).await?.try_get(0)?);
    let (mut rows, mut objects) = (String::new(), objects.into_iter().peekable());
    while let Some(object) = objects.next() {
        rows.push(if rows.is_empty() { '[' } else { ',' });
        rows += &table.object_to_row(&object).to_string();
        if rows.len() > STATEMENT_BYTES || objects.peek().is_none() {
            let inserted = transaction.execute(&statement, &[&(std::mem::take(&mut rows) + "]")]).await;
            inserted.with_context(|| format!("cannot write to {}", table.name))?;
        }
    }
    Ok(())
}
