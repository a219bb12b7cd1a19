//! Nonces that signed calls have shown, so that none of those is taken twice.
//!
//! Servers refuse calls that are too old by their own clocks, and say which nonces need not be known any more: the log's wall time
//! never goes back, so one leader with a wrong clock would have all calls refused for long.

use std::ops::ControlFlow;

use quorate_store::Tables;
use serde::{Deserialize, Serialize};

use super::command::Attempt;
use super::ids::{Identity, Number};
use super::parties::Colony;
use super::reply::{Refusal, Reply};
use super::tables::{JOBS_IDENTITIES, JOBS_NONCES};
use super::turn::Done;
use super::{access, objects, rows};

/// Old ones that go with each new one.
const FORGOTTEN_MAX: usize = 16;

/// The nonce of a call. Times are seconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nonce {
    pub issued: u64,
    /// Of the nonce and of who signed it.
    pub digest: [u8; 16],
    /// A server may say the same again.
    pub attempt: Attempt,
    /// No server takes calls any more that were issued before.
    pub forget_before: u64,
}

/// Whether somebody owns the cluster or a colony, or is a member of one. Anybody can make keys; nothing is kept for them.
#[must_use]
pub fn is_known(tables: &Tables, who: Identity) -> bool {
    let mut known = access::server_owner(tables, who).is_ok()
        || !rows::keys_below(tables, JOBS_IDENTITIES, &who.0, 1).is_empty();
    objects::list::<Colony>(tables, Number(0), b"", |colony| {
        known |= colony.is.id == who;
        if known { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    known
}

pub(super) fn use_nonce(tables: &mut Tables, nonce: &Nonce) -> Done {
    let key = [&nonce.issued.to_be_bytes()[..], &nonce.digest].concat();
    if tables.get(JOBS_NONCES, &key).is_some_and(|entry| entry.row != nonce.attempt.0) {
        return Err(Refusal::Replayed.into());
    }
    for old in rows::keys_below(tables, JOBS_NONCES, b"", FORGOTTEN_MAX) {
        if Number::of_key(&old).0 < nonce.forget_before {
            tables.remove(JOBS_NONCES, &old);
        }
    }
    tables.put(JOBS_NONCES, &key, &nonce.attempt.0, None);
    Ok(Reply::Done)
}
