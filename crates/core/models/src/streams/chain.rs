//! The backward links between the events of a stream.
//!
//! The events of a stream form a sequence of trees whose sizes are the digits of a skew binary number (E. W.
//! Myers, "An applicative random-access stack", 1983). Each event links to its predecessor, and has a *jump*
//! link that skips the tree of which it is the root. Any event is therefore O(log n) steps from the last one,
//! and appending needs only the roots.

/// Returns the sizes of the trees formed by `count` events, newest first.
fn tree_sizes(mut count: u64) -> Vec<u64> {
    let mut sizes = Vec::with_capacity(u64::BITS as usize);
    while count > 0 {
        // The largest 2^k - 1 that does not exceed `count`.
        let size = (1 << (63 - (count + 1).leading_zeros())) - 1;
        sizes.push(size);
        count -= size;
    }
    sizes.reverse();
    sizes
}

/// Returns the index to which the event at `index` jumps, or `None` if the jump passes the first event.
pub(super) fn jump_of(index: u64) -> Option<u64> {
    (index + 1).checked_sub(tree_sizes(index + 1)[0])?.checked_sub(1)
}

/// Appends an event at `position` after `count` others, and returns the position of its jump target, or 0 for
/// none. `roots` contains the positions of the tree roots, newest first.
pub(super) fn push(count: u64, roots: &mut Vec<u64>, position: u64) -> u64 {
    let sizes = tree_sizes(count);
    assert_eq!(sizes.len(), roots.len(), "a stream must have one root per tree");
    if sizes.len() > 1 && sizes[0] == sizes[1] {
        roots.drain(..2);
    }
    let jump = roots.first().copied().unwrap_or(0);
    roots.insert(0, position);
    jump
}

/// Returns the roots for `count` events that do not exist. Each root is position 0.
pub(super) fn absent_roots(count: u64) -> Vec<u64> {
    vec![0; tree_sizes(count).len()]
}

/// Returns the index and position of the nearest root at or after `index`, in a stream of `count` events.
pub(super) fn nearest_root(count: u64, roots: &[u64], index: u64) -> Option<(u64, u64)> {
    let mut current = count.checked_sub(1)?;
    let mut nearest = None;
    for (size, position) in tree_sizes(count).into_iter().zip(roots) {
        if current < index {
            break;
        }
        nearest = Some((current, *position));
        current = match current.checked_sub(size) {
            Some(next) => next,
            None => break,
        };
    }
    nearest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_event_is_reached_from_the_last_in_few_steps() {
        const COUNT: u64 = 5000;
        let mut roots = Vec::new();
        // Each event's position is its index plus 1000.
        let jumps: Vec<u64> = (0..COUNT).map(|current| push(current, &mut roots, current + 1000)).collect();
        for (current, jump) in jumps.iter().enumerate() {
            assert_eq!(jump_of(current as u64).map_or(0, |to| to + 1000), *jump, "{current}");
        }
        let mut max_steps = 0;
        for target in 0..COUNT {
            let (mut current, position) = nearest_root(COUNT, &roots, target).expect("the event exists");
            assert_eq!(position, current + 1000);
            let mut steps = 0;
            while current != target {
                current = jump_of(current).filter(|to| *to >= target).unwrap_or(current - 1);
                steps += 1;
            }
            max_steps = max_steps.max(steps);
        }
        assert!(max_steps <= 24, "{max_steps} steps");
    }

    #[test]
    fn tree_sizes_follow_skew_binary_numbers() {
        let expected: [&[u64]; 8] = [&[], &[1], &[1, 1], &[3], &[1, 3], &[1, 1, 3], &[3, 3], &[7]];
        for (count, expected) in expected.iter().enumerate() {
            assert_eq!(tree_sizes(count as u64), *expected);
        }
    }
}
