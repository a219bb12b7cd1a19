//! `cargo xtask dist`: archives, Debian packages, an image and a chart, from the files in `packaging`.
//!
//! Invariants: the same binaries and commit give the same bytes; `SHA256SUMS` is written last, and names all that is there.

mod binary;
mod contents;
mod deb;
mod guided;
mod image;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, bail, ensure};

use crate::command::{files_below, output, root, target, write_file};
use binary::{ARCHITECTURES, Architecture, Binary};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Where packages are made.
struct Workshop {
    scratch: PathBuf,
    packages: PathBuf,
    /// The time of all files, in seconds since 1970.
    epoch: String,
}

pub fn dist(options: &[&str]) -> anyhow::Result<bool> {
    let binaries = binaries(options)?;
    let shop = Workshop::open()?;
    let mut images = Vec::new();
    for binary in &binaries {
        let name = format!("quorate-{VERSION}-linux-{}", binary.architecture.name);
        let tree = shop.scratch.join(&name);
        // What a binary says of itself is the same everywhere, and one for this machine needs no emulator.
        manuals(binaries.iter().find(|other| other.architecture.is_native()).unwrap_or(binary), &tree)?;
        binary.install(&tree.join("bin/quorate"))?;
        copy(&root().join("packaging/monitoring"), &tree.join("share/quorate"))?;
        let documents = tree.join("share/doc/quorate");
        contents::write(binary, &documents)?;
        copy(&documents.join(contents::LIST), &shop.packages.join(format!("{name}.cdx.json")))?;
        output(
            shop.tar(&shop.scratch, 0)
                .arg("-czf")
                .arg(shop.packages.join(format!("{name}.tar.gz")))
                .arg(name),
        )?;
        deb::make(&shop, binary, &tree)?;
        if binary.is_static {
            images.push(image::manifest(&shop, binary.architecture, &tree)?);
        } else {
            println!(
                "{} is not static: it gets no image, and needs this machine's glibc",
                binary.path.display()
            );
        }
    }
    if !images.is_empty() {
        image::archive(&shop, &images)?;
    }
    shop.chart()?;
    shop.close()?;
    Ok(true)
}

/// Returns this machine's architecture, if its toolchain can link a static binary.
pub fn native_static_architecture() -> Option<&'static Architecture> {
    ARCHITECTURES
        .iter()
        .find(|architecture| architecture.is_native() && architecture.check_toolchain().is_ok())
}

/// Those that the options name, or ask to be built.
fn binaries(options: &[&str]) -> anyhow::Result<Vec<Binary>> {
    let (mut profile, mut wanted, mut ready) = (None, Vec::new(), Vec::<Binary>::new());
    let is_guided = options.contains(&"--guided");
    let options: Vec<&str> = options.iter().copied().filter(|option| *option != "--guided").collect();
    for option in options.chunks(2) {
        match *option {
            ["--profile", name] => profile = Some(name),
            ["--arch", name] if ARCHITECTURES.iter().any(|known| known.name == name) => wanted.push(name),
            ["--binary", path] => {
                let binary = Binary::at(Path::new(path))?;
                let name = binary.architecture.name;
                ensure!(ready.iter().all(|other| other.architecture.name != name), "two binaries for {name}");
                ready.push(binary);
            }
            _ => bail!("dist does not understand {:?}", option.join(" ")),
        }
    }
    if !ready.is_empty() {
        ensure!(
            profile.is_none() && wanted.is_empty() && !is_guided,
            "--binary builds nothing: leave out --arch, --profile and --guided"
        );
        return Ok(ready);
    }
    let chosen = ARCHITECTURES.iter().filter(|known| wanted.is_empty() || wanted.contains(&known.name));
    chosen.clone().try_for_each(|architecture| architecture.check_toolchain())?;
    ensure!(
        !is_guided || chosen.clone().any(Architecture::is_native),
        "--guided is for this machine's architecture"
    );
    let profile = profile.unwrap_or("dist");
    let build = |one: &Architecture| {
        if is_guided && one.is_native() { guided::build(one, profile) } else { one.build(profile, "") }
    };
    chosen.map(build).collect()
}

/// Manual pages and completions.
fn manuals(binary: &Binary, tree: &Path) -> anyhow::Result<()> {
    let told = output(binary.command().arg("version"))?;
    ensure!(told.ends_with(&format!(" {VERSION}")), "{} is not of version {VERSION}", binary.path.display());
    let pages = tree.join("share/man/man1");
    fs::create_dir_all(&pages)?;
    output(binary.command().args(["man", "--dir"]).arg(&pages))?;
    output(Command::new("gzip").arg("-9nr").arg(&pages))?;
    for (shell, place) in [
        ("bash", "share/bash-completion/completions/quorate"),
        ("zsh", "share/zsh/vendor-completions/_quorate"),
        ("fish", "share/fish/vendor_completions.d/quorate.fish"),
    ] {
        write_file(&tree.join(place), output(binary.command().args(["completions", shell]))? + "\n")?;
    }
    Ok(())
}

/// Copies a file, or all files of a folder. Of their modes only that of being a program is kept.
fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    for file in files_below(from)? {
        let place = if file == from { to.to_owned() } else { to.join(file.strip_prefix(from)?) };
        write_file(&place, fs::read(&file)?)?;
        if file.metadata()?.permissions().mode() & 0o100 != 0 {
            fs::set_permissions(place, fs::Permissions::from_mode(0o755))?;
        }
    }
    Ok(())
}

/// What `sha256sum`, or its like, says of all files in `folder`.
fn checksums(program: &str, folder: &Path) -> anyhow::Result<String> {
    let files = files_below(folder)?;
    let names = files.iter().filter_map(|file| file.strip_prefix(folder).ok());
    Ok(output(Command::new(program).current_dir(folder).args(names))? + "\n")
}

impl Workshop {
    fn open() -> anyhow::Result<Self> {
        rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
        let of_commit =
            |_| output(Command::new("git").current_dir(root()).args(["log", "-1", "--format=%ct"]));
        let epoch = std::env::var("SOURCE_DATE_EPOCH").or_else(of_commit).context("set SOURCE_DATE_EPOCH")?;
        let shop =
            Self { scratch: target().join("xtask/dist.tmp"), packages: target().join("packages"), epoch };
        for folder in [&shop.scratch, &shop.packages] {
            if folder.exists() {
                fs::remove_dir_all(folder)?;
            }
            fs::create_dir_all(folder)?;
        }
        Ok(shop)
    }

    /// GNU tar in `folder`, which notes nothing of this machine.
    fn tar(&self, folder: &Path, owner: u32) -> Command {
        let mut tar = Command::new("tar");
        tar.current_dir(folder).args(["--sort=name", "--format=gnu", "--numeric-owner"]);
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
