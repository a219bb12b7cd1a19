//! Snapshots of a disk that can be restored later, to simulate an old disk image or a virtual machine
//! snapshot.

use std::collections::BTreeMap;

use super::image::FileImage;
use super::state::{DirTree, Inode, InodeId, Namespace};
use super::{DiskState, SimDisk};

/// All files of a disk at one point in time.
#[derive(Clone, PartialEq)]
pub struct DiskSnapshot {
    tree: DirTree,
    images: BTreeMap<InodeId, FileImage>,
}

impl DiskSnapshot {
    /// Returns the path of a file that contains `bytes`.
    #[must_use]
    pub fn find(&self, bytes: &[u8]) -> Option<&str> {
        let contains = |image: &FileImage| {
            let mut contents = vec![0; image.len() as usize];
            image.read(&mut contents, 0);
            // This uses the standard library's search, which is optimised even in a debug build.
            let mut rest = &contents[..];
            while std::io::BufRead::skip_until(&mut rest, bytes[0]).is_ok_and(|skipped| skipped > 0) {
                if rest.starts_with(&bytes[1..]) {
                    return true;
                }
            }
            false
        };
        self.tree
            .names
            .iter()
            .find(|(_, inode)| contains(&self.images[*inode]))
            .map(|(path, _)| path.as_str())
    }
}

impl SimDisk {
    /// Returns the contents that a member would find if it started now.
    #[must_use]
    pub fn snapshot(&self) -> DiskSnapshot {
        let state = self.lock();
        let tree = state.names.view.clone();
        let images = tree.names.values().map(|inode| (*inode, state.inodes[inode].view.clone())).collect();
        DiskSnapshot { tree, images }
    }

    /// Returns one random outcome of a power loss at `at`, without changing the disk's contents.
    #[must_use]
    pub fn snapshot_after_power_loss(&self, at: u64) -> DiskSnapshot {
        let mut state = self.lock();
        let DiskState { names, inodes, rng, .. } = &mut *state;
        let mut names = names.clone();
        names.simulate_power_loss(at, rng);
        let mut surviving = |id: &InodeId| {
            let mut inode = inodes[id].clone();
            inode.simulate_power_loss(at, rng);
            inode.view
        };
        let images = names.view.names.values().map(|id| (*id, surviving(id))).collect();
        DiskSnapshot { tree: names.view, images }
    }

    /// Replaces the disk's contents with a snapshot. No file may be open.
    pub fn restore(&self, snapshot: &DiskSnapshot) {
        let mut state = self.lock();
        state.names = Namespace::from_tree(snapshot.tree.clone());
        let inode =
            |image: &FileImage| Inode { view: image.clone(), durable: image.clone(), ..Inode::default() };
        state.inodes = snapshot.images.iter().map(|(id, image)| (*id, inode(image))).collect();
        // The snapshot may come from another disk.
        state.next_inode = snapshot.images.keys().map(|id| id + 1).fold(state.next_inode, InodeId::max);
        state.epoch += 1;
    }
}
