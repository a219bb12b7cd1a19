//! `cargo xtask dist`: builds archives, Debian packages, a container image and a Helm chart from the files in
//! `packaging`.
//!
//! Invariants:
//!
//! - The output is reproducible: the same binaries and commit produce the same bytes.
//! - `SHA256SUMS` is written last, and lists every file.

mod binary;
mod deb;
mod image;
mod pgo;
mod sbom;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, bail, ensure};

use crate::command::{files_below, output, root, target, write_file};
use binary::{ARCHITECTURES, Architecture, Binary};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The directories in which packages are built.
struct PackageWorkspace {
    scratch: PathBuf,
    packages: PathBuf,
    /// The modification time of all files, in seconds since the Unix epoch.
    epoch: String,
}

pub fn dist(options: &[&str]) -> anyhow::Result<bool> {
    let binaries = binaries(options)?;
    let workspace = PackageWorkspace::open()?;
    let mut images = image::IMAGES.map(|image| (image, Vec::new()));
    for binary in &binaries {
        let name = format!("quorate-{VERSION}-linux-{}", binary.architecture.name);
        let tree = workspace.scratch.join(&name);
        // Manual pages and completions are the same for all architectures, so prefer the native binary, which
        // needs no emulator.
        generate_manuals(
            binaries.iter().find(|other| other.architecture.is_native()).unwrap_or(binary),
            &tree,
        )?;
        binary.install(&tree.join("bin/quorate"))?;
        copy(&root().join("packaging/monitoring"), &tree.join("share/quorate"))?;
        let documents = tree.join("share/doc/quorate");
        sbom::write(binary, &documents)?;
        copy(&documents.join(sbom::SBOM_FILE), &workspace.packages.join(format!("{name}.cdx.json")))?;
        output(
            workspace
                .tar(&workspace.scratch, 0)
                .arg("-czf")
                .arg(workspace.packages.join(format!("{name}.tar.gz")))
                .arg(name),
        )?;
        deb::make(&workspace, binary, &tree)?;
        if binary.is_static {
            for (image, manifests) in &mut images {
                manifests.push(image.manifest(&workspace, binary.architecture, &tree)?);
            }
        } else {
            println!(
                "{} is not static: no image is built for it, and it requires this host's glibc",
                binary.path.display()
            );
        }
    }
    for (image, manifests) in images.iter().filter(|(_, manifests)| !manifests.is_empty()) {
        image.archive(&workspace, manifests)?;
    }
    workspace.chart()?;
    workspace.close()?;
    Ok(true)
}

/// Returns this machine's architecture, if its toolchain can link a static binary.
pub fn native_static_architecture() -> Option<&'static Architecture> {
    ARCHITECTURES
        .iter()
        .find(|architecture| architecture.is_native() && architecture.check_toolchain().is_ok())
}

/// Returns the binaries given with `--binary`, or else builds the requested ones.
fn binaries(options: &[&str]) -> anyhow::Result<Vec<Binary>> {
    let (mut profile, mut requested, mut prebuilt) = (None, Vec::new(), Vec::<Binary>::new());
    let use_pgo = options.contains(&"--pgo");
    let options: Vec<&str> = options.iter().copied().filter(|option| *option != "--pgo").collect();
    for option in options.chunks(2) {
        match *option {
            ["--profile", name] => profile = Some(name),
            ["--arch", name] if ARCHITECTURES.iter().any(|candidate| candidate.name == name) => {
                requested.push(name)
            }
            ["--binary", path] => {
                let binary = Binary::inspect(Path::new(path))?;
                let name = binary.architecture.name;
                ensure!(
                    prebuilt.iter().all(|other| other.architecture.name != name),
                    "more than one binary for {name}"
                );
                prebuilt.push(binary);
            }
            _ => bail!("dist: invalid option {:?}", option.join(" ")),
        }
    }
    if !prebuilt.is_empty() {
        ensure!(
            profile.is_none() && requested.is_empty() && !use_pgo,
            "--binary builds nothing: omit --arch, --profile and --pgo"
        );
        return Ok(prebuilt);
    }
    let mut selected = Vec::new();
    for architecture in
        ARCHITECTURES.iter().filter(|candidate| requested.is_empty() || requested.contains(&candidate.name))
    {
        match architecture.check_toolchain() {
            Ok(()) => selected.push(architecture),
            Err(error) if requested.is_empty() && !architecture.is_native() => {
                println!("skipping {}: {error:#}", architecture.name)
            }
            Err(error) => return Err(error),
        }
    }
    ensure!(
        !use_pgo || selected.iter().any(|architecture| architecture.is_native()),
        "--pgo requires building for this host's architecture"
    );
    let profile = profile.unwrap_or("dist");
    let build = |target_arch: &Architecture| {
        if use_pgo && target_arch.is_native() {
            pgo::build(target_arch, profile)
        } else {
            target_arch.build(profile, "")
        }
    };
    selected.into_iter().map(build).collect()
}

/// Generates the manual pages and shell completions.
fn generate_manuals(binary: &Binary, tree: &Path) -> anyhow::Result<()> {
    let version_text = output(binary.command().arg("version"))?;
    ensure!(
        version_text.ends_with(&format!(" {VERSION}")),
        "{} is not version {VERSION}",
        binary.path.display()
    );
    let pages = tree.join("share/man/man1");
    fs::create_dir_all(&pages)?;
    output(binary.command().args(["man", "--dir"]).arg(&pages))?;
    output(Command::new("gzip").arg("-9nr").arg(&pages))?;
    for (shell, destination) in [
        ("bash", "share/bash-completion/completions/quorate"),
        ("zsh", "share/zsh/vendor-completions/_quorate"),
        ("fish", "share/fish/vendor_completions.d/quorate.fish"),
    ] {
        write_file(&tree.join(destination), output(binary.command().args(["completions", shell]))? + "\n")?;
    }
    Ok(())
}

/// Copies a file, or a directory recursively. Of the permissions, only the executable bit is preserved.
fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    for file in files_below(from)? {
        let destination = if file == from { to.to_owned() } else { to.join(file.strip_prefix(from)?) };
        write_file(&destination, fs::read(&file)?)?;
        if file.metadata()?.permissions().mode() & 0o100 != 0 {
            fs::set_permissions(destination, fs::Permissions::from_mode(0o755))?;
        }
    }
    Ok(())
}

/// Returns the output of `program`, such as `sha256sum`, for all files in `dir`.
fn checksums(program: &str, dir: &Path) -> anyhow::Result<String> {
    let files = files_below(dir)?;
    let names = files.iter().filter_map(|file| file.strip_prefix(dir).ok());
    Ok(output(Command::new(program).current_dir(dir).args(names))? + "\n")
}

impl PackageWorkspace {
    fn open() -> anyhow::Result<Self> {
        rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
        let commit_time =
            |_| output(Command::new("git").current_dir(root()).args(["log", "-1", "--format=%ct"]));
        let epoch = std::env::var("SOURCE_DATE_EPOCH")
            .or_else(commit_time)
            .context("cannot determine the commit time; set SOURCE_DATE_EPOCH")?;
        let workspace =
            Self { scratch: target().join("xtask/dist.tmp"), packages: target().join("packages"), epoch };
        for dir in [&workspace.scratch, &workspace.packages] {
            if dir.exists() {
                fs::remove_dir_all(dir)?;
            }
            fs::create_dir_all(dir)?;
        }
        Ok(workspace)
    }

    /// Returns a GNU tar command that runs in `dir` and records nothing specific to this host.
    fn tar(&self, dir: &Path, owner: u32) -> Command {
        let mut tar = Command::new("tar");
        tar.current_dir(dir).args(["--sort=name", "--format=gnu", "--numeric-owner"]);
        tar.args([
            format!("--mtime=@{}", self.epoch),
            format!("--owner={owner}"),
            format!("--group={owner}"),
        ]);
        tar
    }

    fn chart(&self) -> anyhow::Result<()> {
        let chart = self.scratch.join("quorate");
        copy(&root().join("packaging/chart"), &chart)?;
        write_file(
            &chart.join("Chart.yaml"),
            fs::read_to_string(chart.join("Chart.yaml"))?.replace("0.0.0", VERSION),
        )?;
        let file = self.packages.join(format!("quorate-{VERSION}-chart.tgz"));
        output(self.tar(&self.scratch, 0).arg("-czf").arg(file).arg("quorate")).map(drop)
    }

    fn close(self) -> anyhow::Result<()> {
        write_file(&self.packages.join("SHA256SUMS"), checksums("sha256sum", &self.packages)?)?;
        for file in files_below(&self.packages)? {
            println!("{:>8} KiB  {}", file.metadata()?.len().div_ceil(1024), file.display());
        }
        Ok(fs::remove_dir_all(self.scratch)?)
    }
}
