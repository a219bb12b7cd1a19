//! Smoke tests of the simulator's scenarios. `cargo xtask sim --scenario all` runs all scenarios with more
//! seeds.

use quorate_sim::report::{RunOptions, run_catching_panics};
use quorate_sim::scenarios;

#[test]
fn scenario_is_deterministic() {
    let scenario = scenarios::all().next().expect("at least one scenario exists");
    let options = RunOptions { seed: 1, ..RunOptions::default() };
    let run = || run_catching_panics(options, |options| scenario.run(options));
    let first = run();
    assert_eq!(first.violation, None, "{}; replay: cargo xtask sim --scenario {0} --trace", scenario.name);
    assert_eq!(first, run(), "{}", scenario.name);
}

#[test]
fn scenario_names_are_unique() {
    let mut names: Vec<_> = scenarios::all().map(|scenario| scenario.name).collect();
    names.sort_unstable();
    let count = names.len();
    names.dedup();
    assert_eq!(names.len(), count);
    assert!(names.iter().all(|name| scenarios::named(name).len() == 1 && *name != "all" && *name != "list"));
}

/// This only checks that the planted bugs exist. The run of all scenarios with all planted bugs checks that
/// each one is detected.
#[cfg(feature = "mutants")]
#[test]
fn every_mutant_named_by_a_scenario_exists() {
    for scenario in scenarios::all() {
        assert_eq!(scenario.mutants().count(), scenario.detects.len(), "{}", scenario.name);
    }
}
