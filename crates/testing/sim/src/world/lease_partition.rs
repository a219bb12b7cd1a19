//! Isolates a leader from the other members while clients keep renewing their leases through it.
//!
//! A deposed leader that wrongly renews leases is only detectable under narrow conditions. For a while there
//! are two leaders: the old one steps down one to two election timeouts after it was isolated (check-quorum),
//! and in about the same time the others elect a new one, which resets all leases to their full TTL. A
//! renewal by the old leader in that window is only wrong if no client renews the lease through the new
//! leader, and if the new leader stays in office until the lease expires. So the clients stop renewing their
//! leases once a keep-alive fails, and no other fault is injected in the meantime.

use std::collections::BTreeSet;

use super::{SECOND, World, WorldEvent};
use crate::nemesis::PartitionShape;

/// The maximum TTL of these clients' leases (see [`crate::workload::WorkloadMix::leases_only`]).
const LEASE_TTL_NANOS_MAX: u64 = 2 * SECOND;

/// The state of one such partition while it lasts.
pub struct LeasePartition {
    leader: usize,
    until: u64,
    /// The clients whose keep-alives through the isolated leader have all succeeded so far.
    pinned_clients: BTreeSet<usize>,
}

impl World {
    /// Isolates a leader for as long as its clients' leases can outlive its leadership.
    pub(super) fn begin_lease_partition(&mut self, leader: usize) {
        let election_timeout_nanos = self.settings.tick_nanos * self.settings.election_ticks as u64;
        let nanos = 3 * election_timeout_nanos + LEASE_TTL_NANOS_MAX + SECOND;
        let until = self.events.now() + nanos;
        let pinned_clients =
            (0..self.clients.len()).filter(|client| self.clients[*client].only_renews_leases()).collect();
        self.lease_partition = Some(LeasePartition { leader, until, pinned_clients });
        PartitionShape::Isolated { member: leader }.apply(&mut self.network, self.plan.members);
        self.events.schedule_after(nanos, WorldEvent::HealNetwork);
        self.count("network: leader isolated with lease-renewing clients");
    }

    /// Returns whether the partition is active. While it is, no other fault is injected and no earlier
    /// partition heals.
    pub(super) fn is_lease_partition_active(&self) -> bool {
        self.lease_partition.as_ref().is_some_and(|partition| self.events.now() < partition.until)
    }

    /// Returns the isolated leader, if this client must keep using it.
    pub(super) fn pinned_leader(&self, client: usize) -> Option<usize> {
        let partition = self.lease_partition.as_ref().filter(|_| self.is_lease_partition_active())?;
        partition.pinned_clients.contains(&client).then_some(partition.leader)
    }

    /// Records that the client's keep-alive failed.
    pub(super) fn on_keep_alive_failed(&mut self, client: usize) {
        self.clients[client].on_keep_alive_failed();
        if let Some(partition) = &mut self.lease_partition {
            partition.pinned_clients.remove(&client);
        }
    }
}
