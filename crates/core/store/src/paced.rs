//! Paced background writes. Data is written in aligned chunks, and each chunk is synced and reported to the
//! pacer.

use std::sync::Arc;

use quorate_disk::{AlignedBuf, DIRECT_ALIGN_BYTES, Disk, File, OpenMode};

use crate::config::{CHUNK_BYTES, PREALLOCATE_BYTES};
use crate::{StoreError, WritePacer};

/// Writes complete blocks at `offset`, syncs them and notifies the pacer.
pub(crate) fn write_chunk(
    file: &dyn File,
    path: &str,
    blocks: &[u8],
    offset: u64,
    pacer: &mut dyn WritePacer,
) -> Result<(), StoreError> {
    assert!(
        blocks.len().is_multiple_of(DIRECT_ALIGN_BYTES) && offset.is_multiple_of(DIRECT_ALIGN_BYTES as u64)
    );
    file.write_at(blocks, offset).map_err(|e| StoreError::io(path, e))?;
    if !crate::mutants::planted!(SkipSync) {
        file.sync_data().map_err(|e| StoreError::io(path, e))?;
    }
    pacer.on_write(blocks.len(), file.is_direct());
    Ok(())
}

/// Preallocates the file up to at least `end`, rounded up to the preallocation increment if there is enough
/// space.
pub(crate) fn preallocate_up_to(file: &dyn File, path: &str, end: u64) -> Result<(), StoreError> {
    let target_len = end.next_multiple_of(PREALLOCATE_BYTES);
    let len = file.len().map_err(|e| StoreError::io(path, e))?;
    if len >= end {
        return Ok(());
    }
    match file.preallocate(target_len).map_err(|e| StoreError::io(path, e)) {
        Err(StoreError::NoSpace { .. }) if end < target_len => {
            file.preallocate(end).map_err(|e| StoreError::io(path, e))
        }
        other => other,
    }
}

/// A file that is written sequentially in paced chunks.
pub(crate) struct PacedFile {
    file: Arc<dyn File>,
    path: String,
    buf: AlignedBuf,
    filled: usize,
    flushed: u64,
    crc: u32,
}

impl PacedFile {
    /// Creates the file at `path`, discarding any content left by an earlier attempt.
    pub(crate) fn create(disk: &dyn Disk, path: &str) -> Result<Self, StoreError> {
        let mode = OpenMode { create: true, direct: true, ..OpenMode::default() };
        let file = disk.open(path, mode).map_err(|e| StoreError::io(path, e))?;
        file.truncate(0).map_err(|e| StoreError::io(path, e))?;
        let buf = AlignedBuf::zeroed(CHUNK_BYTES);
        Ok(Self { file, path: path.to_owned(), buf, filled: 0, flushed: 0, crc: 0 })
    }

    pub(crate) fn push(&mut self, mut bytes: &[u8], pacer: &mut dyn WritePacer) -> Result<(), StoreError> {
        self.crc = crc32c::crc32c_append(self.crc, bytes);
        while !bytes.is_empty() {
            let (head, tail) = bytes.split_at(bytes.len().min(CHUNK_BYTES - self.filled));
            self.buf[self.filled..self.filled + head.len()].copy_from_slice(head);
            self.filled += head.len();
            bytes = tail;
            if self.filled == CHUNK_BYTES {
                self.flush(pacer)?;
            }
        }
        Ok(())
    }

    fn flush(&mut self, pacer: &mut dyn WritePacer) -> Result<(), StoreError> {
        let blocks = self.filled.next_multiple_of(DIRECT_ALIGN_BYTES);
        self.buf[self.filled..blocks].fill(0);
        preallocate_up_to(self.file.as_ref(), &self.path, self.flushed + blocks as u64)?;
        write_chunk(self.file.as_ref(), &self.path, &self.buf[..blocks], self.flushed, pacer)?;
        self.flushed += self.filled as u64;
        self.filled = 0;
        Ok(())
    }

    /// Writes the remaining data, and returns the length and checksum of everything pushed. The file may be
    /// longer than that; the excess is padding.
    pub(crate) fn finish(mut self, pacer: &mut dyn WritePacer) -> Result<(u64, u32), StoreError> {
        if self.filled > 0 {
            self.flush(pacer)?;
        }
        // Free the excess preallocated space. The truncation is synced only so that a crash does not lose
        // that space again.
        let used = self.flushed.next_multiple_of(DIRECT_ALIGN_BYTES as u64);
        let truncated = self.file.truncate(used).and_then(|()| self.file.sync_data());
        truncated.map_err(|e| StoreError::io(&self.path, e))?;
        Ok((self.flushed, self.crc))
    }
}
