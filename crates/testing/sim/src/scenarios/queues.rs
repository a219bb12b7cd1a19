//! Scenarios in which queues are never drained. Each queue must stay within its limit, which the world checks
//! after every step.

use super::{Scenario, put_many};
use crate::nemesis::PartitionShape;
use crate::oracle::CheckResult;
use crate::world::script::{Script, put};

pub const ALL: &[Scenario] = &[
    Scenario::new("requests-accumulate-without-a-leader", requests_pile_up)
        .tune(|_, settings| settings.proposals_max = 2)
        .detects(&["keep-abandoned-requests"]),
    Scenario::new("reads-accumulate-on-an-isolated-leader", reads_pile_up)
        .tune(|_, settings| settings.reads_max = 1),
];

/// A member without a leader keeps receiving requests, which all time out.
fn requests_pile_up(s: &mut Script) -> CheckResult {
    let leader = s.wait_for_leader()?;
    let member = (leader + 1) % 3;
    s.isolate_all();
    for number in 0..20 {
        let pending = s.send_command(member, &put("k", &number.to_string()))?;
        s.wait_for_outcome(pending)?;
    }
    s.heal();
    let leader = s.wait_for_leader()?;
    put_many(s, leader, 3, 10)
}

/// A member receives its leader's messages but cannot reach the leader. None of its read index requests gets
/// a response, while more reads keep arriving.
fn reads_pile_up(s: &mut Script) -> CheckResult {
    let leader = s.wait_for_leader()?;
    let member = (leader + 1) % 3;
    s.partition(&PartitionShape::OneWay { from: member, to: leader });
    let mut pending = Vec::new();
    for _ in 0..20 {
        pending.push(s.send_read(member, "k")?);
        s.advance(s.election_timeout_nanos())?;
    }
    s.heal();
    for pending in pending {
        s.wait_for_outcome(pending)?;
    }
    Ok(())
}
