//! The file in which a node without data keeps which founders it has bound itself to: a [`Pledge`] in JSON.

use std::fs::File;
use std::io::{self, ErrorKind, Write as _};
use std::path::Path;

use quorate_server::data_dir::BOOTSTRAP_VOTE_FILES as FILES;

use super::GossipError;
use crate::founding::Pledge;

fn failed(folder: &Path) -> impl FnOnce(io::Error) -> GossipError {
    move |source| GossipError::Pledge { path: folder.join(FILES[0]), source }
}

/// What was kept. A node without a folder keeps nothing.
pub(super) fn read(folder: Option<&Path>) -> Result<Option<Pledge>, GossipError> {
    let Some(folder) = folder else { return Ok(None) };
    match std::fs::read(folder.join(FILES[0])) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)).map_err(failed(folder)),
    }
}

/// Keeps a pledge, or that there is none; durable when this returns.
pub(super) fn keep(folder: Option<&Path>, pledge: Option<&Pledge>) -> Result<(), GossipError> {
    match folder {
        Some(path) if read(folder)?.as_ref() != pledge => write(path, pledge).map_err(failed(path)),
        _ => Ok(()),
    }
}

fn write(folder: &Path, pledge: Option<&Pledge>) -> io::Result<()> {
    let [path, new] = FILES.map(|name| folder.join(name));
    if let Some(pledge) = pledge {
        quorate_member::create_private_dir(folder)?;
        let mut file = File::create(&new)?;
        file.write_all(&serde_json::to_vec(pledge)?)?;
        file.sync_all()?;
        std::fs::rename(new, path)?;
    } else {
        std::fs::remove_file(path)?;
    }
    File::open(folder)?.sync_all()
}
