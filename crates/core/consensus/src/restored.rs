//! The durable state from which consensus starts.

use quorate_ids::{LogIndex, Term};

use crate::entry::{Entry, HardState};
use crate::membership::{Membership, MembershipError};
use crate::{ENTRY_BYTES_MAX, NUMBER_MAX};

/// The durable state of a member at startup.
///
/// `compacted` is the position before the first entry; everything up to it exists only in the store. An
/// initial member of a new cluster starts from [`RestoredState::bootstrap`], and a member that joins an
/// existing cluster from [`RestoredState::joining`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoredState {
    /// The last durable hard state.
    pub hard_state: HardState,
    /// The membership as of `applied`.
    pub membership: Membership,
    /// The index and term that precede `entries`. It is (0, 0) only if the member has never received
    /// anything.
    pub compacted: (LogIndex, Term),
    /// The entries after `compacted`, without gaps.
    pub entries: Vec<Entry>,
    /// The index up to which the store contains the effects of all entries.
    pub applied: LogIndex,
}

impl RestoredState {
    /// Returns the initial state of every voter of a new cluster. It is equivalent to a snapshot at index 1
    /// that contains only the membership. The first entry therefore has index 2, and members that join later
    /// learn the initial membership from a snapshot.
    #[must_use]
    pub fn bootstrap(membership: Membership) -> Self {
        let (index, term) = (LogIndex(1), Term(1));
        Self {
            hard_state: HardState { term, vote: None, commit: index },
            membership,
            compacted: (index, term),
            entries: Vec::new(),
            applied: index,
        }
    }

    /// Returns the initial state of a member that waits for a snapshot. It has no membership and no log.
    #[must_use]
    pub fn joining() -> Self {
        Self::default()
    }

    /// Returns the index of the last entry, or the compacted index if there are no entries.
    #[must_use]
    pub fn last_index(&self) -> LogIndex {
        self.entries.last().map_or(self.compacted.0, |entry| entry.index)
    }

    /// Returns the initial commit index: the greater of the stored commit index and the applied index. The
    /// store's checkpoint may be newer than the last hard state.
    #[must_use]
    pub fn commit(&self) -> LogIndex {
        self.hard_state.commit.max(self.applied)
    }

    pub(crate) fn validate(&self) -> Result<(), RestoredStateError> {
        let (compacted, compacted_term) = self.compacted;
        let mut index = compacted;
        let mut term = compacted_term;
        if compacted.0 > NUMBER_MAX || self.hard_state.term.0 > NUMBER_MAX {
            return Err(RestoredStateError::TooLarge);
        }
        if (compacted == LogIndex::ZERO) != (compacted_term == Term::ZERO) {
            return Err(RestoredStateError::CompactedTerm { compacted, term: compacted_term });
        }
        for entry in &self.entries {
            if entry.index != index.next() {
                return Err(RestoredStateError::Gap { after: index, found: entry.index });
            }
            if entry.term < term || entry.term > self.hard_state.term || entry.term == Term::ZERO {
                return Err(RestoredStateError::EntryTerm { index: entry.index, term: entry.term });
            }
            if entry.data.len() > ENTRY_BYTES_MAX || !entry.kind.is_valid_len(entry.data.len()) {
                return Err(RestoredStateError::EntryData { index: entry.index, len: entry.data.len() });
            }
            (index, term) = (entry.index, entry.term);
        }
        if term > self.hard_state.term {
            return Err(RestoredStateError::HardStateTerm { hard_state: self.hard_state.term, log: term });
        }
        let last = self.last_index();
        if self.applied > last {
            return Err(RestoredStateError::AppliedBeyondLog { applied: self.applied, last });
        }
        if self.applied < compacted {
            return Err(RestoredStateError::AppliedBeforeLog { applied: self.applied, compacted });
        }
        if self.commit() > last {
            return Err(RestoredStateError::CommitBeyondLog { commit: self.commit(), last });
        }
        self.membership.validate()?;
        if self.membership.is_empty() != (self.applied == LogIndex::ZERO) {
            return Err(RestoredStateError::MembershipWithoutIndex);
        }
        Ok(())
    }
}

/// The reason why the restored state is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoredStateError {
    #[error("the log has a gap: entry {found} follows entry {after}; restore this member from its peers")]
    Gap { after: LogIndex, found: LogIndex },
    #[error(
        "log entry {index} has term {term}, which is inconsistent with the preceding entry or the hard state"
    )]
    EntryTerm { index: LogIndex, term: Term },
    #[error("log entry {index} has {len} bytes of data, which is invalid for its kind")]
    EntryData { index: LogIndex, len: usize },
    #[error(
        "the log starts after index {compacted} with term {term}, but index and term must both be 0 or \
         both be nonzero"
    )]
    CompactedTerm { compacted: LogIndex, term: Term },
    #[error(
        "the hard state has term {hard_state}, but the log has reached term {log}: a hard state was lost"
    )]
    HardStateTerm { hard_state: Term, log: Term },
    #[error(
        "the store has applied index {applied}, but the log ends at {last}: log entries were lost; \
         refusing to start"
    )]
    AppliedBeyondLog { applied: LogIndex, last: LogIndex },
    #[error(
        "the store has applied index {applied}, but the log starts after {compacted}: the entries in \
         between are missing"
    )]
    AppliedBeforeLog { applied: LogIndex, compacted: LogIndex },
    #[error(
        "index {commit} is committed, but the log ends at {last}: log entries were lost; refusing to start"
    )]
    CommitBeyondLog { commit: LogIndex, last: LogIndex },
    #[error(
        "the membership must be empty if and only if nothing is applied; start from \
         RestoredState::bootstrap or RestoredState::joining"
    )]
    MembershipWithoutIndex,
    #[error("a term or index is out of range")]
    TooLarge,
    #[error("the restored membership is invalid: {0}")]
    Membership(#[from] MembershipError),
}
