//! Scenarios in which a watch could lose or repeat events.

use quorate_ids::Revision;
use quorate_models::keys::Command;

use super::{Scenario, put_many};
use crate::oracle::{CheckResult, ensure};
use crate::world::script::Script;

pub const ALL: &[Scenario] = &[
    Scenario::new("a-watch-loses-events-or-goes-back", watcher_switches_members)
        .tune(|_, settings| settings.feed_bytes_max = 64 << 10)
        .detects(&["drop-watch-event", "progress-before-start"]),
    Scenario::new("watch-misses-events-covered-by-a-snapshot", across_a_snapshot)
        .tune(|_, settings| {
            (settings.checkpoint_entries, settings.log_retained_bytes) = (15, 0);
            settings.feed_bytes_max = 1 << 20;
        })
        .detects(&["keep-watch-events"]),
];

/// A slow watcher falls back to the history, continues on a lagging member, and then falls behind compaction.
fn watcher_switches_members(s: &mut Script) -> CheckResult {
    let leader = s.wait_for_leader()?;
    let (slow, quick) = (s.watch(), s.watch());
    let lagging = (leader + 1) % s.members();
    let third = (leader + 2) % s.members();
    put_many(s, leader, 30, 1_000)?;
    s.poll_watch(slow, leader)?;
    s.isolate(lagging);
    for _ in 0..10 {
        put_many(s, leader, 12, 1_000)?;
        s.watch_all(quick, third)?;
        // The lagging member must not repeat events or deliver events that it has not applied.
        s.poll_watch(quick, lagging)?;
    }
    s.wait_until("the third member has caught up", |s| s.applied(third) == s.applied(leader))?;
    s.watch_all(slow, third)?;
    s.heal();
    put_many(s, leader, 20, 1_000)?;
    s.watch_all(slow, lagging)?;
    // Compaction overtakes one of the watchers.
    put_many(s, leader, 60, 1_000)?;
    let compacted = Revision(s.oracle().reference().revision() - 5);
    s.execute(leader, &Command::Compact { revision: compacted })?;
    s.wait_until("all members have finished compacting", |s| {
        s.all_applied() && (0..s.members()).all(|member| s.is_compacted(member))
    })?;
    let fell_behind = s.counter("client: a watch fell behind compaction");
    s.watch_all(slow, leader)?;
    s.watch_all(quick, lagging)?;
    ensure!(
        s.counter("client: a watch fell behind compaction") > fell_behind,
        "no watcher was notified that it fell behind compaction"
    );
    Ok(())
}

/// A watcher stays on a member that is isolated for so long that it needs a snapshot. The snapshot skips
/// either more or fewer revisions than the member's change feed holds. In the latter case, the buffered
/// revisions, counted back from the snapshot's revision, could be mistaken for the ones that the watcher
/// requests.
fn across_a_snapshot(s: &mut Script) -> CheckResult {
    for (buffered, missed) in [(20, 120), (150, 60)] {
        let leader = s.wait_for_leader()?;
        let isolated = (leader + 1) % s.members();
        let watcher = s.watch();
        put_many(s, leader, buffered, 1_000)?;
        s.watch_all(watcher, isolated)?;
        s.isolate(isolated);
        put_many(s, leader, missed, 2_000)?;
        s.checkpoint(leader)?;
        let installed = s.counter("snapshot: installed");
        s.heal();
        // The watcher keeps polling for available events in the meantime.
        while s.counter("snapshot: installed") == installed {
            s.poll_watch(watcher, isolated)?;
            let leader = s.wait_for_leader()?;
            put_many(s, leader, 1, 1_000)?;
        }
        let leader = s.wait_for_leader()?;
        put_many(s, leader, 10, 1_000)?;
        s.watch_all(watcher, isolated)?;
    }
    Ok(())
}
