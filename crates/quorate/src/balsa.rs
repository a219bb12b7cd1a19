//! A balsa node: a member that serves the balsa API on its HTTP port and either bootstraps its own cluster or
//! asks to join an existing one.
//!
//! The node is an ordinary [`Server`] with the balsa API and a console that prints cluster events for the
//! operator.

use std::sync::Arc;

use crate::server::SHARED_APIS;
use crate::{Server, StartError};

pub use quorate_api_balsa::server::Settings;
pub use quorate_api_balsa::{ConsoleSink, NullSink};

/// Starts a node: opens its data, or bootstraps or joins a cluster, and binds its ports. Console output goes
/// to `sink`.
///
/// Returns before a leader is known. The call may block on disk I/O and, when joining, on other nodes.
///
/// # Errors
/// Returns a [`StartError`] if the settings are invalid, the volume cannot be used, a port cannot be bound,
/// or the join fails. Fix the cause named in the message and call it again.
pub fn start(settings: &Settings, sink: Arc<dyn ConsoleSink>) -> Result<Server, StartError> {
    quorate_api_balsa::server::start(settings, sink, SHARED_APIS).map(Server)
}
