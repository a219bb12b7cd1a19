//! The row count of each leaf of a paged table, in key order, with efficient prefix sums.
//!
//! The counts are stored in a tree indexed by position. Invariants: a node's `len` and `total` are the number
//! and the sum of the counts below it; only the root may be empty; all counts are at the same depth.

/// The maximum number of counts or child nodes in a node.
const WIDTH_MAX: usize = 128;

/// The contents of a node: counts at the lowest level, and child nodes above it.
enum SumChildren {
    Counts(Vec<u32>),
    Nodes(Vec<SumNode>),
}

/// A subtree, with the number (`len`) and the sum (`total`) of the counts in it.
struct SumNode {
    len: usize,
    total: u64,
    children: SumChildren,
}

/// A tree of row counts that computes prefix sums in O(log n).
#[derive(Default)]
pub(crate) struct PrefixSums {
    root: SumNode,
}

impl Default for SumNode {
    fn default() -> Self {
        Self { len: 0, total: 0, children: SumChildren::Counts(Vec::new()) }
    }
}

impl PrefixSums {
    /// Returns the number of counts.
    pub(crate) fn len(&self) -> usize {
        self.root.len
    }

    /// Returns the sum of all counts.
    pub(crate) fn total(&self) -> u64 {
        self.root.total
    }

    /// Returns the sum of the first `len` counts.
    pub(crate) fn prefix_sum(&self, mut len: usize) -> u64 {
        assert!(len <= self.root.len);
        let (mut node, mut sum) = (&self.root, 0);
        loop {
            match &node.children {
                SumChildren::Counts(counts) => {
                    return sum + counts[..len].iter().map(|&count| u64::from(count)).sum::<u64>();
                }
                SumChildren::Nodes(nodes) => {
                    let mut at = 0;
                    while len > nodes[at].len {
                        len -= nodes[at].len;
                        sum += nodes[at].total;
                        at += 1;
                    }
                    node = &nodes[at];
                }
            }
        }
    }

    /// Inserts a count at `position`, which may be the end.
    pub(crate) fn insert(&mut self, position: usize, count: u32) {
        assert!(position <= self.root.len);
        if let Some(right) = self.root.insert(position, count) {
            let left = std::mem::take(&mut self.root);
            self.root = SumNode::from_children(SumChildren::Nodes(vec![left, right]));
        }
    }

    /// Removes and returns the count at `position`.
    pub(crate) fn remove(&mut self, position: usize) -> u32 {
        assert!(position < self.root.len);
        let count = self.root.remove(position);
        while let SumChildren::Nodes(nodes) = &mut self.root.children
            && nodes.len() == 1
        {
            self.root = nodes.pop().expect("the node has exactly one child");
        }
        if self.root.len == 0 {
            self.root = SumNode::default();
        }
        count
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.root.memory_bytes()
    }
}

impl SumNode {
    fn from_children(children: SumChildren) -> Self {
        let (len, total) = match &children {
            SumChildren::Counts(counts) => (counts.len(), counts.iter().map(|&count| u64::from(count)).sum()),
            SumChildren::Nodes(nodes) => {
                (nodes.iter().map(|node| node.len).sum(), nodes.iter().map(|node| node.total).sum())
            }
        };
        Self { len, total, children }
    }

    /// Inserts a count. If this node overflows, splits it and returns the right part.
    fn insert(&mut self, mut position: usize, count: u32) -> Option<Self> {
        let is_last = position == self.len;
        self.len += 1;
        self.total += u64::from(count);
        let width = match &mut self.children {
            SumChildren::Counts(counts) => {
                counts.insert(position, count);
                counts.len()
            }
            SumChildren::Nodes(nodes) => {
                let mut at = 0;
                while position > nodes[at].len {
                    position -= nodes[at].len;
                    at += 1;
                }
                if let Some(right) = nodes[at].insert(position, count) {
                    nodes.insert(at + 1, right);
                }
                nodes.len()
            }
        };
        if width <= WIDTH_MAX {
            return None;
        }
        // Split at the end when appending, so that sequential inserts leave full nodes behind.
        let split_at = if is_last { width - 1 } else { width / 2 };
        let right = match &mut self.children {
            SumChildren::Counts(counts) => SumChildren::Counts(counts.split_off(split_at)),
            SumChildren::Nodes(nodes) => SumChildren::Nodes(nodes.split_off(split_at)),
        };
        let right = Self::from_children(right);
        self.len -= right.len;
        self.total -= right.total;
        Some(right)
    }

    fn remove(&mut self, mut position: usize) -> u32 {
        let count = match &mut self.children {
            SumChildren::Counts(counts) => counts.remove(position),
            SumChildren::Nodes(nodes) => {
                let mut at = 0;
                while position >= nodes[at].len {
                    position -= nodes[at].len;
                    at += 1;
                }
                let count = nodes[at].remove(position);
                if nodes[at].len == 0 {
                    nodes.remove(at);
                }
                count
            }
        };
        self.len -= 1;
        self.total -= u64::from(count);
        count
    }

    fn memory_bytes(&self) -> usize {
        match &self.children {
            SumChildren::Counts(counts) => counts.capacity() * size_of::<u32>(),
            SumChildren::Nodes(nodes) => {
                let children_bytes: usize = nodes.iter().map(Self::memory_bytes).sum();
                nodes.capacity() * size_of::<Self>() + children_bytes
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_sums_match_plain_list_over_several_levels() {
        let (mut sums, mut list, mut random) = (PrefixSums::default(), Vec::<u32>::new(), 7u64);
        let mut draw = |limit: usize| {
            random = random.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
            ((random >> 33) as usize) % limit
        };
        for round in 0..60_000 {
            let shrinks = (round / 20_000) == 1;
            if !list.is_empty() && draw(10) < if shrinks { 9 } else { 2 } {
                let position = draw(list.len());
                assert_eq!(sums.remove(position), list.remove(position));
            } else {
                // Insert some of the counts at the end, as in a table that grows there.
                let position = if draw(2) == 0 { list.len() } else { draw(list.len() + 1) };
                let count = draw(1000) as u32;
                sums.insert(position, count);
                list.insert(position, count);
            }
            assert_eq!(sums.len(), list.len());
            if round % 97 == 0 {
                let len = draw(list.len() + 1);
                let expected: u64 = list[..len].iter().map(|&count| u64::from(count)).sum();
                assert_eq!(sums.prefix_sum(len), expected);
                assert_eq!(sums.total(), list.iter().map(|&count| u64::from(count)).sum::<u64>());
            }
        }
        (0..list.len()).for_each(|_| {
            sums.remove(0);
        });
        assert_eq!((sums.len(), sums.total(), sums.prefix_sum(0)), (0, 0, 0));
    }
}
