//! The thin layer of threads around the stages. It moves their inputs and outputs and provides the time.
//!
//! A member has these threads:
//!
//! - `quorate-log`: the log loop.
//! - `quorate-wal`: the log writer.
//! - `quorate-apply`: the apply stage.
//! - `quorate-store`: checkpoints.
//! - `quorate-urgent`: checkpoints for which `quorate-store` would be too slow.
//! - `quorate-xfer`: snapshots to and from peers.
//! - `quorate-peers`: TCP connections to peers.
//! - `quorate-stalls`: the watchdog.
//! - `quorate-read` (several): reads of bodies that are not cached.
//!
//! A panic in one of them fails this member and nothing else. The log loop and the apply stage can also run
//! inline on the thread that feeds them (`inline`). All threads log to the same subscriber as the thread that
//! started the member.

mod apply_loop;
mod background;
mod copies;
mod data_format;
mod dir_lock;
mod inbox;
mod inline;
mod joiner;
mod logging;
mod offline;
mod ownership;
mod peer_http;
mod pool;
mod pressure;
mod reachability;
mod restored;
mod routing;
mod running;
mod seeding;
mod slow_apply;
mod snapshot_metrics;
mod stalls;
mod start;
mod threads;
mod timed_disk;
mod transport;
mod urls;
mod wake_timer;

pub use data_format::check_data_format;
pub use dir_lock::{LOCK_FILE, lock_dir};
pub(crate) use inbox::{Inbox, InboxFull};
pub use inline::enable_inline_stages;
pub(crate) use inline::{LogQueue, runs_stages_inline};
pub use logging::with_current_subscriber;
pub use offline::{StoppedMember, StoppedMemberError};
pub use ownership::{COPIED_FILE, MOVED_FILE};
pub use peer_http::{HttpConnection, PeerHttp};
pub(crate) use pool::BlockingPool;
pub use restored::{RESTORING_FILE, RestoredDataError, read_restored_data, write_restored_data};
pub use running::{RunningMember, StopReason};
pub use seeding::{
    BootstrapError, InitialMembers, bootstrap_from_backup, bootstrap_from_commands, install_backup,
    install_commands,
};
pub use start::{StartError, has_data, start};
pub(crate) use threads::{Clock, nanos};
pub(crate) use transport::send_request;
