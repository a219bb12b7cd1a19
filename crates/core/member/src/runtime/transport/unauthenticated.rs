//! A shared limit on peer connections that have not been authenticated yet.
//!
//! Invariants:
//!
//! - There are at most [`UNAUTHENTICATED_MAX`] such connections, and each buffers at most
//!   [`FIRST_FRAME_BYTES_MAX`].
//! - At the limit, a new connection evicts the oldest connection of the address that has the most. A flood
//!   from one address therefore evicts its own connections, and members at other addresses can still connect.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use tokio::sync::oneshot;

use crate::locks::locked;

/// The maximum number of connections that are waiting to be authenticated.
const UNAUTHENTICATED_MAX: usize = 256;
/// The size limit of the first frame. It is large enough for a hello, or for a join request with a long
/// member list.
pub(super) const FIRST_FRAME_BYTES_MAX: usize = 64 * 1024;

/// The occupied slots, ordered by age. Dropping a slot's sender evicts its connection.
#[derive(Default)]
struct SlotTable {
    next_id: u64,
    occupied: BTreeMap<u64, (IpAddr, oneshot::Sender<()>)>,
}

/// The slots for connections that have not been authenticated.
#[derive(Clone, Default)]
pub(super) struct UnauthenticatedSlots(Arc<Mutex<SlotTable>>);

/// The slot of one connection. Dropping it frees the slot.
pub(super) struct UnauthenticatedSlot {
    slots: UnauthenticatedSlots,
    id: u64,
    evicted: oneshot::Receiver<()>,
}

impl UnauthenticatedSlots {
    /// Acquires a slot for a connection from `from`, evicting another connection if necessary.
    pub(super) fn acquire(&self, from: IpAddr) -> UnauthenticatedSlot {
        let mut slots = locked(&self.0);
        if slots.occupied.len() >= UNAUTHENTICATED_MAX {
            let mut counts: BTreeMap<IpAddr, (usize, u64)> = BTreeMap::new();
            for (id, (from, _)) in &slots.occupied {
                // The map is ordered by age, so the first entry for an address is its oldest.
                counts.entry(*from).or_insert((0, *id)).0 += 1;
            }
            if let Some((_, oldest)) = counts.into_values().max_by_key(|(count, _)| *count) {
                slots.occupied.remove(&oldest);
            }
        }
        let id = slots.next_id;
        slots.next_id += 1;
        let (evict_sender, evicted) = oneshot::channel();
        slots.occupied.insert(id, (from.to_canonical(), evict_sender));
        UnauthenticatedSlot { slots: self.clone(), id, evicted }
    }
}

impl UnauthenticatedSlot {
    /// Completes when a newer connection has evicted this one.
    pub(super) async fn evicted(&mut self) {
        let _ = (&mut self.evicted).await;
    }
}

impl Drop for UnauthenticatedSlot {
    fn drop(&mut self) {
        locked(&self.slots.0).occupied.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_from_one_address_evicts_only_its_own_connections() {
        let slots = UnauthenticatedSlots::default();
        let (flood, member) = (IpAddr::from([10, 0, 0, 9]), IpAddr::from([10, 0, 0, 1]));
        let mut first = slots.acquire(member);
        let mut flooding: Vec<UnauthenticatedSlot> =
            (0..2 * UNAUTHENTICATED_MAX).map(|_| slots.acquire(flood)).collect();
        assert_eq!(locked(&slots.0).occupied.len(), UNAUTHENTICATED_MAX);
        assert!(
            first.evicted.try_recv() == Err(oneshot::error::TryRecvError::Empty),
            "the member's connection is not evicted"
        );
        assert!(flooding[0].evicted.try_recv() == Err(oneshot::error::TryRecvError::Closed));
        let newest = flooding.last_mut().expect("the flood has connections");
        assert!(newest.evicted.try_recv() == Err(oneshot::error::TryRecvError::Empty));
        flooding.clear();
        assert_eq!(locked(&slots.0).occupied.len(), 1);
        drop(first);
        assert!(locked(&slots.0).occupied.is_empty());
    }
}
