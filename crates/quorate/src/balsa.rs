//! A balsa node: a member that founds a cluster of its own or joins one by request, with balsa's face on its HTTP port.
//!
//! It is a [`Server`] like any other, with balsa's face, and a console that tells people what goes on.

use std::sync::Arc;

use crate::server::SHARED_APIS;
use crate::{Server, StartError};

pub use quorate_api_balsa::server::Settings;
pub use quorate_api_balsa::{NullSink, ConsoleSink};

/// Starts a node: opens its data, or founds or joins a cluster; binds its ports. Returns before a leader is known. It may
/// block for the disk, and for other nodes where it has to ask them.
pub fn start(settings: &Settings, sink: Arc<dyn ConsoleSink>) -> Result<Server, StartError> {
    quorate_api_balsa::server::start(settings, sink, SHARED_APIS).map(Server)
}
