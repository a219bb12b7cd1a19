//! The node's statistics, under the names that Event Store's monitoring tools read: `/stats` and the
//! `Monitoring` service.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use ::http::{Response, StatusCode, Uri};
use futures_util::future::join_all;
use quorate_eventstore_wire::eventstore::monitoring::{StatsReq, StatsResp};
use quorate_ids::MemberId;
use quorate_member::process;
use quorate_models::streams::last_position;
use quorate_net::grpc;
use quorate_net::listener::{Body, ShutdownSignal, TEXT, body_channel, reply};
use serde_json::{Map, Value, json};

use super::error::{EventStoreError, STOPPED};
use super::http::{json_page, query_parameter, segments_after_first};
use super::operations::OPERATOR_REQUIREMENTS;
use super::reading::count_events;
use super::record::id_text;
use super::response_budget::QUEUED_BYTES_MAX;
use super::{CallContext, EventStoreState, RequestMessages, read_unary};

/// The minimum interval between statistics updates.
const REFRESH_MIN: Duration = Duration::from_millis(100);
const REFRESH_DEFAULT: Duration = Duration::from_secs(30);
/// The shortest period over which CPU usage is measured.
const CPU_PERIOD_MIN: Duration = Duration::from_secs(1);
/// The unit of the CPU times in `/proc`.
const TICKS_PER_SECOND: f64 = 100.0;
/// How long `/gossip` waits for the positions of the other nodes, and how long it reuses them.
const PEER_POSITIONS_TIMEOUT: Duration = Duration::from_millis(250);
/// How long to wait for the size of the disk, which may be hung.
const DISK_TIMEOUT: Duration = Duration::from_secs(1);

/// The CPU time used so far, in ticks.
#[derive(Clone, Copy)]
struct CpuSample {
    taken_at: Instant,
    process: f64,
    system_busy: f64,
    system_total: f64,
}

impl CpuSample {
    fn take() -> Self {
        let sum = |text: &str, fields: &[usize]| -> f64 {
            fields.iter().filter_map(|field| text.split_whitespace().nth(*field)?.parse::<f64>().ok()).sum()
        };
        let own = process::read("/proc/self/stat").unwrap_or_default();
        let system = process::read("/proc/stat").unwrap_or_default();
        // The fields are those of proc(5). The process's are counted from the end of its name.
        let system_busy = sum(&system, &[1, 2, 3, 6, 7, 8]);
        Self {
            taken_at: Instant::now(),
            process: sum(own.rsplit(')').next().unwrap_or_default(), &[11, 12]),
            system_busy,
            system_total: system_busy + sum(&system, &[4, 5]),
        }
    }
}

/// What the statistics remember between requests.
pub(super) struct StatisticsState {
    started_at: jiff::Timestamp,
    /// The two most recent samples that are at least [`CPU_PERIOD_MIN`] apart, oldest first.
    cpu: Mutex<[CpuSample; 2]>,
    /// The position that each other node reported last.
    peer_positions: Mutex<BTreeMap<MemberId, u64>>,
    /// When the other nodes were last queried. It is locked during a query.
    peers_queried_at: tokio::sync::Mutex<Option<Instant>>,
    /// Held while the disk is queried, so that a hung disk blocks only one thread.
    disk_query: Arc<tokio::sync::Mutex<()>>,
}

impl Default for StatisticsState {
    fn default() -> Self {
        Self {
            started_at: jiff::Timestamp::now(),
            cpu: Mutex::new([CpuSample::take(); 2]),
            peer_positions: Mutex::default(),
            peers_queried_at: tokio::sync::Mutex::default(),
            disk_query: Arc::default(),
        }
    }
}

impl StatisticsState {
    /// Returns the CPU usage since an earlier request: that of the process in percent of one core, and that of
    /// the system in percent of all cores.
    fn cpu_usage(&self) -> [f64; 2] {
        let now = CpuSample::take();
        let mut samples = self.cpu.lock().unwrap_or_else(PoisonError::into_inner);
        if samples[1].taken_at.elapsed() >= CPU_PERIOD_MIN {
            *samples = [samples[1], now];
        }
        let before = samples[0];
        let elapsed_ticks = before.taken_at.elapsed().as_secs_f64() * TICKS_PER_SECOND;
        [
            100.0 * (now.process - before.process) / elapsed_ticks.max(1.0),
            100.0 * (now.system_busy - before.system_busy)
                / (now.system_total - before.system_total).max(1.0),
        ]
    }

    /// Returns the position of the newest event that another node is known to have.
    pub fn peer_position(&self, peer: MemberId) -> Option<u64> {
        self.peer_positions.lock().unwrap_or_else(PoisonError::into_inner).get(&peer).copied()
    }

    /// Returns the size and usage of the file system that holds `dir`, keyed by that directory.
    async fn drives(&self, dir: Option<&Path>) -> Option<Value> {
        let dir = dir?.to_owned();
        let query = async {
            let guard = Arc::clone(&self.disk_query).lock_owned().await;
            let query = tokio::task::spawn_blocking(move || {
                let _guard = guard;
                Some((rustix::fs::statvfs(&dir).ok()?, std::path::absolute(dir).ok()?))
            });
            query.await.ok()?
        };
        let (space, dir) = tokio::time::timeout(DISK_TIMEOUT, query).await.ok()??;
        let (total, available) = (space.f_blocks * space.f_frsize, space.f_bavail * space.f_frsize);
        let used = total.saturating_sub(available);
        let usage = format!("{}%", 100 * used / total.max(1));
        Some(json!({
            dir.to_string_lossy(): { "totalBytes": total, "availableBytes": available, "usedBytes": used, "usage": usage },
        }))
    }
}

/// Returns a function that finds the integer after a label in a file of `/proc`.
fn proc_numbers(path: &str) -> impl Fn(&str) -> u64 + use<> {
    let text = process::read(path).unwrap_or_default();
    move |label| process::number_after(&text, label).unwrap_or(0.0) as u64
}

/// Joins the nested names of each value with dashes.
pub(super) fn flatten(statistics: Value) -> Map<String, Value> {
    let mut flat = Map::new();
    let Value::Object(groups) = statistics else { return flat };
    for (name, value) in groups {
        if value.is_object() {
            flat.extend(flatten(value).into_iter().map(|(inner, value)| (format!("{name}-{inner}"), value)));
        } else {
            flat.insert(name, value);
        }
    }
    flat
}

impl EventStoreState {
    /// Returns the node's statistics, grouped. It contacts no other node.
    pub(super) async fn node_statistics(&self) -> Value {
        let drives = self.statistics.drives(self.config.data_dir.as_deref()).await;
        let status = self.handle.status();
        let position = last_position(&self.handle.store().read());
        let [process_cpu, system_cpu] = self.statistics.cpu_usage();
        let (io, memory) = (proc_numbers("/proc/self/io"), proc_numbers("/proc/meminfo"));
        let load = process::read("/proc/loadavg").unwrap_or_default();
        let load = |field| load.split_whitespace().nth(field).and_then(|text| text.parse::<f64>().ok());
        // Each queue holds the log entries that have reached one stage and not the next.
        let queue = |name: &str, entered: u64, left: u64| {
            json!({
                "queueName": name, "groupName": "", "length": entered.saturating_sub(left),
                "totalItemsProcessed": left,
            })
        };
        json!({
            "proc": {
                "id": std::process::id(),
                "startTime": self.statistics.started_at.to_string(),
                "mem": process::memory().resident_bytes,
                "cpu": process_cpu,
                "threadsCount": proc_numbers("/proc/self/status")("Threads:"),
                "diskIo": {
                    "readBytes": io("read_bytes:"), "writtenBytes": io("write_bytes:"),
                    "readOps": io("syscr:"), "writeOps": io("syscw:"),
                },
                "tcp": self.tcp_connections.totals(),
            },
            "sys": {
                "cpu": system_cpu,
                "loadavg": { "1m": load(0), "5m": load(1), "15m": load(2) },
                "freeMem": memory("MemAvailable:") << 10,
                "totalMem": memory("MemTotal:") << 10,
                "drive": drives.unwrap_or_else(|| json!({})),
            },
            "es": {
                "checksum": position, "checksumNonFlushed": position, "lastPosition": position,
                "term": status.term.0, "isLeader": status.is_leader, "nodes": self.handle.members().len(),
                "committed": status.committed.0, "applied": status.applied.0,
                "queue": {
                    "Commit": queue("Commit", status.last_index.0, status.committed.0),
                    "Apply": queue("Apply", status.committed.0, status.applied.0),
                },
            },
        })
    }

    /// Returns `/stats/replication`: the connected replicas if this node is the leader, and none otherwise.
    async fn replication_statistics(&self) -> Result<Value, EventStoreError> {
        let mut replicas = Vec::new();
        if !self.handle.status().is_leader {
            return Ok(replicas.into());
        }
        self.refresh_peer_positions().await;
        let (metrics, own) = (self.handle.metrics().text(), self.handle.identity().member);
        let end = last_position(&self.handle.store().read()) + 1;
        for node in self.nodes().into_iter().filter(|node| node.id != own && node.is_alive) {
            let bytes = |direction: &str, label: &str| {
                let series = format!("etcd_network_peer_{direction}_bytes_total{{{label}=\"{}\"}} ", node.id);
                let value = metrics.lines().find_map(|line| line.strip_prefix(&series)?.parse::<f64>().ok());
                value.unwrap_or(0.0) as u64
            };
            let next = self.statistics.peer_position(node.id).map_or(0, |position| position + 1);
            let events_behind = self.query_tables(|tables| count_events(tables, next..end)).await?;
            let id = id_text(&node.instance_id());
            replicas.push(json!({
                "subscriptionId": id, "connectionId": id,
                "subscriptionEndpoint": format!("{}:{}", node.peers.host, node.peers.port),
                "totalBytesSent": bytes("sent", "To"), "totalBytesReceived": bytes("received", "From"),
                "sendQueueSize": i32::try_from(events_behind).unwrap_or(i32::MAX),
            }));
        }
        Ok(replicas.into())
    }

    /// Requests the positions of the other nodes, from which tools compute the replication lag.
    pub(super) async fn refresh_peer_positions(&self) {
        let mut queried_at = self.statistics.peers_queried_at.lock().await;
        if queried_at.is_some_and(|at| at.elapsed() < PEER_POSITIONS_TIMEOUT) {
            return;
        }
        let (members, own) = (self.handle.members(), self.handle.identity().member);
        let mut queries = Vec::new();
        for peer in members.iter().filter(|member| member.id != own && self.handle.is_connected(member.id)) {
            queries.push(async move {
                let report =
                    tokio::time::timeout(PEER_POSITIONS_TIMEOUT, self.handle.peer_status_report(peer));
                Some((peer.id, report.await.ok()??.event_position))
            });
        }
        let reported = join_all(queries).await;
        *queried_at = Some(Instant::now());
        let mut positions = self.statistics.peer_positions.lock().unwrap_or_else(PoisonError::into_inner);
        positions.retain(|id, _| members.iter().any(|member| member.id == *id));
        positions.extend(reported.into_iter().flatten());
    }
}

impl CallContext {
    /// Streams statistics periodically until the client disconnects.
    pub(super) async fn stats(
        self,
        mut messages: RequestMessages,
        stopping: ShutdownSignal,
    ) -> Response<Body> {
        let request = match read_unary::<StatsReq>(&mut messages).await {
            Ok(request) => request,
            Err(status) => return grpc::response_status(&status),
        };
        let refresh = match request.refresh_time_period_in_ms {
            0 => REFRESH_DEFAULT,
            millis => Duration::from_millis(millis).max(REFRESH_MIN),
        };
        if let Err(error) = self.authorize(&OPERATOR_REQUIREMENTS).await {
            return error.response();
        }
        let (outgoing, body) = body_channel();
        tokio::spawn(async move {
            let reporting = async {
                loop {
                    let as_text =
                        |value: Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
                    let entries = flatten(self.node_statistics().await).into_iter();
                    let stats = entries.map(|(name, value)| (name, as_text(value))).collect();
                    outgoing.push(grpc::framed(&StatsResp { stats }));
                    outgoing.wait_until_below(QUEUED_BYTES_MAX).await;
                    tokio::time::sleep(refresh).await;
                }
            };
            tokio::select! {
                () = reporting => {}
                () = stopping.wait() => outgoing.finish(grpc::trailers(&STOPPED)),
                () = outgoing.disconnected() => {}
            }
        });
        grpc::response(body)
    }

    /// Serves `/stats`, or the part of it that the rest of the path selects.
    pub(super) async fn stats_page(&self, uri: &Uri) -> Result<Response<Body>, EventStoreError> {
        self.authorize(&OPERATOR_REQUIREMENTS).await?;
        let path = segments_after_first(uri.path());
        if path == ["tcp"] {
            let own = self.nodes().into_iter().find(|node| node.id == self.handle.identity().member);
            return Ok(json_page(&self.tcp_connections.list(own.as_ref())));
        }
        if path == ["replication"] {
            return Ok(json_page(&self.replication_statistics().await?));
        }
        let mut page = self.node_statistics().await;
        let grouping = query_parameter(uri.query().unwrap_or_default(), "group");
        if grouping.is_some_and(|value| value.eq_ignore_ascii_case("false")) {
            page = flatten(page).into();
        }
        let part = path.iter().try_fold(&page, |page, name| page.get(name));
        Ok(part.map_or_else(|| reply(StatusCode::NOT_FOUND, TEXT, "no such section in /stats\n"), json_page))
    }
}
