//! Service Lease.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_ids::MemberId;
use quorate_models::keys::tables::LEASES;
use quorate_models::keys::{Command, Keys, LeaseStatus, LeaseQuery, RangeEnd, KeysResult, lease_keys, leases};
use quorate_net::grpc::{self, Messages};
use quorate_net::listener::{RequestBody, Taken};

use super::access::{Call, Need, Rights};
use super::call::Answer;
use super::errors::{CANCELED, LEASE_TTL_TOO_LARGE, PERMISSION_DENIED, Status};
use super::kv::unexpected;
use super::metrics::Started;
use super::streams::Stream;

/// What etcd allows at most, in seconds.
const TTL_SECONDS_MAX: i64 = 9_000_000_000;
/// Leases or keys looked at under one hold of the store's lock.
const SLICE: usize = 256;
/// What a lease takes in an answer that lists it: as a number, and in the message.
const LISTED_LEASE_BYTES: usize = 24;
/// Answers that wait for one client; it is not listened to meanwhile.
const KEEP_ALIVES_QUEUED_BYTES_MAX: usize = 64 * 1024;
/// Keep-alives of one stream that are asked for together.
const KEEP_ALIVES_TOGETHER_MAX: usize = 1024;

/// Where a member's own lease ids start: two bytes of its id, five of the time in milliseconds, and a count.
pub fn first_id(member: MemberId) -> u64 {
    const MILLIS_BITS: u32 = 40;
    const COUNT_BITS: u32 = 8;
    let millis = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_millis() as u64);
    let millis = millis & ((1 << MILLIS_BITS) - 1);
    member.0 << (MILLIS_BITS + COUNT_BITS) | millis << COUNT_BITS
}

/// The next id of those that `ids` counts: above zero.
pub fn next_id(ids: &AtomicU64) -> i64 {
    loop {
        let id = ids.fetch_add(1, Ordering::Relaxed) & (i64::MAX as u64);
        if id != 0 {
            return id as i64;
        }
    }
}

/// The shortest time that a lease may have: one and a half election timeouts, rounded up.
pub fn ttl_seconds_min(election_timeout: Duration) -> i64 {
    let millis = election_timeout.as_millis() * 3 / 2;
    i64::try_from(millis.div_ceil(1000)).unwrap_or(i64::MAX)
}

impl Call<'_> {
    pub(super) async fn lease_grant(&self, request: &pb::LeaseGrantRequest) -> Result<Answer, Status> {
        if request.ttl > TTL_SECONDS_MAX {
            return Err(LEASE_TTL_TOO_LARGE);
        }
        self.check_space()?;
        let id = if request.id == 0 { next_id(&self.shared.lease_ids) } else { request.id };
        let ttl_seconds = request.ttl.max(ttl_seconds_min(self.shared.config.election_timeout));
        match self.propose(&Command::LeaseGrant { id, ttl_seconds }).await? {
            KeysResult::LeaseGrant { revision, id, ttl_seconds } => {
                let header = Some(self.header(revision));
                let error = String::new();
                Ok(Answer::message(&pb::LeaseGrantResponse { header, id, ttl: ttl_seconds, error }))
            }
            other => Err(unexpected(&other)),
        }
    }

    pub(super) async fn lease_revoke(&self, request: &pb::LeaseRevokeRequest) -> Result<Answer, Status> {
        self.shared.alarms.check(self.handle())?;
        match self.propose(&Command::LeaseRevoke { id: request.id }).await? {
            KeysResult::LeaseRevoke { revision } => {
                Ok(Answer::message(&pb::LeaseRevokeResponse { header: Some(self.header(revision)) }))
            }
            other => Err(unexpected(&other)),
        }
    }

    async fn ask_of_lease(&self, lease: i64, renew: bool) -> Result<LeaseStatus, Status> {
        Ok(self.handle().query_leader::<Keys>(LeaseQuery { lease, renew }).await?)
    }

    /// What the leader says; a lease that does not exist has a time to live of -1.
    pub(super) async fn lease_time_to_live(
        &self,
        request: &pb::LeaseTimeToLiveRequest,
    ) -> Result<Answer, Status> {
        const NANOS_PER_SECOND: u64 = 1_000_000_000;
        let said = self.ask_of_lease(request.id, false).await?;
        let mut response = pb::LeaseTimeToLiveResponse { id: request.id, ttl: -1, ..Default::default() };
        if let LeaseStatus::Alive { ttl_seconds, remaining_nanos } = said {
            // Keys that were attached through another member are here, too, after this.
            self.handle().read_index().await?;
            response.ttl = i64::try_from(remaining_nanos / NANOS_PER_SECOND).unwrap_or(i64::MAX);
            response.granted_ttl = ttl_seconds;
            if request.keys {
                let (keys, taken) = self.attached(request.id).await?;
                self.authorise(&Need::ReadKeys(&keys)).await?;
                response.keys = keys;
                response.header = Some(self.header_now());
                return Ok(Answer::held(&response, taken));
            }
        }
        response.header = Some(self.header_now());
        Ok(Answer::message(&response))
    }

    /// All keys attached to a lease, in order, with their share of the memory for answers.
    async fn attached(&self, id: i64) -> Result<(Vec<Bytes>, Taken), Status> {
        let mut found: Vec<Bytes> = Vec::new();
        let mut bytes = 0;
        let mut taken = self.shared.answer_bytes.take(bytes)?;
        loop {
            let slice =
                lease_keys(&self.handle().store().read(), id, found.last().map(|key| &key[..]), SLICE);
            let done = slice.len() < SLICE;
            bytes += slice.iter().map(|key| key.len() + size_of::<Bytes>()).sum::<usize>();
            found.extend(slice);
            // Once as keys, once as the message.
            drop(taken);
            taken = self.shared.answer_bytes.take(2 * bytes)?;
            if done {
                return Ok((found, taken));
            }
            tokio::task::yield_now().await;
        }
    }

    /// Renews a lease. The header tells what was before; a lease that does not exist has a time to live of 0.
    async fn keep_alive(&self, id: i64) -> Result<pb::LeaseKeepAliveResponse, Status> {
        self.authorise(&Need::RenewLease(id)).await?;
        let header = Some(self.header_now());
        let ttl = match self.ask_of_lease(id, true).await? {
            LeaseStatus::Alive { ttl_seconds, .. } => ttl_seconds,
            LeaseStatus::NotFound => 0,
        };
        Ok(pb::LeaseKeepAliveResponse { header, id, ttl })
    }

    /// All leases, for who may read all keys that are attached to any: a part of the list would pass for the whole.
    pub(super) async fn lease_leases(&self, _request: &pb::LeaseLeasesRequest) -> Result<Answer, Status> {
        self.handle().read_index().await?;
        let who = self.authorise(&Need::AnyUser).await?;
        let rights = who.as_ref().map(|who| &who.rights).filter(|rights| !rights.is_root);
        let mut found: Vec<pb::LeaseStatus> = Vec::new();
        let leases_now = self.handle().store().read().len(LEASES);
        let bytes = usize::try_from(leases_now).unwrap_or(usize::MAX).saturating_mul(LISTED_LEASE_BYTES);
        let taken = self.shared.answer_bytes.take(bytes)?;
        loop {
            let last = found.last().map(|lease| lease.id);
            let slice = leases(&self.handle().store().read(), last, SLICE);
            let done = slice.len() < SLICE;
            if let Some(rights) = rights {
                for lease in &slice {
                    self.check_reads_leased(rights, lease.id).await?;
                }
            }
            found.extend(slice.into_iter().map(|lease| pb::LeaseStatus { id: lease.id }));
            if done {
                break;
            }
            tokio::task::yield_now().await;
        }
        let response = pb::LeaseLeasesResponse { header: Some(self.header_now()), leases: found };
        Ok(Answer::held(&response, taken))
    }

    /// Refuses who may not read each key attached to a lease.
    async fn check_reads_leased(&self, rights: &Rights, id: i64) -> Result<(), Status> {
        let mut last: Option<Bytes> = None;
        loop {
            let keys = lease_keys(&self.handle().store().read(), id, last.as_deref(), SLICE);
            if !keys.iter().all(|key| rights.may_read(key, &RangeEnd::Single)) {
                return Err(PERMISSION_DENIED);
            }
            if keys.len() < SLICE {
                return Ok(());
            }
            last = keys.last().cloned();
            tokio::task::yield_now().await;
        }
    }
}

impl Stream<'_> {
    /// Serves one stream of keep-alives. All that have come are asked for together, so that none waits for the answer to another;
    /// the answers keep the order.
    pub(super) async fn keep_alives(&self, mut messages: Messages<RequestBody>) -> Result<(), Status> {
        while self.outgoing.below(KEEP_ALIVES_QUEUED_BYTES_MAX).await {
            let ids = next_keep_alives(&mut messages, self.started).await?;
            if ids.is_empty() {
                return Ok(());
            }
            for answer in join_all(ids.into_iter().map(|id| self.call.keep_alive(id))).await {
                self.push(grpc::framed(&answer?));
            }
        }
        Err(CANCELED)
    }
}

/// Waits for a keep-alive and takes those that have come with it. None: the client sends no more.
async fn next_keep_alives(
    messages: &mut Messages<RequestBody>,
    started: &Started,
) -> Result<Vec<i64>, Status> {
    let mut ids = Vec::new();
    while ids.len() < KEEP_ALIVES_TOGETHER_MAX {
        let message = if ids.is_empty() {
            messages.next().await.inspect_err(|status| started.broke(status))?
        } else {
            match messages.next().now_or_never() {
                // What is wrong with the next one is told once these are answered.
                None | Some(Err(_) | Ok(None)) => break,
                Some(Ok(message)) => message,
            }
        };
        let Some(message) = message else { break };
        started.received(message.len());
        let request: pb::LeaseKeepAliveRequest = grpc::decode(message)?;
        ids.push(request.id);
    }
    Ok(ids)
}
