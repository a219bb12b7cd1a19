//! The `protocol` file in a data directory. It records which system the member emulates, and what the next
//! start needs besides the member's data. It is a text file with one `key value` pair per line:
//!
//! ```text
//! protocol etcd2
//! peers http://127.0.0.1:7001,http://127.0.0.1:7003
//! ```
//!
//! `peers` lists the last known URLs of the other members. After a restart, the member contacts them to learn
//! about changes that it missed.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

/// The name of the file.
pub const MARKER_FILE: &str = "protocol";
/// The protocol that `quorate etcd2` records in the file.
pub const ETCD2_PROTOCOL: &str = "etcd2";

/// The contents of a data directory's `protocol` file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProtocolMarker {
    /// The protocol, for example [`ETCD2_PROTOCOL`].
    pub protocol: String,
    /// The last known peer URLs of the other members.
    pub peers: Vec<String>,
}

/// An error from reading or writing the `protocol` file.
#[derive(Debug, thiserror::Error)]
pub enum MarkerError {
    /// The file cannot be read or written.
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: io::Error },
    /// The file's contents are invalid.
    #[error("cannot parse {path}, which records the subcommand that owns this data directory")]
    Malformed { path: PathBuf },
}

impl ProtocolMarker {
    /// Returns a marker for `protocol` with no peers.
    #[must_use]
    pub fn new(protocol: impl Into<String>) -> Self {
        Self { protocol: protocol.into(), peers: Vec::new() }
    }

    /// Reads the marker of a data directory. Returns `None` if there is none.
    ///
    /// # Errors
    /// - [`MarkerError::Io`]: check the permissions of the file and the directory.
    /// - [`MarkerError::Malformed`]: the file is corrupt and must be corrected by hand.
    pub fn read(dir: &Path) -> Result<Option<Self>, MarkerError> {
        let path = dir.join(MARKER_FILE);
        match std::fs::read_to_string(&path) {
            Ok(text) => Self::parse(&text).map(Some).ok_or(MarkerError::Malformed { path }),
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                Ok(None)
            }
            Err(source) => Err(MarkerError::Io { path, source }),
        }
    }

    /// Replaces the marker atomically and durably. Creates the directory if it does not exist.
    ///
    /// # Errors
    /// Returns [`MarkerError::Io`] if the file cannot be written. Check permissions and free space; it is
    /// safe to retry.
    pub fn write(&self, dir: &Path) -> Result<(), MarkerError> {
        let text = format!("protocol {}\npeers {}\n", self.protocol, self.peers.join(","));
        replace(dir, MARKER_FILE, &text)
            .map_err(|source| MarkerError::Io { path: dir.join(MARKER_FILE), source })
    }

    fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        let protocol = lines.next()?.strip_prefix("protocol ")?;
        if protocol.is_empty() || !protocol.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            return None;
        }
        let mut marker = Self::new(protocol);
        for line in lines {
            let urls = line.strip_prefix("peers")?.trim();
            marker.peers = urls.split(',').filter(|url| !url.is_empty()).map(str::to_owned).collect();
        }
        Some(marker)
    }
}

/// Replaces a small file atomically and durably, through the temporary file `NAME.new`. Creates the directory
/// if it does not exist.
pub fn replace(dir: &Path, name: &str, text: &str) -> io::Result<()> {
    quorate_member::create_private_dir(dir)?;
    let temp_path = dir.join(format!("{name}.new"));
    let mut file = File::create(&temp_path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    std::fs::rename(&temp_path, dir.join(name))?;
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_round_trips() {
        let dir = tempfile::tempdir().expect("a temporary directory can be created");
        let inner = dir.path().join("machines/machine1");
        assert_eq!(ProtocolMarker::read(&inner).expect("a missing marker is not an error"), None);
        for peers in [Vec::new(), vec!["http://a:1".to_owned(), "http://b:2".to_owned()]] {
            let marker = ProtocolMarker { peers, ..ProtocolMarker::new("etcd2") };
            marker.write(&inner).expect("the marker can be written");
            assert_eq!(ProtocolMarker::read(&inner).expect("the marker is readable"), Some(marker));
        }
    }

    #[test]
    fn malformed_marker_is_an_error() {
        let dir = tempfile::tempdir().expect("a temporary directory can be created");
        for text in ["", "etcd2\n", "protocol \n", "protocol etcd2\nmore\n"] {
            std::fs::write(dir.path().join(MARKER_FILE), text).expect("the file can be written");
            assert!(
                matches!(ProtocolMarker::read(dir.path()), Err(MarkerError::Malformed { .. })),
                "{text:?}"
            );
        }
    }
}
