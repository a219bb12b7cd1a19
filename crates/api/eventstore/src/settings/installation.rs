//! The defaults that depend on how the node is installed: as a package or in a container image, in place of the
//! original server.

use std::path::{Path, PathBuf};

use rustix::fs::Access;

/// The product's directory names under `/etc`, `/var/lib` and `/var/log`, the current one first.
const PRODUCT_DIRS: [&str; 2] = ["kurrentdb", "eventstore"];
/// The image sets this variable. It stands for the configuration file of the official image, which a user's own
/// file must be able to replace under either product's name.
const CONTAINER_VARIABLE: &str = "QUORATE_CONTAINER";

/// The defaults of one installation. [`Installation::default`] has those of `quorate eventstore`.
#[derive(Clone, Debug, Default)]
pub struct Installation {
    /// The default of `--db`.
    pub data_dir: Option<PathBuf>,
    /// The default of `--log`.
    pub log_dir: Option<PathBuf>,
    /// The JSON files with the settings of plugins.
    pub plugin_files: Vec<PathBuf>,
    /// Whether the node listens on all addresses unless it has a configuration file.
    pub is_container: bool,
}

impl Installation {
    /// Inspects this host. `has_original_name` says whether the binary was invoked as `kurrentd` or the like,
    /// in which case it uses the original's directories if they exist.
    #[must_use]
    pub fn detect(has_original_name: bool) -> Self {
        let plugin_dirs = ["/etc", "/opt", "/usr/share"].into_iter().flat_map(product_dirs);
        let files = plugin_dirs.flat_map(|dir| std::fs::read_dir(dir.join("config")).into_iter().flatten());
        let mut plugin_files: Vec<PathBuf> = files.flatten().map(|entry| entry.path()).collect();
        plugin_files.retain(|file| file.extension().is_some_and(|extension| extension == "json"));
        plugin_files.sort();
        let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
        let pick = |parent: &str| pick_dir(product_dirs(parent), &mounts).filter(|_| has_original_name);
        Self {
            data_dir: pick("/var/lib"),
            log_dir: pick("/var/log").filter(|dir| rustix::fs::access(dir, Access::WRITE_OK).is_ok()),
            plugin_files,
            is_container: std::env::var_os(CONTAINER_VARIABLE).is_some_and(|value| value == "true"),
        }
    }
}

fn product_dirs(parent: &str) -> [PathBuf; 2] {
    PRODUCT_DIRS.map(|name| Path::new(parent).join(name))
}

/// Chooses the directory that has files, or else the one on which a volume is mounted. The older name wins if
/// both are mounted, because the image itself declares a volume under the newer one.
fn pick_dir([current, older]: [PathBuf; 2], mountinfo: &str) -> Option<PathBuf> {
    let has_files = |dir: &&PathBuf| {
        let mut entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
        entries.any(|entry| entry.file_name() != "lost+found")
    };
    let is_mounted = |dir: &&PathBuf| mountinfo.lines().any(|line| line.split(' ').nth(4) == dir.to_str());
    let dirs = [&current, &older];
    let chosen = dirs.into_iter().find(has_files).or(Some(&older).filter(is_mounted));
    chosen.or_else(|| dirs.into_iter().find(|dir| dir.is_dir())).cloned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volume_under_the_older_name_is_used_unless_the_newer_one_has_data() {
        let parent = tempfile::tempdir().expect("a temporary directory can be created");
        let dirs = PRODUCT_DIRS.map(|name| parent.path().join(name));
        assert_eq!(pick_dir(dirs.clone(), ""), None);
        for dir in &dirs {
            std::fs::create_dir_all(dir.join("lost+found")).expect("the directory can be created");
        }
        let mounts: String = dirs.iter().map(|dir| format!("1 2 0:3 / {} rw\n", dir.display())).collect();
        assert_eq!(pick_dir(dirs.clone(), "").as_ref(), Some(&dirs[0]));
        assert_eq!(pick_dir(dirs.clone(), &mounts).as_ref(), Some(&dirs[1]));
        std::fs::write(dirs[0].join("lock"), "").expect("the file can be written");
        assert_eq!(pick_dir(dirs.clone(), &mounts).as_ref(), Some(&dirs[0]));
    }
}
