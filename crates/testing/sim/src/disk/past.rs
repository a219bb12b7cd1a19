//! What a disk held at an earlier moment, to be put back: an old image, or the snapshot of a virtual machine.

use std::collections::BTreeMap;

use super::image::Image;
use super::state::{Inode, InodeId, Names, Tree};
use super::{SimDisk, State};

/// All files of a disk at one moment.
#[derive(Clone, PartialEq)]
pub struct Past {
    tree: Tree,
    images: BTreeMap<InodeId, Image>,
}

impl SimDisk {
    /// What a member would find that started now.
    #[must_use]
    pub fn remember(&self) -> Past {
        let state = self.lock();
        let tree = state.names.view.clone();
        let images = tree.names.values().map(|inode| (*inode, state.inodes[inode].view.clone())).collect();
        Past { tree, images }
    }

    /// What a loss of power at `at` may leave, by the luck of this call. Nothing is lost yet.
    #[must_use]
    pub fn if_power_fails(&self, at: u64) -> Past {
        let mut state = self.lock();
        let State { names, inodes, rng, .. } = &mut *state;
        let mut names = names.clone();
        names.power_loss(at, rng);
        let mut left = |id: &InodeId| {
            let mut inode = inodes[id].clone();
            inode.power_loss(at, rng);
            inode.view
        };
        let images = names.view.names.values().map(|id| (*id, left(id))).collect();
        Past { tree: names.view, images }
    }

    /// Puts the past in the place of what there is. Nobody may have a file open.
    pub fn go_back_to(&self, past: &Past) {
        let mut state = self.lock();
        state.names = Names::of(past.tree.clone());
        let inode = |image: &Image| Inode { view: image.clone(), durable: image.clone(), ..Inode::default() };
        state.inodes = past.images.iter().map(|(id, image)| (*id, inode(image))).collect();
        state.epoch += 1;
    }
}
