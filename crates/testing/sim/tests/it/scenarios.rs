//! The scenarios, one of them at least: all run, in more seeds, by `cargo xtask sim --scenario all`.

use quorate_sim::report::{Options, guarded};
use quorate_sim::scenarios;

#[test]
fn a_scenario_repeats_bit_for_bit() {
    let scenario = scenarios::all().next().expect("there are scenarios");
    let options = Options { seed: 1, ..Options::default() };
    let run = || guarded(options, |options| scenario.run(options));
    let first = run();
    assert_eq!(first.violation, None, "{}; replay: cargo xtask sim --scenario {0} --trace", scenario.name);
    assert_eq!(first, run(), "{}", scenario.name);
}

#[test]
fn scenarios_have_names_of_their_own() {
    let mut names: Vec<_> = scenarios::all().map(|scenario| scenario.name).collect();
    names.sort_unstable();
    let count = names.len();
    names.dedup();
    assert_eq!(names.len(), count);
    assert!(names.iter().all(|name| scenarios::named(name).len() == 1 && *name != "all" && *name != "list"));
}

/// Whether each is found, the run of all scenarios with all planted bugs shows.
#[cfg(feature = "mutants")]
#[test]
fn every_planted_bug_that_a_scenario_names_can_be_planted() {
    for scenario in scenarios::all() {
        assert_eq!(scenario.mutants().count(), scenario.finds.len(), "{}", scenario.name);
    }
}
