//! Static checks: formatting, lints, documentation, features, dependencies and the minimum Rust version.

use std::process::Command;

use anyhow::Context as _;

use super::StepOutcome;
use crate::command::{Job, cargo, files_below, in_ci, is_installed, output, root, target};
use crate::tools::{ACTIONLINT, CARGO_DENY, MINIMUM_RUST};

pub fn format(job: &mut Job) -> anyhow::Result<StepOutcome> {
    job.run(&mut cargo(&["fmt", "--all", "--check"]))?;
    Ok(StepOutcome::Passed(String::new()))
}

pub fn clippy(job: &mut Job) -> anyhow::Result<StepOutcome> {
    job.run(&mut cargo(&["clippy", "--workspace", "--all-targets", "--", "-D", "warnings"]))?;
    Ok(StepOutcome::Passed(String::new()))
}

/// Builds the API documentation. Private items are included, so that links in internal comments are checked
/// too.
pub fn rustdoc(job: &mut Job) -> anyhow::Result<StepOutcome> {
    let mut command = cargo(&["doc", "--workspace", "--no-deps", "--document-private-items", "--keep-going"]);
    job.run(command.env("RUSTDOCFLAGS", "-D warnings"))?;
    Ok(StepOutcome::Passed(String::new()))
}

/// Checks the `quorate` library without any feature, and with each feature on its own.
pub fn library_features(job: &mut Job) -> anyhow::Result<StepOutcome> {
    let metadata = output(&mut cargo(&["metadata", "--no-deps", "--format-version=1"]))?;
    let metadata: serde_json::Value = serde_json::from_str(&metadata)?;
    let mut packages = metadata["packages"].as_array().into_iter().flatten();
    let features = packages
        .find(|package| package["name"] == "quorate")
        .and_then(|library| library["features"].as_object())
        .context("cargo metadata does not list the features of the quorate library")?;
    let features: Vec<&str> = features.keys().map(String::as_str).filter(|name| *name != "default").collect();
    for feature in [""].iter().chain(&features) {
        let mut command = cargo(&["clippy", "-pquorate", "--no-default-features", "--features", feature]);
        job.run(command.args(["--no-deps", "--", "-D", "warnings"]))?;
    }
    Ok(StepOutcome::Passed(features.join(", ")))
}

pub fn dependencies(job: &mut Job) -> anyhow::Result<StepOutcome> {
    let cargo_deny = match CARGO_DENY.get(job) {
        Ok(path) => path,
        Err(error) => return Ok(StepOutcome::Skipped(format!("{error:#}"))),
    };
    job.run(Command::new(cargo_deny).current_dir(root()).args(["check", "bans", "licenses", "sources"]))?;
    Ok(StepOutcome::Passed(String::new()))
}

pub fn workflows(job: &mut Job) -> anyhow::Result<StepOutcome> {
    let actionlint = match ACTIONLINT.get(job) {
        Ok(path) => path,
        Err(error) => return Ok(StepOutcome::Skipped(format!("{error:#}"))),
    };
    job.run(
        Command::new(actionlint).current_dir(root()).args(files_below(&root().join(".github/workflows"))?),
    )?;
    Ok(StepOutcome::Passed(String::new()))
}

/// Checks the workspace with the toolchain that `rust-version` in Cargo.toml names.
pub fn minimum_rust(job: &mut Job) -> anyhow::Result<StepOutcome> {
    let old_cargo = match MINIMUM_RUST.fetch(job) {
        Ok(path) => path,
        Err(error) if in_ci() && is_installed("micromamba") => return Err(error),
        Err(error) => return Ok(StepOutcome::Skipped(format!("{error:#}"))),
    };
    let rustc = old_cargo.with_file_name("rustc");
    let mut command = Command::new(old_cargo);
    command.current_dir(root()).args(["check", "--workspace", "--locked"]);
    command.env("RUSTC", &rustc).env("CARGO_TARGET_DIR", target().join("msrv"));
    // conda-forge's rustc defaults to the linker of conda's own compiler package, which is not activated
    // here.
    job.run(command.env("RUSTFLAGS", "-Clinker=cc"))?;
    Ok(StepOutcome::Passed(output(Command::new(rustc).arg("--version"))?))
}
