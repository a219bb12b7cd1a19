//! Members of two versions in one cluster, as while it is upgraded member by member.
//!
//! In some worlds a part of the founders, and of those that come later, runs an older program until it is started again, at the
//! latest once the faults have ended. The newer binary has a synthetic next feature version. Invariants checked here:
//!
//! - A leader that has heard from a member whose program does not know a kind puts none of it into a log that has none yet.
//! - Where such an entry reaches such a member all the same, the member stops, and says why; a newer program goes on there.
//! - Nothing is refused for the sake of older members where there are none, whoever is away or new. But a member whose clock stands
//!   still does not repeat its announcement: if the first one after its upgrade was lost, it is still treated as older meanwhile.

use std::sync::LazyLock;

use quorate_consensus::Entry;
use quorate_ids::MemberId;
use quorate_models::{CommandKind, FeatureVersion, ModelId};
use quorate_replica::command_kinds::CommandKinds;
use quorate_replica::pipeline::{LogBatch, envelope_of};

use super::member::Running;
use super::{Event, MILLI, SECOND, World};
use crate::disk::CrashKind;
use crate::oracle::{Checked, ensure};

const OLD: FeatureVersion = FeatureVersion::BASE;
const NEW: FeatureVersion = FeatureVersion(2);
/// So long after the last older program has ended, everybody has heard of it.
const KNOWN_NANOS: u64 = 30 * SECOND;
/// So long after its clock goes on, a member has said its level again.
const TOLD_AGAIN_NANOS: u64 = 2 * SECOND;

/// All command kinds, with a synthetic next feature version. Every real kind belongs to the baseline, so the simulator pretends
/// that some were added later: whole models with their tables, authentication, and two kinds that every workload uses.
static KINDS: LazyLock<Vec<CommandKind>> = LazyLock::new(|| {
    let since = |row: &CommandKind, kind| match (row.model, kind) {
        (ModelId::JOBS | ModelId::STREAMS | ModelId::STAGED, _) => NEW,
        // Authorized commands, and changes of users and roles.
        (ModelId::KEYS, 11 | 12) => NEW,
        // Transactions of the keys model, and updates of the tree model.
        (ModelId::KEYS, 3) | (ModelId::TREE, 4) => NEW,
        _ => row.since.min(NEW),
    };
    let each = |row: &'static CommandKind| {
        (row.first..=row.last).map(move |kind| CommandKind {
            first: kind,
            last: kind,
            since: since(row, kind),
            ..*row
        })
    };
    quorate_models::COMMAND_KINDS.iter().copied().flatten().flat_map(each).collect()
});
static TABLE: LazyLock<[&[CommandKind]; 1]> = LazyLock::new(|| [&KINDS]);

impl World {
    /// What the program knows that a machine runs at its next start.
    pub(super) fn kinds(&self, member: usize) -> CommandKinds {
        let starts_first = self.machines[member].epoch == 0;
        let is_old = self.plan.rolls() && starts_first && member.is_multiple_of(2);
        CommandKinds { model_kinds: &*TABLE, local_version: if is_old { OLD } else { NEW } }
    }

    pub(super) fn runs_older(&self, member: usize) -> bool {
        let is_old = |running: &Running| running.kinds.local_version == OLD && self.plan.rolls();
        self.machines[member].running.as_deref().is_some_and(is_old)
    }

    /// The faults are over: whoever still runs the older program is upgraded, one after the other.
    pub(super) fn finish_upgrade(&mut self) {
        let mut wait = 0;
        for member in (0..self.machines.len()).filter(|member| self.runs_older(*member)).collect::<Vec<_>>() {
            wait += SECOND;
            let epoch = self.machines[member].epoch;
            let down_nanos = 50 * MILLI;
            self.events.after(wait, Event::Crash { member, epoch, kind: CrashKind::Process, down_nanos });
        }
    }

    /// A frame from one machine reaches the other.
    pub(super) fn is_heard(&mut self, from: usize, by: usize) {
        let now = self.events.now();
        if self.runs_older(from) {
            self.older_until = now;
            if let Some(running) = &mut self.machines[by].running {
                running.heard_older.entry(from).or_insert(now);
            }
        }
    }

    /// A member hears that a connection broke. What it had heard over it proves nothing of the other's next program.
    pub(super) fn is_lost(&mut self, by: usize, to: MemberId) {
        if let (Some(running), Some(other)) = (&mut self.machines[by].running, self.numbers.get(&to)) {
            running.heard_older.remove(other);
        }
    }

    /// A member writes entries. Those of the term that it leads are its own, and it took them in after the batch before.
    pub(super) fn is_proposed(&mut self, member: usize, batch: &LogBatch) -> Checked {
        let now = self.events.now();
        let Some(running) = self.machines[member].running.as_deref_mut() else { return Ok(()) };
        let before = std::mem::replace(&mut running.wrote_at, now);
        let Some(running) = self.machines[member].running.as_deref() else { return Ok(()) };
        let is_new = |entry: &Entry| {
            let Some(Ok(envelope)) = envelope_of(entry) else { return false };
            running.kinds.required_version(envelope.model, &envelope.command) > Some(OLD)
        };
        let (leads, term) = (running.status.is_leader, running.status.term);
        let mut own = batch.entries.iter().filter(|entry| leads && entry.term == term);
        let Some(first) = own.find(|entry| is_new(entry)).filter(|_| self.plan.rolls()) else {
            return Ok(());
        };
        // A leader with a slow disk may write what the others have committed long ago.
        let logged = self.logged_newer.get(&self.machines[member].judged_in());
        if logged.is_some_and(|earlier| *earlier < first.index) {
            return Ok(());
        }
        let heard = running.heard_older.iter().filter(|(_, since)| **since < before);
        for (&older, _) in heard {
            let is_there = running.members.get(self.id_of(older)).is_some() && self.runs_older(older);
            ensure!(
                !is_there,
                "member {member} puts what is new into the log, though member {older} does not know it and said so"
            );
        }
        Ok(())
    }

    /// An entry is committed at a member.
    pub(super) fn is_known(&mut self, member: usize, entry: &Entry) -> Checked {
        let Some(running) = &self.machines[member].running else { return Ok(()) };
        let Some(Ok(envelope)) = envelope_of(entry) else { return Ok(()) };
        let needs = running.kinds.required_version(envelope.model, &envelope.command);
        ensure!(
            needs.is_some(),
            "member {member} goes on with log entry {}, whose kind its program does not know: {:?}",
            entry.index,
            &envelope.command[..envelope.command.len().min(2)]
        );
        if needs > Some(OLD) {
            let cluster = self.machines[member].judged_in();
            self.logged_newer.entry(cluster).or_insert(entry.index);
            self.count("versions: a new kind was committed");
        }
        Ok(())
    }

    /// A member refuses something because others run an older program.
    pub(super) fn refused_as_too_new(&mut self, member: usize) -> Checked {
        self.count("versions: refused, not known to all");
        let (now, older_until) = (self.events.now(), self.older_until);
        let is_mistaken = self.still_until.is_some_and(|until| now < until + TOLD_AGAIN_NANOS);
        ensure!(
            self.plan.rolls() && (is_mistaken || now < older_until + KNOWN_NANOS),
            "member {member} refuses a command for the sake of older members, and there are none"
        );
        Ok(())
    }
}
