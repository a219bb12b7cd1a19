//! Profile-guided optimisation: an instrumented binary runs the benchmarks, and the final build is optimised
//! with the recorded branch counts.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::ensure;

use super::binary::{Architecture, Binary};
use crate::command::{cargo, output, target};

/// The benchmark kills its members, so counters are written continuously to a mapped file (`%c`). That mode
/// does not support value profiling.
const NO_VALUE_PROFILING: &str = "-Cllvm-args=-disable-vp";
const COUNTER_RELOCATION: &str = "-Cllvm-args=-runtime-counter-relocation";

/// The benchmark commands used for training. Code that none of them runs is optimised for size.
const TRAINING: [&str; 3] = [
    "compare --rounds 1 --keys 100000 --seconds 1",
    "colonies --executors 1,8,64 --processes 10000 --fill 0",
    "streams --seconds 2 --streams 20000",
];

/// Builds an instrumented binary, trains it, and builds the optimised one. `architecture` must be the host's.
pub fn build(architecture: &Architecture, profile: &str) -> anyhow::Result<Binary> {
    let libraries = PathBuf::from(output(Command::new("rustc").arg("--print=target-libdir"))?);
    let merger = libraries.with_file_name("bin/llvm-profdata");
    ensure!(merger.exists(), "run 'rustup component add llvm-tools', or omit --pgo");
    let dir = target().join("xtask/guided");
    if dir.exists() {
        fs::remove_dir_all(&dir)?;
    }
    let (counts, merged) = (dir.join("counts"), dir.join("merged.profdata"));
    fs::create_dir_all(&counts)?;
    let flags =
        format!("-Cprofile-generate={}/%c {COUNTER_RELOCATION} {NO_VALUE_PROFILING}", counts.display());
    let instrumented = architecture.build(profile, &flags)?;
    for (number, words) in TRAINING.into_iter().enumerate() {
        let mut bench = cargo(&["run", "--locked", "--profile", profile, "-pquorate-bench", "--"]);
        bench.args(words.split(' ')).arg("--quorate").arg(&instrumented.path);
        if words.starts_with("compare") {
            bench.arg("--base").arg(&instrumented.path);
        }
        println!("training: {words}");
        output(bench.arg("--dir").arg(dir.join(number.to_string())))?;
    }
    output(Command::new(merger).args(["merge", "-o"]).arg(&merged).arg(counts))?;
    architecture.build(profile, &format!("-Cprofile-use={} {NO_VALUE_PROFILING}", merged.display()))
}
