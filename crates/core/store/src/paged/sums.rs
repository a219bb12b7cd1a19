//! How many rows each leaf of a paged table has, in the leaves' order, with the sum over any number of the first ones.
//!
//! A tree by place. What holds: a node's `places` and `total` are the number and the sum of the counts below it; no
//! node but the root is empty; all counts are equally deep.

/// Counts, or nodes, that a node has at most.
const WIDTH_MAX: usize = 128;

enum Below {
    Counts(Vec<u32>),
    Nodes(Vec<Node>),
}

struct Node {
    places: usize,
    total: u64,
    below: Below,
}

/// A tree of row counts: sums over the first leaves in O(log n).
#[derive(Default)]
pub(crate) struct Sums {
    root: Node,
}

impl Default for Node {
    fn default() -> Self {
        Self { places: 0, total: 0, below: Below::Counts(Vec::new()) }
    }
}

impl Sums {
    /// How many counts there are.
    pub(crate) fn places(&self) -> usize {
        self.root.places
    }

    /// The sum of all counts.
    pub(crate) fn total(&self) -> u64 {
        self.root.total
    }

    /// The sum of the first `places` counts.
    pub(crate) fn before(&self, mut places: usize) -> u64 {
        assert!(places <= self.root.places);
        let (mut node, mut sum) = (&self.root, 0);
        loop {
            match &node.below {
                Below::Counts(counts) => {
                    return sum + counts[..places].iter().map(|&count| u64::from(count)).sum::<u64>();
                }
                Below::Nodes(nodes) => {
                    let mut at = 0;
                    while places > nodes[at].places {
                        places -= nodes[at].places;
                        sum += nodes[at].total;
                        at += 1;
                    }
                    node = &nodes[at];
                }
            }
        }
    }

    /// Adds a count before the one at `place`, or behind the last one.
    pub(crate) fn insert(&mut self, place: usize, count: u32) {
        assert!(place <= self.root.places);
        if let Some(right) = self.root.insert(place, count) {
            let left = std::mem::take(&mut self.root);
            self.root = Node::of(Below::Nodes(vec![left, right]));
        }
    }

    /// Removes the count at `place`.
    pub(crate) fn remove(&mut self, place: usize) -> u32 {
        assert!(place < self.root.places);
        let count = self.root.remove(place);
        while let Below::Nodes(nodes) = &mut self.root.below
            && nodes.len() == 1
        {
            self.root = nodes.pop().expect("one is there");
        }
        if self.root.places == 0 {
            self.root = Node::default();
        }
        count
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.root.memory_bytes()
    }
}

impl Node {
    fn of(below: Below) -> Self {
        let (places, total) = match &below {
            Below::Counts(counts) => (counts.len(), counts.iter().map(|&count| u64::from(count)).sum()),
            Below::Nodes(nodes) => {
                (nodes.iter().map(|node| node.places).sum(), nodes.iter().map(|node| node.total).sum())
            }
        };
        Self { places, total, below }
    }

    /// The right part of this node, where it became too wide.
    fn insert(&mut self, mut place: usize, count: u32) -> Option<Self> {
        let is_last = place == self.places;
        self.places += 1;
        self.total += u64::from(count);
        let width = match &mut self.below {
            Below::Counts(counts) => {
                counts.insert(place, count);
                counts.len()
            }
            Below::Nodes(nodes) => {
                let mut at = 0;
                while place > nodes[at].places {
                    place -= nodes[at].places;
                    at += 1;
                }
                if let Some(right) = nodes[at].insert(place, count) {
                    nodes.insert(at + 1, right);
                }
                nodes.len()
            }
        };
        if width <= WIDTH_MAX {
            return None;
        }
        // Leaves that are added in order leave full nodes behind.
        let cut = if is_last { width - 1 } else { width / 2 };
        let right = match &mut self.below {
            Below::Counts(counts) => Below::Counts(counts.split_off(cut)),
            Below::Nodes(nodes) => Below::Nodes(nodes.split_off(cut)),
        };
        let right = Self::of(right);
        self.places -= right.places;
        self.total -= right.total;
        Some(right)
    }

    fn remove(&mut self, mut place: usize) -> u32 {
        let count = match &mut self.below {
            Below::Counts(counts) => counts.remove(place),
            Below::Nodes(nodes) => {
                let mut at = 0;
                while place >= nodes[at].places {
                    place -= nodes[at].places;
                    at += 1;
                }
                let count = nodes[at].remove(place);
                if nodes[at].places == 0 {
                    nodes.remove(at);
                }
                count
            }
        };
        self.places -= 1;
        self.total -= u64::from(count);
        count
    }

    fn memory_bytes(&self) -> usize {
        match &self.below {
            Below::Counts(counts) => counts.capacity() * size_of::<u32>(),
            Below::Nodes(nodes) => {
                let below: usize = nodes.iter().map(Self::memory_bytes).sum();
                nodes.capacity() * size_of::<Self>() + below
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_are_those_of_a_plain_list_over_several_levels() {
        let (mut sums, mut list, mut random) = (Sums::default(), Vec::<u32>::new(), 7u64);
        let mut draw = |below: usize| {
            random = random.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
            ((random >> 33) as usize) % below
        };
        for round in 0..60_000 {
            let shrinks = (round / 20_000) == 1;
            if !list.is_empty() && draw(10) < if shrinks { 9 } else { 2 } {
                let place = draw(list.len());
                assert_eq!(sums.remove(place), list.remove(place));
            } else {
                // A part of them at the end, as in a table that grows there.
                let place = if draw(2) == 0 { list.len() } else { draw(list.len() + 1) };
                let count = draw(1000) as u32;
                sums.insert(place, count);
                list.insert(place, count);
            }
            assert_eq!(sums.places(), list.len());
            if round % 97 == 0 {
                let places = draw(list.len() + 1);
                let expected: u64 = list[..places].iter().map(|&count| u64::from(count)).sum();
                assert_eq!(sums.before(places), expected);
                assert_eq!(sums.total(), list.iter().map(|&count| u64::from(count)).sum::<u64>());
            }
        }
        (0..list.len()).for_each(|_| {
            sums.remove(0);
        });
        assert_eq!((sums.places(), sums.total(), sums.before(0)), (0, 0, 0));
    }
}
