//! Checkpoints, which make a frozen memtable durable.
//!
//! The order of the steps makes a crash at any point safe: write the bodies, write the run, sync their
//! directory entries, commit the manifest, and only then discard anything. See `docs/formats/store.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_disk::{AlignedBuf, Disk};
use quorate_ids::LogIndex;

use crate::config::{CHUNK_BYTES, SEGMENT_BLOCK_BYTES, generation_dir, run_name, run_path, segment_name};
use crate::corrupt_files::IndexRebuild;
use crate::erasure::Erasure;
use crate::manifest::{Manifest, SegmentInfo, TableInfo};
use crate::memtable::{Extent, Memtable};
use crate::merge::RunMerge;
use crate::paced::{preallocate_up_to, write_chunk};
use crate::paged::PreparedFold;
use crate::rewrite::SegmentRewrite;
use crate::run::{RunInfo, RunWriter};
use crate::segment::SegmentFile;
use crate::{CheckpointMeta, Store, StoreError, TableId, WritePacer};

/// A memtable that accepts no more changes, with the other data that its checkpoint will record.
pub(crate) struct FrozenMemtable {
    pub(crate) generation: u64,
    pub(crate) meta: CheckpointMeta,
    pub(crate) memtable: Memtable,
    /// The hash and row count of each table.
    pub(crate) tables: BTreeMap<TableId, (u128, u64)>,
    /// The tables that are paged.
    pub(crate) paged: BTreeSet<TableId>,
    /// The total and live weight of each segment.
    pub(crate) weights: BTreeMap<u32, (u64, u64)>,
    pub(crate) next_segment_number: u32,
}

/// A frozen memtable that is waiting to be written. [`crate::Tables::freeze`] returns it and
/// [`Store::checkpoint`] consumes it. It stays in memory until it is durable, however often the checkpoint
/// fails.
#[derive(Clone)]
pub struct PendingCheckpoint(pub(crate) Arc<FrozenMemtable>);

impl std::fmt::Debug for PendingCheckpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("PendingCheckpoint").field(&self.0.meta.applied_index).finish()
    }
}

impl PendingCheckpoint {
    #[must_use]
    pub fn meta(&self) -> &CheckpointMeta {
        &self.0.meta
    }
}

/// A checkpoint that is on disk. Recovery no longer needs the log up to its index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DurableCheckpoint {
    pub meta: CheckpointMeta,
    /// The total size of the bodies and runs written.
    pub written_bytes: u64,
}

/// The state of the store's single background writer. Its lock is taken before that of the tables.
#[derive(Default)]
pub(crate) struct BackgroundWriter {
    pub(crate) generation: u64,
    pub(crate) next_run_number: u64,
    /// Whether a write has failed. The durable state is then unknown, so nothing more is written.
    pub(crate) has_failed: bool,
    pub(crate) merging: Option<RunMerge>,
    /// The files that the durable manifest no longer lists, each with the pin epoch at which it became
    /// obsolete.
    pub(crate) obsolete: Vec<(u64, ObsoleteFile)>,
    pub(crate) rewriting: Option<SegmentRewrite>,
    pub(crate) reindexing: Option<IndexRebuild>,
    pub(crate) erasure: Option<Erasure>,
    /// New leaves that are waiting to replace old ones.
    pub(crate) folding: Option<PreparedFold>,
    /// The key up to which each paged table has been folded in this round.
    pub(crate) folded_to: BTreeMap<TableId, Vec<u8>>,
}

/// A file that the durable manifest no longer lists.
pub(crate) enum ObsoleteFile {
    Segment(u32),
    Run(u64),
}

impl BackgroundWriter {
    pub(crate) fn new(manifest: &Manifest) -> Self {
        Self { generation: manifest.generation, next_run_number: manifest.next_run_number, ..Self::default() }
    }

    /// Runs `work` unless an earlier operation has failed permanently, and records a permanent failure of
    /// this one.
    pub(crate) fn run_guarded<T>(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        if self.has_failed {
            return Err(StoreError::Stopped);
        }
        let result = work(self);
        self.has_failed = matches!(result, Err(StoreError::Io { .. }));
        result
    }
}

impl Store {
    /// Writes a frozen memtable and commits the checkpoint. Blocks on disk I/O and pacing, but holds no lock
    /// that readers or the apply stage need while doing so. After [`StoreError::NoSpace`] or a panic, call it
    /// again with the same memtable.
    pub fn checkpoint(
        &self,
        frozen: &PendingCheckpoint,
        pacer: &mut dyn WritePacer,
    ) -> Result<DurableCheckpoint, StoreError> {
        let mut writer = self.background_writer();
        let frozen = &frozen.0;
        if frozen.generation != writer.generation {
            return Err(StoreError::Superseded { requested: frozen.generation, current: writer.generation });
        }
        if !self.read().frozen.as_ref().is_some_and(|pending| Arc::ptr_eq(pending, frozen)) {
            return Err(StoreError::NotPending);
        }
        writer.run_guarded(|writer| match self.write_checkpoint(frozen, writer, pacer) {
            Err(StoreError::NoSpace { .. }) if self.release_preallocated_space(frozen) => {
                self.write_checkpoint(frozen, writer, pacer)
            }
            written => written,
        })
    }

    /// Truncates the space preallocated after the bodies of `frozen`, because the run and the manifest may
    /// need it. Returns whether any space was freed.
    fn release_preallocated_space(&self, frozen: &FrozenMemtable) -> bool {
        let truncate_extent = |extent: &Extent| -> std::io::Result<bool> {
            let file = self.segment_of(extent).writer().map_err(std::io::Error::other)?;
            let end = u64::from(extent.padded_end());
            let reserved = file.len()? > end;
            if reserved {
                file.truncate(end)?;
            }
            Ok(reserved)
        };
        let mut any_released = false;
        // A failed truncation only leaves the disk as full as it was.
        frozen
            .memtable
            .extents
            .iter()
            .for_each(|extent| any_released |= truncate_extent(extent).unwrap_or(false));
        any_released
    }

    fn segment_of(&self, extent: &Extent) -> Arc<SegmentFile> {
        self.read()
            .segments
            .get(&extent.segment)
            .expect("the segment of an extent is registered")
            .file
            .clone()
    }

    fn write_checkpoint(
        &self,
        frozen: &FrozenMemtable,
        writer: &mut BackgroundWriter,
        pacer: &mut dyn WritePacer,
    ) -> Result<DurableCheckpoint, StoreError> {
        let mut next = self.durable_manifest().as_ref().clone();
        let mut written_bytes = self.write_bodies(frozen, &mut next, pacer)?;
        let run = self.write_changes(frozen, writer.next_run_number, pacer)?;
        next.next_run_number = writer.next_run_number + u64::from(run.is_some());
        written_bytes += run.map_or(0, |run| run.len);
        let obsolete_runs = drop_superseded_runs(frozen, &mut next);
        next.runs.extend(run);
        update_manifest(frozen, &mut next);
        // A panic from here on leaves memory behind the disk, so the checkpoint must not be repeated.
        // `run_guarded` resets the flag when this function returns.
        writer.has_failed = true;
        next.commit(self.disk())?;

        writer.next_run_number = next.next_run_number;
        let obsolete_files = frozen.memtable.vacated.iter().map(|&segment| ObsoleteFile::Segment(segment));
        let obsolete_files = obsolete_files.chain(obsolete_runs).collect();
        self.corrupt_files().marked_for_rewrite.retain(|segment| !frozen.memtable.vacated.contains(segment));
        let chunks = frozen.memtable.extents.iter();
        let chunks =
            chunks.flat_map(|extent| extent.chunks.iter().map(|chunk| (extent.segment, chunk.trimmed())));
        let cached: Vec<_> = chunks.collect();
        let released = {
            let mut tables = self.write();
            for (number, info) in &next.segments {
                let segment = tables.segments.get_mut(number).expect("a durable segment is registered");
                assert!(info.len >= segment.durable_bytes, "a segment must not shrink");
                (segment.durable_bytes, segment.durable_records) = (info.len, info.records);
            }
            tables.cache.add(cached);
            tables.frozen.take()
        };
        assert!(
            released.as_deref().is_some_and(|released| std::ptr::eq(released, frozen)),
            "the released memtable must be the one that was written"
        );
        drop(released);
        let meta = next.meta.clone();
        self.publish_manifest(next, obsolete_files, writer);
        self.delete_obsolete_files(writer)?;
        Ok(DurableCheckpoint { meta, written_bytes })
    }

    fn write_bodies(
        &self,
        frozen: &FrozenMemtable,
        next: &mut Manifest,
        pacer: &mut dyn WritePacer,
    ) -> Result<u64, StoreError> {
        let mut written = 0;
        for extent in &frozen.memtable.extents {
            let file = self.segment_of(extent);
            let header = self.read().segment_factory.header(extent.segment);
            let info = write_extent(extent, &file, &header, next.segments.get(&extent.segment), pacer)?;
            written += u64::from(extent.padded_end() - extent.start);
            next.segments.insert(extent.segment, info);
        }
        Ok(written)
    }

    fn write_changes(
        &self,
        frozen: &FrozenMemtable,
        number: u64,
        pacer: &mut dyn WritePacer,
    ) -> Result<Option<RunInfo>, StoreError> {
        if frozen.memtable.changes.is_empty() {
            return Ok(None);
        }
        let path = run_path(frozen.generation, number);
        let mut run = RunWriter::create(self.disk(), &path, number)?;
        for change in frozen.memtable.changes.sorted() {
            run.push(change, pacer)?;
        }
        run.finish(pacer).map(Some)
    }

    /// Makes a committed manifest visible to exports, and marks the files that it no longer lists as
    /// obsolete.
    pub(crate) fn publish_manifest(
        &self,
        next: Manifest,
        obsolete_files: Vec<ObsoleteFile>,
        writer: &mut BackgroundWriter,
    ) {
        let mut durable = self.durable_manifest_mut();
        assert_eq!(
            next.generation, writer.generation,
            "the background writer must write to its own generation"
        );
        assert!(next.counter > durable.counter, "the manifest counter must increase");
        assert!(
            next.next_segment_number >= durable.next_segment_number,
            "segment numbers must not be reused"
        );
        for file in &obsolete_files {
            let is_listed = match file {
                ObsoleteFile::Segment(number) => next.segments.contains_key(number),
                ObsoleteFile::Run(number) => next.runs.iter().any(|run| run.number == *number),
            };
            assert!(!is_listed, "a file listed in the manifest must not be deleted");
        }
        *durable = Arc::new(next);
        if !obsolete_files.is_empty() {
            // An export takes its pin under the same lock, so either its pin is older than this epoch or it
            // sees the new manifest.
            let epoch = self.inner.pins.advance_epoch();
            writer.obsolete.extend(obsolete_files.into_iter().map(|file| (epoch, file)));
        }
    }

    /// Deletes the obsolete files that no pin protects.
    pub(crate) fn delete_obsolete_files(&self, writer: &mut BackgroundWriter) -> Result<(), StoreError> {
        let pins = &self.inner.pins;
        let unpinned: Vec<_> = writer.obsolete.extract_if(.., |(epoch, _)| pins.can_delete(*epoch)).collect();
        if unpinned.is_empty() {
            return Ok(());
        }
        {
            let mut tables = self.write();
            for (_, file) in &unpinned {
                if let ObsoleteFile::Segment(number) = file {
                    tables.segments.remove(number);
                    tables.redirects.retain(|from, _| from.segment != *number);
                }
            }
        }
        let dir = generation_dir(writer.generation);
        for (_, file) in unpinned {
            let name = match file {
                ObsoleteFile::Segment(_) if crate::mutants::planted!(KeepSegments) => continue,
                ObsoleteFile::Segment(number) => segment_name(number),
                ObsoleteFile::Run(number) => run_name(number),
            };
            let path = format!("{dir}/{name}");
            // If the process crashes before this, the next open deletes the file. Nothing refers to it.
            remove_if_exists(self.disk(), &path)?;
        }
        Ok(())
    }

    /// Deletes obsolete files whose pins have been dropped. The background stage calls it periodically.
    pub fn collect_garbage(&self) -> Result<(), StoreError> {
        self.background_writer().run_guarded(|writer| self.delete_obsolete_files(writer))
    }

    /// Returns the log index of the last durable checkpoint.
    #[must_use]
    pub fn durable_index(&self) -> LogIndex {
        self.durable_manifest().meta.applied_index
    }
}

pub(crate) fn remove_if_exists(disk: &dyn Disk, path: &str) -> Result<(), StoreError> {
    match disk.remove(path) {
        Ok(()) => Ok(()),
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Err(e) => Err(StoreError::io(path, e)),
    }
}

/// If the index was rebuilt, removes the earlier runs from `next` and returns them.
fn drop_superseded_runs(frozen: &FrozenMemtable, next: &mut Manifest) -> Vec<ObsoleteFile> {
    let Some(first) = frozen.memtable.first_valid_run else { return Vec::new() };
    next.runs.extract_if(.., |run| run.number < first).map(|run| ObsoleteFile::Run(run.number)).collect()
}

/// Copies the state captured by the frozen memtable into the next manifest.
fn update_manifest(frozen: &FrozenMemtable, next: &mut Manifest) {
    next.counter += 1;
    next.meta = frozen.meta.clone();
    next.next_segment_number = frozen.next_segment_number;
    next.tables = frozen.tables.iter().map(|(&t, &(hash, rows))| (t, TableInfo { hash, rows })).collect();
    next.paged = frozen.paged.clone();
    for segment in &frozen.memtable.vacated {
        next.segments.remove(segment);
    }
    for (number, info) in &mut next.segments {
        let weights = frozen.weights.get(number).expect("a durable segment is registered");
        (info.weight_total, info.weight_live) = *weights;
    }
}

/// Writes one extent and returns the new manifest entry of its segment. The write is idempotent.
fn write_extent(
    extent: &Extent,
    file: &SegmentFile,
    header: &[u8],
    durable: Option<&SegmentInfo>,
    pacer: &mut dyn WritePacer,
) -> Result<SegmentInfo, StoreError> {
    let writer = file.writer()?;
    let end = extent.padded_end();
    preallocate_up_to(writer.as_ref(), &file.path, end.into())?;
    let (mut crc, records) = match durable {
        Some(info) => {
            assert_eq!(info.len, extent.start, "an extent must start at the end of its segment");
            (info.crc, info.records)
        }
        None => {
            assert_eq!(
                extent.start, SEGMENT_BLOCK_BYTES,
                "the first extent of a segment must follow the header block"
            );
            let mut block = AlignedBuf::zeroed(SEGMENT_BLOCK_BYTES as usize);
            block[..header.len()].copy_from_slice(header);
            write_chunk(writer.as_ref(), &file.path, &block, 0, pacer)?;
            (crc32c::crc32c(&block), 0)
        }
    };
    for chunk in &extent.chunks {
        assert!((extent.start..end).contains(&chunk.start), "a checkpoint must not overwrite durable data");
        assert!(chunk.blocks().len() <= CHUNK_BYTES);
        write_chunk(writer.as_ref(), &file.path, chunk.blocks(), chunk.start.into(), pacer)?;
        crc = crc32c::crc32c_append(crc, chunk.blocks());
    }
    let records = records + extent.records;
    Ok(SegmentInfo { salt: file.salt, len: end, crc, records, weight_total: 0, weight_live: 0 })
}
