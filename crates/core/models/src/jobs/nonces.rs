//! The nonces of signed requests, stored to prevent replay.
//!
//! Servers reject old requests based on their own clocks, and tell the model which nonces can be forgotten.
//! The log's wall time is not used for this because it never goes backward: a single leader with a wrong
//! clock would cause all requests to be rejected for a long time.

use std::ops::ControlFlow;

use quorate_store::Tables;
use serde::{Deserialize, Serialize};

use super::apply_context::ActionResult;
use super::command::AssignAttempt;
use super::ids::{Identity, ObjectNumber};
use super::object_rows::Colony;
use super::result::{JobsRejection, JobsResult};
use super::tables::{JOBS_IDENTITIES, JOBS_NONCES};
use super::{access, objects, rows};

/// The maximum number of expired nonces removed each time a new one is added.
const EVICTIONS_MAX: usize = 16;

/// The nonce of a request. Times are seconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nonce {
    pub issued: u64,
    /// A digest of the nonce and the signer's identity.
    pub digest: [u8; 16],
    /// Lets a server retry the command without it being treated as a replay.
    pub attempt: AssignAttempt,
    /// No server accepts requests issued before this time, so their nonces can be removed.
    pub forget_before: u64,
}

/// Returns whether the identity owns the cluster or a colony, or is a colony member. Anyone can generate
/// keys, so nothing is stored for unknown identities.
#[must_use]
pub fn is_known_identity(tables: &Tables, identity: Identity) -> bool {
    access::check_server_owner(tables, identity).is_ok() || colony_of_identity(tables, identity).is_some()
}

/// Returns the oldest colony in which `identity` is a user or an executor, or else one that it owns.
pub fn colony_of_identity(tables: &Tables, identity: Identity) -> Option<ObjectNumber> {
    if let Some(key) = rows::keys_with_prefix(tables, JOBS_IDENTITIES, &identity.0, 1).first() {
        return Some(ObjectNumber::from_key(&key[identity.0.len()..]));
    }
    let mut owned = None;
    objects::list::<Colony>(tables, ObjectNumber(0), b"", |colony| {
        owned = (colony.value.id == identity).then_some(colony.number);
        if owned.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    owned
}

pub(super) fn use_nonce(tables: &mut Tables, nonce: &Nonce) -> ActionResult {
    let key = [&nonce.issued.to_be_bytes()[..], &nonce.digest].concat();
    if tables.get(JOBS_NONCES, &key).is_some_and(|entry| entry.row != nonce.attempt.0) {
        return Err(JobsRejection::Replayed.into());
    }
    for old in rows::keys_with_prefix(tables, JOBS_NONCES, b"", EVICTIONS_MAX) {
        if ObjectNumber::from_key(&old).0 < nonce.forget_before {
            tables.remove(JOBS_NONCES, &old);
        }
    }
    tables.put(JOBS_NONCES, &key, &nonce.attempt.0, None);
    Ok(JobsResult::Done)
}
