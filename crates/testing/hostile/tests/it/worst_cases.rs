//! The worst cases. Set `QUORATE_HOSTILE_SIZE` to change the size of their states.

use std::panic::{AssertUnwindSafe, catch_unwind};

use quorate_hostile::{Measurement, worst_cases};

use super::{Failures, setting};

/// Large enough that a step that changes every key or process exceeds the limits.
const SIZE_DEFAULT: u64 = 40_000;

#[test]
fn steps_stay_bounded_in_large_states() {
    let size = setting("QUORATE_HOSTILE_SIZE").unwrap_or(SIZE_DEFAULT) as usize;
    let mut failures = Failures::default();
    for case in worst_cases() {
        let mut check = |measurement: Measurement| match measurement {
            Measurement::Command(applied) | Measurement::AtomicDelete { applied, .. } => {
                failures.check_limits(&applied, case.name);
            }
            Measurement::Background(_) => {}
        };
        if catch_unwind(AssertUnwindSafe(|| case.run(size, &mut check))).is_err() {
            failures.add(case.name.to_owned(), "panicked".to_owned());
        }
    }
    failures.assert_none();
}
