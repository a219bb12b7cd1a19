//! A log file with size-based rotation, configured by etcd's flags.
//!
//! Invariants: a line is never split across files. If a rotation fails, logging continues in the current
//! file.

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
/// The size limit that etcd uses when `maxsize` is zero.
const MEGABYTES_DEFAULT: u64 = 100;
/// The format of the timestamp in a rotated file's name, such as `2006-01-02T15-04-05.000`.
const TIME_FORMAT: &str = "%Y-%m-%dT%H-%M-%S%.3f";

/// The log rotation policy: when a file is rotated and which rotated files are retained.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogRotation {
    /// The size at which the file is rotated.
    pub bytes_max: u64,
    /// Rotated files older than this are removed. `None` means no age limit.
    pub age_max: Option<Duration>,
    /// The maximum number of rotated files to retain. `None` means no limit.
    pub backups_max: Option<usize>,
}

/// An error in the log rotation settings.
#[derive(Debug, thiserror::Error)]
pub enum RotationError {
    /// The JSON is malformed or has an unknown field.
    #[error("log-rotation-config-json: {0}")]
    Json(#[from] serde_json::Error),
    /// `log-outputs` does not include exactly one file.
    #[error("enable-log-rotation: log-outputs must include the path of exactly one file")]
    NotOneFile,
}

/// The JSON of `log-rotation-config-json`, with etcd's field names. A value of 0 selects etcd's default.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct RotationJson {
    maxsize: u64,
    maxage: u32,
    maxbackups: usize,
    localtime: bool,
    compress: bool,
}

impl RotationJson {
    /// Parses the JSON. Go matches field names regardless of case.
    fn parse(text: &str) -> serde_json::Result<Self> {
        serde_json::from_str(&text.to_ascii_lowercase())
    }
}

impl LogRotation {
    /// Returns a policy that rotates a file at `bytes_max` and retains `backups_max` rotated files.
    #[must_use]
    pub fn by_size(bytes_max: u64, backups_max: usize) -> Self {
        Self { bytes_max, age_max: None, backups_max: Some(backups_max) }
    }

    /// Returns a warning for each option in the value of `log-rotation-config-json` that has no effect.
    #[must_use]
    pub fn ignored_options(text: &str) -> Vec<&'static str> {
        let json = RotationJson::parse(text).unwrap_or_default();
        let options = [
            (json.localtime, "log-rotation-config-json: localtime has no effect: file names use UTC"),
            (json.compress, "log-rotation-config-json: compress has no effect: files are not compressed"),
        ];
        options.into_iter().filter_map(|(is_set, warning)| is_set.then_some(warning)).collect()
    }

    /// Parses the value of `log-rotation-config-json` and checks that `outputs` can be rotated.
    ///
    /// # Errors
    /// Returns a [`RotationError`] if the JSON is invalid, or `outputs` does not include exactly one
    /// file. Correct the setting named in the message.
    pub fn parse(text: &str, outputs: &[String]) -> Result<Self, RotationError> {
        let json = RotationJson::parse(text)?;
        let is_file = |name: &str| !matches!(name, "default" | "stderr" | "stdout" | crate::journal::OUTPUT);
        if outputs.iter().filter(|name| is_file(name)).count() != 1 {
            return Err(RotationError::NotOneFile);
        }
        let megabytes = if json.maxsize == 0 { MEGABYTES_DEFAULT } else { json.maxsize };
        Ok(Self {
            bytes_max: megabytes.saturating_mul(MEGABYTE),
            age_max: (json.maxage > 0).then(|| DAY.saturating_mul(json.maxage)),
            backups_max: (json.maxbackups > 0).then_some(json.maxbackups),
        })
    }
}

/// An open log file.
#[derive(Debug)]
pub struct LogFile {
    path: PathBuf,
    file: File,
    bytes: u64,
    rotation: Option<LogRotation>,
}

impl LogFile {
    /// Opens the file for appending, creating it if necessary.
    pub fn open(path: &Path, rotation: Option<LogRotation>) -> io::Result<Self> {
        let file = open_for_append(path)?;
        let bytes = file.metadata()?.len();
        Ok(Self { path: path.to_owned(), file, bytes, rotation })
    }

    /// Writes a line, rotating first if the line would exceed the size limit.
    pub fn write_line(&mut self, line: &[u8]) -> io::Result<()> {
        let added = u64::try_from(line.len()).unwrap_or(u64::MAX);
        if let Some(rotation) = self.rotation
            && self.bytes > 0
            && self.bytes.saturating_add(added) > rotation.bytes_max
        {
            // Reset the count first, so that a failed rotation is retried only after another full file's
            // worth of output.
            self.bytes = 0;
            if let Err(error) = self.rotate(rotation) {
                let _ = writeln!(self.file, "cannot rotate {}: {error}", self.path.display());
            }
        }
        self.file.write_all(line)?;
        self.bytes = self.bytes.saturating_add(added);
        Ok(())
    }

    /// Has `file-rotate` rename the file and prune old ones. Lines are not written through it, because it
    /// discards them after a failed rotation.
    fn rotate(&mut self, rotation: LogRotation) -> io::Result<()> {
        let rotate =
            || FileRotate::new(&self.path, rotation, ContentLimit::None, Compression::None, None).rotate();
        let rotated = match self.path.try_exists()? {
            // The library panics if the file or its directory disappears while it works.
            true => std::panic::catch_unwind(rotate)
                .unwrap_or_else(|_| Err(io::Error::other("the file was moved during the rotation"))),
            false => Ok(()),
        };
        self.file = open_for_append(&self.path)?;
        rotated
    }
}

fn open_for_append(path: &Path) -> io::Result<File> {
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
impl SuffixScheme for LogRotation {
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

    fn rotation(bytes_max: u64) -> LogRotation {
        LogRotation { bytes_max, age_max: None, backups_max: None }
    }

    fn files(dir: &Path) -> Vec<String> {
        let mut names: Vec<String> = fs::read_dir(dir)
            .expect("the directory is readable")
            .map(|entry| {
                entry
                    .expect("the directory entry is readable")
                    .file_name()
                    .into_string()
                    .expect("the text is valid UTF-8")
            })
            .collect();
        names.sort();
        names
    }

    #[test]
    fn full_file_is_rotated_without_losing_lines() {
        let dir = tempfile::tempdir().expect("a temporary directory can be created");
        let path = dir.path().join("q.log");
        let mut log = LogFile::open(&path, Some(rotation(25))).expect("the file can be opened");
        for number in 0..5 {
            log.write_line(format!("line {number}....\n").as_bytes()).expect("the file can be written");
        }
        let names = files(dir.path());
        assert_eq!(names.len(), 3, "{names:?}");
        let text = |name: &String| fs::read_to_string(dir.path().join(name)).expect("the file is readable");
        assert_eq!(text(&names[0]), "line 0....\nline 1....\n");
        assert_eq!(text(&names[1]), "line 2....\nline 3....\n");
        assert_eq!(names[2], "q.log");
        assert_eq!(text(&names[2]), "line 4....\n");
        // After reopening, the existing file size counts toward the limit.
        drop(log);
        let mut log = LogFile::open(&path, Some(rotation(25))).expect("the file can be opened");
        log.write_line(b"one line too long\n").expect("the file can be written");
        assert_eq!(files(dir.path()).len(), 4);
    }

    #[test]
    fn backups_are_removed_by_count_and_age_and_other_files_remain() {
        let dir = tempfile::tempdir().expect("a temporary directory can be created");
        let old = (Utc::now() - 3 * DAY).format(TIME_FORMAT);
        let old_backup = format!("q-{old}.log");
        let others = ["q-notes.log", "q.txt", "p-2001-01-01T00-00-00.000.log"];
        for name in others.iter().chain([&old_backup.as_str()]) {
            fs::write(dir.path().join(name), "x").expect("the file can be written");
        }
        let aged = LogRotation { age_max: Some(2 * DAY), ..rotation(5) };
        let mut log = LogFile::open(&dir.path().join("q.log"), Some(aged)).expect("the file can be opened");
        log.write_line(b"12345\n").expect("the file can be written");
        assert!(dir.path().join(&old_backup).exists(), "nothing was rotated yet");
        log.write_line(b"67890\n").expect("the file can be written");
        assert!(!dir.path().join(&old_backup).exists(), "the file exceeded the age limit");
        log.rotation = Some(LogRotation { backups_max: Some(1), ..rotation(5) });
        for _ in 0..3 {
            log.write_line(b"more\n").expect("the file can be written");
        }
        let names = files(dir.path());
        assert_eq!(names.iter().filter(|name| name.starts_with("q-2")).count(), 1, "{names:?}");
        assert!(others.iter().all(|b| names.iter().any(|name| name == b)), "{names:?}");
    }

    #[test]
    fn externally_removed_file_is_recreated() {
        let dir = tempfile::tempdir().expect("a temporary directory can be created");
        let path = dir.path().join("q.log");
        let mut log = LogFile::open(&path, Some(rotation(5))).expect("the file can be opened");
        log.write_line(b"first\n").expect("the file can be written");
        fs::remove_file(&path).expect("the removal succeeds");
        log.write_line(b"second\n").expect("logging continues");
        assert_eq!(fs::read_to_string(&path).expect("the file is readable"), "second\n");
    }

    #[test]
    fn failed_rotation_does_not_stop_logging() {
        let dir = tempfile::tempdir().expect("a temporary directory can be created");
        let (inner, moved) = (dir.path().join("inner"), dir.path().join("moved"));
        fs::create_dir(&inner).expect("the directory can be created");
        let mut log = LogFile::open(&inner.join("q.log"), Some(rotation(5))).expect("the file can be opened");
        log.write_line(b"first\n").expect("the file can be written");
        fs::rename(&inner, &moved).expect("the directory can be renamed");
        log.write_line(b"second\n").expect("logging continues");
        let text = fs::read_to_string(moved.join("q.log")).expect("the file is readable");
        assert!(text.starts_with("first\ncannot rotate ") && text.ends_with("second\n"), "{text}");
    }

    #[test]
    fn etcd_rotation_json_is_parsed_and_unsupported_options_are_rejected() {
        let file = ["/var/log/q.log".to_owned()];
        let parse = |text: &str| LogRotation::parse(text, &file);
        let default =
            parse(r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#);
        assert_eq!(default.expect("the settings are valid"), rotation(100 * MEGABYTE));
        let custom =
            parse(r#"{"maxsize": 1, "maxage": 7, "maxbackups": 3}"#).expect("the settings are valid");
        assert_eq!(custom, LogRotation { bytes_max: MEGABYTE, age_max: Some(7 * DAY), backups_max: Some(3) });
        for (text, expected) in [
            ("{", "log-rotation-config-json: EOF"),
            (r#"{"maxsize": -1}"#, "log-rotation-config-json: invalid value"),
            (r#"{"max": 1}"#, "unknown field `max`"),
        ] {
            let error = parse(text).expect_err(text).to_string();
            assert!(error.contains(expected), "{error}");
        }
        for outputs in [vec![], vec!["stderr".to_owned()], vec!["a".to_owned(), "b".to_owned()]] {
            assert!(
                matches!(LogRotation::parse("{}", &outputs), Err(RotationError::NotOneFile)),
                "{outputs:?}"
            );
        }
    }
}
