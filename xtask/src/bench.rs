//! `cargo xtask bench`: builds what is compared, fetches Debian's etcd, and hands over to `quorate-bench`.
//!
//! Invariant: all that is fetched or built lies under the target folder.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::Context as _;

use crate::command::{cargo, is_there, output, root, target};

/// `cargo xtask bench compare|against BASE [--profile PROFILE] [options of quorate-bench compare]`; whether it succeeded.
pub fn bench(words: &[&str]) -> anyhow::Result<bool> {
    let (base, options) = match words {
        ["compare", options @ ..] => (None, options),
        ["against", base, options @ ..] => (Some(base), options),
        _ => anyhow::bail!("bench: say 'compare', or 'against' and a commit"),
    };
    let (profile, options) = match options {
        ["--profile", profile, rest @ ..] => (*profile, rest),
        all => ("dist", all),
    };
    let mut build = cargo(&["build", "--profile", profile, "-pquorate-cli", "-pquorate-bench"]);
    anyhow::ensure!(build.stdin(Stdio::null()).status()?.success(), "the build failed");
    let binaries = target().join(folder_of(profile));
    let folder = target().join("bench");
    let (flag, other) = match base {
        Some(base) => ("--base", build_of(base, profile, &folder)?),
        None => ("--etcd", debian_etcd(&folder)?),
    };
    let status = Command::new(binaries.join("quorate-bench"))
        .current_dir(root())
        .arg("compare")
        .arg("--quorate")
        .arg(binaries.join("quorate"))
        .arg(flag)
        .arg(other)
        .arg("--folder")
        .arg(&folder)
        .args(options)
        .stdin(Stdio::null())
        .status()
        .context("cannot run quorate-bench")?;
    Ok(status.success())
}

fn folder_of(profile: &str) -> &str {
    if profile == "dev" { "debug" } else { profile }
}

/// The binary of a commit. It is kept, so that the next change is compared without that build.
fn build_of(base: &str, profile: &str, folder: &Path) -> anyhow::Result<PathBuf> {
    let git = |words: &[&str]| output(Command::new("git").current_dir(root()).args(words));
    let commit = git(&["rev-parse", "--verify", "--short", &format!("{base}^{{commit}}")])?;
    let program = folder.join(format!("{commit}-{profile}"));
    if program.is_file() {
        return Ok(program);
    }
    let tree = folder.join(&commit);
    std::fs::create_dir_all(&tree)?;
    git(&["archive", "--output", &tree.join("tree.tar").to_string_lossy(), &commit])?;
    output(Command::new("tar").current_dir(&tree).args(["-xf", "tree.tar"]))?;
    let mut build =
        cargo(&["build", "--locked", "--profile", profile, "-pquorate-cli", "--target-dir=target"]);
    anyhow::ensure!(build.current_dir(&tree).status()?.success(), "the build of {commit} failed");
    std::fs::rename(tree.join("target").join(folder_of(profile)).join("quorate"), &program)?;
    std::fs::remove_dir_all(&tree)?;
    Ok(program)
}

fn debian_etcd(folder: &Path) -> anyhow::Result<PathBuf> {
    let unpacked = folder.join("etcd");
    let program = unpacked.join("usr/bin/etcd");
    if program.is_file() {
        return Ok(program);
    }
    for tool in ["apt-get", "dpkg-deb"] {
        anyhow::ensure!(
            is_there(tool),
            "no {tool}: run 'quorate-bench compare' with --etcd and an etcd of your own"
        );
    }
    let packages = folder.join("packages");
    std::fs::create_dir_all(&packages)?;
    std::fs::create_dir_all(&unpacked)?;
    output(Command::new("apt-get").current_dir(&packages).args(["download", "etcd-server"]))
        .context("etcd-server cannot be fetched; 'apt-get update' may be needed")?;
    let package = std::fs::read_dir(&packages)?
        .filter_map(Result::ok)
        .map(|entry| entry.path())
        .find(|path| path.extension().is_some_and(|extension| extension == "deb"))
        .context("apt-get download left no package")?;
    output(Command::new("dpkg-deb").arg("-x").arg(package).arg(&unpacked))?;
    Ok(program)
}
