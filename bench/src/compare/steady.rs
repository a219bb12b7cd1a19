//! Measures how operator actions and other clients affect the latency of puts at a steady rate.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use prost::Message as _;
use quorate_etcd3_wire::etcdserverpb as pb;

use super::parts::SystemRun;
use crate::client::{Rpc, encode_frame};
use crate::cluster::{StopMethod, with_connection};
use crate::workload::{RequestKind, key};

const PUTS_PER_SECOND: f64 = 800.0;
const LISTED_KEYS: u64 = 100_000;
/// Roughly the time that listing `LISTED_KEYS` keys takes.
const BUSY_FOR: Duration = Duration::from_millis(250);

impl SystemRun {
    pub(super) fn measure_steady_puts(&mut self) -> anyhow::Result<()> {
        let all = self.cluster.endpoints()?;
        let (put_endpoints, leader, last) = (&all[..2], &all[0], &all[2]);
        self.measure_during("", put_endpoints, |_| Ok(()))?;
        self.measure_during(" while another program is busy", put_endpoints, |_| {
            keep_busy();
            Ok(())
        })?;
        self.measure_during(" while keys are listed", put_endpoints, |_| list_keys(leader))?;
        self.measure_during(" while keys are compacted", put_endpoints, |_| compact(leader))?;
        self.measure_during(" while keys are saved", put_endpoints, |_| save_snapshot(leader))?;
        self.measure_during(" while a member restarts", put_endpoints, |system_run| {
            system_run.cluster.restart_one(last, StopMethod::Kill).map(drop)
        })?;
        let learner = self.cluster.add_learner(leader)?;
        self.measure_during(" while a member joins", put_endpoints, |system_run| {
            system_run.cluster.catch_up(learner, leader)
        })
    }

    fn measure_during(
        &mut self,
        label: &str,
        endpoints: &[String],
        work: impl FnOnce(&mut Self) -> anyhow::Result<()> + Send,
    ) -> anyhow::Result<()> {
        let metric = |suffix: &str| format!("steady puts{label}: {suffix}");
        let timed = |system_run: &mut Self| {
            let started = Instant::now();
            work(system_run)?;
            if !label.is_empty() {
                system_run.record_cost(metric("duration"), "ms", started.elapsed().as_secs_f64() * 1e3);
            }
            Ok(())
        };
        let outcome =
            self.during_puts(PUTS_PER_SECOND, endpoints, timed).with_context(|| metric("no result"))?;
        self.record_cost(
            metric("p99"),
            "us",
            outcome.latencies.quantiles_of(RequestKind::Write).context("no put completed")?.p99_us,
        );
        Ok(())
    }
}

/// The control: keeps two threads busy, as a member and a client are during a list, without sending any
/// request.
fn keep_busy() {
    let started = Instant::now();
    let spin = || while started.elapsed() < BUSY_FOR {};
    std::thread::scope(|scope| {
        scope.spawn(spin);
        spin();
    });
}

fn list_keys(endpoint: &str) -> anyhow::Result<()> {
    let request = pb::RangeRequest { key: key(0), range_end: key(LISTED_KEYS), ..Default::default() };
    with_connection(endpoint, async |connection| {
        Ok(connection.unary(Rpc::Range, encode_frame(&request)).await.map(drop)?)
    })
}

fn compact(endpoint: &str) -> anyhow::Result<()> {
    let request = pb::CompactionRequest { revision: crate::cluster::revision(endpoint)?, physical: true };
    with_connection(endpoint, async |connection| {
        Ok(connection.unary(Rpc::Compact, encode_frame(&request)).await.map(drop)?)
    })
}

fn save_snapshot(endpoint: &str) -> anyhow::Result<()> {
    with_connection(endpoint, async |connection| {
        let mut chunks =
            connection.server_stream(Rpc::Snapshot, encode_frame(&pb::SnapshotRequest {})).await?;
        while pb::SnapshotResponse::decode(chunks.next().await?)?.remaining_bytes > 0 {}
        Ok(())
    })
}
