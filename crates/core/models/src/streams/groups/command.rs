//! What can be asked about groups, and what comes back.

use serde::{Deserialize, Serialize};

/// A start of a node: it serves consumers until it is not heard of any more.
pub type Session = [u8; 16];

/// Groups are told apart by what they read, and by their names.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct GroupName {
    /// A stream or list; `$all`: all events.
    pub source: String,
    pub name: String,
}

/// What holds for a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rules {
    /// An event that is not settled by then is given again; 0: it may take as long as it does.
    pub timeout_nanos: u64,
    /// An event is parked where it would have to be given again more often.
    pub tries_max: u32,
    /// 0: any number of consumers.
    pub consumers_max: u32,
    /// What a face knows of it besides; the model does not look into it.
    pub document: Vec<u8>,
}

/// Where a group begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Begin {
    At(u64),
    /// Behind the last event that there is.
    End,
}

/// Where events come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Lane {
    /// What the group reads.
    Source,
    /// What it had parked.
    Parked,
}

/// An event of a group: its revision, or its position where the group reads all events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Place {
    pub lane: Lane,
    pub at: u64,
}

/// An event for a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Given {
    pub place: Place,
    pub consumer: u64,
}

/// What consumers get next.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deal {
    pub group: u64,
    /// Of each lane, what was given or passed over before; another deal that was quicker has changed it.
    pub from: [u64; 2],
    pub next: [u64; 2],
    pub given: Vec<Given>,
}

/// What became of an event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    Done,
    /// Somebody else, or the same consumer, is to try again.
    Again,
    /// It is to be parked: why.
    Park(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settled {
    pub place: Place,
    pub outcome: Outcome,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupCommand {
    Create {
        group: GroupName,
        rules: Rules,
        begin: Begin,
    },
    /// All consumers have to come anew. It goes on where it was, unless it is to begin elsewhere than it was told before.
    Update {
        group: GroupName,
        rules: Rules,
        begin: Begin,
    },
    Delete {
        group: GroupName,
    },
    /// A consumer comes.
    Connect {
        group: GroupName,
        session: Session,
        /// Events that it may hold.
        room: u32,
        /// Who it is, for people.
        about: String,
    },
    /// Consumers leave; each by its group and its own number.
    Leave {
        consumers: Vec<(u64, u64)>,
    },
    /// The node lives that serves these consumers.
    Renew {
        session: Session,
    },
    Deal(Deal),
    Settle {
        group: u64,
        consumer: u64,
        settled: Vec<Settled>,
    },
    /// These events lie where parked ones do.
    Parked {
        group: u64,
        places: Vec<Place>,
    },
    /// Gives what was parked again, up to a revision among it.
    Replay {
        group: GroupName,
        until: u64,
    },
    /// The leader says that time has run out.
    Expire {
        term: u64,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupReply {
    Done,
    Exists,
    Missing,
    /// It has as many consumers as it may.
    Full,
    Connected {
        group: u64,
        consumer: u64,
    },
    /// Something has changed since: look again.
    Stale,
}

impl GroupCommand {
    /// Whether more is on the disk afterwards than before.
    pub(in crate::streams) fn takes_space(&self) -> bool {
        matches!(self, Self::Create { .. } | Self::Update { .. } | Self::Connect { .. } | Self::Deal(_))
    }
}
