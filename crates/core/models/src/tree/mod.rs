//! The tree model: the hierarchy of directories and files of etcd's v2 API and etcd 0.4.
//!
//! Each successful change increments the model's own index by one. No other commands affect that index.
//!
//! Modules:
//!
//! - `command` and `result`: the commands and their results.
//! - `apply`: how commands change the tables.
//! - `query`: reads.
//! - `history` and `watch`: past and live events.
//! - `import`: importing the nodes of another tree.
//! - `auth`: users and roles.
//!
//! `docs/formats/tree-commands.md` and `tree-tables.md` specify the encoding.

mod apply;
mod auth;
mod change;
mod codec;
mod command;
mod history;
mod import;
mod model;
mod nodes;
mod path;
mod progress;
mod query;
mod result;
mod rows;
pub mod tables;
mod watch;

pub use apply::Tree;
pub use auth::{
    AUTH_LIST_MAX, AUTH_NAME_BYTES_MAX, AUTH_PASSWORD_BYTES_MAX, AUTH_PATTERN_BYTES_MAX, AUTH_RECORDS_MAX,
    AuthChange, AuthRevision, AuthState, Authorization, Role, User, auth_state, role, role_names, user,
    user_names,
};
pub(crate) use change::bump_index;
pub use codec::{DecodeError, decode, encode};
pub use command::{
    Command, Conditions, EXPIRED_PER_COMMAND_MAX, HISTORY_EVENTS_MAX, IMPORTED_PER_COMMAND_MAX, ImportedNode,
    NameStyle, NodeWrite,
};
pub use history::{HistorySearch, event, events, first_match, history_start};
pub use path::{DEPTH_MAX, PATH_BYTES_MAX, Path, PathError};
pub use query::{GetQuery, GetResult, get, load_event, load_value};
pub use result::{
    CompareFailure, Node, TreeAction, TreeError, TreeEvent, TreeImportError, TreeResult, TreeStatistics,
    Value,
};
pub(crate) use rows::row_bytes;
pub use rows::{HISTORY_EVENTS_DEFAULT, current_index, history_window, statistics};
pub use watch::{FEED_EVENTS_MAX_DEFAULT, Feed, FeedEvent, Watch, WatchId, WatchSet};
