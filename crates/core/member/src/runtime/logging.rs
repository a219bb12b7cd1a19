//! Makes a member's threads log to the subscriber of the thread that started the member.
//!
//! A host that wants a separate log for each member starts each one under its own subscriber
//! (`tracing::dispatcher::with_default`).

use tracing::dispatcher::{get_default, with_default};
use tracing::subscriber::NoSubscriber;

/// Wraps the body of a new thread so that it logs to the caller's subscriber.
pub fn with_current_subscriber<T>(body: impl FnOnce() -> T) -> impl FnOnce() -> T {
    let dispatch = get_default(Clone::clone);
    move || {
        // If the caller has no subscriber, let the thread use the global one that the process may install
        // later.
        if dispatch.is::<NoSubscriber>() { body() } else { with_default(&dispatch, body) }
    }
}
