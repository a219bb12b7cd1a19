//! `cargo xtask example`: does to a copy of the workspace what `docs/extending.md` says, and tries what comes of it.

use std::path::Path;
use std::process::Command;

use anyhow::Context as _;

use crate::command::{Job, cargo, root, target};
use crate::steps::Outcome;

/// What of `examples/counter` goes where.
const COPIED: [(&str, &str); 3] = [
    ("model", "crates/core/models/src/counter"),
    ("api", "crates/quorate/examples/counter/api"),
    ("main.rs", "crates/quorate/examples/counter/main.rs"),
];

/// All that changes in files that are there: the file, a line of it, and the line that is added behind that.
const ADDED: [(&str, &str, &str); 2] = [
    ("crates/core/models/src/lib.rs", "pub mod keys;", "pub mod counter;"),
    (
        "crates/core/models/src/list.rs",
        "models! {",
        "COUNTER = 9, Counter in counter: crate::counter::Counter;",
    ),
];

pub fn add_counters(job: &mut Job) -> anyhow::Result<Outcome> {
    let folder = target().join("example");
    let copy = folder.join("workspace");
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
    for (file, behind, line) in ADDED {
        let text = std::fs::read_to_string(copy.join(file))?;
        let (head, tail) =
            text.split_once(behind).with_context(|| format!("{file} has no line {behind:?}"))?;
        std::fs::write(copy.join(file), format!("{head}{behind}\n{line}{tail}"))?;
    }
    let mut run = cargo(&["run", "-pquorate", "--example=counter"]);
    job.run(run.current_dir(&copy).env("CARGO_TARGET_DIR", &folder))?;
    Ok(Outcome::Passed(job.tail(1)))
}
