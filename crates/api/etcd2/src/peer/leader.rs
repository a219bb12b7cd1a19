//! The leader's duties in an etcd 0.4 cluster. It promotes standbys while the active size allows, demotes
//! surplus or unresponsive voters, and keeps the tree's list of machines in sync with the member list.
//!
//! A machine performs these duties only while it believes that it leads, so a deposed leader may act on
//! outdated state:
//!
//! - Creating or updating a tree entry is conditional: it fails if the entry has changed since it was read.
//! - A membership change is validated by the current leader, which may reject it.
//! - Removing a tree entry is unconditional, so it can delete an entry that is valid again. The current
//!   leader restores the entry at its next reconciliation, with a new creation index.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_member::MemberHandle;
use quorate_replica::peering::votes;
use quorate_replica::{Member, MembershipRequest, RequestError};

use super::registry::{
    MACHINES, MachineRegistry, RegistryEntry, RegistryError, STANDBYS, entry_value, is_entry_value,
};
use super::settings::ClusterSettings;

/// The interval at which the member list is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The interval at which the tree is reconciled even if the member list has not changed.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between checks for unresponsive voters.
const LIVENESS_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a tree entry without a matching member is retained. An explicit removal deletes the entry itself.
/// The delay covers the gap between removing a machine and admitting its replacement under the same name.
const ORPHAN_RETENTION: Duration = Duration::from_secs(10);

/// How long a machine's new addresses must be stable before its entry is rewritten. A machine that moved
/// records its peer and client addresses separately, and both must be written with one index.
const ADDRESS_SETTLE_TIME: Duration = Duration::from_secs(1);

/// The pending discrepancies between the tree and the member list, with the time each was first observed.
#[derive(Default)]
struct PendingUpdates {
    /// Tree entries without a matching member.
    orphans: BTreeMap<String, Instant>,
    /// The new values for entries whose machines changed their addresses.
    moved: BTreeMap<String, (String, Instant)>,
}

impl PendingUpdates {
    /// Returns whether a machine's new addresses have been stable for long enough.
    fn is_stable(&mut self, name: &str, value: &str) -> bool {
        match self.moved.get(name) {
            Some((previous, since)) if previous == value => since.elapsed() >= ADDRESS_SETTLE_TIME,
            _ => {
                self.moved.insert(name.to_owned(), (value.to_owned(), Instant::now()));
                false
            }
        }
    }
}

/// Performs the leader's duties whenever this machine leads. Runs until the future is dropped.
pub async fn run_leader_duties(handle: MemberHandle, bootstrap_settings: ClusterSettings) {
    let registry = MachineRegistry { handle: handle.clone() };
    let mut reconciled: Option<(Arc<Vec<Member>>, Instant)> = None;
    let mut pending = PendingUpdates::default();
    let mut liveness_checked_at = Instant::now();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if !handle.status().is_leader {
            reconciled = None;
            pending = PendingUpdates::default();
            continue;
        }
        let members = handle.members();
        if liveness_checked_at.elapsed() > LIVENESS_CHECK_INTERVAL {
            liveness_checked_at = Instant::now();
            if let Err(error) = demote_unresponsive(&registry, &members, bootstrap_settings).await {
                tracing::debug!(%error, "cannot check for unresponsive machines");
            }
        }
        let is_reconciled = reconciled.as_ref().is_some_and(|(previous, since)| {
            Arc::ptr_eq(previous, &members) && since.elapsed() < RECONCILE_INTERVAL
        });
        if is_reconciled {
            continue;
        }
        match reconcile(&registry, &members, bootstrap_settings, &mut pending).await {
            Ok(true) => reconciled = Some((members, Instant::now())),
            Ok(false) => {}
            // Retry on the next iteration. Elections, races with another leader and concurrent changes are
            // transient.
            Err(error) => tracing::debug!(%error, "the list of machines is not up to date yet"),
        }
    }
}

/// Brings the tree and the set of voters in line with the member list and the settings. Returns `false` if
/// work remains.
async fn reconcile(
    registry: &MachineRegistry,
    members: &[Member],
    bootstrap_settings: ClusterSettings,
    pending: &mut PendingUpdates,
) -> Result<bool, RegistryError> {
    registry.handle.read_index().await?;
    let settings = registry.settings(bootstrap_settings).await?;
    let voters_max = usize::try_from(settings.active_size).unwrap_or(usize::MAX);
    let voters = members.iter().filter(|member| !member.is_learner).count();
    let me = registry.handle.identity().member;
    let changes = votes::changes_towards(members, me, voters_max);
    let mut done = changes.is_empty();
    // A change is rejected if the member has not caught up or does not respond.
    if let Some(changed) = apply_first_change(registry, changes).await? {
        tracing::info!(?changed, voters_max, "promoted or demoted a machine to match the active size");
    }
    let machines = registry.list(MACHINES).await?;
    let standbys = registry.list(STANDBYS).await?;
    let is_full = voters >= voters_max;
    let mut named: Vec<&Member> = members.iter().filter(|member| !member.name.is_empty()).collect();
    named.sort_by(|a, b| a.name.cmp(&b.name));
    for member in named {
        let Some(value) = entry_value(member) else {
            done = false;
            continue;
        };
        if !member.is_learner {
            done &= write_if_changed(registry, MACHINES, &machines, &member.name, value, pending).await?;
        } else if is_full {
            done &= write_if_changed(registry, STANDBYS, &standbys, &member.name, value, pending).await?;
        }
    }
    let named = |entry: &RegistryEntry| members.iter().find(|member| member.name == entry.name);
    let listed =
        machines.iter().map(|entry| (MACHINES, entry)).chain(standbys.iter().map(|entry| (STANDBYS, entry)));
    pending.orphans.retain(|name, _| members.iter().all(|member| member.name != *name));
    for (directory, entry) in listed.filter(|(_, entry)| is_entry_value(&entry.value)) {
        let should_remove = match named(entry) {
            Some(member) if directory == STANDBYS => !member.is_learner,
            // A standby that is about to be promoted keeps its entry, and with it the entry's creation index.
            Some(member) => member.is_learner && is_full,
            None => {
                let since = *pending.orphans.entry(entry.name.clone()).or_insert_with(Instant::now);
                since.elapsed() > ORPHAN_RETENTION
            }
        };
        if should_remove {
            registry.remove(directory, &entry.name).await?;
        }
    }
    Ok(done)
}

/// Applies the first of `changes` that is not rejected.
async fn apply_first_change(
    registry: &MachineRegistry,
    changes: Vec<MembershipRequest>,
) -> Result<Option<MembershipRequest>, RegistryError> {
    for request in changes {
        match registry.handle.change_membership(request.clone()).await {
            Ok(_) => return Ok(Some(request)),
            Err(RequestError::Rejected { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(None)
}

/// Demotes a voter that has been unresponsive for longer than the promotion delay, if a standby is ready to
/// replace it.
async fn demote_unresponsive(
    registry: &MachineRegistry,
    members: &[Member],
    bootstrap_settings: ClusterSettings,
) -> Result<(), RegistryError> {
    if !members.iter().any(|member| member.is_learner) {
        return Ok(());
    }
    let delay = Duration::from_secs_f64(registry.settings(bootstrap_settings).await?.promote_delay_seconds);
    let unresponsive_nanos = u64::try_from(delay.as_nanos()).unwrap_or(u64::MAX);
    let changes =
        votes::demotions_of_unresponsive(members, registry.handle.identity().member, unresponsive_nanos);
    if let Some(changed) = apply_first_change(registry, changes).await? {
        tracing::warn!(
            ?changed,
            ?delay,
            "demoted a machine that was unresponsive for longer than the promotion delay"
        );
    }
    Ok(())
}

/// Writes a machine's entry if it is missing or outdated. Returns `false` if the write is deferred until the
/// addresses are stable.
async fn write_if_changed(
    registry: &MachineRegistry,
    directory: &'static [u8],
    existing: &[RegistryEntry],
    name: &str,
    value: String,
    pending: &mut PendingUpdates,
) -> Result<bool, RegistryError> {
    let existing = existing.iter().find(|entry| entry.name == name);
    if existing.is_some_and(|existing| existing.value != value) && !pending.is_stable(name, &value) {
        return Ok(false);
    }
    pending.moved.remove(name);
    if existing.is_none_or(|existing| existing.value != value) {
        registry.put(directory, name, value, existing).await?;
    }
    Ok(true)
}
