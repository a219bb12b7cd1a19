//! Builds static binaries, natively or by cross-compiling.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};

use crate::command::{cargo, is_installed, output, target};

/// The first glibc 2.x version that resolves host names without loading shared libraries.
const GLIBC_MINOR_MIN: u32 = 34;

/// A target architecture, under the names that different tools use for it.
pub struct Architecture {
    /// The name in Debian packages and container images.
    pub name: &'static str,
    /// The name in compiler target triples.
    processor: &'static str,
    /// The name in `readelf` output.
    machine: &'static str,
}

pub static ARCHITECTURES: [Architecture; 2] = [
    Architecture { name: "amd64", processor: "x86_64", machine: "X86-64" },
    Architecture { name: "arm64", processor: "aarch64", machine: "AArch64" },
];

impl Architecture {
    pub fn is_native(&self) -> bool {
        self.processor == std::env::consts::ARCH
    }

    pub fn triple(&self) -> String {
        format!("{}-unknown-linux-gnu", self.processor)
    }

    fn tool(&self, name: &str) -> String {
        if self.is_native() { name.to_owned() } else { format!("{}-linux-gnu-{name}", self.processor) }
    }

    /// Returns the minor version of the glibc that is linked for this architecture.
    pub fn glibc_minor(&self) -> anyhow::Result<u32> {
        let macros =
            output(Command::new(self.tool("gcc")).args(["-dM", "-E", "-include", "features.h", "-"]))?;
        let minor = macros.lines().find_map(|line| line.strip_prefix("#define __GLIBC_MINOR__ "));
        Ok(minor.context("the C library is not glibc")?.parse()?)
    }

    /// Checks the toolchain, so that a missing tool is reported before any long build.
    pub fn check_toolchain(&self) -> anyhow::Result<()> {
        let (gcc, triple) = (self.tool("gcc"), self.triple());
        ensure!(
            is_installed(&gcc),
            "{gcc} not found: install crossbuild-essential-{}, or select another architecture with --arch",
            self.name
        );
        ensure!(self.glibc_minor()? >= GLIBC_MINOR_MIN, "{gcc} needs glibc 2.{GLIBC_MINOR_MIN} or newer");
        let library = output(Command::new("rustc").args(["--print=target-libdir", "--target", &triple]))?;
        ensure!(
            Path::new(&library).exists(),
            "run 'rustup target add {triple}', or select another architecture with --arch"
        );
        Ok(())
    }

    /// Builds the binary. `flags` are passed to rustc.
    pub fn build(&self, profile: &str, flags: &str) -> anyhow::Result<Binary> {
        ensure!(self.build_command(profile, flags).status()?.success(), "the build for {} failed", self.name);
        Binary::inspect(&self.binary_path(profile))
    }

    /// Returns the cargo command that builds a static binary with the additional compiler `flags`.
    pub fn build_command(&self, profile: &str, flags: &str) -> Command {
        let triple = self.triple();
        let mut build =
            cargo(&["build", "--locked", "-pquorate-cli", "--profile", profile, "--target", &triple]);
        let inherited = std::env::var("RUSTFLAGS").unwrap_or_default();
        build.env(
            "RUSTFLAGS",
            format!("-Ctarget-feature=+crt-static -Clinker={} {flags} {inherited}", self.tool("gcc")),
        );
        build
    }

    /// Returns the path of the binary that [`Self::build_command`] produces.
    pub fn binary_path(&self, profile: &str) -> PathBuf {
        let dir = if profile == "dev" { "debug" } else { profile };
        target().join(self.triple()).join(dir).join("quorate")
    }
}

/// A built `quorate` executable.
pub struct Binary {
    pub path: PathBuf,
    pub architecture: &'static Architecture,
    pub is_static: bool,
}

impl Binary {
    pub fn inspect(path: &Path) -> anyhow::Result<Self> {
        let headers = output(Command::new("readelf").arg("-hl").arg(path))?;
        let architecture = ARCHITECTURES.iter().find(|candidate| headers.contains(candidate.machine));
        let architecture =
            architecture.with_context(|| format!("{} is not for amd64 or arm64", path.display()))?;
        Ok(Self { path: path.canonicalize()?, architecture, is_static: !headers.contains("INTERP") })
    }

    /// Returns a command that runs the binary, under an emulator if necessary.
    pub fn command(&self) -> Command {
        if self.architecture.is_native() {
            return Command::new(&self.path);
        }
        let mut emulator = Command::new(format!("qemu-{}", self.architecture.processor));
        emulator.arg(&self.path);
        emulator
    }

    /// Copies the binary to `destination` without its line tables. Function names are kept for backtraces and
    /// profiles.
    pub fn install(&self, destination: &Path) -> anyhow::Result<()> {
        super::copy(&self.path, destination)?;
        output(Command::new(self.architecture.tool("strip")).arg("--strip-debug").arg(destination)).map(drop)
    }
}
