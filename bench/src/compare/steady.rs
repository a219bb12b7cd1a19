//! Puts at a steady rate, and what they feel of what operators and other clients do.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use prost::Message as _;
use quorate_etcd3_wire::etcdserverpb as pb;

use super::parts::Trial;
use crate::client::{Rpc, framed};
use crate::cluster::{End, connected};
use crate::workload::{Kind, key};

const PUTS_PER_SECOND: f64 = 800.0;
const LISTED_KEYS: u64 = 100_000;
/// About what that list takes.
const BUSY_FOR: Duration = Duration::from_millis(250);

impl Trial {
    pub(super) fn steady(&mut self) -> anyhow::Result<()> {
        let all = self.cluster.endpoints()?;
        let (written, leader, last) = (&all[..2], &all[0], &all[2]);
        self.disturbed("", written, |_| Ok(()))?;
        self.disturbed(" while another program is busy", written, |_| {
            keep_busy();
            Ok(())
        })?;
        self.disturbed(" while keys are listed", written, |_| list(leader))?;
        self.disturbed(" while keys are compacted", written, |_| compact(leader))?;
        self.disturbed(" while keys are saved", written, |_| save(leader))?;
        self.disturbed(" while a member comes back", written, |trial| {
            trial.cluster.restart_one(last, End::Kill).map(drop)
        })?;
        let newcomer = self.cluster.add_learner(leader)?;
        self.disturbed(" while a member joins", written, |trial| trial.cluster.catch_up(newcomer, leader))
    }

    fn disturbed(
        &mut self,
        by: &str,
        endpoints: &[String],
        work: impl FnOnce(&mut Self) -> anyhow::Result<()> + Send,
    ) -> anyhow::Result<()> {
        let what = |figure: &str| format!("steady puts{by}: {figure}");
        let timed = |trial: &mut Self| {
            let begun = Instant::now();
            work(trial)?;
            if !by.is_empty() {
                trial.less(what("that takes"), "ms", begun.elapsed().as_secs_f64() * 1e3);
            }
            Ok(())
        };
        let outcome =
            self.beside_puts(PUTS_PER_SECOND, endpoints, timed).with_context(|| what("no result"))?;
        self.less(
            what("p99"),
            "us",
            outcome.latencies.of(Kind::Write).context("no put was answered")?.p99_us,
        );
        Ok(())
    }
}

/// The control: what the machine does to puts where two threads work, as a member's and a client's do for a list, and no member is asked.
fn keep_busy() {
    let begun = Instant::now();
    let spin = || while begun.elapsed() < BUSY_FOR {};
    std::thread::scope(|scope| {
        scope.spawn(spin);
        spin();
    });
}

fn list(endpoint: &str) -> anyhow::Result<()> {
    let request = pb::RangeRequest { key: key(0), range_end: key(LISTED_KEYS), ..Default::default() };
    connected(endpoint, async |to| Ok(to.unary(Rpc::Range, framed(&request)).await.map(drop)?))
}

fn compact(endpoint: &str) -> anyhow::Result<()> {
    let request = pb::CompactionRequest { revision: crate::cluster::revision(endpoint)?, physical: true };
    connected(endpoint, async |to| Ok(to.unary(Rpc::Compact, framed(&request)).await.map(drop)?))
}

fn save(endpoint: &str) -> anyhow::Result<()> {
    connected(endpoint, async |to| {
        let mut pieces = to.answers(Rpc::Snapshot, framed(&pb::SnapshotRequest {})).await?;
        while pb::SnapshotResponse::decode(pieces.next().await?)?.remaining_bytes > 0 {}
        Ok(())
    })
}
