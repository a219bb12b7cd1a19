//! Taking back what a projection wrote, where it is reset or deleted.
//!
//! Invariant: no event of anybody else is lost. A stream is cut off at its beginning, so one that others write to as well keeps all
//! from the first of their events on. Done twice, it changes nothing more.

use std::collections::BTreeMap;

use quorate_models::streams::{AppendCommand, DELETED, StreamRow, read_stream};

use super::Halt;
use super::kept::{self, PREFIX, Phase, limiting, unchanged};
use super::running::Run;
use super::source::{BATCH_EVENTS_MAX, text};
use crate::access::Right;
use crate::appending::check_name;
use crate::metadata::governed;

impl Run {
    /// Takes back what was written in the checkpoint's epoch. Where that ends in the list of it.
    pub async fn clear(&self) -> Result<u64, Halt> {
        let list = self.node.row(&kept::written_list(&self.name));
        for from in (self.checkpoint.value.written_from..list.count).step_by(BATCH_EVENTS_MAX) {
            let _turn = self.turns.acquire().await;
            let mut append = AppendCommand::default();
            for (stream, before) in self.cuts(&list, from).await? {
                if stream.starts_with(PREFIX) {
                    append.writes.push(limiting(&stream, before));
                    continue;
                }
                // Metadata that are said from here on have the append refused.
                let metadata = format!("$${stream}");
                append.checks.push(unchanged(&metadata, self.node.row(&metadata).count));
                let row = self.node.row(&stream);
                if before == row.count {
                    append.checks.push(unchanged(&stream, row.count));
                }
                let before = if before == row.count { DELETED } else { before.max(row.limits.truncate_before) };
                append.writes.push(self.node.cut_off(&stream, before).await?);
            }
            if !append.writes.is_empty() {
                self.write(append).await?;
            }
            tokio::task::yield_now().await;
        }
        Ok(list.count)
    }

    /// For a part of the list: the streams that begin with its events, each with the revision behind them.
    async fn cuts(&self, list: &StreamRow, from: u64) -> Result<BTreeMap<String, u64>, Halt> {
        let (node, mut cuts) = (&self.node, BTreeMap::new());
        let _pin = node.handle.store().pin();
        for found in node.ask(|tables| read_stream(tables, list, from, BATCH_EVENTS_MAX as u64, false)).await? {
            let stream = text(&node.content(&found).await?.0);
            let row = node.row(&stream);
            let first = cuts.get(&stream).copied().unwrap_or(0).max(row.visible().start);
            if found.row.revision() == first
                && !row.is_tombstoned
                && self.goes(&stream, found.revision).await?
            {
                cuts.insert(stream, first + 1);
            }
        }
        Ok(cuts)
    }

    /// Whether an event of this stream, at this place in the list, is taken back.
    async fn goes(&self, stream: &str, place: u64) -> Result<bool, Halt> {
        let definition = &self.definition.value;
        if stream.starts_with(PREFIX) || stream == kept::tracking_stream(&self.name) {
            return Ok(true);
        }
        // Metadata stay, and a name that leaves no room for them can't be cut off.
        if governed(stream).is_some() || check_name(&format!("$${stream}")).is_err() {
            return Ok(false);
        }
        let is_deleting = matches!(definition.phase, Phase::Deleting { .. });
        if stream.starts_with(&format!("$projections-{}-", self.name)) {
            return Ok(!is_deleting || definition.mode == kept::Mode::Transient);
        }
        if place < definition.inherited || definition.phase == (Phase::Deleting { emitted: false }) {
            return Ok(false);
        }
        Ok(self.owner()?.has_right(Right::Delete, stream).await?)
    }
}
