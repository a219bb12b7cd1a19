//! The `Lock` service. The holder of a lock is the first entry in the queue for the lock's name.

use quorate_etcd3_wire::v3lockpb as pb;
use quorate_models::keys::{Command, DeleteRange, KeysResult, RangeEnd};

use super::access::CallContext;
use super::call::UnaryResponse;
use super::errors::{EMPTY_KEY, SESSION_EXPIRED, Status};
use super::kv::unexpected_result;
use super::queues::QueueName;

impl CallContext<'_> {
    /// Waits until the lock is acquired. If the call ends earlier, the caller leaves the queue.
    pub(super) async fn lock(&self, request: pb::LockRequest) -> Result<UnaryResponse, Status> {
        self.check_space()?;
        let name = QueueName::new(&request.name);
        let lease = self.lease_or_grant(request.lease).await?;
        let entry = self.enqueue(&name, lease, bytes::Bytes::new()).await?;
        let Some(revision) = self.wait_until_first(&name, &entry).await? else { return Err(SESSION_EXPIRED) };
        let (header, key) = (Some(self.header(revision)), entry.key.clone());
        entry.keep();
        Ok(UnaryResponse::message(&pb::LockResponse { header, key }))
    }

    pub(super) async fn unlock(&self, request: pb::UnlockRequest) -> Result<UnaryResponse, Status> {
        if request.key.is_empty() {
            return Err(EMPTY_KEY);
        }
        let delete = DeleteRange { key: request.key, end: RangeEnd::Single, prev_kv: false };
        match self.propose(&Command::DeleteRange(delete)).await? {
            KeysResult::DeleteRange(reply) => {
                Ok(UnaryResponse::message(&pb::UnlockResponse { header: Some(self.header(reply.revision)) }))
            }
            other => Err(unexpected_result(&other)),
        }
    }
}
