//! Creating and opening a store.
//!
//! Opening reads the manifest and merges the runs that it lists, taking the newest entry of each key. Each
//! table is bulk-loaded, without reading bodies or inserting keys one by one. Files that the manifest does
//! not list are left over from a crash and are deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_disk::{Disk, MemoryDisk, OpenMode};
use quorate_ids::{ClusterId, Incarnation, MemberId, MemberIdentity};

use crate::checkpoint::{BackgroundWriter, remove_if_exists};
use crate::config::{run_name, segment_name};
use crate::corrupt_files::CorruptFiles;
use crate::manifest::{COPY_NAME, LoadedManifest, MANIFEST_NAME, Manifest};
use crate::paged::LEAF_DIRECTORY_BIT;
use crate::rows::{TableRows, TableRowsBuilder};
use crate::run::MergedRuns;
use crate::segment::{Segment, SegmentFactory};
use crate::{CheckpointMeta, OpenError, Store, StoreConfig, StoreError, TableId, Tables, generation_dir};

/// Information about a store that was opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenedStore {
    /// The metadata of the durable checkpoint.
    pub meta: CheckpointMeta,
    /// The hash of each table at that checkpoint.
    pub hashes: BTreeMap<TableId, u128>,
    /// If the manifest was corrupt and was restored from its copy, a description of the corruption.
    pub repaired: Option<String>,
}

impl Store {
    /// Creates an empty store, which is durable when this returns. Fails if the generation's directory
    /// already contains a store.
    pub fn create(
        disk: Arc<dyn Disk>,
        config: StoreConfig,
        identity: MemberIdentity,
        generation: u64,
    ) -> Result<Self, OpenError> {
        if Manifest::read(disk.as_ref(), generation)?.is_some() {
            return Err(OpenError::Exists { dir: generation_dir(generation) });
        }
        let manifest = Manifest::empty(identity, generation);
        remove_unlisted_files(disk.as_ref(), &manifest)?;
        manifest.commit(disk.as_ref())?;
        disk.sync_dir("").map_err(|e| StoreError::io(".", e))?;
        let segment_factory = SegmentFactory::new(disk.clone(), identity, generation);
        let mut tables = Tables::new(config, segment_factory, 0);
        open_paged(&manifest, &mut tables)?;
        Ok(Self::from_parts(disk, tables, manifest))
    }

    /// Opens the store of `generation`. `identity` must match the one with which it was created.
    pub fn open(
        disk: Arc<dyn Disk>,
        config: StoreConfig,
        identity: MemberIdentity,
        generation: u64,
    ) -> Result<(Self, OpenedStore), OpenError> {
        let (tables, manifest, opened) = load(&disk, config, identity, generation, 0)?;
        Ok((Self::from_parts(disk, tables, manifest), opened))
    }

    /// Checks the format version in the manifest of a generation, without writing anything. All other faults
    /// are left for [`Self::open`] to report.
    pub fn check_format(disk: &dyn Disk, generation: u64) -> Result<(), quorate_ids::UnsupportedFormat> {
        match Manifest::read(disk, generation) {
            Err(OpenError::Version(error)) => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns the log index of a generation's checkpoint, without loading the tables or writing anything.
    /// Returns `None` if the manifest is missing or unreadable.
    #[must_use]
    pub fn read_checkpoint_index(disk: &dyn Disk, generation: u64) -> Option<quorate_ids::LogIndex> {
        Some(Manifest::read(disk, generation).ok()??.manifest.meta.applied_index)
    }

    /// Returns the owner and the metadata of a generation's checkpoint, without loading the tables.
    pub fn read_checkpoint(
        disk: &dyn Disk,
        generation: u64,
    ) -> Result<(MemberIdentity, CheckpointMeta), OpenError> {
        let Manifest { identity, meta, .. } = existing_manifest(disk, generation)?;
        Ok((identity, meta))
    }

    /// Gives a store that is not open to the member `identity`, and replaces the caller's part of its
    /// checkpoint metadata. The change is atomic and durable, and rewrites only the manifest.
    pub fn reassign(
        disk: &dyn Disk,
        generation: u64,
        identity: MemberIdentity,
        metadata: bytes::Bytes,
    ) -> Result<(), OpenError> {
        let mut manifest = existing_manifest(disk, generation)?;
        (manifest.identity, manifest.meta.metadata) = (identity, metadata);
        manifest.counter += 1;
        Ok(manifest.commit(disk)?)
    }

    /// Creates an empty store on an in-memory disk, for tests and memory-only members.
    #[must_use]
    pub fn in_memory() -> Self {
        let identity =
            MemberIdentity { cluster: ClusterId(1), member: MemberId(1), incarnation: Incarnation(1) };
        Self::create(Arc::new(MemoryDisk::new()), StoreConfig::default(), identity, 0)
            .expect("a store can be created on an empty in-memory disk")
    }

    /// Switches this handle to the store of `generation`, which a transfer has installed. Reading an earlier
    /// location then fails with [`crate::BodyError::SegmentDeleted`], and any frozen memtable becomes
    /// invalid. The previous generation stays on disk until [`Self::remove_generation`] is called.
    pub fn replace_with(&self, generation: u64) -> Result<OpenedStore, OpenError> {
        let mut writer = self.background_writer();
        let (config, base) = {
            let tables = self.read();
            (tables.config.clone(), tables.segment_base + tables.next_segment_number)
        };
        let identity = self.durable_manifest().identity;
        let (new, manifest, opened) = load(&self.inner.disk, config, identity, generation, base)?;
        let old = {
            let mut durable = self.durable_manifest_mut();
            let mut tables = self.write();
            *writer = BackgroundWriter::new(&manifest);
            *self.corrupt_files() = CorruptFiles::default();
            self.begin_erasure(0);
            *durable = Arc::new(manifest);
            std::mem::replace(&mut *tables, new)
        };
        drop(writer);
        drop(old);
        Ok(opened)
    }

    /// Deletes the files of a generation that this store does not use. Returns false and deletes nothing
    /// while a pin or an export may still read from it.
    pub fn remove_generation(&self, generation: u64) -> Result<bool, StoreError> {
        let writer = self.background_writer();
        if writer.generation == generation {
            return Err(StoreError::Superseded { requested: generation, current: writer.generation });
        }
        // A later generation than the current one was received but never used, so it has no readers. Waiting
        // for pins in that case could keep a busy member from ever receiving another snapshot.
        if generation < writer.generation && !self.inner.pins.is_unpinned() {
            return Ok(false);
        }
        Self::erase(self.disk(), generation)?;
        Ok(true)
    }

    /// Deletes the files of a generation that is not open, for a member that discards its data. An
    /// interrupted call leaves no valid store behind and may be repeated.
    pub fn erase(disk: &dyn Disk, generation: u64) -> Result<(), StoreError> {
        let dir = generation_dir(generation);
        // Delete the manifest first: a directory without one is not a store, whatever else it contains.
        remove_if_exists(disk, &Manifest::path(generation))?;
        disk.sync_dir(&dir).or_else(ignore_not_found).map_err(|e| StoreError::io(&dir, e))?;
        for file_info in disk.list(&dir).map_err(|e| StoreError::io(&dir, e))? {
            remove_if_exists(disk, &file_info.path)?;
        }
        disk.sync_dir(&dir).or_else(ignore_not_found).map_err(|e| StoreError::io(&dir, e))
    }
}

fn existing_manifest(disk: &dyn Disk, generation: u64) -> Result<Manifest, OpenError> {
    let loaded = Manifest::read(disk, generation)?;
    loaded.map(|loaded| loaded.manifest).ok_or_else(|| OpenError::Missing { dir: generation_dir(generation) })
}

fn ignore_not_found(error: std::io::Error) -> std::io::Result<()> {
    if error.kind() == std::io::ErrorKind::NotFound { Ok(()) } else { Err(error) }
}

fn load(
    disk: &Arc<dyn Disk>,
    config: StoreConfig,
    identity: MemberIdentity,
    generation: u64,
    base: u32,
) -> Result<(Tables, Manifest, OpenedStore), OpenError> {
    let Some(LoadedManifest { manifest, corruption }) = Manifest::read(disk.as_ref(), generation)? else {
        return Err(OpenError::Missing { dir: generation_dir(generation) });
    };
    check_identity(&manifest, identity)?;
    check_segments(disk.as_ref(), &manifest)?;
    let segment_factory = SegmentFactory::new(disk.clone(), identity, generation);
    let mut tables = Tables::new(config, segment_factory, base);
    load_rows(disk.as_ref(), &manifest, &mut tables)?;
    open_paged(&manifest, &mut tables)?;
    for (&number, info) in &manifest.segments {
        let mut segment = Segment::new(tables.segment_factory.existing_segment(number, info.salt));
        (segment.weight_total, segment.weight_live) = (info.weight_total, info.weight_live);
        (segment.durable_bytes, segment.durable_records) = (info.len, info.records);
        tables.segments.insert(number, segment);
    }
    tables.next_segment_number = manifest.next_segment_number;
    // Modify the directory only after all checks have passed, so that a store that cannot be opened is left
    // unchanged.
    remove_unlisted_files(disk.as_ref(), &manifest)?;
    if corruption.is_some() {
        manifest.commit(disk.as_ref())?;
    }
    // A crashed process may have renamed the manifest without syncing the directory. It must be durable
    // before this process relies on it.
    disk.sync_dir(&generation_dir(generation)).map_err(|e| StoreError::io(&generation_dir(generation), e))?;
    let hashes = tables.table_ids().map(|table| (table, tables.hash(table))).collect();
    let opened = OpenedStore { meta: manifest.meta.clone(), hashes, repaired: corruption };
    Ok((tables, manifest, opened))
}

fn check_identity(manifest: &Manifest, expected: MemberIdentity) -> Result<(), OpenError> {
    let found = manifest.identity;
    let pairs = [
        ("cluster", found.cluster.0, expected.cluster.0),
        ("member", found.member.0, expected.member.0),
        ("incarnation", found.incarnation.0, expected.incarnation.0),
    ];
    match pairs.into_iter().find(|(_, found, expected)| found != expected) {
        None => Ok(()),
        Some((id_kind, found, expected)) => {
            Err(OpenError::Identity { path: Manifest::path(manifest.generation), id_kind, found, expected })
        }
    }
}

/// Checks that every segment exists and is long enough. The contents are verified when they are read.
fn check_segments(disk: &dyn Disk, manifest: &Manifest) -> Result<(), OpenError> {
    let dir = generation_dir(manifest.generation);
    let files = disk.list(&dir).map_err(|e| StoreError::io(&dir, e))?;
    let lengths: BTreeMap<&str, u64> = files.iter().map(|file| (file.path.as_str(), file.len)).collect();
    for (&number, info) in &manifest.segments {
        let path = format!("{dir}/{}", segment_name(number));
        let (offset, reason) = match lengths.get(path.as_str()) {
            Some(&len) if len >= u64::from(info.len) => continue,
            Some(&len) => (len, "the segment is shorter than the manifest records"),
            None => (0, "the file is listed in the manifest but is missing"),
        };
        return Err(StoreError::corrupt(&path, offset, reason).into());
    }
    Ok(())
}

fn load_rows(disk: &dyn Disk, manifest: &Manifest, tables: &mut Tables) -> Result<(), OpenError> {
    let mut merge = MergedRuns::open(disk, manifest.generation, &manifest.runs)?;
    let path = Manifest::path(manifest.generation);
    let mut building: Option<(TableId, TableRowsBuilder)> = None;
    let mut rows: BTreeMap<TableId, (TableRows, u128)> = BTreeMap::new();
    while merge.advance()? {
        let (table, key, value) = merge.current();
        let Some(value) = value else { continue };
        if let Some((finished_table, builder)) = building.take_if(|(current, _)| *current != table) {
            rows.insert(finished_table, builder.finish());
        }
        let (_, builder) = building.get_or_insert_with(|| (table, TableRowsBuilder::default()));
        builder.push(key, value).ok_or_else(|| StoreError::corrupt(&path, 0, "rows are out of order"))?;
    }
    if let Some((finished_table, builder)) = building {
        rows.insert(finished_table, builder.finish());
    }
    if let Some(table) = rows.keys().find(|table| !manifest.tables.contains_key(table)) {
        return Err(OpenError::Hash { path, table: table.0, found: rows[table].1, expected: 0 });
    }
    for (&table, info) in &manifest.tables {
        let (table_rows, hash) = rows.remove(&table).unwrap_or_default();
        if (table_rows.len(), hash) != (info.rows, info.hash) {
            return Err(OpenError::Hash { path, table: table.0, found: hash, expected: info.hash });
        }
        tables.rows.insert(table, table_rows);
        tables.hashes.insert(table, hash);
    }
    Ok(())
}

/// Sets up the paged tables: those that were paged at their first write, and those in the configuration that
/// have never been written.
fn open_paged(manifest: &Manifest, tables: &mut Tables) -> Result<(), OpenError> {
    let configured = tables.config.paged.clone();
    assert!(
        configured.iter().all(|table| table.0 & LEAF_DIRECTORY_BIT == 0),
        "the ID of a paged table must be below 0x80"
    );
    let new = configured.into_iter().filter(|table| !manifest.tables.contains_key(table));
    let paged: BTreeSet<TableId> = manifest.paged.iter().copied().chain(new).collect();
    let corrupt = || {
        let path = Manifest::path(manifest.generation);
        StoreError::corrupt(&path, 0, "the leaf directory of a paged table is inconsistent")
    };
    tables.open_paged(paged).ok_or_else(corrupt)?;
    Ok(())
}

/// Deletes all files in the generation's directory that the manifest does not list, and truncates the
/// preallocated space at the end of each segment. Existing segments are never extended after a restart, so
/// every restart would otherwise leak that space.
fn remove_unlisted_files(disk: &dyn Disk, manifest: &Manifest) -> Result<(), StoreError> {
    let dir = generation_dir(manifest.generation);
    let runs = manifest.runs.iter().map(|run| (run_name(run.number), None));
    let segments = manifest.segments.iter();
    let segments = segments.map(|(&number, info)| (segment_name(number), Some(u64::from(info.len))));
    let manifests = [MANIFEST_NAME, COPY_NAME].map(|name| (name.to_owned(), None));
    let expected_files: BTreeMap<String, Option<u64>> = runs.chain(segments).chain(manifests).collect();
    for file_info in disk.list(&dir).map_err(|e| StoreError::io(&dir, e))? {
        match expected_files.get(file_info.path.rsplit('/').next().unwrap_or_default()) {
            None => remove_if_exists(disk, &file_info.path)?,
            Some(Some(len)) if *len < file_info.len => {
                // A failure only wastes space, and the next start tries again.
                let _ = disk.open(&file_info.path, OpenMode::default()).and_then(|file| file.truncate(*len));
            }
            Some(_) => {}
        }
    }
    Ok(())
}
