//! A value that is built from files and rebuilt when they change.
//!
//! Invariant: the current value is replaced only if building the new one succeeds.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use crate::TlsError;

/// The minimum time between two checks of the files.
pub const RELOAD_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A file's modification time, size and inode number, used to detect changes. `None` if the file does not
/// exist.
type FileStamp = Option<(SystemTime, u64, u64)>;

type BuildFn<T> = Box<dyn Fn() -> Result<T, TlsError> + Send + Sync>;

pub(crate) struct Reloadable<T> {
    files: Vec<PathBuf>,
    build: BuildFn<T>,
    state: Mutex<ReloadState<T>>,
}

struct ReloadState<T> {
    current: Arc<T>,
    /// The stamps of the files just before `current` was built.
    stamps: Vec<FileStamp>,
    last_check: Instant,
    /// The last error that was logged, so that the same error is not logged repeatedly.
    last_logged_error: Option<TlsError>,
}

impl<T> Reloadable<T> {
    pub(crate) fn new(
        files: Vec<PathBuf>,
        build: impl Fn() -> Result<T, TlsError> + Send + Sync + 'static,
    ) -> Result<Self, TlsError> {
        // Take the stamps before reading the contents, so that the next check detects a change in between.
        let stamps = stamps(&files);
        let current = Arc::new(build()?);
        let state = ReloadState { current, stamps, last_check: Instant::now(), last_logged_error: None };
        Ok(Self { files, build: Box::new(build), state: Mutex::new(state) })
    }

    /// Returns the value built from the last valid contents of the files. Checks the files, and may read
    /// them, if the last check was at least [`RELOAD_CHECK_INTERVAL`] ago.
    pub(crate) fn current(&self) -> Arc<T> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if self.files.is_empty() || state.last_check.elapsed() < RELOAD_CHECK_INTERVAL {
            return Arc::clone(&state.current);
        }
        state.last_check = Instant::now();
        let new_stamps = stamps(&self.files);
        if new_stamps == state.stamps {
            return Arc::clone(&state.current);
        }
        match (self.build)() {
            Ok(new) => {
                tracing::info!(files = ?self.files, "reloaded certificates");
                state.current = Arc::new(new);
                state.stamps = new_stamps;
                state.last_logged_error = None;
            }
            // The next check tries again, because the read may have failed even though the file is valid.
            Err(error) if state.last_logged_error.as_ref() == Some(&error) => {}
            Err(error) => {
                tracing::error!(%error, "cannot load the changed certificates; continuing with the previous ones");
                state.last_logged_error = Some(error);
            }
        }
        Arc::clone(&state.current)
    }
}

fn stamps(files: &[PathBuf]) -> Vec<FileStamp> {
    files
        .iter()
        .map(|file| {
            let meta = std::fs::metadata(file).ok()?;
            Some((meta.modified().ok()?, meta.len(), meta.ino()))
        })
        .collect()
}
