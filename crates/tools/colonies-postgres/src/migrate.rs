//! `quorate migrate colonies`: imports a Colonies database into a running cluster.
//!
//! Invariants:
//!
//! - The database is only read, from one consistent snapshot.
//! - Only the cluster records the progress of the import.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use quorate_colonies_client::client::ColoniesServerError;
use quorate_colonies_client::session::{ClientSession, GlobalOptions, ServerAddressArgs, Signer};
use quorate_colonies_wire::PrivateKey;
use quorate_colonies_wire::import::{ImportRecord, ImportStatus, RECORDS_MAX};
use quorate_command::{print, process};
use serde_json::{Value, json};
use tokio_postgres::{IsolationLevel, Transaction};

use super::source::{RECORD_SETS, RecordSet};
use super::{PostgresArgs, has_table};

/// How long to retry while the cluster is unavailable, and the interval between retries.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Import the PostgreSQL database of stopped Colonies servers into a running cluster.
///
/// All objects keep their IDs, states and timestamps. The database is not modified. To resume an interrupted
/// import, run the command again. Requests are signed with COLONIES_SERVER_PRVKEY.
#[derive(Debug, Args)]
pub struct ColoniesMigrateArgs {
    #[command(flatten)]
    server_args: ServerAddressArgs,
    /// Connect to the cluster without TLS, regardless of COLONIES_TLS
    #[arg(long)]
    insecure: bool,
    /// Do not verify the cluster's TLS certificate
    #[arg(long)]
    skip_tls_verify: bool,
    /// Report and skip rows that cannot be imported, instead of stopping at the first one
    #[arg(long)]
    skip_invalid: bool,
    /// Start from the beginning, after the colonies of an earlier import were removed from the cluster
    #[arg(long)]
    restart: bool,
    /// Read and summarize the database without importing anything
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    database: PostgresArgs,
}

fn print_line(line: &str) -> anyhow::Result<()> {
    print::write(format!("{line}\n").as_bytes())
}

impl ColoniesMigrateArgs {
    pub fn run(&self) -> anyhow::Result<ExitCode> {
        process::runtime()?.block_on(self.import()).map(|()| ExitCode::SUCCESS)
    }

    async fn import(&self) -> anyhow::Result<()> {
        let mut connection = self.database.connect().await?;
        let transaction =
            connection.client.build_transaction().isolation_level(IsolationLevel::RepeatableRead);
        let transaction = transaction.read_only(true).start().await?;
        transaction.batch_execute("SET LOCAL timezone = 'UTC'").await?;
        ensure!(
            has_table(&transaction, "prod_colonies").await?,
            "{:?} has no Colonies tables; check --dbname",
            self.database
        );
        let (source, counts) = survey(&transaction).await?;
        if self.dry_run {
            return Ok(());
        }
        let options = GlobalOptions {
            insecure: self.insecure,
            skip_tls_verify: self.skip_tls_verify,
            ..GlobalOptions::default()
        };
        let session = ClientSession::new(&self.server_args, &options)?;
        let key = session.key(None, Signer::Server)?;
        let mut progress: ImportStatus = session.request("getimportmsg", &key, json!({})).await?;
        if progress.source != source || self.restart {
            progress = ImportStatus { source, done: 0, leftout: 0, ..progress };
        } else {
            print_line(&format!("resuming after {} records", progress.done))?;
        }
        let mut import = Importer { session, key, progress, skip_invalid: self.skip_invalid };
        let mut before = 0;
        for (part, count) in counts {
            import.import_record_set(&transaction, part, before, count).await?;
            before += count;
        }
        let ImportStatus { done, leftout, .. } = import.progress;
        print_line(&format!(
            "done     {} records are in the cluster, {leftout} were left out",
            done - leftout
        ))
    }
}

/// Returns a checksum of all data to import, and the non-empty record sets with their sizes.
async fn survey(transaction: &Transaction<'_>) -> anyhow::Result<(String, Vec<(&'static RecordSet, u64)>)> {
    let (mut sums, mut counts) = (String::new(), Vec::new());
    for part in &RECORD_SETS {
        if !has_table(transaction, part.table.name).await? {
            continue;
        }
        let query = format!("SELECT count(*), coalesce(sum(hashtext(t::text)), 0) FROM ({}) t", part.query());
        let row = transaction
            .query_one(&query, &[])
            .await
            .with_context(|| format!("cannot read {}", part.table.name))?;
        let (count, sum): (i64, i64) = (row.try_get(0)?, row.try_get(1)?);
        sums += &format!("{count} {sum} ");
        if count > 0 {
            print_line(&format!("found    {count} {}", part.name))?;
            counts.push((part, count.unsigned_abs()));
        }
    }
    Ok((hex::encode(quorate_colonies_wire::hash(sums.as_bytes())), counts))
}

/// An import in progress.
struct Importer {
    session: ClientSession,
    key: PrivateKey,
    progress: ImportStatus,
    skip_invalid: bool,
}

impl Importer {
    /// Imports the remainder of the `count` records of `part`, which follow `before` earlier records.
    async fn import_record_set(
        &mut self,
        transaction: &Transaction<'_>,
        part: &RecordSet,
        before: u64,
        count: u64,
    ) -> anyhow::Result<()> {
        let (done, left_out) = (self.progress.done - before, self.progress.leftout);
        if done >= count {
            return Ok(());
        }
        let query = format!(
            "SELECT row_to_json(t)::text FROM ({}) t ORDER BY {} OFFSET {done}",
            part.query(),
            part.order
        );
        let (portal, mut last_report) = (transaction.bind(&query, &[]).await?, Instant::now());
        while self.progress.done < before + count {
            let rows = transaction.query_portal(&portal, RECORDS_MAX as i32).await;
            let rows = rows.with_context(|| {
                format!("cannot read {}; run this command again to resume", part.table.name)
            })?;
            ensure!(!rows.is_empty(), "{} has fewer rows than were counted", part.table.name);
            let rows = rows.iter().map(|row| Ok(serde_json::from_str(row.try_get(0)?)?));
            self.import_rows(part, &rows.collect::<anyhow::Result<Vec<Value>>>()?).await?;
            let done = self.progress.done - before;
            if done == count || last_report.elapsed() > PROGRESS_INTERVAL {
                print_line(&format!("imported {done} of {count} {}", part.name))?;
                last_report = Instant::now();
            }
        }
        match self.progress.leftout - left_out {
            0 => Ok(()),
            skipped => print_line(&format!(
                "left out {skipped} {}: invalid, duplicated, or referring to a deleted object",
                part.name
            )),
        }
    }

    /// Imports `rows`. A rejected batch is split in half repeatedly to isolate the invalid row.
    async fn import_rows(&mut self, part: &RecordSet, rows: &[Value]) -> anyhow::Result<()> {
        let mut pending = vec![rows];
        while let Some(rows) = pending.pop() {
            let fault =
                match rows.iter().map(|row| part.row_to_record(row)).collect::<anyhow::Result<Vec<_>>>() {
                    Ok(records) => self.send(records).await?,
                    Err(error) => Some(format!("{error:#}")),
                };
            match (fault, rows) {
                (None, _) => {}
                (Some(fault), [row]) => {
                    let fault = format!("{}: {fault}", part.describe_row(row));
                    ensure!(
                        self.skip_invalid,
                        "{fault}. Run this command again with --skip-invalid to continue without this row"
                    );
                    print_line(&format!("skipped  {fault}"))?;
                    let rejection = self.send(vec![json!(ImportRecord::LeftOut)]).await?;
                    ensure!(rejection.is_none(), "the cluster rejects all records");
                }
                (Some(_), _) => pending.extend(rows.rchunks(rows.len().div_ceil(2))),
            }
        }
        Ok(())
    }

    /// Sends a batch of records. Returns the reason if the batch was rejected.
    async fn send(&mut self, records: Vec<Value>) -> anyhow::Result<Option<String>> {
        let ImportStatus { source, done: after, bytesmax, .. } = self.progress.clone();
        let through = after + records.len() as u64;
        let message = json!({ "source": source, "after": after, "records": records });
        let bytes = message.to_string().len();
        if bytes > bytesmax {
            return Ok(Some(format!(
                "the request is {bytes} bytes, but the servers' COLONIES_REQUEST_BYTES is {bytesmax}"
            )));
        }
        let (deadline, mut is_retry) = (Instant::now() + RETRY_TIMEOUT, false);
        loop {
            let sent = self.session.send("importmsg", &self.key, message.clone()).await;
            match sent.as_ref().err().and_then(|error| error.downcast_ref::<ColoniesServerError>()) {
                Some(ColoniesServerError { status: 400 | 413, message }) => return Ok(Some(message.clone())),
                Some(ColoniesServerError { status: 412, .. }) if !is_retry => bail!(
                    "the cluster already has a colony with the same name as one in the database. If an \
                     earlier import created it, the database has changed since: stop all writers to the \
                     database, remove these colonies from the cluster, and run this command again"
                ),
                _ => {}
            }
            // A failed request may still have been applied, so check the cluster's progress.
            match self.session.request::<ImportStatus>("getimportmsg", &self.key, json!({})).await {
                Ok(progress) if progress.source == source && progress.done == through => {
                    self.progress = progress;
                    return Ok(None);
                }
                progress_result if Instant::now() > deadline => {
                    sent.and(progress_result)
                        .context("the import was interrupted; run this command again to resume")?;
                    bail!("another import is running concurrently");
                }
                _ => tokio::time::sleep(RETRY_INTERVAL).await,
            }
            is_retry = true;
        }
    }
}
