//! Simulates a cluster with members of two versions, as during a rolling upgrade.
//!
//! In some worlds, some of the initial and joining members run an older binary until they are restarted, at
//! the latest after the faults have ended. The newer binary has a synthetic next feature version.
//!
//! Invariants checked here:
//! - A leader that knows of a member whose binary does not support a command kind never appends the first
//!   entry of that kind.
//! - If such an entry still reaches such a member, the member stops with an error, and a newer binary can
//!   continue from there.
//! - No command is rejected because of older members if there are none, even if members are down or new. The
//!   exception is a member whose clock is frozen, which does not repeat its announcement: if the first one
//!   after its upgrade was lost, it is still treated as older meanwhile.

use std::sync::LazyLock;

use quorate_consensus::Entry;
use quorate_ids::MemberId;
use quorate_models::{CommandKind, FeatureVersion, ModelId};
use quorate_replica::command_kinds::CommandKinds;
use quorate_replica::pipeline::{LogBatch, envelope_of};

use super::member::SimMember;
use super::{MILLI, SECOND, World, WorldEvent};
use crate::disk::CrashKind;
use crate::oracle::{CheckResult, ensure};

const OLD_VERSION: FeatureVersion = FeatureVersion::BASE;
const NEW_VERSION: FeatureVersion = FeatureVersion(2);
/// The time after the last older binary has stopped by which all members know about it.
const UPGRADE_PROPAGATION_NANOS: u64 = 30 * SECOND;
/// The time after its clock resumes by which a member has resent its feature version.
const VERSION_RESEND_NANOS: u64 = 2 * SECOND;

/// All command kinds, with a synthetic next feature version. Every real kind belongs to the baseline, so the
/// simulator pretends that some were added later: whole models with their tables, authentication, and two
/// kinds that every workload uses.
static KINDS: LazyLock<Vec<CommandKind>> = LazyLock::new(|| {
    let since = |row: &CommandKind, kind| match (row.model, kind) {
        (ModelId::JOBS | ModelId::STREAMS | ModelId::ERASURE | ModelId::STAGED, _) => NEW_VERSION,
        // Authorized commands, and changes of users and roles.
        (ModelId::KEYS, 11 | 12) => NEW_VERSION,
        // Transactions of the keys model, and updates of the tree model.
        (ModelId::KEYS, 3) | (ModelId::TREE, 4) => NEW_VERSION,
        _ => row.since.min(NEW_VERSION),
    };
    let expand = |row: &'static CommandKind| {
        (row.first..=row.last).map(move |kind| CommandKind {
            first: kind,
            last: kind,
            since: since(row, kind),
            ..*row
        })
    };
    quorate_models::COMMAND_KINDS.iter().copied().flatten().flat_map(expand).collect()
});
static TABLE: LazyLock<[&[CommandKind]; 1]> = LazyLock::new(|| [&KINDS]);

impl World {
    /// Returns the command kinds that the binary supports which a node runs at its next start.
    pub(super) fn command_kinds(&self, member: usize) -> CommandKinds {
        let is_first_start = self.nodes[member].epoch == 0;
        let is_old = self.plan.is_rolling_upgrade() && is_first_start && member.is_multiple_of(2);
        CommandKinds {
            model_kinds: &*TABLE,
            local_version: if is_old { OLD_VERSION } else { NEW_VERSION },
            work_budget: self.settings.work_budget,
        }
    }

    pub(super) fn runs_older_binary(&self, member: usize) -> bool {
        let is_old = |running: &SimMember| {
            running.kinds.local_version == OLD_VERSION && self.plan.is_rolling_upgrade()
        };
        self.nodes[member].running.as_deref().is_some_and(is_old)
    }

    /// Upgrades the members that still run the older binary, one at a time, after the faults have ended.
    pub(super) fn finish_upgrade(&mut self) {
        let mut wait = 0;
        for member in
            (0..self.nodes.len()).filter(|member| self.runs_older_binary(*member)).collect::<Vec<_>>()
        {
            wait += SECOND;
            let epoch = self.nodes[member].epoch;
            let down_nanos = 50 * MILLI;
            self.events.schedule_after(
                wait,
                WorldEvent::Crash { member, epoch, kind: CrashKind::Process, down_nanos },
            );
        }
    }

    /// Records that a frame from node `from` reached node `receiver`.
    pub(super) fn on_frame_received(&mut self, from: usize, receiver: usize) {
        let now = self.events.now();
        if self.runs_older_binary(from) {
            self.older_version_last_seen_at = now;
            if let Some(running) = &mut self.nodes[receiver].running {
                running.older_peers_since.entry(from).or_insert(now);
            }
        }
    }

    /// Records that a member noticed a broken connection. What it learned over that connection says nothing
    /// about the peer's next binary.
    pub(super) fn on_connection_lost(&mut self, receiver: usize, to: MemberId) {
        if let (Some(running), Some(other)) =
            (&mut self.nodes[receiver].running, self.node_by_member_id.get(&to))
        {
            running.older_peers_since.remove(other);
        }
    }

    /// Checks the entries that a member writes. If it is the leader, the entries of its term are its own
    /// proposals, which it accepted after the previous batch.
    pub(super) fn check_proposed_kinds(&mut self, member: usize, batch: &LogBatch) -> CheckResult {
        let now = self.events.now();
        let Some(running) = self.nodes[member].running.as_deref_mut() else { return Ok(()) };
        let before = std::mem::replace(&mut running.last_write_at, now);
        let Some(running) = self.nodes[member].running.as_deref() else { return Ok(()) };
        let is_new = |entry: &Entry| {
            let Some(Ok(envelope)) = envelope_of(entry) else { return false };
            running.kinds.required_version(envelope.model, &envelope.command) > Some(OLD_VERSION)
        };
        let (leads, term) = (running.status.is_leader, running.status.term);
        let mut own = batch.entries.iter().filter(|entry| leads && entry.term == term);
        let Some(first) = own.find(|entry| is_new(entry)).filter(|_| self.plan.is_rolling_upgrade()) else {
            return Ok(());
        };
        // A leader with a slow disk may write entries that the other members committed long ago.
        let logged = self.first_new_kind_index.get(&self.nodes[member].oracle_cluster());
        if logged.is_some_and(|earlier| *earlier < first.index) {
            return Ok(());
        }
        let known_older = running.older_peers_since.iter().filter(|(_, since)| **since < before);
        for (&older, _) in known_older {
            let is_present =
                running.members.get(self.id_of(older)).is_some() && self.runs_older_binary(older);
            ensure!(
                !is_present,
                "member {member} appended a new command kind although member {older} announced that it \
                 does not support it"
            );
        }
        Ok(())
    }

    /// Checks that a member supports the command kind of an entry that it has committed.
    pub(super) fn check_kind_supported(&mut self, member: usize, entry: &Entry) -> CheckResult {
        let Some(running) = &self.nodes[member].running else { return Ok(()) };
        let Some(Ok(envelope)) = envelope_of(entry) else { return Ok(()) };
        let required_version = running.kinds.required_version(envelope.model, &envelope.command);
        ensure!(
            required_version.is_some(),
            "member {member} continued with log entry {}, whose command kind its binary does not \
             support: {:?}",
            entry.index,
            &envelope.command[..envelope.command.len().min(2)]
        );
        if required_version > Some(OLD_VERSION) {
            let cluster = self.nodes[member].oracle_cluster();
            self.first_new_kind_index.entry(cluster).or_insert(entry.index);
            self.count("versions: new command kind committed");
        }
        Ok(())
    }

    /// Checks that a member was right to reject a command because other members run an older binary.
    pub(super) fn check_version_rejection(&mut self, member: usize) -> CheckResult {
        self.count("versions: rejected, not supported by all members");
        let (now, older_until) = (self.events.now(), self.older_version_last_seen_at);
        let is_mistaken = self.clock_frozen_until.is_some_and(|until| now < until + VERSION_RESEND_NANOS);
        ensure!(
            self.plan.is_rolling_upgrade() && (is_mistaken || now < older_until + UPGRADE_PROPAGATION_NANOS),
            "member {member} rejected a command because of older members, but there are none"
        );
        Ok(())
    }
}
