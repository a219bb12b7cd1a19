//! How this member and the others are, for people. It needs no leader and no majority.

use std::sync::Arc;
use std::time::Duration;

use quorate_models::keys;
use quorate_replica::joining::{Question, Reply, Vitals};
use quorate_replica::membership::Member;
use quorate_replica::roster::Pass;

use crate::handle::Handle;
use crate::locks::locked;
use crate::process;
use crate::shell::ask;

/// For a disk, and for a member at one of its addresses.
const DISK_PATIENCE: Duration = Duration::from_millis(500);
const PEER_PATIENCE: Duration = Duration::from_secs(2);

impl Handle {
    /// How this member is.
    pub async fn vitals(&self) -> Vitals {
        let disk = self.shared.data_disk.as_ref().map(Arc::clone);
        let free = tokio::time::timeout(DISK_PATIENCE, self.blocking(move |_| disk?.free_bytes().ok())).await;
        let (status, (syncs, synced_for)) = (self.status(), self.metrics().log_syncs());
        let full = || status.no_space.then(|| "its disk is full".to_owned());
        Vitals {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            trouble: status.failed.clone().or_else(full).unwrap_or_default(),
            committed: status.committed.0,
            applied: status.applied.0,
            free_bytes: free.ok().flatten().flatten().unwrap_or(u64::MAX),
            resident_bytes: process::memory().resident_bytes,
            data_bytes: keys::data_bytes(&self.store().read()),
            syncs,
            sync_micros: synced_for.as_micros() as u64,
        }
    }

    /// How another member is; `None`: it does not answer, or its program does not know the question.
    pub async fn vitals_of(&self, peer: &Member) -> Option<Vitals> {
        let draw = || Pass(quorate_tls::random());
        let pass = locked(&self.shared.passes).shown_to(peer.id, draw);
        let question = Question::HowAreYou { by: self.identity().member, pass };
        for url in &peer.peer_urls {
            let asking = ask(url, self.shared.connector.as_deref(), &question);
            if let Ok(Ok(Reply::Vitals(vitals))) = tokio::time::timeout(PEER_PATIENCE, asking).await {
                return Some(vitals);
            }
        }
        None
    }
}
