//! Checks that members leave no unneeded files on their disks.
//!
//! Invariant: some time after the cluster becomes idle, a member's data directory contains only the files in
//! its manifest and the small files listed in `docs/formats`. There are no dropped segments, temporary files,
//! parts of snapshots that were never installed, or old store generations. The WAL keeps its segments for
//! reuse, so only their names are checked.

use quorate_store::generation_dir;

use super::{SECOND, World};
use crate::oracle::{CheckResult, Violation, ensure};

/// The time within which unneeded files must be removed.
const CLEANUP_NANOS_MAX: u64 = 60 * SECOND;
/// The small files in a data directory.
const SMALL_FILES: &[&str] = &["reserve", "peers", "feature-versions", "joining"];

impl World {
    /// Returns true once no disk has unneeded files.
    pub(super) fn has_no_leftovers(&mut self) -> Result<bool, Violation> {
        let now = self.events.now();
        if now < self.leftover_check_at {
            return Ok(false);
        }
        self.leftover_check_at = now + SECOND;
        let since = *self.settled_since.get_or_insert(now);
        for member in 0..self.nodes.len() {
            let leftover_files = self.leftovers(member);
            if !leftover_files.is_empty() {
                self.check_cleanup_deadline(member, &leftover_files, now - since)?;
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn check_cleanup_deadline(&self, member: usize, leftover_files: &[String], nanos: u64) -> CheckResult {
        let seconds = CLEANUP_NANOS_MAX / SECOND;
        ensure!(
            nanos <= CLEANUP_NANOS_MAX,
            "member {member} still has unneeded files after {seconds} s: {}",
            leftover_files.join(", ")
        );
        Ok(())
    }

    fn leftovers(&self, member: usize) -> Vec<String> {
        let node = &self.nodes[member];
        let is_relevant = self.operator.is_none() || self.is_member(member);
        let Some(running) = node.running.as_ref().filter(|_| is_relevant) else { return Vec::new() };
        let export = running.stages.store.export();
        let dir = generation_dir(export.generation());
        let mut expected: Vec<String> = SMALL_FILES.iter().map(|name| (*name).to_owned()).collect();
        let store = export.files().into_iter().map(|file| file.name);
        let store = store.chain(["manifest".to_owned(), "manifest.copy".to_owned()]);
        expected.extend(store.map(|name| format!("{dir}/{name}")));
        let is_log = |path: &str| path.starts_with("wal/") && path.ends_with(".wal");
        // One WAL segment may be in preparation.
        let paths = node.disk.listing().into_iter().map(|(path, _)| path);
        expected.extend(paths.filter(|path| path.starts_with("wal/") && path.ends_with(".new")).take(1));
        let files = node.disk.listing().into_iter();
        let leftover_files = files.filter(|(path, _)| !is_log(path) && !expected.contains(path));
        leftover_files.map(|(path, len)| format!("{path} ({len} bytes)")).collect()
    }
}
