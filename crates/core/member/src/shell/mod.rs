//! The thin shell of threads around the stages: it moves inputs and outputs, and knows the time.
//!
//! Threads of a member: `quorate-log` (the log loop), `quorate-wal` (the log writer), `quorate-apply`,
//! `quorate-store` (checkpoints), `quorate-urgent` (checkpoints, while the other one would be too slow), `quorate-xfer`
//! (snapshots to and from peers), `quorate-peers` (TCP), and a few `quorate-read` for cold bodies. A panic in one of them
//! fails this member and nothing else.
//! The log loop and the apply stage also run on the thread that feeds them (`in_place`).
//! They log to where the thread that started the member does.

mod alarm;
mod applying;
mod background;
mod carrying;
mod data_format;
mod folder_lock;
mod in_place;
mod inbox;
mod joiner;
mod log;
mod peer_http;
mod pool;
mod pressure;
mod reachability;
mod running;
mod seeding;
mod slow_apply;
mod snapshot_watch;
mod start;
mod threads;
mod timed_disk;
mod transport;
mod urls;

pub use data_format::check_data_format;
pub use folder_lock::LOCK_FILE;
pub use in_place::lend_thread;
pub(crate) use in_place::{LogQueue, is_lent};
pub(crate) use inbox::{Full, Inbox};
pub use log::with_callers_log;
pub use peer_http::{HttpConnection, PeerHttp};
pub(crate) use pool::Pool;
pub use running::{Running, Stopped};
pub use seeding::{FoundError, Founders, found_from, found_with};
pub use start::{StartError, has_data, start};
pub(crate) use threads::{Clock, nanos};
pub(crate) use transport::ask;
