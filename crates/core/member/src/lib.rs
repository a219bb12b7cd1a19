//! Runs one cluster member in a process.
//!
//! This crate provides the threads that drive the stages of [`quorate_replica`], the connections to the
//! peers, and the [`MemberHandle`] through which the client APIs and embedding programs use the member.

pub mod config;
mod handle;
mod admission;
mod large_commands;
mod shutdown_drain;
mod locks;
pub mod metrics;
mod observer;
pub mod process;
mod log_rate_limiter;
mod shell;
mod socket;
mod peer_status;
mod waiters;

pub use config::{CLUSTER_TOKEN_DEFAULT, Config, InitialState, JoinConfig, PeerTls};
pub use handle::MemberHandle;
pub use large_commands::ChunkPermit;
pub use shutdown_drain::ShutdownDrain;
pub use metrics::Metrics;
pub use observer::{EventReceiver, Observer, observer};
pub use quorate_disk::{MemoryDisk, create_private_dir};
pub use quorate_ids::UnsupportedFormat;
pub use quorate_store::{BACKUP_MAGIC, Backup, BackupError};
pub use log_rate_limiter::LogRateLimiter;
pub use shell::{
    BootstrapError, InitialMembers, HttpConnection, LOCK_FILE, PeerHttp, RunningMember, StartError, StopReason,
    check_data_format, bootstrap_from_backup, bootstrap_from_commands, has_data, enable_inline_stages, start, with_current_subscriber,
};
pub use socket::{RemoteAddress, ListenAddress, Socket, SocketFile, listen_on_unix};
