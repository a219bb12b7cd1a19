//! A member's data within the data folder of a stopped etcd, whose own files stay as they are, in `member`. So whoever swaps the
//! program need not change where it keeps its data, nor have room for another folder elsewhere.
//!
//! | the folder has | and so |
//! |---|---|
//! | `taking-over` | it was cut short: the next start makes it anew |
//! | `taken-over` | it is whole: what is in it is moved to its place, one name after the other |
//! | `taken-from-etcd` | what the etcd had then: a member does not go on beside an etcd that went on |
//!
//! Invariant: one rename, from the first name to the second, decides. A log in a folder of its own waits there, in `taking-over`.

use std::io;
use std::path::{Path, PathBuf};

use quorate_migrate::etcd3;
use quorate_server::data_dir::is_own;

use super::MigrateError;
use super::founding::{Commands, Ids, Place, clear, fill, sync};

const BEGUN: &str = "taking-over";
const WHOLE: &str = "taken-over";
const NOTE: &str = "taken-from-etcd";
const REVISION: &str = "revision ";
/// Where every member keeps its log.
const LOG: &str = "wal";

/// Checks that neither folder has a member's data yet.
pub(super) fn check(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), MigrateError> {
    complete(data_dir, wal_dir)?;
    let log = wal_dir.unwrap_or(data_dir).join(LOG);
    if is_own(data_dir)? || log.exists() {
        return Err(MigrateError::NotEmpty(data_dir.to_owned()));
    }
    Ok(())
}

/// Founds the member of `place` within its folder. Blocks until it is durable.
pub(super) fn found(
    place: &Place,
    wal_dir: Option<&Path>,
    ids: Ids,
    commands: &mut Commands<'_>,
) -> Result<(), MigrateError> {
    let data_dir = &place.data_dir;
    let begun = data_dir.join(BEGUN);
    let under_way = clear(&begun)?;
    let log = wal_dir.map(|folder| folder.join(BEGUN));
    let log_under_way = log.as_deref().map(clear).transpose()?;
    let revision = etcd3::last_revision(data_dir)?.unwrap_or(0);
    fill(&begun, log.as_deref(), place, ids, commands)?;
    let note = begun.join(NOTE);
    std::fs::write(&note, format!("{REVISION}{revision}\n")).map_err(MigrateError::io("writing", &note))?;
    sync(&note)?;
    sync(&begun)?;
    if let Some(log) = &log {
        sync(log)?;
    }
    let whole = data_dir.join(WHOLE);
    std::fs::rename(&begun, &whole).map_err(MigrateError::io("naming", &whole))?;
    sync(data_dir)?;
    drop((under_way, log_under_way));
    complete(data_dir, wal_dir)
}

/// Moves what is whole to its place, if anything waits for that. A start that was cut short here goes on.
pub(super) fn complete(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), MigrateError> {
    let whole = data_dir.join(WHOLE);
    let listed = match std::fs::read_dir(&whole) {
        Ok(listed) => listed,
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            return Ok(());
        }
        Err(error) => return Err(MigrateError::io("reading", &whole)(error)),
    };
    if let Some(wal_dir) = wal_dir {
        let waiting = wal_dir.join(BEGUN);
        if waiting.join(LOG).is_dir() {
            put(&waiting.join(LOG), &wal_dir.join(LOG))?;
            sync(wal_dir)?;
        }
        if waiting.is_dir() {
            std::fs::remove_dir_all(&waiting).map_err(MigrateError::io("removing", &waiting))?;
        }
    }
    let names: Result<Vec<_>, _> = listed.map(|entry| entry.map(|entry| entry.file_name())).collect();
    for name in names.map_err(MigrateError::io("reading", &whole))? {
        // Those of whoever made it: the folder has a lock of its own.
        if name != quorate_member::LOCK_FILE && name != super::founding::UNDER_WAY {
            put(&whole.join(&name), &data_dir.join(&name))?;
        }
    }
    sync(data_dir)?;
    std::fs::remove_dir_all(&whole).map_err(MigrateError::io("removing", &whole))?;
    sync(data_dir)
}

fn put(from: &Path, to: &Path) -> Result<(), MigrateError> {
    std::fs::rename(from, to).map_err(MigrateError::io("moving", from))
}

/// Of what was taken over from the etcd whose files are still there, the last revision; `None`: nothing was.
fn taken(data_dir: &Path) -> Result<Option<u64>, MigrateError> {
    let note: PathBuf = data_dir.join(NOTE);
    match std::fs::read_to_string(&note) {
        Ok(text) => {
            let revision = text.trim().strip_prefix(REVISION).and_then(|revision| revision.parse().ok());
            let invalid = || io::Error::new(io::ErrorKind::InvalidData, "it names no revision");
            revision.map(Some).ok_or_else(|| MigrateError::io("reading", &note)(invalid()))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(MigrateError::io("reading", &note)(error)),
    }
}

/// What a member with data of its own should know of the etcd whose files are beside it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Beside {
    /// There is none any more, or nothing happened to it since.
    Quiet,
    /// Its keys were never taken over.
    Untaken { revision: u64 },
    /// It ran again since.
    WentOn { taken: u64, revision: u64 },
}

pub(super) fn beside(data_dir: &Path) -> Result<Beside, MigrateError> {
    let Some(revision) = etcd3::last_revision(data_dir)? else { return Ok(Beside::Quiet) };
    Ok(match taken(data_dir)? {
        None => Beside::Untaken { revision },
        Some(taken) if taken == revision => Beside::Quiet,
        Some(taken) => Beside::WentOn { taken, revision },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_whole_gets_its_place_however_often_that_is_cut_short() {
        let folder = tempfile::tempdir().expect("a folder");
        let (data, log) = (folder.path().join("data"), folder.path().join("log"));
        let whole = data.join(WHOLE);
        std::fs::create_dir_all(whole.join("store-1")).expect("made");
        std::fs::create_dir_all(log.join(BEGUN).join(LOG)).expect("made");
        std::fs::write(whole.join(NOTE), "revision 7\n").expect("written");
        std::fs::write(whole.join("lock"), "").expect("written");
        // Cut short after the log and before the store had their places.
        std::fs::rename(log.join(BEGUN).join(LOG), log.join(LOG)).expect("moved");
        complete(&data, Some(&log)).expect("complete");
        assert!(data.join("store-1").is_dir() && log.join(LOG).is_dir());
        assert!(!whole.exists() && !log.join(BEGUN).exists() && !data.join("lock").exists());
        assert_eq!(taken(&data).expect("a note"), Some(7));
        complete(&data, Some(&log)).expect("nothing to do");
        assert_eq!(beside(&data).expect("no etcd is there"), Beside::Quiet);
    }
}
