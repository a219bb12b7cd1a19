//! A file that the log goes to, and its rotation by size, as etcd's flags ask for it.
//!
//! Invariant: a line is in one file, whole; where a rotation fails, the log goes on in the file that is there.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use chrono::{NaiveDateTime, SubsecRound as _, TimeDelta, Utc};
use file_rotate::compression::Compression;
use file_rotate::suffix::{Representation, SuffixScheme};
use file_rotate::{ContentLimit, FileRotate, SuffixInfo};
use serde::Deserialize;

const MEGABYTE: u64 = 1 << 20;
const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// What etcd takes for a size of zero.
const MEGABYTES_DEFAULT: u64 = 100;
/// The time in the name of an old file: 2006-01-02T15-04-05.000
const TIME_FORMAT: &str = "%Y-%m-%dT%H-%M-%S%.3f";

/// When a file is full, and which old ones are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rotation {
    bytes_max: u64,
    /// Older ones are removed; `None`: never for their age.
    age_max: Option<Duration>,
    /// More of them are removed; `None`: any number stays.
    backups_max: Option<usize>,
}

/// Why `log-rotation-config-json` can't be used.
#[derive(Debug, thiserror::Error)]
pub enum RotationError {
    #[error("log-rotation-config-json: {0}")]
    Json(#[from] serde_json::Error),
    #[error("log-rotation-config-json: {0:?} is not supported yet; leave it away or false")]
    NotSupportedYet(&'static str),
    #[error("enable-log-rotation: log-outputs has to be the path of one file")]
    NotOneFile,
}

/// etcd's names; 0 stands for its default.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Given {
    maxsize: u64,
    maxage: u32,
    maxbackups: usize,
    localtime: bool,
    compress: bool,
}

impl Rotation {
    /// Reads etcd's JSON, for these outputs.
    pub fn parse(text: &str, outputs: &[String]) -> Result<Self, RotationError> {
        let given: Given = serde_json::from_str(text)?;
        for (name, asked) in [("localtime", given.localtime), ("compress", given.compress)] {
            if asked {
                return Err(RotationError::NotSupportedYet(name));
            }
        }
        let one_file = matches!(outputs, [only] if !matches!(only.as_str(), "default" | "stderr" | "stdout" | crate::journal::OUTPUT));
        if !one_file {
            return Err(RotationError::NotOneFile);
        }
        let megabytes = if given.maxsize == 0 { MEGABYTES_DEFAULT } else { given.maxsize };
        Ok(Self {
            bytes_max: megabytes.saturating_mul(MEGABYTE),
            age_max: (given.maxage > 0).then(|| DAY.saturating_mul(given.maxage)),
            backups_max: (given.maxbackups > 0).then_some(given.maxbackups),
        })
    }
}

/// The open file.
#[derive(Debug)]
pub struct LogFile {
    path: PathBuf,
    file: File,
    bytes: u64,
    rotation: Option<Rotation>,
}

impl LogFile {
    /// Opens a file to append to.
    pub fn open(path: &Path, rotation: Option<Rotation>) -> io::Result<Self> {
        let file = append_to(path)?;
        let bytes = file.metadata()?.len();
        Ok(Self { path: path.to_owned(), file, bytes, rotation })
    }

    /// Writes a line; where the file would be too long with it, to a new one.
    pub fn write_line(&mut self, line: &[u8]) -> io::Result<()> {
        let added = u64::try_from(line.len()).unwrap_or(u64::MAX);
        if let Some(rotation) = self.rotation
            && self.bytes > 0
            && self.bytes.saturating_add(added) > rotation.bytes_max
        {
            // Where it fails, the next try comes when as much again was written.
            self.bytes = 0;
            if let Err(error) = self.rotate(rotation) {
                let _ = writeln!(self.file, "cannot rotate {}: {error}", self.path.display());
            }
        }
        self.file.write_all(line)?;
        self.bytes = self.bytes.saturating_add(added);
        Ok(())
    }

    /// Has `file-rotate` rename the file and prune old ones. Lines are not written through it, because it discards them after a
    /// failed rotation.
    fn rotate(&mut self, rotation: Rotation) -> io::Result<()> {
        // If the file was deleted there is nothing to rename, and the library may panic.
        let rotated = match self.path.try_exists()? {
            true => {
                FileRotate::new(&self.path, rotation, ContentLimit::None, Compression::None, None).rotate()
            }
            false => Ok(()),
        };
        self.file = append_to(&self.path)?;
        rotated
    }
}

fn append_to(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).open(path)
}

/// The time, in UTC, at which a file was rotated. `file-rotate` requires the newest to sort first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RotationTime(Reverse<NaiveDateTime>);

impl fmt::Display for RotationTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.0.format(TIME_FORMAT).fmt(f)
    }
}

impl Representation for RotationTime {
    fn to_path(&self, log: &Path) -> PathBuf {
        let stem = log.file_stem().unwrap_or_default().display();
        let extension = log.extension().map(|extension| format!(".{}", extension.display()));
        log.with_file_name(format!("{stem}-{self}{}", extension.unwrap_or_default()))
    }
}

/// etcd's scheme: a rotated file is named `NAME-TIME.EXT`, and files are pruned by both count and age.
impl SuffixScheme for Rotation {
    type Repr = RotationTime;

    fn rotate_file(
        &mut self,
        _: &Path,
        newest: Option<&RotationTime>,
        _: &Option<RotationTime>,
    ) -> io::Result<RotationTime> {
        let now = Utc::now().naive_utc().trunc_subsecs(3);
        // Names stay unique and ordered even if the clock has not advanced.
        let time = newest.map_or(now, |newest| now.max(newest.0.0 + TimeDelta::milliseconds(1)));
        Ok(RotationTime(Reverse(time)))
    }

    fn parse(&self, suffix: &str) -> Option<RotationTime> {
        let (time, _extension) = NaiveDateTime::parse_and_remainder(suffix, TIME_FORMAT).ok()?;
        Some(RotationTime(Reverse(time)))
    }

    fn too_old(&self, time: &RotationTime, newer_files: usize) -> bool {
        let age = (Utc::now().naive_utc() - time.0.0).to_std().unwrap_or_default();
        self.backups_max.is_some_and(|max| newer_files >= max) || self.age_max.is_some_and(|max| age > max)
    }

    fn scan_suffixes(&self, log: &Path) -> BTreeSet<SuffixInfo<RotationTime>> {
        let prefix = format!("{}-", log.file_stem().unwrap_or_default().display());
        let entries = fs::read_dir(log.with_file_name(".")).into_iter().flatten().flatten();
        let rotated = entries.filter_map(|entry| {
            let name = entry.file_name();
            let suffix = self.parse(name.to_str()?.strip_prefix(&prefix)?)?;
            (suffix.to_path(log).file_name()? == name).then_some(SuffixInfo { suffix, compressed: false })
        });
        rotated.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rotation(bytes_max: u64) -> Rotation {
        Rotation { bytes_max, age_max: None, backups_max: None }
    }

    fn files(folder: &Path) -> Vec<String> {
        let mut names: Vec<String> = fs::read_dir(folder)
            .expect("a folder")
            .map(|entry| entry.expect("an entry").file_name().into_string().expect("UTF-8"))
            .collect();
        names.sort();
        names
    }

    #[test]
    fn a_full_file_makes_room_for_the_next_and_no_line_is_lost() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("q.log");
        let mut log = LogFile::open(&path, Some(rotation(25))).expect("opens");
        for number in 0..5 {
            log.write_line(format!("line {number}....\n").as_bytes()).expect("written");
        }
        let names = files(folder.path());
        assert_eq!(names.len(), 3, "{names:?}");
        let text = |name: &String| fs::read_to_string(folder.path().join(name)).expect("readable");
        assert_eq!(text(&names[0]), "line 0....\nline 1....\n");
        assert_eq!(text(&names[1]), "line 2....\nline 3....\n");
        assert_eq!(names[2], "q.log");
        assert_eq!(text(&names[2]), "line 4....\n");
        // Found again, it goes on where it was.
        drop(log);
        let mut log = LogFile::open(&path, Some(rotation(25))).expect("opens");
        log.write_line(b"one line too long\n").expect("written");
        assert_eq!(files(folder.path()).len(), 4);
    }

    #[test]
    fn old_files_are_removed_by_number_and_by_age_and_others_stay() {
        let folder = tempfile::tempdir().expect("a folder");
        let old = (Utc::now() - 3 * DAY).format(TIME_FORMAT);
        let ours = format!("q-{old}.log");
        let others = ["q-notes.log", "q.txt", "p-2001-01-01T00-00-00.000.log"];
        for name in others.iter().chain([&ours.as_str()]) {
            fs::write(folder.path().join(name), "x").expect("written");
        }
        let aged = Rotation { age_max: Some(2 * DAY), ..rotation(5) };
        let mut log = LogFile::open(&folder.path().join("q.log"), Some(aged)).expect("opens");
        log.write_line(b"12345\n").expect("written");
        assert!(folder.path().join(&ours).exists(), "nothing was rotated yet");
        log.write_line(b"67890\n").expect("written");
        assert!(!folder.path().join(&ours).exists(), "it was too old");
        log.rotation = Some(Rotation { backups_max: Some(1), ..rotation(5) });
        for _ in 0..3 {
            log.write_line(b"more\n").expect("written");
        }
        let names = files(folder.path());
        assert_eq!(names.iter().filter(|name| name.starts_with("q-2")).count(), 1, "{names:?}");
        assert!(others.iter().all(|other| names.iter().any(|name| name == other)), "{names:?}");
    }

    #[test]
    fn a_file_that_somebody_took_away_is_made_anew() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("q.log");
        let mut log = LogFile::open(&path, Some(rotation(5))).expect("opens");
        log.write_line(b"first\n").expect("written");
        fs::remove_file(&path).expect("removed");
        log.write_line(b"second\n").expect("the log goes on");
        assert_eq!(fs::read_to_string(&path).expect("readable"), "second\n");
    }

    #[test]
    fn a_rotation_that_fails_does_not_stop_the_log() {
        let folder = tempfile::tempdir().expect("a folder");
        let (inner, moved) = (folder.path().join("inner"), folder.path().join("moved"));
        fs::create_dir(&inner).expect("made");
        let mut log = LogFile::open(&inner.join("q.log"), Some(rotation(5))).expect("opens");
        log.write_line(b"first\n").expect("written");
        fs::rename(&inner, &moved).expect("moved");
        log.write_line(b"second\n").expect("the log goes on");
        let text = fs::read_to_string(moved.join("q.log")).expect("readable");
        assert!(text.starts_with("first\ncannot rotate ") && text.ends_with("second\n"), "{text}");
    }

    #[test]
    fn etcds_json_is_understood_and_what_is_not_there_is_refused() {
        let file = ["/var/log/q.log".to_owned()];
        let parse = |text: &str| Rotation::parse(text, &file);
        let default =
            parse(r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#);
        assert_eq!(default.expect("fine"), rotation(100 * MEGABYTE));
        let own = parse(r#"{"maxsize": 1, "maxage": 7, "maxbackups": 3}"#).expect("fine");
        assert_eq!(own, Rotation { bytes_max: MEGABYTE, age_max: Some(7 * DAY), backups_max: Some(3) });
        for (text, expected) in [
            ("{", "log-rotation-config-json: EOF"),
            (r#"{"maxsize": -1}"#, "log-rotation-config-json: invalid value"),
            (r#"{"max": 1}"#, "unknown field `max`"),
            (r#"{"compress": true}"#, "\"compress\" is not supported yet"),
        ] {
            let error = parse(text).expect_err(text).to_string();
            assert!(error.contains(expected), "{error}");
        }
        for outputs in [vec![], vec!["stderr".to_owned()], vec!["a".to_owned(), "b".to_owned()]] {
            assert!(matches!(Rotation::parse("{}", &outputs), Err(RotationError::NotOneFile)), "{outputs:?}");
        }
    }
}
