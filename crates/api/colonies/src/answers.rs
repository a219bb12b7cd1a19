//! The memory for answers to calls that read, of all clients together.
//!
//! Invariant: what such a call has loaded counts before it is loaded, and its answer until the client has taken it. A call that
//! changes something is never refused for its answer: it has taken effect by then.

use std::cell::RefCell;

use quorate_net::listener::{NoRoom, Taken};

use super::Shared;
use super::refused::Refused;

pub(super) const ANSWER_BYTES_MAX: usize = 256 << 20;
/// What such a part takes with its ids, as an object and as text.
const PART_BYTES: usize = 768;
const PARTS_IN_A_TURN: usize = 100;

tokio::task_local! {
    /// Bytes that the call which is being carried out has loaded, and the memory for them.
    static LOADED: RefCell<(usize, Option<Taken>)>;
}

impl From<NoRoom> for Refused {
    fn from(no_room: NoRoom) -> Self {
        Self::new(503, no_room.to_string())
    }
}

/// All that `call` loads is taken to go into its answer.
pub(super) async fn counting<T>(call: impl Future<Output = T>) -> T {
    LOADED.scope(RefCell::default(), call).await
}

impl Shared {
    /// So many attributes, nodes or edges are about to be made: each takes many times what it was loaded from. Others go first where
    /// they are many.
    pub(super) async fn count_made(&self, parts: usize) -> Result<(), NoRoom> {
        if parts > PARTS_IN_A_TURN {
            tokio::task::yield_now().await;
        }
        self.count_loaded(parts * PART_BYTES)
    }

    /// So many more bytes are about to be loaded. Nothing, outside of [`counting`].
    pub(super) fn count_loaded(&self, more: usize) -> Result<(), NoRoom> {
        let count = |loaded: &RefCell<(usize, Option<Taken>)>| {
            let bytes = loaded.take().0 + more;
            loaded.replace((bytes, Some(self.answers.take(bytes)?)));
            Ok(())
        };
        LOADED.try_with(count).unwrap_or(Ok(()))
    }
}
