//! The `Lease` service.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_ids::MemberId;
use quorate_models::keys::tables::LEASES;
use quorate_models::keys::{
    Command, Keys, KeysResult, LeaseQuery, LeaseStatus, RangeEnd, lease_keys, leases,
};
use quorate_net::grpc::{self, MessageReader};
use quorate_net::listener::{MemoryReservation, RequestBody};

use super::access::{CallContext, RequiredPermission, UserPermissions};
use super::call::UnaryResponse;
use super::errors::{CANCELED, LEASE_TTL_TOO_LARGE, PERMISSION_DENIED, Status};
use super::kv::unexpected_result;
use super::metrics::CallMetrics;
use super::streams::ResponseStream;

/// etcd's maximum lease TTL, in seconds.
const TTL_SECONDS_MAX: i64 = 9_000_000_000;
/// The number of leases or keys read per acquisition of the store's lock.
const SLICE_LEN: usize = 256;
/// The memory that one lease takes in a list response, as a number and in the encoded message.
const LISTED_LEASE_BYTES: usize = 24;
/// The maximum bytes of responses queued for one client. Beyond that, its requests are not read.
const KEEP_ALIVES_QUEUED_BYTES_MAX: usize = 64 * 1024;
/// The maximum number of keep-alives from one stream that are processed concurrently.
const KEEP_ALIVE_BATCH_MAX: usize = 1024;

/// Returns the first lease ID that a member generates: two bytes of its member ID, five bytes of the time in
/// milliseconds, and a counter.
pub fn first_id(member: MemberId) -> u64 {
    const MILLIS_BITS: u32 = 40;
    const COUNT_BITS: u32 = 8;
    let millis = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_millis() as u64);
    let millis = millis & ((1 << MILLIS_BITS) - 1);
    member.0 << (MILLIS_BITS + COUNT_BITS) | millis << COUNT_BITS
}

/// Returns the next lease ID from the counter `ids`. It is always positive.
pub fn next_id(ids: &AtomicU64) -> i64 {
    loop {
        let id = ids.fetch_add(1, Ordering::Relaxed) & (i64::MAX as u64);
        if id != 0 {
            return id as i64;
        }
    }
}

/// Returns the minimum lease TTL in seconds: one and a half election timeouts, rounded up.
pub fn ttl_seconds_min(election_timeout: Duration) -> i64 {
    let millis = election_timeout.as_millis() * 3 / 2;
    i64::try_from(millis.div_ceil(1000)).unwrap_or(i64::MAX)
}

impl CallContext<'_> {
    pub(super) async fn lease_grant(&self, request: &pb::LeaseGrantRequest) -> Result<UnaryResponse, Status> {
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
                Ok(UnaryResponse::message(&pb::LeaseGrantResponse { header, id, ttl: ttl_seconds, error }))
            }
            other => Err(unexpected_result(&other)),
        }
    }

    pub(super) async fn lease_revoke(
        &self,
        request: &pb::LeaseRevokeRequest,
    ) -> Result<UnaryResponse, Status> {
        self.shared.alarms.check_not_corrupt(self.handle())?;
        match self.propose(&Command::LeaseRevoke { id: request.id }).await? {
            KeysResult::LeaseRevoke { revision } => {
                Ok(UnaryResponse::message(&pb::LeaseRevokeResponse { header: Some(self.header(revision)) }))
            }
            other => Err(unexpected_result(&other)),
        }
    }

    async fn query_lease(&self, lease: i64, renew: bool) -> Result<LeaseStatus, Status> {
        Ok(self.handle().query_leader::<Keys>(LeaseQuery { lease, renew }).await?)
    }

    /// Returns a lease's remaining TTL, as reported by the leader. The TTL of a missing lease is -1.
    pub(super) async fn lease_time_to_live(
        &self,
        request: &pb::LeaseTimeToLiveRequest,
    ) -> Result<UnaryResponse, Status> {
        const NANOS_PER_SECOND: u64 = 1_000_000_000;
        let lease_status = self.query_lease(request.id, false).await?;
        let mut response = pb::LeaseTimeToLiveResponse { id: request.id, ttl: -1, ..Default::default() };
        if let LeaseStatus::Alive { ttl_seconds, remaining_nanos } = lease_status {
            // After the read index, keys attached through other members are visible here too.
            self.handle().read_index().await?;
            response.ttl = i64::try_from(remaining_nanos / NANOS_PER_SECOND).unwrap_or(i64::MAX);
            response.granted_ttl = ttl_seconds;
            if request.keys {
                let (keys, reservation) = self.attached_keys(request.id).await?;
                self.authorize(&RequiredPermission::ReadKeys(&keys)).await?;
                response.keys = keys;
                response.header = Some(self.current_header());
                return Ok(UnaryResponse::with_reservation(&response, reservation));
            }
        }
        response.header = Some(self.current_header());
        Ok(UnaryResponse::message(&response))
    }

    /// Returns all keys attached to a lease, in order, with their reservation in the response memory budget.
    async fn attached_keys(&self, id: i64) -> Result<(Vec<Bytes>, MemoryReservation), Status> {
        let mut collected: Vec<Bytes> = Vec::new();
        let mut bytes = 0;
        let mut reservation = self.shared.response_budget.reserve(bytes)?;
        loop {
            let slice = lease_keys(
                &self.handle().store().read(),
                id,
                collected.last().map(|key| &key[..]),
                SLICE_LEN,
            );
            let done = slice.len() < SLICE_LEN;
            bytes += slice.iter().map(|key| key.len() + size_of::<Bytes>()).sum::<usize>();
            collected.extend(slice);
            // Reserve twice the size: once for the keys and once for the encoded message.
            drop(reservation);
            reservation = self.shared.response_budget.reserve(2 * bytes)?;
            if done {
                return Ok((collected, reservation));
            }
            tokio::task::yield_now().await;
        }
    }

    /// Renews a lease. The header has the revision from before the renewal. The TTL of a missing lease is 0.
    async fn keep_alive(&self, id: i64) -> Result<pb::LeaseKeepAliveResponse, Status> {
        self.authorize(&RequiredPermission::RenewLease(id)).await?;
        let header = Some(self.current_header());
        let ttl = match self.query_lease(id, true).await? {
            LeaseStatus::Alive { ttl_seconds, .. } => ttl_seconds,
            LeaseStatus::NotFound => 0,
        };
        Ok(pb::LeaseKeepAliveResponse { header, id, ttl })
    }

    /// Lists all leases. The caller must be able to read every key attached to any lease, because a filtered
    /// list could be mistaken for a complete one.
    pub(super) async fn lease_leases(
        &self,
        _request: &pb::LeaseLeasesRequest,
    ) -> Result<UnaryResponse, Status> {
        self.handle().read_index().await?;
        let user = self.authorize(&RequiredPermission::AnyUser).await?;
        let permissions =
            user.as_ref().map(|user| &user.permissions).filter(|permissions| !permissions.is_root);
        let mut collected: Vec<pb::LeaseStatus> = Vec::new();
        let lease_count = self.handle().store().read().len(LEASES);
        let bytes = usize::try_from(lease_count).unwrap_or(usize::MAX).saturating_mul(LISTED_LEASE_BYTES);
        let reservation = self.shared.response_budget.reserve(bytes)?;
        loop {
            let last = collected.last().map(|lease| lease.id);
            let slice = leases(&self.handle().store().read(), last, SLICE_LEN);
            let done = slice.len() < SLICE_LEN;
            if let Some(permissions) = permissions {
                for lease in &slice {
                    self.check_can_read_attached_keys(permissions, lease.id).await?;
                }
            }
            collected.extend(slice.into_iter().map(|lease| pb::LeaseStatus { id: lease.id }));
            if done {
                break;
            }
            tokio::task::yield_now().await;
        }
        let response = pb::LeaseLeasesResponse { header: Some(self.current_header()), leases: collected };
        Ok(UnaryResponse::with_reservation(&response, reservation))
    }

    /// Checks that the caller may read every key attached to a lease.
    async fn check_can_read_attached_keys(
        &self,
        permissions: &UserPermissions,
        id: i64,
    ) -> Result<(), Status> {
        let mut last: Option<Bytes> = None;
        loop {
            let keys = lease_keys(&self.handle().store().read(), id, last.as_deref(), SLICE_LEN);
            if !keys.iter().all(|key| permissions.may_read(key, &RangeEnd::Single)) {
                return Err(PERMISSION_DENIED);
            }
            if keys.len() < SLICE_LEN {
                return Ok(());
            }
            last = keys.last().cloned();
            tokio::task::yield_now().await;
        }
    }
}

impl ResponseStream<'_> {
    /// Serves one keep-alive stream. All pending requests are processed concurrently, so that none waits for
    /// another, and the responses keep their order.
    pub(super) async fn serve_keep_alives(
        &self,
        mut messages: MessageReader<RequestBody>,
    ) -> Result<(), Status> {
        while self.outgoing.wait_until_below(KEEP_ALIVES_QUEUED_BYTES_MAX).await {
            let ids = next_keep_alives(&mut messages, self.metrics).await?;
            if ids.is_empty() {
                return Ok(());
            }
            for response in join_all(ids.into_iter().map(|id| self.call.keep_alive(id))).await {
                self.push(grpc::framed(&response?));
            }
        }
        Err(CANCELED)
    }
}

/// Waits for a keep-alive request and returns its lease ID with those of any others already received. The
/// result is empty when the client has finished sending.
async fn next_keep_alives(
    messages: &mut MessageReader<RequestBody>,
    metrics: &CallMetrics,
) -> Result<Vec<i64>, Status> {
    let mut ids = Vec::new();
    while ids.len() < KEEP_ALIVE_BATCH_MAX {
        let message = if ids.is_empty() {
            messages.next().await.inspect_err(|status| metrics.record_stream_failure(status))?
        } else {
            match messages.next().now_or_never() {
                // An error in the next message is reported after these requests have been handled.
                None | Some(Err(_) | Ok(None)) => break,
                Some(Ok(message)) => message,
            }
        };
        let Some(message) = message else { break };
        metrics.record_received(message.len());
        let request: pb::LeaseKeepAliveRequest = grpc::decode(message)?;
        ids.push(request.id);
    }
    Ok(ids)
}
