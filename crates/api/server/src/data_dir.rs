//! Whose a data folder is, by what lies in it. Nothing is changed, and nothing is opened.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

/// The files in which an Event Store node records its bootstrap vote before it has any data: the file itself, and its replacement
/// while that is being written.
pub const BOOTSTRAP_VOTE_FILES: [&str; 2] = ["pledge", "pledge.new"];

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
    #[error("data-dir: {source}; it has to be a folder that this program may read and write")]
    Closed { source: ListDirError },
    #[error(
        "data-dir: {folder} holds the data of {found}, which 'quorate {mode}' does not start from. {advice}"
    )]
    OtherKind { folder: String, found: &'static str, mode: &'static str, advice: String },
}

/// What a folder holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holds {
    /// Nothing that is known here.
    Nothing,
    /// A member of ours, whatever lies beside it.
    Own,
    /// The keys of an etcd 3, perhaps with a tree of the v2 API.
    Etcd3,
    /// An etcd 2.x: the tree of the v2 API alone.
    Etcd2,
    Etcd04,
}

fn names(folder: &Path) -> Result<BTreeSet<String>, ListDirError> {
    let failed = |source| ListDirError { path: folder.to_owned(), source };
    let listed = match std::fs::read_dir(folder) {
        Ok(listed) => listed,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeSet::new()),
        Err(error) => return Err(failed(error)),
    };
    let names = listed.map(|entry| entry.map(|entry| entry.file_name().to_string_lossy().into_owned()));
    names.collect::<Result<_, _>>().map_err(failed)
}

fn has_own(names: &BTreeSet<String>) -> bool {
    names.contains("joining") || names.iter().any(|name| name.starts_with("store-"))
}

/// Whether a member of ours has data in this folder.
pub fn is_own(folder: &Path) -> Result<bool, ListDirError> {
    names(folder).map(|names| has_own(&names))
}

/// Looks at a folder that may not be there.
pub fn holds(folder: &Path) -> Result<Holds, ListDirError> {
    let top = names(folder)?;
    let has = |name: &str| top.contains(name);
    if has_own(&top) {
        return Ok(Holds::Own);
    }
    if has("member") {
        let member = folder.join("member");
        let of_member = names(&member)?;
        if names(&member.join("snap"))?.contains("db") {
            return Ok(Holds::Etcd3);
        }
        return Ok(if of_member.is_empty() { Holds::Nothing } else { Holds::Etcd2 });
    }
    Ok(match (has("wal") && has("snap"), has("conf") && (has("log") || has("snapshot"))) {
        (true, _) => Holds::Etcd2,
        (_, true) => Holds::Etcd04,
        _ => Holds::Nothing,
    })
}

/// Refuses the folder of an etcd, for modes that don't take one over.
pub fn refuse(folder: &Path, mode: &'static str) -> Result<(), DataDirError> {
    let closed = |source| DataDirError::Closed { source };
    let found = match holds(folder).map_err(closed)? {
        Holds::Nothing | Holds::Own => return Ok(()),
        Holds::Etcd3 => "an etcd 3",
        Holds::Etcd2 => "an etcd 2",
        Holds::Etcd04 => "an etcd 0.4",
    };
    Err(other_kind(folder, found, mode))
}

/// The error for a directory that holds the data of another system, with advice on how to migrate it.
#[must_use]
pub fn other_kind(folder: &Path, found: &'static str, mode: &'static str) -> DataDirError {
    let folder = folder.display().to_string();
    let advice = match found {
        "an etcd 3" => format!("'quorate server --data-dir {folder}' does"),
        "an etcd 2" => format!(
            "Bring it along with 'quorate migrate --from {folder} --data-dir {folder}.quorate', and start 'quorate server \
             --enable-v2' with the new folder; 'quorate migrate --help' has more ways"
        ),
        _ => format!(
            "Bring it along with 'quorate migrate --from {folder} --data-dir {folder}.quorate', and start 'quorate etcd2' with the \
             new folder"
        ),
    };
    DataDirError::OtherKind { folder, found, mode, advice }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_is_told_by_what_lies_in_it() {
        for (paths, expected) in [
            (&[][..], Holds::Nothing),
            (&["fixtures/client/cert.pem", "lock"], Holds::Nothing),
            (&["wal/0.wal", "lock"], Holds::Nothing),
            (&["wal/0.wal", "store-0000000000000001/manifest"], Holds::Own),
            (&["member/snap/db", "store-0000000000000001/manifest"], Holds::Own),
            (&["member/snap/db", "member/wal/0-0.wal"], Holds::Etcd3),
            (&["member/snap/0-1.snap", "member/wal/0-0.wal"], Holds::Etcd2),
            (&["snap/0-1.snap", "wal/0-0.wal"], Holds::Etcd2),
            (&["conf", "log"], Holds::Etcd04),
            (&["conf", "snapshot/1_2.ss"], Holds::Etcd04),
        ] {
            let folder = tempfile::tempdir().expect("a folder");
            for path in paths {
                let path = folder.path().join(path);
                std::fs::create_dir_all(path.parent().expect("a folder")).expect("made");
                std::fs::write(path, "").expect("written");
            }
            assert_eq!(holds(folder.path()).expect("readable"), expected, "{paths:?}");
        }
        let none = Path::new("/none/such");
        assert_eq!(holds(none).expect("it need not be there"), Holds::Nothing);
    }
}
