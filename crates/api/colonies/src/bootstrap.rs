//! The commands that a server proposes at startup to set the cluster's owner and its cluster-wide settings.

use quorate_member::MemberHandle;
use quorate_models::jobs::{self, Command, Identity, Jobs, JobsAction, JobsRejection, JobsResult, Salt};
use quorate_replica::RequestError;

/// The cluster's owner and the cluster-wide settings with which a server is started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterSettings {
    /// The ID of the server owner. `None` accepts the cluster's existing owner.
    pub server_id: Option<String>,
    /// An executor that runs nothing and has not been seen for this long is unregistered. 0 disables this.
    pub stale_after_secs: u32,
    /// Whether an executor may be added under the name of an existing one, replacing it.
    pub may_reregister: bool,
    /// How long logs and successful processes and workflows are retained. 0 means forever.
    pub retention_secs: u32,
    /// The number of closed processes retained per colony for each final state (successful, failed,
    /// cancelled). 0 means unlimited.
    pub closed_max: u32,
    /// The maximum number of waiting or running processes per colony. 0 means unlimited.
    pub open_max: u32,
    /// The maximum number of named objects of each kind per colony, such as files or crons. 0 means unlimited.
    pub objects_max: u32,
    /// The quota on the rows that all colonies together hold in memory. 0 means unlimited.
    pub memory_bytes_max: u64,
    /// The number of log messages retained per colony. With 0, logs are removed only with their process.
    pub logs_max: u32,
    /// The bytes of closed processes and logs retained per colony. 0 means unlimited.
    pub history_bytes_max: u64,
    /// An executor that has not been seen for this long loses its running processes. 0 disables leases.
    pub lease_secs: u32,
    /// The maximum number of entries waiting for the [history](super::HistoryBacklog) writer. 0 disables the
    /// history, and `None` keeps the current value.
    pub backlog_max: Option<u32>,
}

impl Default for ClusterSettings {
    fn default() -> Self {
        Self {
            server_id: None,
            stale_after_secs: 600,
            may_reregister: false,
            retention_secs: 0,
            closed_max: 1_000_000,
            open_max: 1_000_000,
            objects_max: 1_000_000,
            memory_bytes_max: 2 << 30,
            logs_max: 1_000_000,
            history_bytes_max: 0,
            lease_secs: 0,
            backlog_max: None,
        }
    }
}

/// The reason why a server cannot serve its cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BootstrapError {
    /// The server ID does not have 64 hexadecimal digits.
    #[error("the server ID {0:?} must have 64 hexadecimal digits")]
    InvalidId(String),
    /// The cluster is owned by a different server ID.
    #[error(
        "this cluster is owned by a different server ID; start this server with the same ID as the others"
    )]
    AnotherOwner,
    /// The cluster has no owner yet, and this server has no server ID.
    #[error("this cluster has no owner yet; start a server with the owner's ID in COLONIES_SERVER_ID")]
    NoOwner,
    /// A proposal or read failed. The caller should retry.
    #[error(transparent)]
    Request(#[from] RequestError),
}

/// Sets the cluster's owner if it has none, and applies this server's settings to the cluster.
pub async fn bootstrap(handle: &MemberHandle, requested: &ClusterSettings) -> Result<(), BootstrapError> {
    let sender = match &requested.server_id {
        Some(id) => Some(id.parse::<Identity>().map_err(|_| BootstrapError::InvalidId(id.clone()))?),
        None => None,
    };
    if let Some(sender) = sender {
        let salt = Salt(quorate_tls::random().to_be_bytes());
        propose(handle, sender, JobsAction::Bootstrap { salt }).await?;
    }
    let settings = jobs::JobsSettings {
        stale_after_secs: requested.stale_after_secs,
        may_reregister: requested.may_reregister,
        retention_secs: requested.retention_secs,
        closed_max: requested.closed_max,
        open_max: requested.open_max,
        objects_max: requested.objects_max,
        memory_bytes_max: requested.memory_bytes_max,
    };
    handle.read_index().await?;
    let current = jobs::meta(&handle.store().read()).ok_or(BootstrapError::NoOwner)?.settings;
    if current != settings {
        propose(handle, Identity::default(), JobsAction::Configure(settings)).await?;
    }
    set_policy(handle, requested).await?;
    set_space_limit(handle, requested.history_bytes_max).await
}

async fn set_space_limit(handle: &MemberHandle, bytes_max: u64) -> Result<(), BootstrapError> {
    if jobs::space_max(&handle.store().read()) == bytes_max {
        return Ok(());
    }
    propose(handle, Identity::default(), JobsAction::SetSpace { bytes_max }).await
}

async fn set_policy(handle: &MemberHandle, requested: &ClusterSettings) -> Result<(), BootstrapError> {
    let current = jobs::policy(&handle.store().read());
    if current.backlog_max > 0 && requested.backlog_max.is_none() {
        tracing::warn!(
            "this cluster writes a history, which is paused while this server is the leader; start it \
             with --store postgres, or disable the history with --store cluster"
        );
    }
    let backlog_max = requested.backlog_max.unwrap_or(current.backlog_max);
    let policy =
        jobs::JobsPolicy { backlog_max, lease_secs: requested.lease_secs, logs_max: requested.logs_max };
    if policy == current {
        return Ok(());
    }
    propose(handle, Identity::default(), JobsAction::SetPolicy(policy)).await
}

async fn propose(handle: &MemberHandle, sender: Identity, action: JobsAction) -> Result<(), BootstrapError> {
    match handle.propose::<Jobs>(jobs::encode(&Command { sender, action })).await?.reply {
        JobsResult::Rejected(JobsRejection::AnotherOwner) => Err(BootstrapError::AnotherOwner),
        JobsResult::Rejected(_) => Err(BootstrapError::NoOwner),
        _ => Ok(()),
    }
}
