//! Generates a binary's software bill of materials in CycloneDX format, and collects the licence texts.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Context as _;
use serde_json::{Value, json};

use super::{Binary, VERSION};
use crate::command::{cargo, files_below, output, root, write_file};

pub const SBOM_FILE: &str = "sbom.cdx.json";
const GLIBC_NOTICES: [&str; 2] = ["/usr/share/doc/libc6/copyright", "/usr/share/common-licenses/LGPL-2.1"];

#[derive(Default)]
struct BillOfMaterials {
    components: Vec<Value>,
    /// One summary line per component.
    lines: String,
    /// Each distinct licence text, with the components that it applies to.
    notices: BTreeMap<String, BTreeSet<String>>,
}

impl BillOfMaterials {
    fn add(&mut self, kind: &str, name: &str, version: &str, licence: &str) {
        // Older crates write "MIT/Apache-2.0".
        let licence = licence.split('/').map(str::trim).collect::<Vec<_>>().join(" OR ");
        self.lines += &format!("{name} {version}: {licence}\n");
        self.components.push(json!({
            "type": "library", "name": name, "version": version, "licenses": [{"expression": licence}],
            "purl": format!("pkg:{kind}/{name}@{}", version.replace('+', "%2B")),
        }));
    }

    fn add_notice(&mut self, name: &str, file: &Path) -> anyhow::Result<()> {
        let text = fs::read(file)
            .with_context(|| format!("cannot read the licence of {name}, {}", file.display()))?;
        self.notices
            .entry(String::from_utf8_lossy(&text).trim().to_owned())
            .or_default()
            .insert(name.to_owned());
        Ok(())
    }

    /// Adds the third-party crates that are linked in, excluding test and build dependencies.
    fn add_crates(&mut self, triple: &str) -> anyhow::Result<()> {
        let mut tree = cargo(&["tree", "--locked", "-pquorate-cli", "--edges=normal,no-proc-macro"]);
        let linked = output(tree.args(["--prefix=none", "--target", triple]))?;
        let all =
            output(&mut cargo(&["metadata", "--locked", "--format-version=1", "--filter-platform", triple]))?;
        let all: Value = serde_json::from_str(&all)?;
        for package in all["packages"].as_array().context("cargo lists no packages")? {
            let text = |field: &str| {
                package[field].as_str().with_context(|| format!("{} has no {field}", package["id"]))
            };
            let (name, version) = (text("name")?, text("version")?);
            if !linked.lines().any(|line| line.split(' ').take(2).eq([name, &format!("v{version}")])) {
                continue;
            }
            if !package["source"].is_null() {
                self.add("cargo", name, version, text("license")?);
            }
            // Subdirectories hold the licences of bundled C or JavaScript code, in our own crates too.
            let files = files_below(&Path::new(text("manifest_path")?).with_file_name(""))?;
            files.iter().filter(|file| is_notice(file)).try_for_each(|file| self.add_notice(name, file))?;
        }
        Ok(())
    }
}

fn is_notice(file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default().to_string_lossy().to_uppercase();
    !name.ends_with(".RS")
        && ["LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE"].iter().any(|word| name.contains(word))
}

/// Writes [`SBOM_FILE`] and `copyright` to `dir`. The binary is assumed to be built from this tree with this
/// host's toolchain.
pub fn write(binary: &Binary, dir: &Path) -> anyhow::Result<()> {
    let mut contents = BillOfMaterials::default();
    contents.add_crates(&binary.architecture.triple())?;
    contents.add_notice("Quorate", &root().join("LICENSE"))?;
    let rustc = output(Command::new("rustc").arg("--version"))?;
    contents.add("generic", "rust-std", rustc.split(' ').nth(1).unwrap_or_default(), "MIT OR Apache-2.0");
    if binary.is_static {
        contents.add(
            "generic",
            "glibc",
            &format!("2.{}", binary.architecture.glibc_minor()?),
            "LGPL-2.1-or-later",
        );
        GLIBC_NOTICES.iter().try_for_each(|file| contents.add_notice("glibc", Path::new(file)))?;
    }
    let licence = env!("CARGO_PKG_LICENSE");
    let application = json!({"type": "application", "name": "quorate", "version": VERSION, "licenses": [{"expression": licence}]});
    let list = json!({
        "bomFormat": "CycloneDX", "specVersion": "1.5", "version": 1,
        "metadata": {"component": application}, "components": contents.components,
    });
    write_file(&dir.join(SBOM_FILE), format!("{list:#}\n"))?;
    let mut text = format!("Quorate {VERSION}: {licence}. It includes:\n\n{}", contents.lines);
    for (notice, names) in contents.notices {
        write!(text, "\n==== {} ====\n\n{notice}\n", Vec::from_iter(names).join(", "))?;
    }
    write_file(&dir.join("copyright"), text)
}
