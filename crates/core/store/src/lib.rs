//! Ordered tables: the one place where models keep their state.
//!
//! A table maps a key to a *row* (short bytes, held in memory) and, where there is one, to a *body* (any bytes, held
//! in an append-only segment). Invariants:
//!
//! - A body is never changed. A record is appended once, under one or two owners (table and key), and is alive while
//!   an owner's row points at it.
//! - Rows change only inside `apply`, one command at a time, under the write lock; readers hold the read lock briefly
//!   and resume by key. A location may be put only in the lock hold in which it was read or appended: records move.
//! - What is appended and changed is in the *front*, in memory, until a checkpoint has made it durable.
//! - What two members hold at one applied index is equal, table by table; [`Tables::hash`] says so in O(1).
//! - Locks are taken in this order: the keeper's (background work), the durable manifest's, the tables', that of the
//!   leaves in memory. No disk is waited for with a lock of the last three held.
//! - A table larger than memory is *paged* (`paged`): what it takes to read a row may have to be loaded first.
//!
//! The files are described in `docs/formats/store.md`.

#![forbid(unsafe_code)]

mod backup;
mod checkpoint;
mod config;
mod error;
mod fields;
mod front;
mod guard;
mod hash;
mod manifest;
mod mend;
pub mod mutants;
mod open;
pub mod ordered;
mod paced;
mod paged;
mod pins;
mod read;
mod record;
mod rewrite;
mod rows;
mod run;
mod runs;
mod scan;
mod segment;
mod suspects;
mod tables;
mod transfer;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockWriteGuard};

use quorate_disk::Disk;
use quorate_ids::LogIndex;

pub use backup::{BACKUP_MAGIC, Backup, BackupError};
use checkpoint::Keeper;
pub use checkpoint::{Durable, Frozen};
pub use config::{
    BODY_BYTES_MAX, KEY_BYTES_MAX, METADATA_BYTES_MAX, PIECE_BYTES, Pace, ROW_BYTES_MAX, StoreConfig,
    Unpaced, generation_folder,
};
pub use error::{BodyError, OpenError, StoreError};
pub use guard::{TablesReadGuard, TablesWriteGuard};
use manifest::Manifest;
pub use mend::{MendError, Verified, Wanted};
pub use open::Opened;
pub use paged::{Cold, FoldStep, PAGED_KEY_BYTES_MAX, Row};
pub use pins::Pin;
use pins::Pins;
pub use quorate_ids::MemberIdentity;
pub use record::FetchedRecord;
pub use rewrite::{DamagedRecord, RewriteStep};
pub use runs::MergeStep;
use suspects::Suspects;
pub use tables::{Body, CheckpointMeta, Entry, Tables, TablesMemory};
pub use transfer::{Chunk, Export, ExportFile, Incoming, IncomingError};

/// A table's number. Models own ranges of them; see `quorate_models`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TableId(pub u8);

/// Which command wrote a record, and which of that command's records it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stamp {
    pub index: LogIndex,
    pub place: u32,
}

/// Where a body lies: segment, offset of its record in it, and the body's length in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Location {
    pub segment: u32,
    pub offset: u32,
    pub len: u32,
}

/// Who a record belongs to: a row of one table and, where the same body serves two tables, of a second.
#[derive(Clone, Copy, Debug)]
pub struct Owners<'a> {
    pub first: (TableId, &'a [u8]),
    pub second: Option<(TableId, &'a [u8])>,
}

impl<'a> Owners<'a> {
    fn iter(self) -> impl Iterator<Item = (TableId, &'a [u8])> {
        std::iter::once(self.first).chain(self.second)
    }

    fn contains(self, table: TableId, key: &[u8]) -> bool {
        self.iter().any(|owner| owner == (table, key))
    }
}

/// The tables of one member, shared between the apply stage, readers and background work. Clones share them.
#[derive(Clone)]
pub struct Store {
    shared: Arc<Shared>,
}

struct Shared {
    disk: Arc<dyn Disk>,
    keeper: Mutex<Keeper>,
    durable: RwLock<Arc<Manifest>>,
    tables: RwLock<Tables>,
    pins: Arc<Pins>,
    suspects: Mutex<Suspects>,
}

impl Store {
    fn assemble(disk: Arc<dyn Disk>, tables: Tables, manifest: Manifest) -> Self {
        let shared = Shared {
            disk,
            keeper: Mutex::new(Keeper::new(&manifest)),
            durable: RwLock::new(Arc::new(manifest)),
            tables: RwLock::new(tables),
            pins: Arc::default(),
            suspects: Mutex::default(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Locks for reading. Hold it for at most a few hundred keys or 50 us, then resume by key.
    ///
    /// # Panics
    /// In builds with debug assertions, if this thread already holds the lock. Other builds may deadlock instead.
    #[must_use]
    #[track_caller]
    pub fn read(&self) -> TablesReadGuard<'_> {
        TablesReadGuard::acquire(&self.shared.tables)
    }

    /// Locks for writing: the apply stage, for one slice of a command.
    ///
    /// # Panics
    /// In builds with debug assertions, if this thread already holds the lock. Other builds may deadlock instead.
    #[must_use]
    #[track_caller]
    pub fn write(&self) -> TablesWriteGuard<'_> {
        TablesWriteGuard::acquire(&self.shared.tables)
    }

    /// Whether nobody holds the tables' lock at this moment.
    #[must_use]
    pub fn is_unlocked(&self) -> bool {
        self.shared.tables.try_write().is_ok()
    }

    /// Keeps every file that a location read from now on can name. Take it before reading rows.
    #[must_use]
    pub fn pin(&self) -> Pin {
        self.shared.pins.pin()
    }

    /// How many pins there are.
    #[must_use]
    pub fn pins_held(&self) -> u64 {
        self.shared.pins.count()
    }

    /// About how many bytes its records and rows take on a disk, with those that are not written yet.
    #[must_use]
    pub fn data_bytes(&self) -> u64 {
        const ROW_BYTES: u64 = 64;
        let tables = self.read();
        tables.record_bytes().0 + ROW_BYTES * tables.rows.values().map(rows::Rows::len).sum::<u64>()
    }

    /// Bytes in the front that fills; see [`Tables::front_bytes`].
    #[must_use]
    pub fn front_bytes(&self) -> u64 {
        self.read().front_bytes()
    }

    /// Bytes that may still be admitted; see [`Tables::front_room`].
    #[must_use]
    pub fn front_room(&self) -> u64 {
        self.read().front_room()
    }

    /// True while the segments hold more than twice what is needed of them: rewriting must not fall behind any further.
    #[must_use]
    pub fn is_mostly_dead(&self) -> bool {
        self.read().is_mostly_dead()
    }

    /// True where the next checkpoint gives a segment up.
    #[must_use]
    pub fn has_vacated(&self) -> bool {
        !self.read().front.vacated.is_empty()
    }

    fn keeper(&self) -> MutexGuard<'_, Keeper> {
        self.shared.keeper.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn durable(&self) -> Arc<Manifest> {
        self.shared.durable.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn durable_mut(&self) -> RwLockWriteGuard<'_, Arc<Manifest>> {
        self.shared.durable.write().unwrap_or_else(PoisonError::into_inner)
    }

    fn disk(&self) -> &dyn Disk {
        self.shared.disk.as_ref()
    }
}
