//! Chooses the data directory, and detects locations in which it would not survive.
//!
//! Colonies keeps only its leader election under `--etcddatadir`, so existing deployments treat the directory
//! as disposable. Here it is the database.

use std::path::{Path, PathBuf};

use super::EnvLookup;

/// The default for root, and for accounts without a home directory.
const SYSTEM_DEFAULT: &str = "/var/lib/colonies";
/// The directory that Colonies' Helm chart removes in a `preStop` hook.
const CHART_DIR: &str = "/var/run/etcd";
/// The variable by which an image or an operator declares that this hook cannot remove the data.
const HOOK_VARIABLE: &str = "COLONIES_PRESTOP_KEEPS_DATA";

/// Returns the directory to use without `--etcddatadir`.
pub(super) fn default_dir(lookup: EnvLookup<'_>) -> PathBuf {
    match lookup("HOME").as_deref() {
        None | Some("/" | "/root") => SYSTEM_DEFAULT.into(),
        Some(home) => Path::new(home).join(".local/share/colonies"),
    }
}

/// Returns the directory of the server `name`: its subdirectory of `dir`, unless only `dir` itself has data, as
/// after a restore into it.
pub(super) fn server_dir(dir: PathBuf, name: &str) -> PathBuf {
    let own = dir.join(format!("{name}.etcd"));
    let has_data = |dir: &Path| quorate_server::data_dir::has_quorate_data(dir).unwrap_or(false);
    if has_data(&dir) && !has_data(&own) { dir } else { own }
}

/// Refuses the directory of Colonies' Helm chart in a pod whose `preStop` hook may remove it.
pub(super) fn check_chart_hook(dir: &Path, lookup: EnvLookup<'_>) -> Result<(), String> {
    let is_chart = dir.starts_with(CHART_DIR) && lookup("KUBERNETES_SERVICE_HOST").is_some();
    if !is_chart || super::flag(lookup, HOOK_VARIABLE)? {
        return Ok(());
    }
    Err(format!(
        "--etcddatadir {} is this server's database, and Colonies' Helm chart runs 'rm -rf {CHART_DIR}' \
         whenever a pod stops, so one upgrade would destroy all data. Remove the chart's preStop hook and set \
         {HOOK_VARIABLE}=true, or use an image built from packaging/colonies, in which the hook has no effect",
        dir.display()
    ))
}

/// Returns a warning if `dir` is in a location that is emptied automatically.
pub(super) fn temporary_location_warning(dir: &Path, lookup: EnvLookup<'_>) -> Option<String> {
    let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let reason = temporary_reason(&resolve(dir), &mounts, lookup("TMPDIR").as_deref())?;
    Some(format!(
        "the data directory {} {reason}. It holds this server's only copy of all colonies, processes and \
         logs; set --etcddatadir to durable storage, and move the directory there while the server is stopped",
        dir.display()
    ))
}

/// Returns the absolute path of `dir`, with symbolic links resolved in the part that exists.
fn resolve(dir: &Path) -> PathBuf {
    let absolute = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    let resolved = absolute
        .ancestors()
        .find_map(|ancestor| Some(ancestor.canonicalize().ok()?.join(absolute.strip_prefix(ancestor).ok()?)));
    resolved.unwrap_or(absolute)
}

/// `mounts` has the format of `/proc/self/mounts`.
fn temporary_reason(dir: &Path, mounts: &str, temp_dir: Option<&str>) -> Option<String> {
    let mut temp_dirs = ["/tmp", "/var/tmp", "/private/tmp"].into_iter().chain(temp_dir);
    if let Some(temp_dir) = temp_dirs.find(|temp_dir| dir.starts_with(temp_dir)) {
        return Some(format!("is in {temp_dir}, which the system empties at boot or periodically"));
    }
    let containing = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        fields.next().filter(|mount_point| dir.starts_with(mount_point)).zip(fields.next())
    });
    match containing.max_by_key(|(mount_point, _)| mount_point.len())? {
        (_, "tmpfs" | "ramfs") => Some("is in memory, and is lost at the next reboot".to_owned()),
        ("/", "overlay") => Some("is not on a volume, and is lost when the container is replaced".to_owned()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_locations_that_are_emptied_are_temporary() {
        let mounts = "overlay / overlay rw 0 0\ntmpfs /run tmpfs rw 0 0\n/dev/sdb /run/etcd ext4 rw 0 0\n";
        let reason = |dir| temporary_reason(Path::new(dir), mounts, Some("/scratch")).unwrap_or_default();
        assert!(reason("/tmp/colonies/prod/etcd").starts_with("is in /tmp"));
        assert!(reason("/scratch/etcd").starts_with("is in /scratch"));
        assert!(reason("/run/colonies").starts_with("is in memory"));
        assert!(reason("/tmpfiles").starts_with("is not on a volume"));
        assert_eq!(reason("/run/etcd/server"), "");
    }

    #[test]
    fn default_is_durable_for_every_account() {
        let default = |home: Option<&str>| default_dir(&|_| home.map(str::to_owned));
        assert_eq!([default(None), default(Some("/root"))], [Path::new(SYSTEM_DEFAULT); 2]);
        assert_eq!(default(Some("/home/ann")), Path::new("/home/ann/.local/share/colonies"));
    }
}
