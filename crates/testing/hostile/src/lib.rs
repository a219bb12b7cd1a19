//! Valid but hostile sequences of every command of every model, and what they cost to apply.
//!
//! A command is *valid* if an API or the leader could propose it. A [`Sequence`] draws such commands at
//! random, with extreme sizes, counts, times and numbers. It reads the tables, so that most commands succeed.
//! The [`worst_cases()`] build the large states that random draws do not reach. A [`Machine`] applies both
//! and measures each command. This crate's tests check the measurements, and `quorate-bench isolation`
//! reports them.
//!
//! Invariant: every command has a generator. `generators` matches on the commands without a wildcard, so a
//! new command or model does not compile until it has one.

mod cost;
mod draw;
mod generators;
mod machine;
mod sequence;
mod worst_cases;

pub use cost::{Cost, process_cpu_time, thread_cpu_time};
pub use draw::Extremes;
pub use generators::{Kind, all_kinds};
pub use machine::{Applied, Clock, Machine, Proposal, Storage};
pub use sequence::Sequence;
pub use worst_cases::{Measurement, WorstCase, worst_cases};
