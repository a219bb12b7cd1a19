//! `quorate migrate colonies`: what a database of Colonies holds goes into a cluster that runs.
//!
//! Invariants: the database is only read, as it was at one moment; how far the import is, the cluster alone knows.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use quorate_colonies_client::client::ColoniesServerError;
use quorate_colonies_client::session::{ServerAddressArgs, ClientSession, Signer, GlobalOptions};
use quorate_colonies_wire::PrivateKey;
use quorate_colonies_wire::import::{ImportStatus, RECORDS_MAX, ImportRecord};
use quorate_command::{print, process};
use serde_json::{Value, json};
use tokio_postgres::{IsolationLevel, Transaction};

use super::source::{PARTS, Part};
use super::{Database, has_table};

/// For so long a cluster that does not serve is asked again, and the pause in between.
const PATIENCE: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(250);
const TELL_EVERY: Duration = Duration::from_secs(2);

/// Import the PostgreSQL database of stopped servers of Colonies into a cluster that runs.
///
/// Everything keeps its id, its state and its times. The database is not changed. An import that broke off goes on where it
/// was when the command is run again. It is signed with COLONIES_SERVER_PRVKEY.
#[derive(Debug, Args)]
pub struct Migrate {
    #[command(flatten)]
    at: ServerAddressArgs,
    /// Speak to the cluster without TLS, whatever COLONIES_TLS says
    #[arg(long)]
    insecure: bool,
    /// With TLS, trust whoever answers for the cluster
    #[arg(long)]
    skip_tls_verify: bool,
    /// Name rows that can't be taken and go on, rather than stop at the first
    #[arg(long)]
    skip_invalid: bool,
    /// Begin anew, after the colonies of an earlier import were removed from the cluster
    #[arg(long)]
    restart: bool,
    /// Only read, and tell what is there
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    database: Database,
}

fn say(line: &str) -> anyhow::Result<()> {
    print::write(format!("{line}\n").as_bytes())
}

impl Migrate {
    pub fn run(&self) -> anyhow::Result<ExitCode> {
        process::runtime()?.block_on(self.import()).map(|()| ExitCode::SUCCESS)
    }

    async fn import(&self) -> anyhow::Result<()> {
        let mut connection = self.database.connect().await?;
        let reading = connection.client.build_transaction().isolation_level(IsolationLevel::RepeatableRead);
        let reading = reading.read_only(true).start().await?;
        reading.batch_execute("SET LOCAL timezone = 'UTC'").await?;
        ensure!(
            has_table(&reading, "prod_colonies").await?,
            "{:?} has no tables of Colonies: see --dbname",
            self.database
        );
        let (source, counts) = survey(&reading).await?;
        if self.dry_run {
            return Ok(());
        }
        let ways = GlobalOptions { insecure: self.insecure, skip_tls_verify: self.skip_tls_verify, ..GlobalOptions::default() };
        let session = ClientSession::new(&self.at, &ways)?;
        let key = session.key(None, Signer::Server)?;
        let mut progress: ImportStatus = session.request("getimportmsg", &key, json!({})).await?;
        if progress.source != source || self.restart {
            progress = ImportStatus { source, done: 0, leftout: 0, ..progress };
        } else {
            say(&format!("resuming after {} records", progress.done))?;
        }
        let mut import = Import { session, key, progress, skip_invalid: self.skip_invalid };
        let mut before = 0;
        for (part, count) in counts {
            import.part(&reading, part, before, count).await?;
            before += count;
        }
        let ImportStatus { done, leftout, .. } = import.progress;
        say(&format!("done     {} records are in the cluster, {leftout} were left out", done - leftout))
    }
}

/// A checksum of all that is to be imported, and the parts that have records, with how many.
async fn survey(reading: &Transaction<'_>) -> anyhow::Result<(String, Vec<(&'static Part, u64)>)> {
    let (mut sums, mut counts) = (String::new(), Vec::new());
    for part in &PARTS {
        if !has_table(reading, part.table.name).await? {
            continue;
        }
        let query = format!("SELECT count(*), coalesce(sum(hashtext(t::text)), 0) FROM ({}) t", part.rows());
        let row = reading
            .query_one(&query, &[])
            .await
            .with_context(|| format!("cannot read {}", part.table.name))?;
        let (count, sum): (i64, i64) = (row.try_get(0)?, row.try_get(1)?);
        sums += &format!("{count} {sum} ");
        if count > 0 {
            say(&format!("found    {count} {}", part.name))?;
            counts.push((part, count.unsigned_abs()));
        }
    }
    Ok((hex::encode(quorate_colonies_wire::hash(sums.as_bytes())), counts))
}

struct Import {
    session: ClientSession,
    key: PrivateKey,
    progress: ImportStatus,
    skip_invalid: bool,
}

impl Import {
    /// Imports what is left of the `count` records that follow `before` others.
    async fn part(
        &mut self,
        reading: &Transaction<'_>,
        part: &Part,
        before: u64,
        count: u64,
    ) -> anyhow::Result<()> {
        let (done, left_out) = (self.progress.done - before, self.progress.leftout);
        if done >= count {
            return Ok(());
        }
        let query = format!(
            "SELECT row_to_json(t)::text FROM ({}) t ORDER BY {} OFFSET {done}",
            part.rows(),
            part.order
        );
        let (portal, mut told) = (reading.bind(&query, &[]).await?, Instant::now());
        while self.progress.done < before + count {
            let rows = reading.query_portal(&portal, RECORDS_MAX as i32).await;
            let rows =
                rows.with_context(|| format!("cannot read {}; run this again to go on", part.table.name))?;
            ensure!(!rows.is_empty(), "{} has fewer rows than were counted", part.table.name);
            let rows = rows.iter().map(|row| Ok(serde_json::from_str(row.try_get(0)?)?));
            self.rows(part, &rows.collect::<anyhow::Result<Vec<Value>>>()?).await?;
            let done = self.progress.done - before;
            if done == count || told.elapsed() > TELL_EVERY {
                say(&format!("imported {done} of {count} {}", part.name))?;
                told = Instant::now();
            }
        }
        match self.progress.leftout - left_out {
            0 => Ok(()),
            some => say(&format!(
                "left out {some} {}: invalid, there twice, or of something that is gone",
                part.name
            )),
        }
    }

    /// Rows that are not taken together are halved, down to the one that is at fault.
    async fn rows(&mut self, part: &Part, rows: &[Value]) -> anyhow::Result<()> {
        let mut open = vec![rows];
        while let Some(rows) = open.pop() {
            let fault = match rows.iter().map(|row| part.record(row)).collect::<anyhow::Result<Vec<_>>>() {
                Ok(records) => self.send(records).await?,
                Err(error) => Some(format!("{error:#}")),
            };
            match (fault, rows) {
                (None, _) => {}
                (Some(fault), [row]) => {
                    let fault = format!("{}: {fault}", part.called(row));
                    ensure!(
                        self.skip_invalid,
                        "{fault}. Run this again with --skip-invalid to go on without it"
                    );
                    say(&format!("skipped  {fault}"))?;
                    let refused = self.send(vec![json!(ImportRecord::LeftOut)]).await?;
                    ensure!(refused.is_none(), "the cluster takes no record at all");
                }
                (Some(_), _) => open.extend(rows.rchunks(rows.len().div_ceil(2))),
            }
        }
        Ok(())
    }

    /// Returns what is wrong with the records, if they were not taken.
    async fn send(&mut self, records: Vec<Value>) -> anyhow::Result<Option<String>> {
        let ImportStatus { source, done: after, bytesmax, .. } = self.progress.clone();
        let through = after + records.len() as u64;
        let message = json!({ "source": source, "after": after, "records": records });
        let bytes = message.to_string().len();
        if bytes > bytesmax {
            return Ok(Some(format!(
                "it has {bytes} bytes, and the servers' COLONIES_REQUEST_BYTES is {bytesmax}"
            )));
        }
        let (deadline, mut is_repeated) = (Instant::now() + PATIENCE, false);
        loop {
            let sent = self.session.send("importmsg", &self.key, message.clone()).await;
            match sent.as_ref().err().and_then(|error| error.downcast_ref::<ColoniesServerError>()) {
                Some(ColoniesServerError { status: 400 | 413, message }) => return Ok(Some(message.clone())),
                Some(ColoniesServerError { status: 412, .. }) if !is_repeated => bail!(
                    "the cluster has a colony by the name of one in the database. If an earlier import made it, the database \
                     has changed since: stop what writes to it, remove these colonies from the cluster, and run this again"
                ),
                _ => {}
            }
            // A call that failed may have been taken all the same.
            match self.session.request::<ImportStatus>("getimportmsg", &self.key, json!({})).await {
                Ok(progress) if progress.source == source && progress.done == through => {
                    self.progress = progress;
                    return Ok(None);
                }
                asked if Instant::now() > deadline => {
                    sent.and(asked).context("the import broke off; run this again to go on")?;
                    bail!("another import runs at the same time");
                }
                _ => tokio::time::sleep(PAUSE).await,
            }
            is_repeated = true;
        }
    }
}
