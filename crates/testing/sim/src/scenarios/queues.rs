//! Queues that nobody empties: each keeps its bound, which the world looks at after each step.

use super::{Scenario, puts};
use crate::nemesis::Shape;
use crate::oracle::Checked;
use crate::world::script::{Script, put};

pub const ALL: &[Scenario] = &[
    Scenario::new("requests-pile-up-while-nobody-leads", requests)
        .tune(|_, settings| settings.proposals_max = 2)
        .finds(&["keep-given-up"]),
    Scenario::new("reads-pile-up-while-a-leader-does-not-hear", reads)
        .tune(|_, settings| settings.reads_max = 1),
];

/// A member that knows of no leader is asked, and gives up, for long.
fn requests(s: &mut Script) -> Checked {
    let leader = s.leader()?;
    let member = (leader + 1) % 3;
    s.cut_all();
    for number in 0..20 {
        let asked = s.ask(member, &put("k", &number.to_string()))?;
        s.hear(asked)?;
    }
    s.heal();
    let leader = s.leader()?;
    puts(s, leader, 3, 10)
}

/// A member hears its leader, which does not hear it: none of its rounds is answered, and more is asked of it all the time.
fn reads(s: &mut Script) -> Checked {
    let leader = s.leader()?;
    let member = (leader + 1) % 3;
    s.partition(&Shape::OneWay { from: member, to: leader });
    let mut asked = Vec::new();
    for _ in 0..20 {
        asked.push(s.ask_read(member, "k")?);
        s.pass(s.election_timeout_nanos())?;
    }
    s.heal();
    for asked in asked {
        s.hear(asked)?;
    }
    Ok(())
}
