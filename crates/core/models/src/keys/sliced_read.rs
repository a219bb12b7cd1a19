//! The interface of reads that run in slices, and a driver for callers that may block.

use bytes::Bytes;
use quorate_store::{BodyLocation, Store, Tables};

use super::query::{RANGE_SLICE_KEYS, unreadable_error};
use super::result::KeysError;

/// The size after which no further bodies are added to one [`ReadStep::NeedBodies`].
const REQUESTED_BYTES_MAX: usize = 1 << 20;
/// The number of single-key lookups that share one slice. Each may follow a version chain and copy a value.
pub(super) const LOOKUPS_PER_SLICE: usize = 16;

/// The outcome of one slice of a read.
#[derive(Clone, Debug, PartialEq)]
pub enum ReadStep<T> {
    /// One slice is complete. Call [`SlicedRead::step`] again.
    More,
    /// Load these bodies, pass each to [`SlicedRead::loaded`], and call [`SlicedRead::step`] again.
    NeedBodies(Vec<BodyLocation>),
    Done(T),
}

impl<T> ReadStep<T> {
    pub(super) fn map<U>(self, convert: impl FnOnce(T) -> U) -> ReadStep<U> {
        match self {
            Self::More => ReadStep::More,
            Self::NeedBodies(locations) => ReadStep::NeedBodies(locations),
            Self::Done(output) => ReadStep::Done(convert(output)),
        }
    }
}

/// A read that releases the tables' lock between bounded slices, and reports how much memory it holds.
///
/// Hold a [`Store::pin`] from before the read starts until the values of its output have been loaded.
pub trait SlicedRead {
    type Output;

    /// Runs the next slice, which visits about `budget` rows at most.
    fn step(&mut self, tables: &Tables, budget: usize) -> Result<ReadStep<Self::Output>, KeysError>;

    /// Supplies a requested body.
    fn loaded(&mut self, location: BodyLocation, body: Bytes);

    /// Returns the approximate memory of the results so far and of the bodies that were just requested. After
    /// the last step, it is the memory of the output.
    fn held_bytes(&self) -> usize;
}

/// Runs a read to its end without a memory limit. This may read from disk, so never call it while holding the
/// store's lock.
pub fn read_blocking<R: SlicedRead>(store: &Store, mut read: R) -> Result<R::Output, KeysError> {
    loop {
        let step = read.step(&store.read(), RANGE_SLICE_KEYS)?;
        match step {
            ReadStep::Done(output) => return Ok(output),
            ReadStep::More => {}
            ReadStep::NeedBodies(locations) => {
                for location in locations {
                    read.loaded(location, store.load(location).map_err(unreadable_error)?);
                }
            }
        }
    }
}

/// Returns as many of the first `locations` as one request for bodies may contain.
pub(super) fn first_bodies(locations: impl Iterator<Item = BodyLocation>) -> Vec<BodyLocation> {
    let mut bytes = 0;
    let fits = |location: &BodyLocation| {
        let fits = bytes < REQUESTED_BYTES_MAX;
        bytes += location.len as usize;
        fits
    };
    locations.take_while(fits).collect()
}

pub(super) fn bodies_bytes(locations: &[BodyLocation]) -> usize {
    locations.iter().map(|location| location.len as usize).sum()
}
