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
use super::tables::{JOBS_IDENTITIES, JOBS_NONCE_COUNTS, JOBS_NONCES};
use super::{access, objects, rows};

/// The maximum number of expired nonces removed each time a new one is added.
const EVICTIONS_MAX: usize = 16;
/// The maximum number of stored nonces.
const NONCES_MAX: u64 = 2_000_000;
/// Once half of the maximum is stored, a signer may have only this many, so that a flood from one signer does
/// not lock out the others.
const NONCES_PER_SIGNER_MAX: u64 = 1000;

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
    access::check_server_owner(tables, identity).is_ok()
        || rows::first_key(tables, JOBS_IDENTITIES, &identity.0).is_some()
        || owns_a_colony(tables, identity)
}

fn owns_a_colony(tables: &Tables, identity: Identity) -> bool {
    let mut is_owner = false;
    objects::list::<Colony>(tables, ObjectNumber(0), b"", |colony| {
        is_owner = colony.value.id == identity;
        if is_owner { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    is_owner
}

/// The row of a used nonce.
#[derive(Serialize, Deserialize)]
struct NonceRow {
    attempt: AssignAttempt,
    signer: Identity,
}

fn count_of(tables: &Tables, signer: Identity) -> u64 {
    tables.get(JOBS_NONCE_COUNTS, &signer.0).map_or(0, |entry| rows::decode(entry.row))
}

fn set_count(tables: &mut Tables, signer: Identity, count: u64) {
    if count == 0 {
        tables.remove(JOBS_NONCE_COUNTS, &signer.0);
    } else {
        tables.put(JOBS_NONCE_COUNTS, &signer.0, &rows::encode(&count), None);
    }
}

fn has_capacity(stored: u64, stored_by_signer: u64) -> bool {
    stored < NONCES_MAX / 2 || (stored < NONCES_MAX && stored_by_signer < NONCES_PER_SIGNER_MAX)
}

pub(super) fn use_nonce(tables: &mut Tables, signer: Identity, nonce: &Nonce) -> ActionResult {
    let read = |tables: &Tables, key: &[u8]| -> Option<NonceRow> {
        tables.get(JOBS_NONCES, key).map(|entry| rows::decode(entry.row))
    };
    let key = [&nonce.issued.to_be_bytes()[..], &nonce.digest].concat();
    let used = read(tables, &key);
    if used.as_ref().is_some_and(|used| used.attempt != nonce.attempt) {
        return Err(JobsRejection::Replayed.into());
    }
    let mut expired = rows::keys_with_prefix(tables, JOBS_NONCES, b"", EVICTIONS_MAX);
    expired.retain(|old| ObjectNumber::from_key(old).0 < nonce.forget_before);
    // A command that evicts a nonce does not enlarge the table.
    if used.is_none()
        && expired.is_empty()
        && !has_capacity(tables.len(JOBS_NONCES), count_of(tables, signer))
    {
        return Err(JobsRejection::TooManyNonces.into());
    }
    for old in expired {
        let owner = read(tables, &old).expect("the key was just returned by a scan").signer;
        tables.remove(JOBS_NONCES, &old);
        set_count(tables, owner, count_of(tables, owner) - 1);
    }
    if read(tables, &key).is_none() {
        tables.put(JOBS_NONCES, &key, &rows::encode(&NonceRow { attempt: nonce.attempt, signer }), None);
        set_count(tables, signer, count_of(tables, signer) + 1);
    }
    Ok(JobsResult::Done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_from_one_signer_leaves_capacity_for_the_others() {
        let half = NONCES_MAX / 2;
        assert!(has_capacity(half - 1, half - 1) && !has_capacity(half, half));
        assert!(has_capacity(half, 0) && !has_capacity(NONCES_MAX, 0));
    }
}
