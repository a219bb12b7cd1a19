//! The `/v2/stats` endpoints: statistics about this machine, its store and, on the leader, its followers.

use std::time::{SystemTime, UNIX_EPOCH};

use http::{Response, StatusCode, request};
use quorate_ids::MemberId;
use quorate_models::tree;
use quorate_net::listener::{Body, JSON, TEXT, reply};
use quorate_replica::{AppendStatistics, FollowerStatistics, MessageFlow};

use super::errors::{Error, RAFT_INTERNAL};
use super::json::quoted;
use super::routes::message_response;
use super::{Dialect, Etcd2Thread, HandlerResult, go_time};

pub(super) fn unix_nanos(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |time| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX))
}

/// Formats the fields for one direction of traffic. As in etcd, the rates are omitted if there are none.
fn flow_fields(direction: &str, flow: &MessageFlow) -> String {
    let mut fields = format!(",\"{direction}AppendRequestCnt\":{}", flow.count);
    if let Some(rate) = &flow.rate {
        let (messages, bytes) = (rate.messages_per_second, rate.bytes_per_second);
        fields.push_str(&format!(",\"{direction}PkgRate\":{messages},\"{direction}BandwidthRate\":{bytes}"));
    }
    fields
}

fn follower_json(stats: &FollowerStatistics) -> String {
    let (current, average, deviation, minimum, maximum) =
        stats.latency.map_or((0.0, 0.0, 0.0, 0.0, 0.0), |latency| {
            let (average, deviation) = (latency.average_ms, latency.standard_deviation_ms);
            (latency.current_ms, average, deviation, latency.minimum_ms, latency.maximum_ms)
        });
    let FollowerStatistics { success, fail, .. } = stats;
    format!(
        "{{\"latency\":{{\"current\":{current},\"average\":{average},\"standardDeviation\":{deviation},\
         \"minimum\":{minimum},\"maximum\":{maximum}}},\"counts\":{{\"fail\":{fail},\"success\":{success}}}}}"
    )
}

impl Etcd2Thread {
    /// Returns the append statistics. etcd 0.4 counts heartbeats as empty appends; later versions do not.
    async fn append_statistics(&self) -> Result<AppendStatistics, Error> {
        let stats =
            self.handle().statistics().await.map_err(|error| Error::from(error).at_index(self.index()))?;
        Ok(match self.dialect() {
            Dialect::V04 => stats.with_heartbeats,
            Dialect::V2 => stats.appends,
        })
    }

    fn stats_content_type(&self) -> &'static str {
        match self.dialect() {
            Dialect::V04 => TEXT,
            Dialect::V2 => JSON,
        }
    }

    pub(super) async fn self_stats(&self) -> HandlerResult {
        let status = self.handle().status();
        let started = go_time::rfc3339_nano(unix_nanos(self.shared.started));
        let name = quoted(&self.shared.config.name);
        let leader = status.leader.map(|id| (id, self.shared.leadership.observe(id)));
        let uptime = leader.map_or(0, |(_, (since, _))| since.elapsed().as_nanos());
        let uptime = quoted(go_time::duration(uptime));
        let this_member = self.handle().identity().member;
        let appends = self.append_statistics().await?;
        let counts = flow_fields("recv", &appends.received) + &flow_fields("send", &appends.sent);
        let body = match self.dialect() {
            Dialect::V04 => {
                let state = if status.is_leader { "leader" } else { "follower" };
                let leader = quoted(&self.leader().await.unwrap_or_default().name);
                format!(
                    "{{\"name\":{name},\"state\":\"{state}\",\"startTime\":\"{started}\",\"leaderInfo\":\
                     {{\"leader\":{leader},\"uptime\":{uptime}}}{counts}}}"
                )
            }
            Dialect::V2 => {
                let state = if status.is_leader { "StateLeader" } else { "StateFollower" };
                let (leader, since) =
                    leader.map_or((String::new(), 0), |(id, (_, wall))| (format!("{id}"), unix_nanos(wall)));
                let since = go_time::rfc3339_nano(since);
                format!(
                    "{{\"name\":{name},\"id\":\"{this_member}\",\"state\":\"{state}\",\"startTime\":\"{started}\",\"leaderInfo\":\
                     {{\"leader\":\"{leader}\",\"uptime\":{uptime},\"startTime\":\"{since}\"}}{counts}}}"
                )
            }
        };
        Ok(reply(StatusCode::OK, self.stats_content_type(), body))
    }

    pub(super) async fn leader_stats(&self, head: &request::Parts) -> HandlerResult {
        let status = self.handle().status();
        if !status.is_leader {
            return match self.dialect() {
                Dialect::V04 => {
                    let url = self.leader_client_url(RAFT_INTERNAL).await;
                    Ok(Self::redirect(&url.map_err(|error| error.at_index(self.index()))?, head))
                }
                Dialect::V2 => Ok(message_response(StatusCode::FORBIDDEN, "not current leader")),
            };
        }
        let this_member = self.handle().identity().member;
        let name = |id: MemberId, name: &str| match self.dialect() {
            Dialect::V04 => quoted(name),
            Dialect::V2 => format!("\"{id}\""),
        };
        let appends = self.append_statistics().await?;
        let members = self.handle().members();
        let mut followers: Vec<(String, String)> = members
            .iter()
            .filter(|member| member.id != this_member)
            .map(|member| {
                let stats = appends.followers.get(&member.id).copied().unwrap_or_default();
                (name(member.id, &member.name), follower_json(&stats))
            })
            .collect();
        followers.sort_unstable();
        let followers: Vec<String> =
            followers.into_iter().map(|(name, stats)| format!("{name}:{stats}")).collect();
        let followers = followers.join(",");
        let this_member = name(this_member, &self.shared.config.name);
        let body = format!("{{\"leader\":{this_member},\"followers\":{{{followers}}}}}");
        Ok(reply(StatusCode::OK, self.stats_content_type(), body))
    }

    pub(super) fn store_stats(&self) -> Response<Body> {
        let stats = tree::statistics(&self.handle().store().read());
        let read =
            |counter: &std::sync::atomic::AtomicU64| counter.load(std::sync::atomic::Ordering::Relaxed);
        let fields = [
            ("getsSuccess", read(&self.shared.reads)),
            ("getsFail", read(&self.shared.failed_reads)),
            ("setsSuccess", stats.set_success),
            ("setsFail", stats.set_fail),
            ("deleteSuccess", stats.delete_success),
            ("deleteFail", stats.delete_fail),
            ("updateSuccess", stats.update_success),
            ("updateFail", stats.update_fail),
            ("createSuccess", stats.create_success),
            ("createFail", stats.create_fail),
            ("compareAndSwapSuccess", stats.compare_and_swap_success),
            ("compareAndSwapFail", stats.compare_and_swap_fail),
            ("compareAndDeleteSuccess", stats.compare_and_delete_success),
            ("compareAndDeleteFail", stats.compare_and_delete_fail),
            ("expireCount", stats.expire_count),
            ("watchers", self.shared.watcher_count() as u64),
        ];
        let fields: Vec<String> = fields.iter().map(|(name, count)| format!("\"{name}\":{count}")).collect();
        reply(StatusCode::OK, self.stats_content_type(), format!("{{{}}}", fields.join(",")))
    }
}
