//! One cluster member as a process runs it: threads around the stages of [`quorate_replica`], sockets to the peers, and what
//! faces and embedding programs may use of it, the [`Handle`].

pub mod config;
mod handle;
mod hosting;
mod large;
mod last_requests;
mod locks;
pub mod metrics;
mod observer;
pub mod process;
mod seldom;
mod shell;
mod socket;
mod vitals;
mod waiting;

pub use config::{CLUSTER_TOKEN_DEFAULT, Config, InitialState, JoinConfig, PeerTls};
pub use handle::Handle;
pub use large::PiecesTurn;
pub use last_requests::LastRequests;
pub use metrics::Metrics;
pub use observer::{Events, Observer, observer};
pub use quorate_disk::{MemoryDisk, create_private_dir};
pub use quorate_ids::UnsupportedFormat;
pub use quorate_store::{BACKUP_MAGIC, Backup, BackupError};
pub use seldom::Seldom;
pub use shell::{
    FoundError, Founders, HttpConnection, LOCK_FILE, PeerHttp, Running, StartError, Stopped,
    check_data_format, found_from, found_with, has_data, lend_thread, start, with_callers_log,
};
pub use socket::{Caller, Place, Socket, SocketFile, listen_on_unix};
