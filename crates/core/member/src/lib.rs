//! Runs one cluster member in a process.
//!
//! This crate provides the threads that drive the stages of [`quorate_replica`], the connections to the
//! peers, and the [`MemberHandle`] through which the client APIs and embedding programs use the member.

mod admission;
pub mod config;
mod cost;
mod erasure;
mod handle;
mod large_commands;
mod locks;
mod log_rate_limiter;
pub mod metrics;
mod moving;
mod observer;
mod peer_status;
pub mod process;
mod runtime;
mod shutdown_drain;
mod socket;
mod waiters;
mod watchdog;

pub use config::{CLUSTER_TOKEN_DEFAULT, Config, InitialState, JoinConfig, PeerTls};
pub use cost::MeteredResult;
pub use erasure::MemberErasure;
pub use handle::MemberHandle;
pub use large_commands::ChunkPermit;
pub use log_rate_limiter::LogRateLimiter;
pub use metrics::Metrics;
pub use observer::{EventReceiver, Observer, observer};
pub use quorate_disk::{MemoryDisk, create_private_dir};
pub use quorate_ids::UnsupportedFormat;
pub use quorate_replica::opening::{RESTORED_FILE, RestoredData, backed_up_members};
pub use quorate_store::{BACKUP_MAGIC, Backup, BackupError};
pub use runtime::{
    BootstrapError, COPIED_FILE, HttpConnection, InitialMembers, LOCK_FILE, MOVED_FILE, PeerHttp,
    RESTORING_FILE, RestoredDataError, RunningMember, StartError, StopReason, StoppedMember,
    StoppedMemberError, bootstrap_from_backup, bootstrap_from_commands, check_data_format,
    enable_inline_stages, has_data, install_backup, install_commands, lock_dir, read_restored_data, start,
    with_current_subscriber, write_restored_data,
};
pub use shutdown_drain::ShutdownDrain;
pub use socket::{ListenAddress, RemoteAddress, Socket, SocketFile, listen_on_unix};
pub use watchdog::{Component, EventLoops, Stall, WatchedEventLoop};
