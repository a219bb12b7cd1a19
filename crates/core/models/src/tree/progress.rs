//! The progress of a sliced command, as stored in [`ApplyCursor::state`].

use quorate_codec::{ByteReader, put_varints};

use crate::ApplyCursor;

const CURSOR_FORMAT_VERSION: u8 = 1;

/// The state of a command between slices. `work_left` is what remains of its allowance for expiring and
/// sweeping nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TreeProgress {
    /// The change with this index is made, and the nodes that it detached are being removed.
    Changed { index: u64, work_left: usize },
    /// This many nodes have expired so far.
    Expired { nodes: u64, work_left: usize },
    /// The history window is set, and events outside it are being removed.
    Window,
    /// An import is ending, and its temporary value rows are being removed.
    Importing,
}

impl TreeProgress {
    pub(super) fn encode(self, cursor: &mut ApplyCursor) {
        let out = &mut cursor.state;
        out.clear();
        let (kind, number, work_left) = match self {
            Self::Changed { index, work_left } => (1, index, work_left),
            Self::Expired { nodes, work_left } => (2, nodes, work_left),
            Self::Window => (3, 0, 0),
            Self::Importing => (4, 0, 0),
        };
        out.extend_from_slice(&[CURSOR_FORMAT_VERSION, kind]);
        put_varints(out, [number, work_left as u64]);
    }

    pub(super) fn decode(state: &[u8]) -> Option<Self> {
        let mut reader = ByteReader::new(state);
        let (version, kind, number) = (reader.u8()?, reader.u8()?, reader.varint()?);
        let work_left = usize::try_from(reader.varint()?).ok()?;
        match (version, kind) {
            (CURSOR_FORMAT_VERSION, 1) => Some(Self::Changed { index: number, work_left }),
            (CURSOR_FORMAT_VERSION, 2) => Some(Self::Expired { nodes: number, work_left }),
            (CURSOR_FORMAT_VERSION, 3) => Some(Self::Window),
            (CURSOR_FORMAT_VERSION, 4) => Some(Self::Importing),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_round_trips_through_the_cursor() {
        for progress in [
            TreeProgress::Changed { index: 1 << 40, work_left: 300 },
            TreeProgress::Expired { nodes: 7, work_left: 0 },
            TreeProgress::Window,
            TreeProgress::Importing,
        ] {
            let mut cursor = ApplyCursor::default();
            progress.encode(&mut cursor);
            assert_eq!(TreeProgress::decode(&cursor.state), Some(progress));
        }
        assert_eq!(TreeProgress::decode(&[1, 9, 0, 0]), None);
        assert_eq!(TreeProgress::decode(&[2, 1, 0, 0]), None);
    }
}
