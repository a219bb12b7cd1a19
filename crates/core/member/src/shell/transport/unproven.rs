//! One budget for the connections whose other side has not shown yet who it is.
//!
//! Invariants: there are at most [`UNPROVEN_MAX`] of them, and each may have sent [`FIRST_FRAME_BYTES_MAX`] that are kept; at
//! the bound a newer one takes the place of the oldest one of the address that has most. So a flood from one address costs
//! that address its places, and members from elsewhere get in.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use tokio::sync::oneshot;

use crate::locks::locked;

/// Connections that wait to be told apart from strangers'.
const UNPROVEN_MAX: usize = 256;
/// What a hello takes, or a question about joining with a long list of members in it.
pub(super) const FIRST_FRAME_BYTES_MAX: usize = 64 * 1024;

#[derive(Default)]
struct Places {
    next: u64,
    taken: BTreeMap<u64, (IpAddr, oneshot::Sender<()>)>,
}

/// The places for connections that have not been authenticated.
#[derive(Clone, Default)]
pub(super) struct Unproven(Arc<Mutex<Places>>);

/// The place of one connection, until it is dropped.
pub(super) struct Place {
    places: Unproven,
    number: u64,
    lost: oneshot::Receiver<()>,
}

impl Unproven {
    /// A place for a connection from this address.
    pub(super) fn enter(&self, from: IpAddr) -> Place {
        let mut places = locked(&self.0);
        if places.taken.len() >= UNPROVEN_MAX {
            let mut counts: BTreeMap<IpAddr, (usize, u64)> = BTreeMap::new();
            for (number, (from, _)) in &places.taken {
                // The first one that is met is the oldest.
                counts.entry(*from).or_insert((0, *number)).0 += 1;
            }
            if let Some((_, oldest)) = counts.into_values().max_by_key(|(count, _)| *count) {
                places.taken.remove(&oldest);
            }
        }
        let number = places.next;
        places.next += 1;
        let (taken, lost) = oneshot::channel();
        places.taken.insert(number, (from.to_canonical(), taken));
        Place { places: self.clone(), number, lost }
    }
}

impl Place {
    /// Returns once a newer connection has taken the place.
    pub(super) async fn lost(&mut self) {
        let _ = (&mut self.lost).await;
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        locked(&self.places.0).taken.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_from_one_address_takes_its_own_places() {
        let unproven = Unproven::default();
        let (flood, member) = (IpAddr::from([10, 0, 0, 9]), IpAddr::from([10, 0, 0, 1]));
        let mut first = unproven.enter(member);
        let mut flooding: Vec<Place> = (0..2 * UNPROVEN_MAX).map(|_| unproven.enter(flood)).collect();
        assert_eq!(locked(&unproven.0).taken.len(), UNPROVEN_MAX);
        assert!(
            first.lost.try_recv() == Err(oneshot::error::TryRecvError::Empty),
            "the member's place stays"
        );
        assert!(flooding[0].lost.try_recv() == Err(oneshot::error::TryRecvError::Closed));
        let newest = flooding.last_mut().expect("many");
        assert!(newest.lost.try_recv() == Err(oneshot::error::TryRecvError::Empty));
        flooding.clear();
        assert_eq!(locked(&unproven.0).taken.len(), 1);
        drop(first);
        assert!(locked(&unproven.0).taken.is_empty());
    }
}
