//! A cluster with authentication enabled.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, ensure};
use quorate_interop::Cluster;

use super::CLUSTER_SIZE;
use crate::tools::{Tools, output};

const ROOT: &[&str] = &["--user", "root:secret"];
const USER: &[&str] = &["--user", "u", "--password", "own"];

/// Sets up users and roles with etcdctl. Then checks on each member that root can do everything and that a
/// user can do only what its role allows, both before and after restarting each member.
pub fn authentication(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&tools.binary, scratch, CLUSTER_SIZE)?;
    let endpoints = cluster.endpoints();
    let ctl = |endpoints: &str, credentials: &[&str], arguments: &[&str]| {
        output(tools.etcdctl_command(endpoints)?.args(credentials).args(arguments))
    };
    let expect = |credentials: &[&str], arguments: &[&str], expected: &str| -> anyhow::Result<()> {
        let printed = ctl(&endpoints, credentials, arguments)?;
        ensure!(printed.trim() == expected, "{arguments:?} printed {printed:?}, but expected {expected:?}");
        Ok(())
    };
    expect(&[], &["user", "add", "root:secret"], "User root created")?;
    expect(&[], &["user", "add", "u:own"], "User u created")?;
    expect(&[], &["role", "add", "r"], "Role r created")?;
    expect(&[], &["role", "grant-permission", "r", "readwrite", "u/", "--prefix"], "Role r updated")?;
    expect(&[], &["user", "grant-role", "u", "r"], "Role r is granted to user u")?;
    expect(&[], &["auth", "enable"], "Authentication Enabled")?;
    expect(ROOT, &["user", "get", "u"], "User: u\nRoles: r")?;

    let checks = |cluster: &Cluster| -> anyhow::Result<()> {
        for member in &cluster.members {
            let run = |credentials: &[&str], arguments: &[&str]| ctl(&member.client, credentials, arguments);
            run(USER, &["put", "u/k", "v"])?;
            ensure!(
                run(USER, &["get", "u/k", "--print-value-only"])?.trim() == "v",
                "the user cannot read back its own write"
            );
            for (credentials, arguments) in [
                (&[][..], &["get", "u/k"][..]),
                (USER, &["put", "other", "v"]),
                (USER, &["get", "u/", "--from-key"]),
                (USER, &["member", "remove", "1"]),
                (&["--user", "u:wrong"], &["get", "u/k"]),
            ] {
                let printed = run(credentials, arguments);
                ensure!(printed.is_err(), "{credentials:?} {arguments:?} printed {printed:?}");
            }
        }
        Ok(())
    };
    checks(&cluster)?;
    tools.go(&["smoke", "-endpoints", &endpoints, "-user", "root", "-password", "secret"])?;
    if let Some(python) = &tools.python {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../python/smoke.py");
        output(Command::new(python).arg(script).args([&endpoints, "root", "secret"])).context("Python")?;
    }
    for member in &mut cluster.members {
        member.kill();
        member.start()?;
        member.wait_ready()?;
    }
    checks(&cluster)?;
    expect(ROOT, &["auth", "disable"], "Authentication Disabled")?;
    expect(&[], &["put", "other", "v"], "OK")?;
    cluster.terminate()
}
