//! Bit rot: flips bits in stored data.

use super::state::InodeId;
use super::{DiskState, SimDisk};
use crate::rng::Rng;

/// The bytes of a file that are candidates for a bit flip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BitRotTarget {
    AnyByte,
    /// Only non-zero bytes.
    WrittenByte,
}

/// The location of a stored bit.
#[derive(Clone, Debug)]
pub struct BitLocation {
    pub path: String,
    inode: InodeId,
    pub offset: u64,
    bit: u8,
}

impl SimDisk {
    /// Flips a bit in a file whose path `path_filter` accepts. Returns the path and offset if a bit was
    /// flipped.
    pub fn flip_random_bit(
        &self,
        target: BitRotTarget,
        path_filter: &dyn Fn(&str) -> bool,
    ) -> Option<(String, u64)> {
        let location = self.choose_bit(target, path_filter)?;
        self.flip(&location).then_some((location.path, location.offset))
    }

    /// Flips one bit within a byte range of a file. The range must have no writes in flight.
    pub fn flip_bit_within(&self, path: &str, bytes: std::ops::Range<u64>, rng: &mut Rng) -> Option<u64> {
        let inode = *self.lock().names.view.names.get(path)?;
        let (offset, bit) = (rng.between(bytes.start, bytes.end - 1), rng.below(8) as u8);
        self.flip(&BitLocation { path: path.to_owned(), inode, offset, bit }).then_some(offset)
    }

    /// Chooses a bit in a file whose path `path_filter` accepts.
    pub fn choose_bit(
        &self,
        target: BitRotTarget,
        path_filter: &dyn Fn(&str) -> bool,
    ) -> Option<BitLocation> {
        let mut state = self.lock();
        let DiskState { names, inodes, rng, .. } = &mut *state;
        let candidates: Vec<(&String, InodeId)> =
            names.view.names.iter().filter(|(p, _)| path_filter(p)).map(|(p, i)| (p, *i)).collect();
        if candidates.is_empty() {
            return None;
        }
        let (path, inode) = *rng.pick(&candidates);
        let view = &inodes.get(&inode)?.view;
        if view.len() == 0 {
            return None;
        }
        let (mut offset, bit) = (rng.below(view.len()), rng.below(8) as u8);
        if target == BitRotTarget::WrittenByte {
            // Most of a file is preallocated and zero.
            offset = view.random_nonzero_offset(&mut |count| rng.below(count))?;
        }
        Some(BitLocation { path: path.clone(), inode, offset, bit })
    }

    /// Flips the bit. Returns false if its file was removed or renamed, or if nothing was ever written there.
    pub fn flip(&self, location: &BitLocation) -> bool {
        let mut state = self.lock();
        let DiskState { names, inodes, counts, .. } = &mut *state;
        if names.view.names.get(&location.path) != Some(&location.inode) {
            return false;
        }
        let Some(inode) = inodes.get_mut(&location.inode) else { return false };
        if !inode.view.flip(location.offset, location.bit) {
            return false;
        }
        inode.durable.flip(location.offset, location.bit);
        counts.bits_flipped += 1;
        true
    }
}
