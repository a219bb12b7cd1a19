//! The `get`, `put`, `del` and `compaction` commands.

use std::io::Read as _;

use anyhow::{Context as _, bail};
use clap::{Args, ValueEnum};
use quorate::client::{
    Client, DeleteOptions, DeleteRangeResponse, KeyValue, Keys, Op, PutOptions, PutResponse, RangeOptions,
    RangeResponse, SortBy,
};

use super::printer::{OutputFormat, Printer};
use super::{json, lease};

/// The arguments that select a key or a range of keys.
#[derive(Debug, Args)]
pub struct KeySelector {
    key: String,
    /// Exclusive end of the range; omit it to select only KEY.
    #[arg(conflicts_with_all = ["prefix", "from_key"])]
    range_end: Option<String>,
    /// Select all keys that start with KEY.
    #[arg(long, conflicts_with = "from_key")]
    prefix: bool,
    /// Select all keys greater than or equal to KEY.
    #[arg(long)]
    from_key: bool,
}

impl KeySelector {
    fn keys(&self) -> Keys {
        select_keys(&self.key, self.range_end.as_deref(), self.prefix, self.from_key)
    }
}

/// Returns the keys selected by a key together with a range end, `--prefix` or `--from-key`.
pub fn select_keys(key: &str, end: Option<&str>, prefix: bool, from_key: bool) -> Keys {
    match end {
        Some(end) => Keys::range(key, end),
        None if prefix => Keys::prefix(key),
        None if from_key => Keys::starting_at(key),
        None => Keys::one(key),
    }
}

#[derive(Clone, Copy, Debug, ValueEnum)]
#[value(rename_all = "UPPER")]
enum SortOrder {
    Ascend,
    Descend,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
#[value(rename_all = "UPPER")]
enum SortTarget {
    Create,
    Key,
    Modify,
    Value,
    Version,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Consistency {
    /// Linearizable: reflects every write acknowledged before the read.
    L,
    /// Serializable: reads the member's local state, which may be stale.
    S,
}

#[derive(Debug, Args)]
pub struct GetArgs {
    #[command(flatten)]
    selector: KeySelector,
    /// Maximum number of keys; 0 means no limit.
    #[arg(long, default_value_t = 0)]
    limit: i64,
    /// Sort order.
    #[arg(long, ignore_case = true)]
    order: Option<SortOrder>,
    /// Field to sort by.
    #[arg(long, ignore_case = true)]
    sort_by: Option<SortTarget>,
    /// Revision to read at; 0 means the latest.
    #[arg(long, default_value_t = 0)]
    rev: i64,
    /// Minimum modification revision.
    #[arg(long, default_value_t = 0)]
    min_mod_rev: i64,
    /// Maximum modification revision; 0 means no limit.
    #[arg(long, default_value_t = 0)]
    max_mod_rev: i64,
    /// Minimum creation revision.
    #[arg(long, default_value_t = 0)]
    min_create_rev: i64,
    /// Maximum creation revision; 0 means no limit.
    #[arg(long, default_value_t = 0)]
    max_create_rev: i64,
    /// Read consistency.
    #[arg(long, default_value = "l", ignore_case = true)]
    consistency: Consistency,
    /// Print only the keys.
    #[arg(long)]
    keys_only: bool,
    /// Print only the number of keys.
    #[arg(long)]
    count_only: bool,
    /// Print only the values; requires --output simple.
    #[arg(long, conflicts_with = "keys_only")]
    print_value_only: bool,
}

impl GetArgs {
    fn options(&self) -> RangeOptions {
        let mut options = RangeOptions::new()
            .limit(self.limit)
            .revision(self.rev)
            .mod_revisions(self.min_mod_rev, self.max_mod_rev)
            .create_revisions(self.min_create_rev, self.max_create_rev);
        if self.order.is_some() || self.sort_by.is_some() {
            let by = match self.sort_by.unwrap_or(SortTarget::Key) {
                SortTarget::Create => SortBy::CreateRevision,
                SortTarget::Key => SortBy::Key,
                SortTarget::Modify => SortBy::ModRevision,
                SortTarget::Value => SortBy::Value,
                SortTarget::Version => SortBy::Version,
            };
            options = match self.order.unwrap_or(SortOrder::Ascend) {
                SortOrder::Ascend => options.ascending(by),
                SortOrder::Descend => options.descending(by),
            };
        }
        if self.consistency == Consistency::S {
            options = options.serializable();
        }
        if self.keys_only {
            options = options.keys_only();
        }
        if self.count_only { options.count_only() } else { options }
    }

    /// Converts the command to a transaction operation.
    pub fn to_txn_op(&self) -> anyhow::Result<Op> {
        if self.print_value_only || self.consistency == Consistency::S {
            bail!("--print-value-only and --consistency are not supported inside a transaction");
        }
        Ok(Op::get_with(self.selector.keys(), self.options()))
    }

    pub async fn run(self, client: &Client, out: &mut Printer) -> anyhow::Result<()> {
        if self.print_value_only && out.output() != OutputFormat::Simple {
            bail!("--print-value-only requires --output simple");
        }
        let response = client.range(self.selector.keys(), self.options()).await?;
        match out.output() {
            OutputFormat::Json => out.json(&json::range(&response)),
            OutputFormat::Fields => out.fields(|fields| fields.range(&response)),
            _ if self.count_only => out.line(response.count.to_string()),
            OutputFormat::Table => out.rows(HEADERS, response.kvs.iter().map(cells)),
            OutputFormat::Simple if self.print_value_only => {
                response.kvs.iter().try_for_each(|kv| out.value(kv))
            }
            OutputFormat::Simple => print_range(&response, out),
        }
    }
}

pub fn print_range(response: &RangeResponse, out: &mut Printer) -> anyhow::Result<()> {
    response.kvs.iter().try_for_each(|kv| out.key_and_value(kv))
}

const HEADERS: [&str; 6] = ["KEY", "VALUE", "CREATED AT", "CHANGED AT", "VERSION", "LEASE"];

fn cells(kv: &KeyValue) -> [String; 6] {
    let [key, value] = [&kv.key, &kv.value].map(|bytes| String::from_utf8_lossy(bytes).into_owned());
    let lease = if kv.lease == 0 { String::new() } else { lease::format_id(kv.lease) };
    [key, value, kv.create_revision.to_string(), kv.mod_revision.to_string(), kv.version.to_string(), lease]
}

/// Write a key.
///
/// To write a value that starts with '-', put it after '--': put KEY -- -1. If VALUE is omitted, it is read
/// from standard input.
#[derive(Debug, Args)]
pub struct PutArgs {
    key: String,
    value: Option<String>,
    /// Attach the key to this lease, so that it is deleted when the lease ends.
    #[arg(long, value_name = "ID", value_parser = lease::id, default_value = "0")]
    lease: i64,
    /// Print the previous key and value.
    #[arg(long)]
    prev_kv: bool,
    /// Keep the key's current value.
    #[arg(long, conflicts_with = "value")]
    ignore_value: bool,
    /// Keep the key's current lease.
    #[arg(long, conflicts_with = "lease")]
    ignore_lease: bool,
}

impl PutArgs {
    fn options(&self) -> PutOptions {
        let mut options = PutOptions::new().lease(self.lease);
        if self.prev_kv {
            options = options.previous();
        }
        if self.ignore_value {
            options = options.keep_value();
        }
        if self.ignore_lease { options.keep_lease() } else { options }
    }

    /// Converts the command to a transaction operation. The value cannot come from standard input in this
    /// case.
    pub fn to_txn_op(&self) -> anyhow::Result<Op> {
        match &self.value {
            Some(value) => Ok(Op::put_with(&self.key, value, self.options())),
            None if self.ignore_value => Ok(Op::put_with(&self.key, "", self.options())),
            None => bail!("put {:?} needs a value", self.key),
        }
    }

    pub async fn run(self, client: &Client, out: &mut Printer) -> anyhow::Result<()> {
        let value = match &self.value {
            Some(value) => value.clone().into_bytes(),
            None if self.ignore_value => Vec::new(),
            None => {
                let mut value = Vec::new();
                std::io::stdin().lock().read_to_end(&mut value).context("cannot read the value")?;
                value
            }
        };
        let response = client.put_with(&self.key, value, self.options()).await?;
        match out.output() {
            OutputFormat::Json => out.json(&json::put(&response)),
            OutputFormat::Fields => out.fields(|fields| fields.put(&response)),
            _ => print_put(&response, out),
        }
    }
}

pub fn print_put(response: &PutResponse, out: &mut Printer) -> anyhow::Result<()> {
    out.line("OK")?;
    response.prev_kv.iter().try_for_each(|kv| out.key_and_value(kv))
}

#[derive(Debug, Args)]
pub struct DelArgs {
    #[command(flatten)]
    selector: KeySelector,
    /// Print the deleted keys and values.
    #[arg(long)]
    prev_kv: bool,
}

impl DelArgs {
    fn options(&self) -> DeleteOptions {
        if self.prev_kv { DeleteOptions::new().previous() } else { DeleteOptions::new() }
    }

    /// Converts the command to a transaction operation.
    pub fn to_txn_op(&self) -> Op {
        Op::delete_with(self.selector.keys(), self.options())
    }

    pub async fn run(self, client: &Client, out: &mut Printer) -> anyhow::Result<()> {
        let response = client.delete_with(self.selector.keys(), self.options()).await?;
        match out.output() {
            OutputFormat::Json => out.json(&json::delete(&response)),
            OutputFormat::Fields => out.fields(|fields| fields.delete(&response)),
            _ => print_delete(&response, out),
        }
    }
}

pub fn print_delete(response: &DeleteRangeResponse, out: &mut Printer) -> anyhow::Result<()> {
    out.line(response.deleted.to_string())?;
    response.prev_kvs.iter().try_for_each(|kv| out.key_and_value(kv))
}

#[derive(Debug, Args)]
pub struct CompactionArgs {
    revision: i64,
    /// Wait until the old revisions have been physically removed.
    #[arg(long)]
    physical: bool,
}

impl CompactionArgs {
    pub async fn run(self, client: &Client, out: &mut Printer) -> anyhow::Result<()> {
        let response = client.compact(self.revision, self.physical).await?;
        out.acknowledge(format!("compacted revision {}", self.revision), response.header.as_ref())
    }
}
