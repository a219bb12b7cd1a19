//! Scenarios about votes, terms and commitment.

use quorate_consensus::MessageKind;
use quorate_ids::LogIndex;

use super::{Scenario, has_value};
use crate::disk::CrashKind;
use crate::nemesis::PartitionShape;
use crate::oracle::{CheckResult, Violation, ensure};
use crate::world::script::{Script, put};

pub const ALL: &[Scenario] = &[
    Scenario::new("a-member-votes-twice-in-a-term-after-a-restart", |s| votes_twice(s, CrashKind::Power))
        .detects(&["forget-vote"]),
    Scenario::new("a-member-votes-twice-in-a-term-after-it-was-killed", |s| {
        votes_twice(s, CrashKind::Process)
    })
    .detects(&["forget-vote"]),
    Scenario::new(
        "an-entry-of-an-earlier-term-is-committed-by-counting-copies",
        commits_by_counting_replicas,
    )
    .members(5)
    .detects(&["commit-without-quorum"]),
    Scenario::new("returning-member-disrupts-the-leader", returning_member_keeps_leader)
        .with_background_clients(2),
];

/// Two candidates request a vote from a third member in the same term. It votes for the first and crashes,
/// and the second request arrives after its restart. Raft (section 5.2) requires a vote to be durable before
/// it is sent.
fn votes_twice(s: &mut Script, kind: CrashKind) -> CheckResult {
    for _ in 0..40 {
        let voter = s.wait_for_leader()?;
        let (candidate_a, candidate_b) = ((voter + 1) % 3, (voter + 2) % 3);
        s.capture_and_drop(move |_, to, message| to == voter && message.kind() == MessageKind::RequestVote);
        // The candidates cannot reach each other, and the leader steps down.
        s.isolate_all();
        s.wait_until("the leader steps down", |s| !s.is_leader(voter))?;
        s.partition(&PartitionShape::Star { hub: voter, delay_nanos: 0 });
        let find_same_term_requests = |s: &Script| {
            let newest = |from: usize| s.captured().iter().rposition(|caught| caught.from == from);
            let (first, second) = (newest(candidate_a)?, newest(candidate_b)?);
            let term = |position: usize| s.captured()[position].message.term();
            (term(first) == term(second)).then_some((first, second))
        };
        s.wait_until("two candidates request a vote in the same term", |s| {
            find_same_term_requests(s).is_some() || s.is_leader(voter)
        })?;
        let Some((first, second)) = find_same_term_requests(s) else {
            s.stop_intercepting();
            s.heal();
            continue;
        };
        let caught = s.stop_intercepting();
        s.deliver(&caught[first])?;
        let term = caught[first].message.term();
        s.wait_until("the vote is counted or the term ends", |s| {
            s.is_leader(candidate_a) || s.term(candidate_a) > term
        })?;
        if s.is_leader(candidate_a) && s.term(candidate_a) == term && s.term(candidate_b) == term {
            s.crash(voter, kind);
            s.start(voter)?;
            s.deliver(&caught[second])?;
            s.wait_until("a new term begins or the leader remains", |s| {
                s.is_leader(candidate_b)
                    || s.term(voter) > term
                    || s.applied(voter) == s.oracle().committed_index()
            })?;
            s.advance(s.election_timeout_nanos())?;
            s.heal();
            return Ok(());
        }
        s.heal();
    }
    Err(Violation("two candidates never requested a vote in the same term".to_owned()))
}

/// Figure 8 of the Raft paper: an entry from an earlier term is stored on a majority and is then overwritten.
fn commits_by_counting_replicas(s: &mut Script) -> CheckResult {
    let first = s.wait_for_leader()?;
    s.put(first, "k", "before")?;
    s.wait_until("all members have applied the put", Script::all_applied)?;
    let follower = (first + 1) % 5;
    let others: Vec<usize> = (0..5).filter(|member| ![first, follower].contains(member)).collect();
    // (a) The leader replicates two large entries to only one follower.
    let entry = LogIndex(s.oracle().committed_index().0 + 1);
    let last = entry.next();
    s.partition(&PartitionShape::Split((0..5).map(|member| others.contains(&member)).collect()));
    let pending = [
        s.send_command(first, &put("k", &"x".repeat(200_000)))?,
        s.send_command(first, &put("k", &"y".repeat(200_000)))?,
    ];
    s.wait_until("the follower has the entries", |s| {
        s.status(follower).is_some_and(|status| status.last_index >= last)
    })?;
    s.advance(20_000_000)?;
    s.crash(first, CrashKind::Power);
    // (b) The other members elect a new leader, whose own entry reaches no one.
    s.capture_and_drop(|_, _, message| message.kind() == MessageKind::Append && message.entries_count() > 0);
    let find_leader = |s: &Script| others.iter().copied().find(|member| s.is_leader(*member));
    s.wait_until("another member becomes the leader", |s| find_leader(s).is_some())?;
    let second = find_leader(s).expect("another member is the leader");
    let term = s.term(second);
    s.wait_until("the new leader has appended its own entry", |s| {
        s.status(second).is_some_and(|status| status.last_index >= entry)
    })?;
    s.advance(20_000_000)?;
    s.crash(second, CrashKind::Power);
    // (c) One of the first two members becomes the leader again. The others receive its old entry, but
    // nothing from its new term.
    let rest: Vec<usize> = others.iter().copied().filter(|member| *member != second).collect();
    let lagging = rest.clone();
    s.capture_and_drop(move |_, to, message| {
        lagging.contains(&to)
            && message.append_span().is_some_and(|span| span.after == entry && span.through > entry)
    });
    s.heal();
    s.start(first)?;
    let find_leader = |s: &Script| {
        [first, follower].into_iter().find(|member| s.is_leader(*member) && s.term(*member) > term)
    };
    s.wait_until("one of the first two members becomes the leader", |s| find_leader(s).is_some())?;
    let third_leader = find_leader(s).expect("one of the first two members is the leader");
    s.wait_until("the leader knows that the old entry is on a majority", |s| {
        let has_entry = |member: usize| s.status(member).is_some_and(|status| status.last_index >= entry);
        rest.iter().all(|member| has_entry(*member) && s.captured().iter().any(|caught| caught.to == *member))
    })?;
    s.advance(s.election_timeout_nanos() / 2)?;
    ensure!(
        s.oracle().committed_index() < entry
            && s.status(third_leader).is_none_or(|status| status.committed < entry),
        "the entry at {entry} from an earlier term was committed by counting replicas"
    );
    // (d) The second leader returns and overwrites the entry.
    s.crash(first, CrashKind::Power);
    s.crash(follower, CrashKind::Power);
    s.stop_intercepting();
    s.start(second)?;
    let leader = s.wait_for_leader_among(&others)?;
    ensure!(leader == second, "m{second} has the newest entry, but m{leader} is the leader");
    s.put(second, "k", "after")?;
    s.start(first)?;
    s.start(follower)?;
    for pending in pending {
        ensure!(
            !s.wait_for_outcome(pending)?.is_success(),
            "a put was acknowledged although no majority had it in its term"
        );
    }
    let reply = s.read(first, "k")?;
    ensure!(has_value(&reply, "after"), "{reply:?}");
    Ok(())
}

/// A follower is partitioned for many election timeouts and then returns. It must not cause a new term.
fn returning_member_keeps_leader(s: &mut Script) -> CheckResult {
    let leader = s.wait_for_leader()?;
    let isolated = (leader + 1) % s.members();
    s.put(leader, "k", "1")?;
    let term = s.term(leader);
    s.isolate(isolated);
    s.advance(20 * s.election_timeout_nanos())?;
    s.put(leader, "k", "2")?;
    ensure!(
        s.status(isolated).is_some_and(|status| status.leader.is_none()),
        "the partitioned member still reports a leader"
    );
    s.heal();
    s.wait_until("the member catches up", |s| s.applied(isolated) == s.oracle().committed_index())?;
    s.advance(5 * s.election_timeout_nanos())?;
    ensure!(
        s.is_leader(leader) && s.term(leader) == term,
        "a returning member deposed the leader of term {term}: {:?}",
        s.status(leader)
    );
    Ok(())
}
