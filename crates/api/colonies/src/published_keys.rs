//! The keys that the documentation of Colonies publishes. Many set-ups copy them, so they cannot be rejected,
//! but anyone can sign with them.

use quorate_member::MemberHandle;
use quorate_models::jobs::{self, Identity};

/// The identities of the published keys: the server owner, the colony owner and an executor.
const PUBLISHED_IDENTITIES: [&str; 3] = [
    "039231c7644e04b6895471dd5335cf332681c54e27f81fac54f9067b3f2c0103",
    "4787a5071856a4acf702b2ffcea422e3237a679c681314113d86139461290cf4",
    "3fc05cf3df4b494e95d6a3d297a34f19938f7daa7422ab0d4f794454133341ac",
];

/// Returns an identity that has rights in this cluster although its key is published.
pub(crate) fn published_identity(handle: &MemberHandle) -> Option<Identity> {
    let tables = handle.store().read();
    let mut identities = PUBLISHED_IDENTITIES.iter().filter_map(|id| id.parse().ok());
    identities.find(|identity| jobs::is_known_identity(&tables, *identity))
}

/// Returns whether the key of the identity `id` is published.
pub(crate) fn is_published(id: &str) -> bool {
    PUBLISHED_IDENTITIES.contains(&id)
}
