//! What is inside a binary: a list in CycloneDX's form, and the licences' texts.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Context as _;
use serde_json::{Value, json};

use super::{Binary, VERSION};
use crate::command::{cargo, files_below, output, root, write_file};

pub const LIST: &str = "sbom.cdx.json";
const GLIBC_NOTICES: [&str; 2] = ["/usr/share/doc/libc6/copyright", "/usr/share/common-licenses/LGPL-2.1"];

#[derive(Default)]
struct Contents {
    components: Vec<Value>,
    /// A line for each component.
    lines: String,
    /// Each text once, and whose it is.
    notices: BTreeMap<String, BTreeSet<String>>,
}

impl Contents {
    fn add(&mut self, kind: &str, name: &str, version: &str, licence: &str) {
        // Older crates write "MIT/Apache-2.0".
        let licence = licence.split('/').map(str::trim).collect::<Vec<_>>().join(" OR ");
        self.lines += &format!("{name} {version}: {licence}\n");
        self.components.push(json!({
            "type": "library", "name": name, "version": version, "licenses": [{"expression": licence}],
            "purl": format!("pkg:{kind}/{name}@{}", version.replace('+', "%2B")),
        }));
    }

    fn notice(&mut self, name: &str, file: &Path) -> anyhow::Result<()> {
        let text = fs::read(file).with_context(|| format!("the licence of {name}, {}", file.display()))?;
        self.notices
            .entry(String::from_utf8_lossy(&text).trim().to_owned())
            .or_default()
            .insert(name.to_owned());
        Ok(())
    }

    /// Others' crates that are linked, without those that only tests or the build need.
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
            // Below the top are those of what a crate brings along in C or JavaScript, ours too.
            let files = files_below(&Path::new(text("manifest_path")?).with_file_name(""))?;
            files.iter().filter(|file| is_notice(file)).try_for_each(|file| self.notice(name, file))?;
        }
        Ok(())
    }
}

fn is_notice(file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default().to_string_lossy().to_uppercase();
    !name.ends_with(".RS")
        && ["LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE"].iter().any(|word| name.contains(word))
}

/// Writes [`LIST`] and `copyright`. The binary is taken to be built from this tree, with this machine's toolchain.
pub fn write(binary: &Binary, folder: &Path) -> anyhow::Result<()> {
    let mut contents = Contents::default();
    contents.add_crates(&binary.architecture.triple())?;
    contents.notice("Quorate", &root().join("LICENSE"))?;
    let rustc = output(Command::new("rustc").arg("--version"))?;
    contents.add("generic", "rust-std", rustc.split(' ').nth(1).unwrap_or_default(), "MIT OR Apache-2.0");
    if binary.is_static {
        contents.add(
            "generic",
            "glibc",
            &format!("2.{}", binary.architecture.glibc_minor()?),
            "LGPL-2.1-or-later",
        );
        GLIBC_NOTICES.iter().try_for_each(|file| contents.notice("glibc", Path::new(file)))?;
    }
    let licence = env!("CARGO_PKG_LICENSE");
    let whole = json!({"type": "application", "name": "quorate", "version": VERSION, "licenses": [{"expression": licence}]});
    let list = json!({
        "bomFormat": "CycloneDX", "specVersion": "1.5", "version": 1,
        "metadata": {"component": whole}, "components": contents.components,
    });
    write_file(&folder.join(LIST), format!("{list:#}\n"))?;
    let mut text = format!("Quorate {VERSION}: {licence}. Within it are:\n\n{}", contents.lines);
    for (notice, names) in contents.notices {
        write!(text, "\n==== {} ====\n\n{notice}\n", Vec::from_iter(names).join(", "))?;
    }
    write_file(&folder.join("copyright"), text)
}
