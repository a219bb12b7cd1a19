//! `cargo xtask example`: applies the steps of `docs/extending.md` to a copy of the workspace, and runs the
//! result.

use std::path::Path;
use std::process::Command;

use anyhow::Context as _;

use crate::command::{Job, cargo, root, target};
use crate::steps::StepOutcome;

/// The parts of `examples/counter`, and where each is copied to.
const COPIED: [(&str, &str); 3] = [
    ("model", "crates/core/models/src/counter"),
    ("api", "crates/quorate/examples/counter/api"),
    ("main.rs", "crates/quorate/examples/counter/main.rs"),
];

/// All changes to existing files, as (file, anchor line, line to insert after it).
const ADDED: [(&str, &str, &str); 3] = [
    ("crates/core/models/src/lib.rs", "pub mod keys;", "pub mod counter;"),
    (
        "crates/core/models/src/registry.rs",
        "models! {",
        "COUNTER = 9, Counter in counter: crate::counter::Counter;",
    ),
    (
        "crates/core/replica/src/entry_summary.rs",
        "Command::Staged(command) => variant_name(command),",
        "Command::Counter(command) => variant_name(command),",
    ),
];

pub fn add_counters(job: &mut Job) -> anyhow::Result<StepOutcome> {
    let dir = target().join("example");
    let copy = dir.join("workspace");
    if copy.exists() {
        std::fs::remove_dir_all(&copy)?;
    }
    std::fs::create_dir_all(copy.join("interop"))?;
    let mut cp = |from: &Path, to: &str| job.run(Command::new("cp").arg("-Rp").arg(from).arg(copy.join(to)));
    for part in ["Cargo.toml", "Cargo.lock", "crates", "bench", "interop/harness", "xtask"] {
        cp(&root().join(part), part)?;
    }
    std::fs::create_dir_all(copy.join("crates/quorate/examples/counter"))?;
    for (from, to) in COPIED {
        cp(&root().join("examples/counter").join(from), to)?;
    }
    for (file, anchor, line) in ADDED {
        let text = std::fs::read_to_string(copy.join(file))?;
        let (head, tail) =
            text.split_once(anchor).with_context(|| format!("{file} has no line {anchor:?}"))?;
        std::fs::write(copy.join(file), format!("{head}{anchor}\n{line}{tail}"))?;
    }
    let mut run = cargo(&["run", "-pquorate", "--example=counter"]);
    job.run(run.current_dir(&copy).env("CARGO_TARGET_DIR", &dir))?;
    Ok(StepOutcome::Passed(job.tail(1)))
}
