//! `ctl lock ls` and `ctl lock unlock`: list locks and release them by force.

use anyhow::bail;
use clap::Subcommand;
use quorate::client::Client;
use quorate::storage::{Cluster, LockState, force_unlock, inspect_lock, list_locks};
use serde_json::json;

use super::json;
use super::lease;
use super::printer::{OutputFormat, Printer};

#[derive(Debug, Subcommand)]
pub enum LockAction {
    /// List the held locks whose names start with PREFIX, with their holders.
    Ls {
        #[arg(default_value = "")]
        prefix: String,
    },
    /// Forcibly release a lock. Commits that use its fencing token fail afterwards.
    Unlock {
        name: String,
        /// Release the lock only if this lease holds it, as shown by 'ls'.
        #[arg(long, value_parser = lease::id)]
        lease: Option<i64>,
    },
}

impl LockAction {
    pub async fn run(self, client: &Client, out: &mut Printer) -> anyhow::Result<()> {
        let storage = Cluster::new(client.clone());
        match self {
            Self::Ls { prefix } => print_locks(&list_locks(&storage, prefix.as_bytes()).await?, out),
            Self::Unlock { name, lease } => unlock(&storage, &name, lease, out).await,
        }
    }
}

fn print_locks(locks: &[LockState], out: &mut Printer) -> anyhow::Result<()> {
    if out.output() == OutputFormat::Json {
        return out.json(&json!({ "locks": locks.iter().map(as_json).collect::<Vec<_>>() }));
    }
    out.rows(["NAME", "OWNER", "LEASE", "TOKEN", "SECONDS LEFT", "WAITING"], locks.iter().map(cells))
}

fn cells(lock: &LockState) -> [String; 6] {
    let text = |bytes: &[u8]| bytes.escape_ascii().to_string();
    [
        text(&lock.name),
        text(&lock.holder.owner),
        lease::format_id(lock.holder.lease),
        lock.holder.token.number().to_string(),
        lock.seconds_left.map_or_else(|| "ended".to_owned(), |seconds| seconds.to_string()),
        lock.waiting.to_string(),
    ]
}

fn as_json(lock: &LockState) -> serde_json::Value {
    json!({
        "name": json::base64(&lock.name),
        "owner": json::base64(&lock.holder.owner),
        "lease": lock.holder.lease,
        "token": lock.holder.token.number(),
        "seconds_left": lock.seconds_left,
        "waiting": lock.waiting,
    })
}

async fn unlock(storage: &Cluster, name: &str, lease: Option<i64>, out: &mut Printer) -> anyhow::Result<()> {
    let Some(state) = inspect_lock(storage, name.as_bytes()).await? else {
        bail!("the lock {name:?} is not held");
    };
    if let Some(lease) = lease.filter(|lease| *lease != state.holder.lease) {
        bail!(
            "the lock {name:?} is held by lease {}, not {}; it was not released",
            lease::format_id(state.holder.lease),
            lease::format_id(lease)
        );
    }
    // Release only the holder that was just inspected, because another client may have acquired the lock
    // since.
    match force_unlock(storage, name.as_bytes(), Some(&state.holder.token)).await? {
        Some(holder) => {
            let text = format!("lock {name} taken from lease {}", lease::format_id(holder.lease));
            out.line_or_json(text, &as_json(&state))
        }
        None => bail!("the holder of the lock {name:?} changed concurrently; check again with 'lock ls'"),
    }
}
