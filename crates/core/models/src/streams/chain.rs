//! The events of a stream, from the last one back.
//!
//! Each event leads to the one before it, and by a *jump* to one further back: as far as the tree reaches whose root it is, where the
//! events of a stream are trees whose sizes are the digits of a skew binary number (E. W. Myers, "An applicative random-access
//! stack", 1983). So any event is O(log n) steps from the last one, and a new one needs to know no more than the roots.

/// Sizes of the trees that `count` events are, the newest first.
fn sizes(mut count: u64) -> Vec<u64> {
    let mut sizes = Vec::with_capacity(u64::BITS as usize);
    while count > 0 {
        // The largest 2^k - 1 that is there.
        let size = (1 << (63 - (count + 1).leading_zeros())) - 1;
        sizes.push(size);
        count -= size;
    }
    sizes.reverse();
    sizes
}

/// Which event the one at `index` jumps to; `None`: it is the end.
pub(super) fn jump_of(index: u64) -> Option<u64> {
    (index + 1).checked_sub(sizes(index + 1)[0])?.checked_sub(1)
}

/// Adds an event at `position` behind `count` others. `roots` are the positions of the trees' roots, the newest first. Returns
/// where it jumps to; 0: nowhere.
pub(super) fn push(count: u64, roots: &mut Vec<u64>, position: u64) -> u64 {
    let sizes = sizes(count);
    assert_eq!(sizes.len(), roots.len(), "a stream knows the roots of its events");
    if sizes.len() > 1 && sizes[0] == sizes[1] {
        roots.drain(..2);
    }
    let jump = roots.first().copied().unwrap_or(0);
    roots.insert(0, position);
    jump
}

/// The roots of `count` events of which none is there: each leads nowhere.
pub(super) fn absent_roots(count: u64) -> Vec<u64> {
    vec![0; sizes(count).len()]
}

/// The root nearest to the event at `index`, at it or behind it: its index and position. There are `count` events.
pub(super) fn nearest_root(count: u64, roots: &[u64], index: u64) -> Option<(u64, u64)> {
    let mut at = count.checked_sub(1)?;
    let mut nearest = None;
    for (size, position) in sizes(count).into_iter().zip(roots) {
        if at < index {
            break;
        }
        nearest = Some((at, *position));
        at = match at.checked_sub(size) {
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
    fn any_event_is_few_steps_away_from_the_last() {
        const COUNT: u64 = 5000;
        let mut roots = Vec::new();
        // Positions are the indices, and a thousand.
        let jumps: Vec<u64> = (0..COUNT).map(|at| push(at, &mut roots, at + 1000)).collect();
        for (at, jump) in jumps.iter().enumerate() {
            assert_eq!(jump_of(at as u64).map_or(0, |to| to + 1000), *jump, "{at}");
        }
        let mut most = 0;
        for wanted in 0..COUNT {
            let (mut at, position) = nearest_root(COUNT, &roots, wanted).expect("it is there");
            assert_eq!(position, at + 1000);
            let mut steps = 0;
            while at != wanted {
                at = jump_of(at).filter(|to| *to >= wanted).unwrap_or(at - 1);
                steps += 1;
            }
            most = most.max(steps);
        }
        assert!(most <= 24, "{most} steps");
    }

    #[test]
    fn sizes_are_those_of_whole_trees() {
        let expected: [&[u64]; 8] = [&[], &[1], &[1, 1], &[3], &[1, 3], &[1, 1, 3], &[3, 3], &[7]];
        for (count, expected) in expected.iter().enumerate() {
            assert_eq!(sizes(count as u64), *expected);
        }
    }
}
