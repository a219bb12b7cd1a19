//! What a server says to its cluster at the start: whose it is, and what holds for all.

use quorate_member::MemberHandle;
use quorate_models::jobs::{self, JobsAction, Command, Identity, Jobs, JobsRejection, JobsResult, Salt};
use quorate_replica::RequestError;

/// Whose a cluster is, and what its servers are started with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Terms {
    /// The id of the server's owner. `None`: whoever the cluster has already.
    pub server_id: Option<String>,
    /// An executor that was not heard of for so long, and runs nothing, is unregistered; 0: never.
    pub stale_after_secs: u32,
    /// An executor may be added again under the name of one that is there.
    pub may_reregister: bool,
    /// Closed processes and workflows are kept for so long; 0: for ever.
    pub retention_secs: u32,
    /// Closed processes that are kept of each colony, so many that succeeded, that failed and that were cancelled; 0: all.
    pub closed_max: u32,
    /// Processes of a colony that may wait or run; 0: any number.
    pub open_max: u32,
    /// Logs that are kept of each colony; 0: they go with their process alone.
    pub logs_max: u32,
    /// Bytes of closed processes and logs that are kept of each colony; 0: any number.
    pub history_bytes_max: u64,
    /// An executor that was not heard of for so long loses what it runs; 0: never.
    pub lease_secs: u32,
    /// Entries that may wait for a writer of the [`History`](super::History); 0: there is none. `None`: as it is.
    pub backlog_max: Option<u32>,
}

impl Default for Terms {
    fn default() -> Self {
        Self {
            server_id: None,
            stale_after_secs: 600,
            may_reregister: false,
            retention_secs: 0,
            closed_max: 1_000_000,
            open_max: 1_000_000,
            logs_max: 1_000_000,
            history_bytes_max: 0,
            lease_secs: 0,
            backlog_max: None,
        }
    }
}

/// Why a server can't serve its cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FoundingError {
    #[error("the server id {0:?} has not 64 hexadecimal digits")]
    NoId(String),
    #[error("this cluster belongs to another server id: start this server with the id of the others")]
    AnotherOwner,
    #[error("this cluster has no owner yet: start a server with its owner's id in COLONIES_SERVER_ID")]
    NoOwner,
    /// To be tried again.
    #[error(transparent)]
    Request(#[from] RequestError),
}

/// Makes a cluster its owner's, if it is nobody's yet, and tells it what this server was started with.
pub async fn found(handle: &MemberHandle, terms: &Terms) -> Result<(), FoundingError> {
    let by = match &terms.server_id {
        Some(id) => Some(id.parse::<Identity>().map_err(|_| FoundingError::NoId(id.clone()))?),
        None => None,
    };
    if let Some(by) = by {
        let salt = Salt(quorate_tls::random().to_be_bytes());
        act(handle, by, JobsAction::Bootstrap { salt }).await?;
    }
    let settings = jobs::JobsSettings {
        stale_after_secs: terms.stale_after_secs,
        may_reregister: terms.may_reregister,
        retention_secs: terms.retention_secs,
        closed_max: terms.closed_max,
        open_max: terms.open_max,
    };
    handle.read_index().await?;
    let known = jobs::meta(&handle.store().read()).ok_or(FoundingError::NoOwner)?.settings;
    if known != settings {
        act(handle, Identity::default(), JobsAction::Configure(settings)).await?;
    }
    set_policy(handle, terms).await?;
    set_space(handle, terms.history_bytes_max).await
}

async fn set_space(handle: &MemberHandle, bytes_max: u64) -> Result<(), FoundingError> {
    if jobs::space_max(&handle.store().read()) == bytes_max {
        return Ok(());
    }
    act(handle, Identity::default(), JobsAction::SetSpace { bytes_max }).await
}

async fn set_policy(handle: &MemberHandle, terms: &Terms) -> Result<(), FoundingError> {
    let known = jobs::policy(&handle.store().read());
    if known.backlog_max > 0 && terms.backlog_max.is_none() {
        tracing::warn!(
            "this cluster has a history, which waits while this server leads: start it with --store postgres, \
             or end the history with --store cluster"
        );
    }
    let backlog_max = terms.backlog_max.unwrap_or(known.backlog_max);
    let policy = jobs::JobsPolicy { backlog_max, lease_secs: terms.lease_secs, logs_max: terms.logs_max };
    if policy == known {
        return Ok(());
    }
    act(handle, Identity::default(), JobsAction::SetPolicy(policy)).await
}

async fn act(handle: &MemberHandle, by: Identity, action: JobsAction) -> Result<(), FoundingError> {
    match handle.propose::<Jobs>(jobs::encode(&Command { sender, action })).await?.reply {
        JobsResult::Rejected(JobsRejection::AnotherOwner) => Err(FoundingError::AnotherOwner),
        JobsResult::Rejected(_) => Err(FoundingError::NoOwner),
        _ => Ok(()),
    }
}
