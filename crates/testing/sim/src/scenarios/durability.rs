//! Writes that were acknowledged, and gone after a loss of power.

use quorate_consensus::MessageKind;

use super::{Scenario, shows};
use crate::disk::{CrashKind, Past};
use crate::oracle::{Checked, ensure};
use crate::world::script::{Script, Told, put};

pub const ALL: &[Scenario] = &[
    Scenario::new("a-lone-member-acknowledges-before-its-disk-has-it", lone_member)
        .members(1)
        .finds(&["skip-sync"]),
    Scenario::new("a-majority-acknowledges-before-its-disks-have-it", majority)
        .finds(&["skip-sync", "promise-before-write"]),
    Scenario::new("a-member-comes-back-with-an-older-disk", older_disk).finds(&["overlook-amnesia"]),
    Scenario::new("a-member-that-lags-leads-by-a-vote-that-forgot", lagging_leader)
        .finds(&["overlook-committed"]),
    Scenario::new("a-member-votes-twice-as-its-disk-lost-the-vote", lost_vote)
        .tune(|plan, _| plan.pre_vote = true)
        .finds(&["trust-one-vote-write"]),
    Scenario::new("more-disks-are-damaged-than-a-cluster-tolerates", too_many_disks),
];

/// Its disk is slow; whenever it acknowledges a put, it loses its power in the same instant.
fn lone_member(s: &mut Script) -> Checked {
    for round in 0..8 {
        let value = round.to_string();
        s.leader()?;
        s.slow_disk(0, 50);
        let asked = s.ask(0, &put("k", &value))?;
        let told = s.hear(asked)?;
        ensure!(told.is_done(), "a lone member that leads says {told:?} to a put");
        s.crash(0, CrashKind::Power);
        s.slow_disk(0, 1);
        s.start(0)?;
        let reply = s.read(0, "k")?;
        ensure!(
            shows(&reply, &value),
            "put {value} was acknowledged; after the loss of power it is {reply:?}"
        );
    }
    Ok(())
}

/// All disks but one are slow, and all lose their power as soon as a put is acknowledged.
fn majority(s: &mut Script) -> Checked {
    for round in 0..6 {
        let value = round.to_string();
        let leader = s.leader()?;
        (0..s.members()).filter(|member| *member != leader).for_each(|member| s.slow_disk(member, 30));
        let asked = s.ask(leader, &put("k", &value))?;
        if !matches!(s.hear(asked)?, Told::Answer { .. }) {
            continue;
        }
        for member in 0..s.members() {
            s.crash(member, CrashKind::Power);
            s.slow_disk(member, 1);
        }
        // Whoever acknowledged it first has the least to lose: the others decide without it.
        for member in (0..s.members()).filter(|member| *member != leader) {
            s.start(member)?;
        }
        let new = s.leader()?;
        let reply = s.read(new, "k")?;
        ensure!(
            shows(&reply, &value),
            "put {value} was acknowledged; after the loss of power it is {reply:?}"
        );
        s.start(leader)?;
    }
    Ok(())
}

/// Three members whose `k` is "old", and a copy of what one of their disks holds then.
struct Three {
    leader: usize,
    older: usize,
    behind: usize,
    copy: Past,
}

fn three(s: &mut Script) -> Checked<Three> {
    let leader = s.leader()?;
    let (older, behind) = ((leader + 1) % 3, (leader + 2) % 3);
    s.put(leader, "k", "old")?;
    s.until("all have applied that", Script::all_applied)?;
    Ok(Three { leader, older, behind, copy: s.copy_disk(older) })
}

/// What two of three acknowledged is gone with one of their disks, which an older copy takes the place of. As soon as the other
/// one tells it, it must never vote again: the third, which lacks all that, could lead with its vote.
fn older_disk(s: &mut Script) -> Checked {
    let Three { leader, older, behind, copy } = three(s)?;
    s.crash(behind, CrashKind::Process);
    for _ in 0..10 {
        s.put(leader, "k", "kept")?;
    }
    s.until("both have applied that", Script::all_applied)?;
    s.crash(older, CrashKind::Process);
    s.put_back(older, &copy);
    s.start(older)?;
    s.until("it knows what it has forgotten, and stops", |s| {
        s.counted("member: had forgotten what it acknowledged") > 0 && !s.runs(older)
    })?;
    s.crash(leader, CrashKind::Process);
    s.start(behind)?;
    s.until("it does not start any more", |s| s.is_given_up(older))?;
    nothing_is_gone_once_back(s, leader, behind)
}

/// What two of three acknowledged is gone with one of their disks, and the other one is away. The third lacks it, too, but has
/// heard that there is more: it neither leads nor lets the one that forgot lead.
fn lagging_leader(s: &mut Script) -> Checked {
    let Three { leader, older, behind, copy } = three(s)?;
    s.catch(move |_, to, message| to == behind && message.entries_count() > 0);
    for _ in 0..10 {
        s.put(leader, "k", "kept")?;
    }
    s.crash(leader, CrashKind::Process);
    s.crash(older, CrashKind::Process);
    // One of the messages that came too late says how much is committed.
    let missed = s.release();
    let newest = missed.iter().max_by_key(|caught| caught.message.append_span().map(|span| span.after));
    s.deliver(newest.expect("what was put was sent"))?;
    s.put_back(older, &copy);
    s.start(older)?;
    nothing_is_gone_once_back(s, leader, behind)
}

/// Without the one that knows what was acknowledged, this member answers nobody; with it all is there.
fn nothing_is_gone_once_back(s: &mut Script, knows: usize, member: usize) -> Checked {
    nobody_answers(s, member, 10)?;
    s.start(knows)?;
    let leader = s.leader()?;
    let reply = s.read(leader, "k")?;
    ensure!(shows(&reply, "kept"), "what was acknowledged is gone: {reply:?}");
    Ok(())
}

/// For so many election timeouts reads of this member have no answer.
fn nobody_answers(s: &mut Script, member: usize, timeouts: u64) -> Checked {
    let alone_until = s.now() + timeouts * s.election_timeout_nanos();
    while s.now() < alone_until {
        let asked = s.ask_read(member, "k")?;
        let told = s.hear(asked)?;
        ensure!(!told.is_done(), "the one that lacks what was acknowledged answers: {told:?}");
    }
    Ok(())
}

/// A disk loses one write, the one that holds a vote, and its member dies at once. It must know how it voted, or not start.
fn lost_vote(s: &mut Script) -> Checked {
    let leader = s.leader()?;
    let (voter, candidate) = ((leader + 1) % 3, (leader + 2) % 3);
    s.put(leader, "k", "1")?;
    s.until("all have applied that", Script::all_applied)?;
    // The log is idle, and marked.
    s.pass(2_000_000_000)?;
    s.lose_next_write(voter)?;
    s.catch(move |from, to, message| {
        let stands = matches!(message.kind(), MessageKind::RequestPreVote | MessageKind::RequestVote);
        from == voter && stands || to == voter && message.entries_count() > 0
    });
    s.crash(leader, CrashKind::Process);
    s.until("the candidate has the vote", |s| s.leads(candidate))?;
    let term = s.term(candidate);
    s.crash(voter, CrashKind::Power);
    s.cut_off(voter);
    s.start(voter)?;
    s.pass(20_000_000)?;
    ensure!(
        !s.runs(voter) || s.term(voter) >= term,
        "the member voted in {term}, and is back in {} without a word",
        s.term(voter)
    );
    s.release();
    s.heal();
    s.start(leader)?;
    s.leader()?;
    Ok(())
}

/// Two of three disks are damaged where acknowledged writes lie: no member may serve what is left as if it were everything. Those
/// two must name the damage, the third can't go on alone; and nothing is lost once the two disks are as they were.
fn too_many_disks(s: &mut Script) -> Checked {
    let survivor = s.leader()?;
    let others: Vec<usize> = (0..s.members()).filter(|member| *member != survivor).collect();
    for number in 0..20 {
        s.put(survivor, &format!("k{number}"), "kept")?;
    }
    s.until("all have applied that", Script::all_applied)?;
    let mut bits = Vec::new();
    for &member in &others {
        bits.push(s.bit_of_log(member)?);
    }
    // What follows proves what was there, and takes the place of all that stood there twice.
    for number in 0..30 {
        s.put(survivor, "later", &format!("{number:0400}"))?;
    }
    s.until("all have applied that, too", Script::all_applied)?;
    (0..s.members()).for_each(|member| s.crash(member, CrashKind::Process));
    for (&member, bit) in others.iter().zip(&bits) {
        s.damage(bit)?;
        s.start(member)?;
        ensure!(!s.runs(member), "member {member} starts with a damaged log, as if nothing were missing");
    }
    s.start(survivor)?;
    let alone_until = s.now() + 20 * s.election_timeout_nanos();
    while s.now() < alone_until {
        let read = s.ask_read(survivor, "k0")?;
        let write = s.ask(survivor, &put("k0", "alone"))?;
        for asked in [read, write] {
            let told = s.hear(asked)?;
            ensure!(!told.is_done(), "one member of three went on alone: {told:?}");
        }
    }
    s.until("both are given up", |s| others.iter().all(|member| s.is_given_up(*member)))?;
    for (&member, bit) in others.iter().zip(&bits) {
        s.undo_damage(bit)?;
        s.start(member)?;
    }
    let leader = s.leader()?;
    for number in 0..20 {
        let reply = s.read(leader, &format!("k{number}"))?;
        // The puts of the time alone have no outcome that is known: the first key may have the one or the other value.
        let kept = shows(&reply, "kept") || number == 0 && shows(&reply, "alone");
        ensure!(kept, "k{number} was acknowledged; with all disks back it is {reply:?}");
    }
    Ok(())
}
