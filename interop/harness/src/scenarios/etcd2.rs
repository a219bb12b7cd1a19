//! Runs the commands from etcd 0.4's documentation against Quorate processes.

use std::path::Path;
use std::process::{Command, Stdio};

use quorate_interop::free_port;

use crate::tools::{self, Tools};

/// Returns whether this host can run shell scripts that use curl.
pub(super) fn has_curl(_: &Tools) -> bool {
    ["bash", "curl"].into_iter().all(|program| {
        let mut command = Command::new(program);
        command.arg("--version").stdout(Stdio::null()).stderr(Stdio::null());
        command.status().is_ok_and(|status| status.success())
    })
}

/// Runs every command of the clustering guide.
pub(super) fn clustering_guide(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    /// Two ports for each of three machines, and two more for a machine that changes its address.
    const PORTS: usize = 8;
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../curl/etcd2-clustering.sh");
    let mut command = Command::new("bash");
    command.arg(script).arg(tools.binary.canonicalize()?).arg(scratch);
    command.args((0..PORTS).map(|_| free_port().to_string()));
    let output = tools::output(&mut command)?;
    println!("         {}", output.lines().last().unwrap_or_default());
    Ok(())
}
