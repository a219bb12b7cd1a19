//! Builds the Debian package from the archive's files, installed under `/usr`, and the files in
//! `packaging/debian`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use super::{Binary, PackageWorkspace, VERSION, checksums, copy};
use crate::command::{files_below, output, root, write_file};

pub fn make(workspace: &PackageWorkspace, binary: &Binary, tree: &Path) -> anyhow::Result<()> {
    // dpkg sorts 1.0~rc1 before 1.0.
    let (version, architecture) = (VERSION.replace('-', "~"), binary.architecture.name);
    let name = format!("quorate_{version}_{architecture}.deb");
    let (debian_dir, package) = (root().join("packaging/debian"), workspace.scratch.join(&name));
    copy(tree, &package.join("usr"))?;
    copy(&debian_dir.join("systemd"), &package.join("usr/lib/systemd/system"))?;
    let changelog = package.join("usr/share/doc/quorate/changelog");
    copy(&root().join("CHANGELOG.md"), &changelog)?;
    output(Command::new("gzip").arg("-9n").arg(changelog))?;
    write_file(&package.join("DEBIAN/md5sums"), checksums("md5sum", &package)?)?;
    copy(&debian_dir.join("etc"), &package.join("etc/quorate"))?;
    // The variables may contain passwords, and only systemd reads them. The member itself reads quorate.toml.
    for file in files_below(&package.join("etc"))?.into_iter().filter(|file| !file.ends_with("quorate.toml"))
    {
        fs::set_permissions(file, fs::Permissions::from_mode(0o600))?;
    }
    let mut size_kib = 0;
    for file in files_below(&package)? {
        size_kib += file.metadata()?.len().div_ceil(1024);
    }
    copy(&debian_dir.join("control"), &package.join("DEBIAN"))?;
    let mut control = fs::read_to_string(debian_dir.join("control/control"))?;
    control += &format!("Version: {version}\nArchitecture: {architecture}\nInstalled-Size: {size_kib}\n");
    if !binary.is_static {
        let libraries = format!("Depends: libc6 (>= 2.{}), libgcc-s1,", binary.architecture.glibc_minor()?);
        control = control.replace("Depends:", &libraries);
    }
    write_file(&package.join("DEBIAN/control"), control)?;
    let mut dpkg = Command::new("dpkg-deb");
    dpkg.env("SOURCE_DATE_EPOCH", &workspace.epoch).args(["--root-owner-group", "-Zgzip", "-z6", "--build"]);
    output(dpkg.arg(package).arg(workspace.packages.join(name))).map(drop)
}
