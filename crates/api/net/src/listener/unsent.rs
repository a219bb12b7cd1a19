//! Counts the response bytes that wait for a connection's client, whichever API produced them.
//!
//! The APIs' own budgets reject large responses before they are built, with the protocol's error. This count
//! also covers what those budgets leave out, such as many small responses. A connection whose unsent bytes no
//! longer fit in its client's share is closed. Backpressure would not do, because calls that have already
//! started keep producing.
//!
//! Invariant: nothing here waits, so flow control is not affected.

use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;

use super::{Body, body_channel};
use crate::fairness::{ClientConnection, FairPool, Permit};

/// The capacity for the unsent bytes of all connections. It exceeds the default budget of each API, so that a
/// client gets the API's error first.
pub(super) const UNSENT_POOL_BYTES: usize = 512 << 20;
/// A connection is charged in whole multiples of this size, rounded down. Most responses therefore do not
/// touch the pool, which all threads share.
const STEP_BYTES: usize = 64 << 10;
/// The most that one response is charged. A larger one is within its API's budget, which may be configured to
/// exceed the pool.
const RESPONSE_CHARGE_BYTES_MAX: usize = 16 << 20;
/// A complete body of up to this size is not counted, since its stream's state is larger.
const NEGLIGIBLE_BYTES: usize = 256;

/// The unsent bytes of one connection.
pub(super) struct UnsentAccount {
    connection: Arc<ClientConnection>,
    pool: FairPool,
    state: Mutex<AccountState>,
}

#[derive(Default)]
struct AccountState {
    bytes: usize,
    /// The whole steps in `bytes`, or `None` if there are none.
    permit: Option<Permit>,
}

impl UnsentAccount {
    pub fn new(connection: Arc<ClientConnection>, pool: FairPool) -> Arc<Self> {
        Arc::new(Self { connection, pool, state: Mutex::default() })
    }

    /// Counts `body` until it is sent or dropped. If it does not fit, it is aborted, so that its memory is
    /// freed before the connection has closed.
    pub fn count(self: Arc<Self>, body: &mut Body) {
        let mut charge = UnsentCharge { account: self, bytes: 0 };
        match body {
            Body::Streamed(queue) => queue.attach_charge(charge),
            Body::Full { data, .. } => {
                let Some(bytes) = data.take_if(|bytes| bytes.len() > NEGLIGIBLE_BYTES) else { return };
                if charge.try_resize(bytes.len()) {
                    *data = Some(Bytes::from_owner(ChargedBytes { bytes, _charge: charge }));
                } else {
                    // A streamed body without a sender is aborted.
                    (_, *body) = body_channel();
                }
            }
        }
    }

    /// Replaces one response's charge. Returns `false`, and changes nothing, if an increase does not fit.
    fn try_replace(&self, old_bytes: usize, new_bytes: usize) -> bool {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let bytes = state.bytes - old_bytes + new_bytes;
        let needed = bytes - bytes % STEP_BYTES;
        match &mut state.permit {
            permit if needed == 0 => *permit = None,
            Some(permit) if needed <= permit.units() => permit.shrink_to(needed),
            Some(permit) => match self.pool.try_acquire(permit.client(), needed - permit.units()) {
                Some(additional) => permit.merge(additional),
                None => return false,
            },
            permit @ None => match self.pool.try_acquire(self.connection.latest_client(), needed) {
                Some(first) => *permit = Some(first),
                None => return false,
            },
        }
        state.bytes = bytes;
        true
    }
}

/// One response's part of an [`UnsentAccount`]. It is released on drop.
pub(super) struct UnsentCharge {
    account: Arc<UnsentAccount>,
    bytes: usize,
}

impl UnsentCharge {
    /// Sets the response's unsent bytes. If an increase does not fit, it has the connection closed and
    /// returns `false`. A decrease always succeeds.
    pub fn try_resize(&mut self, bytes: usize) -> bool {
        let bytes = bytes.min(RESPONSE_CHARGE_BYTES_MAX);
        let fits = bytes == self.bytes || self.account.try_replace(self.bytes, bytes);
        if fits {
            self.bytes = bytes;
        } else {
            self.account.connection.close.notify_one();
        }
        fits
    }
}

impl Drop for UnsentCharge {
    fn drop(&mut self) {
        self.try_resize(0);
    }
}

struct ChargedBytes {
    bytes: Bytes,
    _charge: UnsentCharge,
}

impl AsRef<[u8]> for ChargedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::{Context, Poll, Waker};

    use futures_util::FutureExt as _;
    use http_body::{Body as _, Frame};

    use super::*;
    use crate::fairness::tests::connection_from;
    use crate::listener::BodyAborted;

    const POOL_BYTES: usize = 64 * STEP_BYTES;

    fn counted(account: &Arc<UnsentAccount>, mut body: Body) -> Body {
        Arc::clone(account).count(&mut body);
        body
    }

    fn poll(body: &mut Body) -> Poll<Option<Result<Frame<Bytes>, BodyAborted>>> {
        Pin::new(body).poll_frame(&mut Context::from_waker(Waker::noop()))
    }

    fn is_closed(account: &UnsentAccount) -> bool {
        account.connection.close.notified().now_or_never().is_some()
    }

    #[test]
    fn only_the_connection_that_exceeds_its_share_is_closed() {
        let pool = FairPool::new(POOL_BYTES);
        let [flooder, other] =
            ["10.0.0.1", "10.0.0.2"].map(|ip| UnsentAccount::new(connection_from(ip), pool.clone()));
        let chunk = Bytes::from(vec![0; STEP_BYTES]);
        let (flood, mut flood_body) = body_channel();
        flood_body = counted(&flooder, flood_body);
        let unread: Vec<_> = (0..64).map(|_| counted(&flooder, Body::full(chunk.clone()))).collect();
        assert!(pool.available() == 0 && !is_closed(&flooder));

        let mut rejected = counted(&flooder, Body::full(chunk.clone()));
        assert!(is_closed(&flooder) && matches!(poll(&mut rejected), Poll::Ready(Some(Err(_)))));
        assert!(!flood.push(chunk.clone()));
        assert!(is_closed(&flooder) && matches!(poll(&mut flood_body), Poll::Ready(Some(Err(_)))));

        // Another client pauses one stream, and reads more than the whole pool from a second one.
        let [(paused, paused_body), (live, mut live_body)] =
            [body_channel(), body_channel()].map(|(sender, body)| (sender, counted(&other, body)));
        assert!(paused.push(chunk.clone()));
        for _ in 0..100 {
            assert!(live.push(chunk.clone()));
            assert!(matches!(poll(&mut live_body), Poll::Ready(Some(Ok(_)))));
            assert!(poll(&mut live_body).is_pending());
        }
        assert!(!is_closed(&other));
        drop(unread);
        assert_eq!(pool.available(), POOL_BYTES - STEP_BYTES);
        drop(paused_body);
        assert_eq!(pool.available(), POOL_BYTES);
    }
}
