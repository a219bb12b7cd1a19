//! Bits that flip at rest.

use super::state::InodeId;
use super::{SimDisk, State};
use crate::rng::Rng;

/// Which bytes of a file rot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rot {
    AnyByte,
    /// One that is not zero.
    WrittenByte,
}

/// A bit at rest.
#[derive(Clone, Debug)]
pub struct Spot {
    pub path: String,
    inode: InodeId,
    pub offset: u64,
    bit: u8,
}

impl SimDisk {
    /// Flips a bit at rest in a file whose path `wanted` accepts; says which file and offset, if one was found.
    pub fn rot(&self, what: Rot, wanted: &dyn Fn(&str) -> bool) -> Option<(String, u64)> {
        let spot = self.spot(what, wanted)?;
        self.flip(&spot).then_some((spot.path, spot.offset))
    }

    /// Flips one bit of the given bytes of a file, which must be at rest.
    pub fn rot_within(&self, path: &str, bytes: std::ops::Range<u64>, rng: &mut Rng) -> Option<u64> {
        let inode = *self.lock().names.view.names.get(path)?;
        let (offset, bit) = (rng.between(bytes.start, bytes.end - 1), rng.below(8) as u8);
        self.flip(&Spot { path: path.to_owned(), inode, offset, bit }).then_some(offset)
    }

    /// Chooses a bit at rest in a file whose path `wanted` accepts.
    pub fn spot(&self, what: Rot, wanted: &dyn Fn(&str) -> bool) -> Option<Spot> {
        let mut state = self.lock();
        let State { names, inodes, rng, .. } = &mut *state;
        let found: Vec<(&String, InodeId)> =
            names.view.names.iter().filter(|(p, _)| wanted(p)).map(|(p, i)| (p, *i)).collect();
        if found.is_empty() {
            return None;
        }
        let (path, inode) = *rng.pick(&found);
        let view = &inodes.get(&inode)?.view;
        if view.len() == 0 {
            return None;
        }
        let (mut offset, bit) = (rng.below(view.len()), rng.below(8) as u8);
        if what == Rot::WrittenByte {
            // Most of a file is reserved ahead, and zero.
            offset = view.written(&mut |count| rng.below(count))?;
        }
        Some(Spot { path: path.clone(), inode, offset, bit })
    }

    /// Flips the bit; false where its file is gone or has another name by now, or nothing was ever written there.
    pub fn flip(&self, spot: &Spot) -> bool {
        let mut state = self.lock();
        let State { names, inodes, counts, .. } = &mut *state;
        if names.view.names.get(&spot.path) != Some(&spot.inode) {
            return false;
        }
        let Some(inode) = inodes.get_mut(&spot.inode) else { return false };
        if !inode.view.flip(spot.offset, spot.bit) {
            return false;
        }
        inode.durable.flip(spot.offset, spot.bit);
        counts.bits_flipped += 1;
        true
    }
}
