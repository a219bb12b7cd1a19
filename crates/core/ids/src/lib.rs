//! Newtypes for identifiers, indexes and timestamps that must not be mixed up.
//!
//! All Quorate crates share these types. They provide only ordering, formatting and a successor function.

#![forbid(unsafe_code)]

mod format;
mod planted_bugs;

use std::fmt;

pub use format::UnsupportedFormat;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident, $display:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u64);

        impl $name {
            pub const ZERO: Self = Self(0);

            /// Returns the next value. Panics on overflow, which takes 584,000 years at a million increments
            /// per second.
            #[must_use]
            pub fn next(self) -> Self {
                Self(self.0.checked_add(1).expect(concat!(stringify!($name), " overflow")))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, $display, self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "(", $display, ")"), self.0)
            }
        }
    };
}

number!(
    /// A Raft term.
    Term, "{}"
);
number!(
    /// An index in the replicated log. The first entry has index 1; 0 means "before the first entry".
    LogIndex, "{}"
);
number!(
    /// The Raft ID of one incarnation of a member. It is never 0, and is never reused after the member is
    /// removed.
    MemberId, "{:x}"
);
number!(
    /// The ID of a cluster. It is never 0.
    ClusterId, "{:x}"
);
number!(
    /// The random ID that a data directory is given at creation. It distinguishes a member whose data was
    /// wiped from its predecessor.
    Incarnation, "{:x}"
);
number!(
    /// A revision of the keys model, which counts changes to the entire key space. An empty store is at
    /// revision 1.
    Revision, "{}"
);
number!(
    /// An index of the tree model, which counts changes to the entire tree. A tree that has never changed is
    /// at index 0.
    TreeIndex, "{}"
);
number!(
    /// A reading of the process's monotonic clock, in nanoseconds. It has no meaning outside that process.
    Monotonic, "{}"
);
number!(
    /// Cluster time in nanoseconds. It follows the leader's monotonic clock, is carried by every entry and
    /// never decreases.
    ClusterTime, "{}"
);
number!(
    /// Wall-clock time in nanoseconds since 1970-01-01 UTC. It never decreases within a log.
    WallTime, "{}"
);

impl Monotonic {
    /// Returns the nanoseconds elapsed since `earlier`, or 0 if `earlier` is in the future.
    #[must_use]
    pub fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    /// Returns this time plus `nanos`, saturating on overflow.
    #[must_use]
    pub fn plus(self, nanos: u64) -> Self {
        Self(self.0.saturating_add(nanos))
    }
}

/// Identifies a request by the member that received it, the run of that member and a sequence number.
/// `run_id` is chosen at random on every start, so a result from before a restart is never matched to a new request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestOrigin {
    pub member: MemberId,
    pub run_id: u64,
    pub seq: u64,
}

/// The identity of a member, and thus the owner of a WAL or store. Neither can be opened with a different
/// cluster ID, member ID or incarnation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemberIdentity {
    pub cluster: ClusterId,
    pub member: MemberId,
    pub incarnation: Incarnation,
}

impl fmt::Display for MemberIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cluster {} member {} incarnation {}", self.cluster, self.member, self.incarnation)
    }
}
