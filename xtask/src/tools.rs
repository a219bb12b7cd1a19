//! Prebuilt tools: the host's own, or else conda-forge's, which are installed under the target directory.

use std::path::PathBuf;
use std::process::Command;

use crate::command::{Job, find_installed, is_installed, target};

/// An external program and the conda-forge package that provides it.
pub struct Tool {
    program: &'static str,
    package: &'static str,
    version: &'static str,
}

pub const ACTIONLINT: Tool = Tool { program: "actionlint", package: "actionlint", version: "1" };
pub const CARGO_DENY: Tool = Tool { program: "cargo-deny", package: "cargo-deny", version: "0.19" };
pub const HELM: Tool = Tool { program: "helm", package: "kubernetes-helm", version: "4" };
pub const KUBE_APISERVER: Tool =
    Tool { program: "kube-apiserver", package: "kubernetes-server", version: "1.34" };
pub const KUBE_CONTROLLER_MANAGER: Tool = Tool { program: "kube-controller-manager", ..KUBE_APISERVER };
pub const KUBECTL: Tool = Tool { program: "kubectl", package: "kubernetes-client", version: "1.34" };
pub const LYCHEE: Tool = Tool { program: "lychee", package: "lychee", version: "0.23" };
pub const MDBOOK: Tool = Tool { program: "mdbook", package: "mdbook", version: "0.5" };
/// The oldest supported Rust toolchain.
pub const MINIMUM_RUST: Tool =
    Tool { program: "cargo", package: "rust", version: env!("CARGO_PKG_RUST_VERSION") };
pub const SEAWEEDFS: Tool = Tool { program: "weed", package: "seaweedfs", version: "4.18" };

impl Tool {
    /// Returns the program to run, fetching it if necessary.
    pub fn get(&self, job: &mut Job) -> anyhow::Result<PathBuf> {
        match find_installed(self.program) {
            Some(path) => Ok(path),
            None => self.fetch(job),
        }
    }

    /// Returns the path of the conda-forge build, even if another version of the tool is installed.
    pub fn fetch(&self, job: &mut Job) -> anyhow::Result<PathBuf> {
        let Self { program, package, version } = self;
        let dir = target().join("interop").join(package);
        let path = dir.join("bin").join(program);
        if path.exists() {
            return Ok(path);
        }
        anyhow::ensure!(
            is_installed("micromamba"),
            "install {program} {version}, or install micromamba so that it can be fetched"
        );
        let mut command = Command::new("micromamba");
        command.env("MAMBA_ROOT_PREFIX", target().join("interop/mamba"));
        command.args(["create", "-y", "-q", "-c", "conda-forge", &format!("{package}={version}"), "-p"]);
        job.run(command.arg(&dir))?;
        Ok(path)
    }
}
