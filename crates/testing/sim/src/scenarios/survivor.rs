//! The way on where a majority is lost for good: a cluster of one, and losses of power while a member is made that.

use quorate_ids::{LogIndex, MemberId};

use super::{Scenario, puts, shows};
use crate::disk::CrashKind;
use crate::oracle::{Checked, ensure};
use crate::world::script::{Left, Script};

pub const ALL: &[Scenario] =
    &[Scenario::new("a-survivor-loses-its-power-while-it-becomes-a-cluster-of-one", survivor)
        .spare(1)
        // Every start reads its segments whole.
        .tune(|_, settings| settings.wal_segment_bytes = 512 << 10)
        .finds(&["commit-before-entries", "forget-the-survivor"])];

/// Two of three lose their disks for good. The third one has all that was acknowledged, but does not know of all that it was. It
/// is made a cluster of one, and loses its power before that is noted, between the note and the others' removals, between
/// these and what commits them, and after that. From the note on each start completes it, asked or not.
fn survivor(s: &mut Script) -> Checked {
    let leader = s.leader()?;
    let (survivor, other) = ((leader + 1) % 3, (leader + 2) % 3);
    // So that the log ends anywhere in a sector.
    let bytes = s.draw(512) as usize;
    puts(s, leader, 1, bytes)?;
    s.put(leader, "k", "old")?;
    s.until("all are met, and have it", |s| s.all_applied() && (0..3).all(|member| s.is_known(member)))?;
    s.cut_off(other);
    s.put(leader, "last", "kept")?;
    let lost = [leader, other].map(|machine| (machine, s.id(machine)));
    s.crash(survivor, CrashKind::Power);
    lost.iter().for_each(|(machine, _)| s.empty(*machine));
    s.heal();

    let end = s.left(survivor)?.log.last_index;
    s.cut_short_forcing(survivor, |left| !left.is_noted && left.log.last_index == end)?;
    is_as_it_was(s, survivor)?;
    become_one(s, survivor, end)?;
    s.until("it leads alone", |s| s.leads(survivor) && s.oracle().members.voters() == [s.id(survivor)])?;
    has_everything(s, survivor)?;
    never_come_back(s, survivor, &lost)?;

    s.changes(survivor, &s.adding(201, 3))?;
    s.look_after_machines();
    s.until("the new member has it all", |s| s.applied(3) == s.oracle().committed_index())?;
    has_everything(s, 3)?;
    // It removes nobody whom it has added.
    s.crash(survivor, CrashKind::Power);
    s.start(survivor)?;
    s.put(survivor, "k", "new")?;
    ensure!(s.oracle().members.voters().len() == 2, "the added member is gone");
    Ok(())
}

/// Its operator starts it as ever: it is one of three yet, and serves nobody.
fn is_as_it_was(s: &mut Script, survivor: usize) -> Checked {
    s.start(survivor)?;
    s.pass(5 * s.election_timeout_nanos())?;
    let asked = s.ask_read(survivor, "k")?;
    let told = s.hear(asked)?;
    ensure!(!told.is_done(), "one member of three goes on alone: {told:?}");
    s.crash(survivor, CrashKind::Power);
    Ok(())
}

/// Power is lost again, anywhere behind the note; then it is started, in half of the seeds without being asked for a new cluster.
fn become_one(s: &mut Script, survivor: usize, end: LogIndex) -> Checked {
    let is_committed = |left: &Left| left.log.hard_state.commit > end;
    match s.draw(4) {
        0 => s.cut_short_forcing(survivor, |left| left.is_noted && left.log.last_index == end)?,
        1 => s.cut_short_forcing(survivor, |left| left.log.last_index > end && !is_committed(left))?,
        2 => s.cut_short_forcing(survivor, is_committed)?,
        _ => {
            s.force_new_cluster(survivor)?;
            s.until("it is open", |s| s.is_open(survivor))?;
            s.crash(survivor, CrashKind::Power);
            let left = s.left(survivor)?;
            ensure!(is_committed(&left) && !left.is_noted, "it was open, and this is left: {left:?}");
        }
    }
    if s.draw(2) == 0 { s.force_new_cluster(survivor) } else { s.start(survivor) }
}

fn has_everything(s: &mut Script, member: usize) -> Checked {
    for (key, value) in [("k", "old"), ("last", "kept")] {
        let reply = s.read(member, key)?;
        ensure!(shows(&reply, value), "{key} was acknowledged as {value}; now it is {reply:?}");
    }
    Ok(())
}

/// The ids of those that were lost are used by nobody again.
fn never_come_back(s: &mut Script, survivor: usize, lost: &[(usize, MemberId)]) -> Checked {
    for (machine, id) in lost {
        ensure!(s.oracle().members.was_removed(*id), "{id} was not removed");
        let made = s.change(survivor, s.adding(id.0, *machine))?;
        ensure!(!made, "{id} was removed, and is a member again");
    }
    Ok(())
}
