//! Status reports of this member and its peers, for operators. They need neither a leader nor a majority.

use std::sync::Arc;
use std::time::Duration;

use quorate_models::{keys, streams};
use quorate_replica::joining::{JoinRequest, JoinResponse, PeerStatus};
use quorate_replica::membership::Member;
use quorate_replica::peering::PeerToken;

use crate::handle::MemberHandle;
use crate::locks::locked;
use crate::process;
use crate::runtime::send_request;

/// The timeout for querying the disk. `PEER_TIMEOUT` is the timeout for each address of a peer.
const DISK_TIMEOUT: Duration = Duration::from_millis(500);
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

impl MemberHandle {
    /// Returns the status report of this member.
    pub async fn status_report(&self) -> PeerStatus {
        let disk = self.shared.data_disk.as_ref().map(Arc::clone);
        let free = tokio::time::timeout(DISK_TIMEOUT, self.blocking(move |_| disk?.free_bytes().ok())).await;
        let (status, (syncs, sync_time)) = (self.status(), self.metrics().log_syncs());
        let full = || status.no_space.then(|| "the disk is full".to_owned());
        let event_position = streams::last_position(&self.store().read());
        let checkpoint = || status.is_checkpoint_failing.then(|| "its checkpoints are failing".to_owned());
        let paused = status.paused.as_ref().map(ToString::to_string);
        let stall = self.check_progress().err().map(|stall| stall.to_string());
        PeerStatus {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            problem: status
                .failed
                .clone()
                .or(paused)
                .or(stall)
                .or_else(full)
                .or_else(checkpoint)
                .unwrap_or_default(),
            committed: status.committed.0,
            applied: status.applied.0,
            free_bytes: free.ok().flatten().flatten().unwrap_or(u64::MAX),
            resident_bytes: process::memory().resident_bytes,
            data_bytes: self.try_read_tables(keys::data_bytes).await.unwrap_or_default(),
            syncs,
            sync_micros: sync_time.as_micros() as u64,
            event_position,
        }
    }

    /// Requests the status report of another member. Returns `None` if it does not respond or its version
    /// does not support the request.
    pub async fn peer_status_report(&self, peer: &Member) -> Option<PeerStatus> {
        let generate = || PeerToken(quorate_tls::random());
        let token = locked(&self.shared.peer_tokens).issued_for(peer.id, generate);
        let request = JoinRequest::Status { requester: self.identity().member, token };
        for url in &peer.peer_urls {
            let response = send_request(url, self.shared.connector.as_deref(), &request);
            if let Ok(Ok(JoinResponse::Status(report))) = tokio::time::timeout(PEER_TIMEOUT, response).await {
                return Some(report);
            }
        }
        None
    }
}
