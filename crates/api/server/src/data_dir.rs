//! Detects which system owns a data directory from the names of its entries. No file is opened or modified.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

/// The files in which an Event Store node records its bootstrap vote before it has any data: the file itself,
/// and its replacement while that is being written.
pub const BOOTSTRAP_VOTE_FILES: [&str; 2] = ["bootstrap-vote", "bootstrap-vote.new"];

/// The entries of a directory could not be listed.
#[derive(Debug, thiserror::Error)]
#[error("reading {path}: {source}", path = .path.display())]
pub struct ListDirError {
    pub path: PathBuf,
    pub source: io::Error,
}

/// A server cannot start with its data directory. Nothing in the directory was changed.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// The directory cannot be listed.
    #[error("data-dir: {source}; it must be a directory that this process can read and write")]
    Closed { source: ListDirError },
    /// The directory contains another system's data that this mode cannot start from.
    #[error(
        "data-dir: {dir} contains data from {system}, which 'quorate {mode}' cannot start from. \
         {advice}"
    )]
    OtherKind { dir: String, system: &'static str, mode: &'static str, advice: String },
}

/// The kind of data in a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataDirContents {
    /// No recognized data.
    Nothing,
    /// The data of a Quorate member, regardless of what else is there.
    Quorate,
    /// The keys of etcd 3, possibly with a v2 key tree.
    Etcd3,
    /// The data of etcd 2.x, which is only the v2 key tree.
    Etcd2,
    Etcd04,
}

fn names(dir: &Path) -> Result<BTreeSet<String>, ListDirError> {
    let failed = |source| ListDirError { path: dir.to_owned(), source };
    let entries = match std::fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeSet::new()),
        Err(error) => return Err(failed(error)),
    };
    let names = entries.map(|entry| entry.map(|entry| entry.file_name().to_string_lossy().into_owned()));
    names.collect::<Result<_, _>>().map_err(failed)
}

fn has_quorate_entries(names: &BTreeSet<String>) -> bool {
    names.contains("joining")
        || names.contains("new-cluster")
        || names.iter().any(|name| name.starts_with("store-"))
}

/// Returns whether an entry of a data directory shows that a member of Quorate or etcd has used it.
pub(crate) fn is_member_data(name: &str) -> bool {
    matches!(name, "joining" | "new-cluster" | "wal" | "member" | "taken-over") || name.starts_with("store-")
}

/// Rejects the database of an Event Store or KurrentDB server. A node cannot read it, and would otherwise
/// start empty beside it.
pub fn reject_eventstore_data(dir: &Path) -> Result<(), DataDirError> {
    let names = names(dir).map_err(|source| DataDirError::Closed { source })?;
    if has_quorate_entries(&names) || !names.contains("writer.chk") {
        return Ok(());
    }
    Err(DataDirError::OtherKind {
        dir: dir.display().to_string(),
        system: "Event Store or KurrentDB",
        mode: "eventstore",
        advice:
            "Start this node with an empty --db, and copy the events from the running server with 'quorate \
             migrate eventstore'"
                .to_owned(),
    })
}

/// Returns whether this directory contains the data of a Quorate member.
pub fn has_quorate_data(dir: &Path) -> Result<bool, ListDirError> {
    names(dir).map(|names| has_quorate_entries(&names))
}

/// Detects the contents of a directory, which need not exist.
pub fn detect_contents(dir: &Path) -> Result<DataDirContents, ListDirError> {
    let top = names(dir)?;
    let has = |name: &str| top.contains(name);
    if has_quorate_entries(&top) {
        return Ok(DataDirContents::Quorate);
    }
    if has("member") {
        let member = dir.join("member");
        let member_entries = names(&member)?;
        if names(&member.join("snap"))?.contains("db") {
            return Ok(DataDirContents::Etcd3);
        }
        return Ok(if member_entries.is_empty() { DataDirContents::Nothing } else { DataDirContents::Etcd2 });
    }
    Ok(match (has("wal") && has("snap"), has("conf") && (has("log") || has("snapshot"))) {
        (true, _) => DataDirContents::Etcd2,
        (_, true) => DataDirContents::Etcd04,
        _ => DataDirContents::Nothing,
    })
}

/// Rejects an etcd data directory, for subcommands that cannot migrate one at startup.
pub fn reject_etcd_data(dir: &Path, mode: &'static str) -> Result<(), DataDirError> {
    let inaccessible = |source| DataDirError::Closed { source };
    let etcd_version = match detect_contents(dir).map_err(inaccessible)? {
        DataDirContents::Nothing | DataDirContents::Quorate => return Ok(()),
        DataDirContents::Etcd3 => "etcd 3",
        DataDirContents::Etcd2 => "etcd 2",
        DataDirContents::Etcd04 => "etcd 0.4",
    };
    Err(etcd_data_error(dir, etcd_version, mode))
}

/// Returns the error for a directory that holds etcd's data, with advice on how to migrate it.
#[must_use]
pub fn etcd_data_error(dir: &Path, etcd_version: &'static str, mode: &'static str) -> DataDirError {
    let dir = dir.display().to_string();
    let advice = match etcd_version {
        "etcd 3" => format!("Use 'quorate server --data-dir {dir}' instead"),
        "etcd 2" => format!(
            "Migrate it with 'quorate migrate --from {dir} --data-dir {dir}.quorate', and start 'quorate \
             server --enable-v2' on the new directory; see 'quorate migrate --help' for other options"
        ),
        _ => format!(
            "Migrate it with 'quorate migrate --from {dir} --data-dir {dir}.quorate', and start 'quorate \
             etcd2' on the new directory"
        ),
    };
    DataDirError::OtherKind { dir, system: etcd_version, mode, advice }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn committed_copy_counts_as_member_data_before_it_is_moved_into_place() {
        assert!(is_member_data("new-cluster"));
        assert!(!is_member_data("new-cluster.tmp"));
    }

    #[test]
    fn directory_kind_is_detected_from_its_entries() {
        for (paths, expected) in [
            (&[][..], DataDirContents::Nothing),
            (&["fixtures/client/cert.pem", "lock"], DataDirContents::Nothing),
            (&["wal/0.wal", "lock"], DataDirContents::Nothing),
            (&["wal/0.wal", "store-0000000000000001/manifest"], DataDirContents::Quorate),
            (&["member/snap/db", "store-0000000000000001/manifest"], DataDirContents::Quorate),
            (&["member/snap/db", "member/wal/0-0.wal"], DataDirContents::Etcd3),
            (&["member/snap/0-1.snap", "member/wal/0-0.wal"], DataDirContents::Etcd2),
            (&["snap/0-1.snap", "wal/0-0.wal"], DataDirContents::Etcd2),
            (&["conf", "log"], DataDirContents::Etcd04),
            (&["conf", "snapshot/1_2.ss"], DataDirContents::Etcd04),
        ] {
            let dir = tempfile::tempdir().expect("a temporary directory can be created");
            for path in paths {
                let path = dir.path().join(path);
                std::fs::create_dir_all(path.parent().expect("the path has a parent"))
                    .expect("the directory can be created");
                std::fs::write(path, "").expect("the file can be written");
            }
            assert_eq!(
                detect_contents(dir.path()).expect("the directory is readable"),
                expected,
                "{paths:?}"
            );
        }
        let missing = Path::new("/none/such");
        assert_eq!(
            detect_contents(missing).expect("a missing directory is not an error"),
            DataDirContents::Nothing
        );
    }
}
