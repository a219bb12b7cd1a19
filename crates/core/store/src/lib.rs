//! Ordered tables, in which the models keep all of their state.
//!
//! A table maps a key to a *row* (a short value held in memory) and optionally to a *body* (an arbitrary
//! value stored in an append-only segment).
//!
//! Invariants:
//!
//! - Bodies are immutable. A body is appended once, as a record with one or two owners (each a table and
//!   key). The record is live while an owner's row points to it.
//! - Rows change only inside `apply`, one command at a time, under the write lock. Readers hold the read lock
//!   briefly and resume by key. Records can move, so a body location may be stored in a row only while
//!   holding the same lock under which it was read or appended.
//! - The changes of a *step* ([`Tables::begin_step`]) can be rolled back until it ends.
//! - Appended bodies and changed rows stay in the *memtable* until a checkpoint has made them durable.
//! - Two members at the same applied index have equal tables. [`Tables::hash`] allows comparing them in O(1).
//! - The lock order is: background writer, durable manifest, tables, leaf cache. No thread waits for the disk
//!   while holding one of the last three.
//! - A table that may outgrow memory is *paged* (see the `paged` module). Reading one of its rows may first
//!   require loading a leaf from disk.
//!
//! `docs/formats/store.md` describes the files.

#![forbid(unsafe_code)]

mod backup;
mod checkpoint;
mod config;
mod corrupt_files;
mod erasure;
mod error;
mod fields;
mod guard;
mod hash;
mod manifest;
mod memtable;
mod merge;
mod meter;
pub mod mutants;
mod open;
pub mod ordered;
mod paced;
mod paged;
mod pins;
mod read;
mod record;
mod repair;
mod rewrite;
mod rows;
mod run;
mod scan;
mod segment;
mod tables;
mod transfer;
mod undo;

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockWriteGuard};

use quorate_disk::Disk;
use quorate_ids::LogIndex;

pub use backup::{BACKUP_MAGIC, Backup, BackupError};
use checkpoint::BackgroundWriter;
pub use checkpoint::{DurableCheckpoint, PendingCheckpoint};
pub use config::{
    BODY_BYTES_MAX, CHUNK_BYTES, KEY_BYTES_MAX, METADATA_BYTES_MAX, ROW_BYTES_MAX, StoreConfig, Unpaced,
    WritePacer, generation_dir,
};
use corrupt_files::CorruptFiles;
pub use erasure::ErasureStep;
pub use error::{BodyError, OpenError, StoreError};
pub use guard::{TablesReadGuard, TablesWriteGuard};
use manifest::Manifest;
pub use merge::MergeStep;
pub use meter::{StepBudget, StepOverBudget, Work, WorkKind};
pub use open::OpenedStore;
pub use paged::{FoldStep, MissingLeaf, OwnedRow, PAGED_KEY_BYTES_MAX};
pub use pins::Pin;
use pins::PinRegistry;
pub use quorate_ids::MemberIdentity;
pub use record::FetchedRecord;
pub use repair::{RepairError, UnreadableRecord, VerifyResult};
pub use rewrite::{CorruptRecord, RewriteStep};
pub use tables::{CheckpointMeta, ResidentBody, RowRef, Tables, TablesMemory};
pub use transfer::{CheckpointExport, ExportFile, FileChunk, IncomingCheckpoint, ReceiveError};

/// The ID of a table. Each model owns a range of IDs; see `quorate_models`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TableId(pub u8);

/// Identifies a record on all members, by the log index of the command that wrote it and its ordinal among
/// that command's records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RecordStamp {
    pub index: LogIndex,
    pub ordinal: u32,
}

/// The location of a body: its segment, the offset of its record in that segment, and its length in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BodyLocation {
    pub segment: u32,
    pub offset: u32,
    pub len: u32,
}

/// The rows that own a record. There is a second owner if two tables share the body.
#[derive(Clone, Copy, Debug)]
pub struct RecordOwners<'a> {
    pub first: (TableId, &'a [u8]),
    pub second: Option<(TableId, &'a [u8])>,
}

impl<'a> RecordOwners<'a> {
    fn iter(self) -> impl Iterator<Item = (TableId, &'a [u8])> {
        std::iter::once(self.first).chain(self.second)
    }

    fn contains(self, table: TableId, key: &[u8]) -> bool {
        self.iter().any(|owner| owner == (table, key))
    }
}

/// The tables of one member, shared by the apply stage, readers and background work. Clones refer to the same
/// store.
#[derive(Clone)]
pub struct Store {
    inner: Arc<StoreInner>,
}

/// The state that all clones of a [`Store`] share.
struct StoreInner {
    disk: Arc<dyn Disk>,
    background_writer: Mutex<BackgroundWriter>,
    durable_manifest: RwLock<Arc<Manifest>>,
    tables: RwLock<Tables>,
    pins: Arc<PinRegistry>,
    corrupt_files: Mutex<CorruptFiles>,
    /// The number that was last passed to [`Store::begin_erasure`], or 0.
    requested_erasure: AtomicU64,
}

impl Store {
    fn from_parts(disk: Arc<dyn Disk>, tables: Tables, manifest: Manifest) -> Self {
        let inner = StoreInner {
            disk,
            background_writer: Mutex::new(BackgroundWriter::new(&manifest)),
            durable_manifest: RwLock::new(Arc::new(manifest)),
            tables: RwLock::new(tables),
            pins: Arc::default(),
            corrupt_files: Mutex::default(),
            requested_erasure: AtomicU64::new(0),
        };
        Self { inner: Arc::new(inner) }
    }

    /// Locks the tables for reading. Hold the lock for at most a few hundred keys or 50 us, then resume by
    /// key.
    ///
    /// # Panics
    /// If this thread already holds the lock.
    #[must_use]
    #[track_caller]
    pub fn read(&self) -> TablesReadGuard<'_> {
        TablesReadGuard::acquire(&self.inner.tables)
    }

    /// Like [`Self::read`], but returns `None` instead of waiting for a writer.
    #[must_use]
    #[track_caller]
    pub fn try_read(&self) -> Option<TablesReadGuard<'_>> {
        TablesReadGuard::try_acquire(&self.inner.tables)
    }

    /// Locks the tables for writing. The apply stage holds the lock for one slice of a command.
    ///
    /// # Panics
    /// If this thread already holds the lock.
    #[must_use]
    #[track_caller]
    pub fn write(&self) -> TablesWriteGuard<'_> {
        TablesWriteGuard::acquire(&self.inner.tables)
    }

    /// Returns whether the tables' lock is currently free.
    #[must_use]
    pub fn is_unlocked(&self) -> bool {
        self.inner.tables.try_write().is_ok()
    }

    /// Returns a pin that prevents the deletion of any file that a subsequently read location may refer to.
    /// Take it before reading rows.
    #[must_use]
    pub fn pin(&self) -> Pin {
        self.inner.pins.pin()
    }

    /// Returns the number of pins that are held.
    #[must_use]
    pub fn pins_held(&self) -> u64 {
        self.inner.pins.count()
    }

    /// Estimates the disk space used by records and rows, including those that are not written yet.
    #[must_use]
    pub fn data_bytes(&self) -> u64 {
        const ROW_BYTES: u64 = 64;
        let tables = self.read();
        tables.record_bytes().0 + ROW_BYTES * tables.rows.values().map(rows::TableRows::len).sum::<u64>()
    }

    /// Returns the size of the active memtable; see [`Tables::memtable_bytes`].
    #[must_use]
    pub fn memtable_bytes(&self) -> u64 {
        self.read().memtable_bytes()
    }

    /// Returns the number of bytes that can still be admitted; see [`Tables::memtable_free_bytes`].
    #[must_use]
    pub fn memtable_free_bytes(&self) -> u64 {
        self.read().memtable_free_bytes()
    }

    /// Returns whether the segments hold more than twice their live data, in which case rewriting must not
    /// fall further behind.
    #[must_use]
    pub fn is_mostly_dead(&self) -> bool {
        self.read().is_mostly_dead()
    }

    /// Returns whether the next checkpoint will free a segment.
    #[must_use]
    pub fn has_vacated_segments(&self) -> bool {
        !self.read().memtable.vacated.is_empty()
    }

    fn background_writer(&self) -> MutexGuard<'_, BackgroundWriter> {
        self.inner.background_writer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn durable_manifest(&self) -> Arc<Manifest> {
        self.inner.durable_manifest.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn durable_manifest_mut(&self) -> RwLockWriteGuard<'_, Arc<Manifest>> {
        self.inner.durable_manifest.write().unwrap_or_else(PoisonError::into_inner)
    }

    fn disk(&self) -> &dyn Disk {
        self.inner.disk.as_ref()
    }
}
