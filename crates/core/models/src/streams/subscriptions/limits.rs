//! The limits on persistent subscriptions. Their tables are in memory, so these limits bound both that memory
//! and the work of any one command, such as deleting a subscription.

use quorate_store::Tables;
use serde::{Deserialize, Serialize};

use super::rows::PersistentSubscription;
use crate::streams::append::{decode_row, encode_row};
use crate::streams::tables::STREAMS_META;

/// The maximum number of persistent subscriptions.
pub const SUBSCRIPTIONS_MAX: u64 = 20_000;
/// The maximum combined size of the sources, names and settings documents of all subscriptions.
pub const ALL_SUBSCRIPTIONS_BYTES_MAX: u64 = 16 << 20;
/// The maximum number of consumers of one subscription.
pub const CONSUMERS_MAX: usize = 2048;
/// The maximum number of consumers of all subscriptions.
pub const ALL_CONSUMERS_MAX: usize = 65_536;
/// The maximum number of events of one subscription that were delivered and are neither settled nor parked.
pub const UNSETTLED_MAX: u64 = 20_000;
/// The number of unsettled events, over all subscriptions, at which each is limited to
/// [`UNSETTLED_GUARANTEED`].
pub const ALL_UNSETTLED_MAX: u64 = 250_000;
/// The number of unsettled events that a subscription may always have, so that others cannot stop it.
pub const UNSETTLED_GUARANTEED: u64 = 10;
/// The maximum length of the reason that is stored for an event that is to be parked.
pub const PARK_REASON_BYTES_MAX: usize = 256;
/// The work after which an expiry command leaves the remaining deadlines to the next one. Each consumer or
/// session counts [`EXPIRY_WORK_PER_DEADLINE`], plus one for each event in flight to it.
pub const EXPIRY_WORK_MAX: usize = 10_000;
/// See [`EXPIRY_WORK_MAX`].
pub const EXPIRY_WORK_PER_DEADLINE: usize = 100;

const KEY: &[u8] = b"subscriptions";

/// What one subscription, or all of them together, count against the limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SubscriptionUsage {
    pub bytes: u64,
    pub unsettled: u64,
}

impl SubscriptionUsage {
    pub fn of(subscription: &PersistentSubscription) -> Self {
        let PersistentSubscription { name, settings, unsettled, .. } = subscription;
        Self {
            bytes: (name.source.len() + name.name.len() + settings.document.len()) as u64,
            unsettled: *unsettled,
        }
    }

    pub fn total(tables: &Tables) -> Self {
        tables.get(STREAMS_META, KEY).map(|entry| decode_row(entry.row)).unwrap_or_default()
    }

    /// Updates the total for a subscription whose usage changes from `before` to `after`.
    pub fn record_change(tables: &mut Tables, before: Self, after: Self) {
        if before != after {
            let total = Self::total(tables);
            let total = Self {
                bytes: total.bytes + after.bytes - before.bytes,
                unsettled: total.unsettled + after.unsettled - before.unsettled,
            };
            tables.put(STREAMS_META, KEY, &encode_row(&total), None);
        }
    }
}

/// Returns how many events the next dispatch may deliver for the first time. Redeliveries are not limited.
#[must_use]
pub fn new_deliveries_max(tables: &Tables, subscription: &PersistentSubscription) -> u64 {
    let shared = ALL_UNSETTLED_MAX.saturating_sub(SubscriptionUsage::total(tables).unsettled);
    let guaranteed = UNSETTLED_GUARANTEED.saturating_sub(subscription.unsettled);
    shared.max(guaranteed).min(UNSETTLED_MAX.saturating_sub(subscription.unsettled))
}
