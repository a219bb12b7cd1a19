//! Profile-guided optimisation: a binary that counts its branches serves the bench, and the compiler lays out the next by those counts.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::ensure;

use super::binary::{Architecture, Binary};
use crate::command::{cargo, output, target};

/// The bench kills its members, so they count in a mapped file (`%c`), which has no room for profiles of values.
const BRANCHES_ALONE: &str = "-Cllvm-args=-disable-vp";
const MAPPED: &str = "-Cllvm-args=-runtime-counter-relocation";

/// Commands of the bench. What none of them runs is optimised for size.
const TRAINING: [&str; 3] = [
    "compare --rounds 1 --keys 100000 --seconds 1",
    "colonies --executors 1,8,64 --processes 10000 --fill 0",
    "streams --seconds 2 --streams 20000",
];

/// Builds twice, for this machine's `architecture`.
pub fn build(architecture: &Architecture, profile: &str) -> anyhow::Result<Binary> {
    let libraries = PathBuf::from(output(Command::new("rustc").arg("--print=target-libdir"))?);
    let merger = libraries.with_file_name("bin/llvm-profdata");
    ensure!(merger.exists(), "run 'rustup component add llvm-tools', or leave out --guided");
    let folder = target().join("xtask/guided");
    if folder.exists() {
        fs::remove_dir_all(&folder)?;
    }
    let (counts, merged) = (folder.join("counts"), folder.join("merged.profdata"));
    fs::create_dir_all(&counts)?;
    let flags = format!("-Cprofile-generate={}/%c {MAPPED} {BRANCHES_ALONE}", counts.display());
    let counting = architecture.build(profile, &flags)?;
    for (number, words) in TRAINING.into_iter().enumerate() {
        let mut bench = cargo(&["run", "--locked", "--profile", profile, "-pquorate-bench", "--"]);
        bench.args(words.split(' ')).arg("--quorate").arg(&counting.path);
        if words.starts_with("compare") {
            bench.arg("--base").arg(&counting.path);
        }
        println!("training: {words}");
        output(bench.arg("--folder").arg(folder.join(number.to_string())))?;
    }
    output(Command::new(merger).args(["merge", "-o"]).arg(&merged).arg(counts))?;
    architecture.build(profile, &format!("-Cprofile-use={} {BRANCHES_ALONE}", merged.display()))
}
