//! The storage quota, which the tree shares with the keys of etcd v3.
//!
//! Invariant: deletes, expiry and TTL refreshes are always accepted. Other writes are accepted again as soon
//! as the live data is below the quota.

use http::StatusCode;
use quorate_models::keys;
use quorate_models::tree::Command;

use super::Etcd2Thread;
use super::errors::{Error, RAFT_INTERNAL};

/// The default quota, which is that of etcd v3.
pub(crate) const QUOTA_BYTES_DEFAULT: u64 = 2 << 30;

/// Returns whether a command can make the tree larger.
fn adds_data(command: &Command) -> bool {
    match command.without_auth() {
        Command::Set(write) | Command::Update(write) | Command::CompareAndSwap { write, .. } => {
            !write.refresh
        }
        other => other.needs_disk_space(),
    }
}

impl Etcd2Thread {
    /// Rejects a command that adds data while the quota is exhausted.
    pub(super) fn check_quota(&self, command: &Command) -> Result<(), Error> {
        let quota = self.shared.config.quota_bytes;
        if quota == 0 || !adds_data(command) {
            return Ok(());
        }
        let used = keys::data_bytes(&self.handle().store().read());
        if used < quota {
            return Ok(());
        }
        let cause = format!(
            "database space exceeded: {used} bytes are in use and the quota is {quota}; delete keys, reduce \
             the history window, or raise the quota"
        );
        Err(Error::new(RAFT_INTERNAL, cause)
            .with_status(StatusCode::INSUFFICIENT_STORAGE)
            .at_index(self.index()))
    }
}
