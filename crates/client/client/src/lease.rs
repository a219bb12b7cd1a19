//! Granting, revoking and inspecting leases. The `keep_alive` module renews them.

use bytes::Bytes;
use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_etcd3_wire::etcdserverpb::lease_client::LeaseClient;

use crate::Client;
use crate::call::CallPolicy;
use crate::error::Error;
use crate::response::FromWire;

pub use crate::response::{
    LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveResponse,
};

/// The remaining lifetime of a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimeToLive {
    /// The lease ID.
    pub id: i64,
    /// The TTL with which the lease was granted.
    pub granted_seconds: i64,
    /// The time until the lease expires unless it is renewed.
    pub remaining_seconds: i64,
    /// The keys attached to the lease, if they were requested.
    pub keys: Vec<Bytes>,
}

impl Client {
    /// Grants a lease with a TTL in seconds. The server chooses the ID and may extend the TTL; the response
    /// holds both.
    ///
    /// # Errors
    /// - `LeaseTtlTooLarge`: choose a shorter TTL.
    /// - Other failures: see [errors and retries](crate#errors-and-retries). It is safe to retry after an
    ///   unknown outcome, because an unused lease simply expires.
    pub async fn lease_grant(&self, ttl_seconds: i64) -> Result<LeaseGrantResponse, Error> {
        self.lease_grant_with_id(ttl_seconds, 0).await
    }

    /// Grants a lease with an ID chosen by the caller.
    ///
    /// # Errors
    /// - `LeaseExists`: a lease with this ID exists, possibly from an earlier attempt.
    /// - `LeaseTtlTooLarge`: choose a shorter TTL.
    /// - `Unreachable`, `NoLeader`, `TooManyRequests`: nothing was changed; it is safe to retry.
    /// - `Timeout`, `ConnectionLost`, `ClusterTimedOut`: the change may or may not have been applied; read
    ///   the current state before retrying.
    pub async fn lease_grant_with_id(&self, ttl_seconds: i64, id: i64) -> Result<LeaseGrantResponse, Error> {
        unary!(
            self,
            CallPolicy::Write,
            LeaseClient,
            lease_grant,
            pb::LeaseGrantRequest { ttl: ttl_seconds, id }
        )
        .map(FromWire::from_wire)
    }

    /// Revokes a lease and deletes its keys.
    ///
    /// # Errors
    /// - `LeaseNotFound`: the lease has already expired or been revoked.
    /// - `Unreachable`, `NoLeader`, `TooManyRequests`: nothing was changed; it is safe to retry.
    /// - `Timeout`, `ConnectionLost`, `ClusterTimedOut`: the change may or may not have been applied; read
    ///   the current state before retrying.
    pub async fn lease_revoke(&self, id: i64) -> Result<LeaseRevokeResponse, Error> {
        unary!(self, CallPolicy::Write, LeaseClient, lease_revoke, pb::LeaseRevokeRequest { id })
            .map(FromWire::from_wire)
    }

    /// Returns the remaining lifetime of a lease, or `None` if it does not exist. With `with_keys`, the
    /// result lists the attached keys.
    ///
    /// # Errors
    /// - `Unreachable`, `NoLeader`, `Timeout`: the cluster did not respond within the request timeout; it is
    ///   safe to retry.
    pub async fn lease_time_to_live(&self, id: i64, with_keys: bool) -> Result<Option<TimeToLive>, Error> {
        let response = self.lease_time_to_live_response(id, with_keys).await?;
        Ok((response.ttl >= 0).then_some(TimeToLive {
            id: response.id,
            granted_seconds: response.granted_ttl,
            remaining_seconds: response.ttl,
            keys: response.keys,
        }))
    }

    /// Like [`Client::lease_time_to_live`], but returns the full response with its header. A TTL of -1 means
    /// that the lease does not exist.
    ///
    /// # Errors
    /// - `Unreachable`, `NoLeader`, `Timeout`: the cluster did not respond within the request timeout; it is
    ///   safe to retry.
    pub async fn lease_time_to_live_response(
        &self,
        id: i64,
        with_keys: bool,
    ) -> Result<LeaseTimeToLiveResponse, Error> {
        let request = pb::LeaseTimeToLiveRequest { id, keys: with_keys };
        unary!(self, CallPolicy::Read, LeaseClient, lease_time_to_live, request).map(FromWire::from_wire)
    }

    /// Lists all leases.
    ///
    /// # Errors
    /// - `Unreachable`, `NoLeader`, `Timeout`: the cluster did not respond within the request timeout; it is
    ///   safe to retry.
    pub async fn lease_list(&self) -> Result<LeaseLeasesResponse, Error> {
        unary!(self, CallPolicy::Read, LeaseClient, lease_leases, pb::LeaseLeasesRequest {})
            .map(FromWire::from_wire)
    }
}
