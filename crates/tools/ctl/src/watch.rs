//! `ctl watch`: prints changes to keys, and optionally runs a command for each event.

use anyhow::{Context as _, bail};
use clap::Args;
use quorate::client::{Client, Event, EventKind, WatchOptions};

use super::printer::{OutputFormat, Printer};
use super::{json, keys};

/// Watch a key or a range of keys, and print changes as they happen.
///
/// If a member fails, the watch resumes on another member without missing events. A command after '--' is run
/// for each change, with ETCD_WATCH_KEY, ETCD_WATCH_VALUE, ETCD_WATCH_EVENT_TYPE and ETCD_WATCH_REVISION set.
#[derive(Debug, Args)]
pub struct WatchArgs {
    key: String,
    /// Exclusive end of the range; omit it to watch only KEY.
    #[arg(conflicts_with = "prefix")]
    range_end: Option<String>,
    /// Watch all keys that start with KEY.
    #[arg(long)]
    prefix: bool,
    /// Revision to start at, which may be in the past; 0 watches only future changes.
    #[arg(long, default_value_t = 0)]
    rev: i64,
    /// Also print the previous key and value.
    #[arg(long)]
    prev_kv: bool,
    /// Print periodic progress notifications.
    #[arg(long)]
    progress_notify: bool,
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
}

impl WatchArgs {
    pub async fn run(self, client: &Client, out: &mut Printer) -> anyhow::Result<()> {
        let keys = keys::select_keys(&self.key, self.range_end.as_deref(), self.prefix, false);
        let mut options = WatchOptions::new().start_revision(self.rev);
        if self.prev_kv {
            options = options.previous();
        }
        if self.progress_notify {
            options = options.progress();
        }
        let mut watch = client.watch(keys, options).await?;
        while let Some(response) = watch.next().await {
            let response = response.context("the watch was canceled")?;
            match out.output() {
                OutputFormat::Json => out.json(&json::watch(&response))?,
                OutputFormat::Fields => out.fields(|fields| fields.watch(&response))?,
                _ if response.is_progress() => {
                    out.line(format!("progress notify: {}", response.revision))?;
                }
                _ => {}
            }
            for event in &response.events {
                if !matches!(out.output(), OutputFormat::Json | OutputFormat::Fields) {
                    print(event, out)?;
                }
                self.run_command(event, response.revision).await?;
            }
        }
        bail!("the watch ended")
    }

    async fn run_command(&self, event: &Event, revision: i64) -> anyhow::Result<()> {
        let Some((program, arguments)) = self.command.split_first() else { return Ok(()) };
        let text = |bytes: &[u8]| format!("{:?}", String::from_utf8_lossy(bytes));
        let status = tokio::process::Command::new(program)
            .args(arguments)
            .env("ETCD_WATCH_REVISION", revision.to_string())
            .env("ETCD_WATCH_EVENT_TYPE", format!("{:?}", event_type_name(event.kind)))
            .env("ETCD_WATCH_KEY", text(&event.kv.key))
            .env("ETCD_WATCH_VALUE", text(&event.kv.value))
            .status()
            .await
            .with_context(|| format!("cannot run {program}"))?;
        if !status.success() {
            bail!("{program} ended with {status}");
        }
        Ok(())
    }
}

fn event_type_name(kind: EventKind) -> &'static str {
    match kind {
        EventKind::Put => "PUT",
        EventKind::Delete => "DELETE",
    }
}

fn print(event: &Event, out: &mut Printer) -> anyhow::Result<()> {
    out.line(event_type_name(event.kind))?;
    event.previous.iter().try_for_each(|previous| out.key_and_value(previous))?;
    out.key_and_value(&event.kv)
}
