//! TLS with client certificates on both ports.

use std::path::Path;

use anyhow::{Context as _, ensure};
use quorate_interop::{Ca, Cluster};

use super::CLUSTER_SIZE;
use crate::tools::{Tools, output};

/// Checks that clients with a certificate from the CA work as they do without TLS, and that a client without
/// one is rejected.
pub fn client_certificates(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    let ca = Ca::new(scratch, "ca");
    let text = |path: &Path| path.display().to_string();
    let mut cluster = Cluster::configure(&tools.binary, scratch, CLUSTER_SIZE, &[])?;
    cluster.secure(&ca, scratch);
    cluster.start_all()?;
    let (cert, key) = ca.sign(scratch, "client");
    let (ca, cert, key) = (text(&ca.file), text(&cert), text(&key));
    let secured = cluster.secured_endpoints();
    tools.go(&["smoke", "-endpoints", &secured, "-cacert", &ca, "-cert", &cert, "-key", &key])?;
    let tls_flags = ["--cacert", &ca, "--cert", &cert, "--key", &key];
    let put = output(tools.etcdctl_command(&secured)?.args(tls_flags).args(["put", "k", "v"]))?;
    ensure!(put.trim() == "OK", "put printed {put}");
    let without = output(tools.etcdctl_command(&secured)?.args(["--cacert", &ca, "get", "k"]));
    ensure!(without.is_err(), "a client without a certificate read {without:?}");
    let value =
        output(tools.etcdctl_command(&secured)?.args(tls_flags).args(["get", "k", "--print-value-only"]))
            .context("after the rejected request")?;
    ensure!(value.trim() == "v", "get printed {value}");
    cluster.terminate()
}
