//! `cargo xtask fuzz`: runs the targets in `fuzz/` under libFuzzer, built with the stable compiler.
//!
//! Invariant: all build output and findings are stored under the target directory; `fuzz/corpus` is only
//! read.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::Context as _;

use crate::command::{cargo, is_installed, output, root, target};

/// The flags that add coverage instrumentation for libFuzzer. libFuzzer itself is C++, which `libfuzzer-sys`
/// builds with the host's g++.
const COVERAGE: [&str; 6] = [
    "-Cpasses=sancov-module",
    "-Cllvm-args=-sanitizer-coverage-level=4",
    "-Cllvm-args=-sanitizer-coverage-inline-8bit-counters",
    "-Cllvm-args=-sanitizer-coverage-pc-table",
    "-Cllvm-args=-sanitizer-coverage-trace-compares",
    "-Cdebug-assertions",
];

/// Runs `cargo xtask fuzz TARGET [options of libFuzzer]`. Returns false if the fuzzer found a failure.
pub fn fuzz(words: &[&str]) -> anyhow::Result<bool> {
    let names = targets(&root().join("fuzz/fuzz_targets"))?;
    let [name, options @ ..] = words else {
        anyhow::bail!("fuzz: specify a target: {}", names.join(", "));
    };
    let name = *name;
    anyhow::ensure!(
        names.iter().any(|candidate| candidate == name),
        "fuzz: {name:?} is not one of {}",
        names.join(", ")
    );
    anyhow::ensure!(is_installed("g++") || is_installed("c++"), "fuzz: libFuzzer needs a C++ compiler (g++)");
    let version = output(Command::new("rustc").arg("-vV"))?;
    let host = version
        .lines()
        .find_map(|line| line.strip_prefix("host: "))
        .context("rustc did not report its host triple")?;
    let dir = target().join("fuzz");
    let mut build = cargo(&["build", "--release", "--locked", "--manifest-path", "fuzz/Cargo.toml"]);
    // With an explicit target, build scripts and procedural macros are not instrumented.
    build.args(["--target", host, "--bin", name, "--target-dir"]).arg(&dir);
    build.env("RUSTFLAGS", COVERAGE.join(" "));
    anyhow::ensure!(build.stdin(Stdio::null()).status()?.success(), "the build failed");
    let (corpus, artifacts) = (dir.join("corpus").join(name), dir.join("artifacts").join(name));
    for path in [&corpus, &artifacts] {
        std::fs::create_dir_all(path).with_context(|| path.display().to_string())?;
    }
    let status = Command::new(dir.join(host).join("release").join(name))
        .current_dir(root())
        .arg(format!("-artifact_prefix={}/", artifacts.display()))
        .args(options)
        .arg(&corpus)
        .arg(root().join("fuzz/corpus").join(name))
        .stdin(Stdio::null())
        .status()
        .context("cannot run the fuzzer")?;
    Ok(status.success())
}

fn targets(dir: &Path) -> anyhow::Result<Vec<String>> {
    let entries = std::fs::read_dir(dir).with_context(|| dir.display().to_string())?;
    let mut names: Vec<String> = entries
        .filter_map(|entry| Some(entry.ok()?.path().file_stem()?.to_string_lossy().into_owned()))
        .collect();
    names.sort();
    Ok(names)
}
