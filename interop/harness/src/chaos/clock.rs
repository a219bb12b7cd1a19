//! Adjustable wall clocks, implemented by preloading libfaketime into each member.
//!
//! Only the wall clock is shifted, because the monotonic clock does not jump on real systems.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use quorate_interop::Member;

/// The offset files of the members' wall clocks.
#[derive(Debug)]
pub struct Clocks {
    files: Vec<PathBuf>,
}

impl Clocks {
    /// Gives each member a clock whose offset is stored in a file under `dir`.
    pub fn new(library: &Path, dir: &Path, members: &mut [Member]) -> anyhow::Result<Self> {
        let mut files = Vec::new();
        for member in members {
            let file = dir.join(format!("{}.clock", member.name));
            for (name, value) in [
                ("LD_PRELOAD", library.display().to_string()),
                ("FAKETIME_TIMESTAMP_FILE", file.display().to_string()),
                // The number of seconds for which libfaketime caches the offset before it rereads the file.
                ("FAKETIME_CACHE_DURATION", "1".to_owned()),
                ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
                ("FAKETIME_DONT_RESET", "1".to_owned()),
                ("NO_FAKE_STAT", "1".to_owned()),
            ] {
                member.environment.push((name.to_owned(), value));
            }
            files.push(file);
        }
        let clocks = Self { files };
        (0..clocks.files.len()).try_for_each(|index| clocks.set(index, 0))?;
        Ok(clocks)
    }

    /// Sets a member's clock to an offset of `seconds` from the host's clock.
    pub fn set(&self, index: usize, seconds: i64) -> anyhow::Result<()> {
        // Replace the file atomically, so that it is never read half-written.
        let (file, temporary) = (&self.files[index], self.files[index].with_extension("new"));
        std::fs::write(&temporary, format!("{seconds:+}s\n"))
            .context("cannot write the clock offset file")?;
        std::fs::rename(temporary, file).context("cannot rename the clock offset file")
    }
}
