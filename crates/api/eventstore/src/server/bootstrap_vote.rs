//! The file in which a node without data stores its bootstrap vote: the initial members to which it has
//! committed, as a [`BootstrapVote`] in JSON.

use std::fs::File;
use std::io::{self, ErrorKind, Write as _};
use std::path::Path;

use quorate_server::data_dir::BOOTSTRAP_VOTE_FILES as FILES;

use super::GossipError;
use crate::bootstrap::BootstrapVote;

fn file_error(dir: &Path) -> impl FnOnce(io::Error) -> GossipError {
    move |source| GossipError::VoteFile { path: dir.join(FILES[0]), source }
}

/// Reads the stored vote. A node without a data directory has none.
pub(super) fn read(dir: Option<&Path>) -> Result<Option<BootstrapVote>, GossipError> {
    let Some(dir) = dir else { return Ok(None) };
    match std::fs::read(dir.join(FILES[0])) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)).map_err(file_error(dir)),
    }
}

/// Stores a vote, or removes it if `vote` is `None`. The change is durable when this returns.
pub(super) fn store(dir: Option<&Path>, vote: Option<&BootstrapVote>) -> Result<(), GossipError> {
    match dir {
        Some(path) if read(dir)?.as_ref() != vote => write(path, vote).map_err(file_error(path)),
        _ => Ok(()),
    }
}

fn write(dir: &Path, vote: Option<&BootstrapVote>) -> io::Result<()> {
    let [path, temp_path] = FILES.map(|name| dir.join(name));
    if let Some(vote) = vote {
        quorate_member::create_private_dir(dir)?;
        let mut file = File::create(&temp_path)?;
        file.write_all(&serde_json::to_vec(vote)?)?;
        file.sync_all()?;
        std::fs::rename(temp_path, path)?;
    } else {
        std::fs::remove_file(path)?;
    }
    File::open(dir)?.sync_all()
}
