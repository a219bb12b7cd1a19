//! What every model is made of.

use std::fmt::Debug;

use bytes::Bytes;
use quorate_ids::{ClusterTime, Monotonic, RequestOrigin, Term, WallTime};
use quorate_store::{Store, TableId, Tables};

use crate::accounts::Warrant;
use crate::{AuthRevision, Cursor, Stamps, Step};

/// Which model a command is for; a number in the log, never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ModelId(pub u16);

impl ModelId {
    /// The member's own commands: members, cluster version.
    pub const MEMBER: Self = Self(0);
}

/// How much of what may stand in a log a program knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Level(pub u16);

impl Level {
    /// The first feature version, which every binary supports.
    pub const BASE: Self = Self(1);
}

/// Kinds of commands from one number to another, in one version, and since when programs know them.
#[derive(Clone, Copy, Debug)]
pub struct Kind {
    pub model: ModelId,
    pub first: u8,
    pub last: u8,
    pub version: u8,
    pub since: Level,
}

/// A table of a model. Two models never share one.
#[derive(Clone, Copy, Debug)]
pub struct Table {
    pub id: TableId,
    pub model: ModelId,
    /// Whether members compare what it holds: it is equal on all of them at one applied index.
    pub compared: bool,
    /// `None`: every program knows it. Else the kind of command that fills it: who knows that one knows the table. Members
    /// of older programs compare what they have without it, which is the same for as long as it is empty.
    pub filled_by: Option<u8>,
    /// Its rows are read by [`Tables::look`] and [`Tables::walk`], which may ask for a leaf first. It stays what it is once it has
    /// rows.
    pub is_larger_than_memory: bool,
}

impl Table {
    /// A table that was there from the beginning, and is equal on all members.
    #[must_use]
    pub const fn compared(id: TableId, model: ModelId) -> Self {
        Self { id, model, compared: true, filled_by: None, is_larger_than_memory: false }
    }

    /// One in which each member keeps what is its own.
    #[must_use]
    pub const fn own(id: TableId, model: ModelId) -> Self {
        Self { id, model, compared: false, filled_by: None, is_larger_than_memory: false }
    }

    /// Marks the table as empty until a command of this kind is applied, so that it can be introduced together with that kind.
    #[must_use]
    pub const fn filled_by(self, kind: u8) -> Self {
        Self { filled_by: Some(kind), ..self }
    }

    #[must_use]
    pub const fn larger_than_memory(self) -> Self {
        Self { is_larger_than_memory: true, ..self }
    }
}

/// A deterministic state machine over tables of its own. It owns no durable state; what it caches can be rebuilt from them.
pub trait Model: Sized {
    const ID: ModelId;
    /// In an order that is never changed: it is the order in which their hashes are added up. New ones may come anywhere.
    const TABLES: &'static [Table];
    const KINDS: &'static [Kind];
    type Command: Clone + Debug + PartialEq;
    type Reply: Clone + Debug + PartialEq;
    type DecodeError: std::error::Error + Copy + Eq + 'static;
    /// The recent events, shared by the apply stage that pushes and all readers.
    type Feed;
    type Leader: Leader<Self>;

    /// The model over these tables, whatever they hold.
    fn open(tables: &Tables) -> Self;

    /// An empty feed of at most this many bytes.
    fn feed(bytes_max: usize) -> Self::Feed;

    /// The model was opened: the feed goes on from where the tables are.
    fn restart(&self, feed: &Self::Feed);

    fn decode(command: &Bytes) -> Result<Self::Command, Self::DecodeError>;

    /// Kind and version of the command that this one carries on somebody's behalf.
    fn carried(_command: &Bytes) -> Option<(u8, u8)> {
        None
    }

    /// True where a command may leave more on the disk than it frees: it is refused while the disk is full.
    fn takes_space(command: &Self::Command) -> bool;

    /// By which accounts a command was allowed.
    fn warrant(_command: &Self::Command) -> Warrant {
        Warrant::Needless
    }

    /// The answer to a command that changed nothing, because it was allowed by other accounts than the current ones.
    fn outdated(&self, _current: AuthRevision) -> Self::Reply {
        unreachable!("no command of this model needs a warrant")
    }

    /// Applies a command, or a slice of it. The caller has called [`Tables::begin`] once for the command.
    fn apply(
        &mut self,
        tables: &mut Tables,
        command: &Self::Command,
        stamps: &Stamps,
        cursor: &mut Cursor,
    ) -> Step<Self::Reply>;

    /// A command is done: what it changed reaches the feed. True where it left work for when nothing else is to be done.
    fn publish(&mut self, reply: &Self::Reply, feed: &Self::Feed) -> bool;

    /// A slice of that work, of about `records_max` records. True while there is more.
    fn background(&mut self, _tables: &mut Tables, _records_max: usize) -> bool {
        false
    }

    /// Whether clients are asked who they are.
    fn asks_users(_tables: &Tables) -> bool {
        false
    }
}

/// What only a leader keeps of a model, in memory: what is due, who is alive, who waits. It begins anew with each term.
pub trait Leader<M: Model>: Default {
    /// What clients ask the leader. It is answered after a quorum confirmed that it leads.
    type Question: Copy + Debug + Eq;
    type Answer: Copy + Debug + Eq;

    /// Everything up to an entry of the led term is applied; `time` is the greatest stamp so far.
    fn applied(&mut self, store: &Store, time: ClusterTime, now: Monotonic);

    /// A command that was stamped with `time` was applied. Questions that waited for it are answered.
    fn saw(
        &mut self,
        command: &M::Command,
        reply: &M::Reply,
        led: (Term, ClusterTime),
        now: Monotonic,
        answers: &mut Vec<(RequestOrigin, Self::Answer)>,
    );

    /// `None`: [`Self::saw`] answers it later.
    fn ask(&mut self, asker: RequestOrigin, question: Self::Question, now: Monotonic) -> Option<Self::Answer>;

    /// When something is due next.
    fn next_deadline(&self, model: &M) -> Option<Monotonic>;

    /// A command that ends what ran out by `now`; ask until there is none. It names the term that it was decided in: in a later
    /// one it changes nothing. `wall` is this member's wall clock.
    fn due(&mut self, model: &M, term: Term, now: Monotonic, wall: WallTime) -> Option<Bytes>;
}

/// For models of which a leader keeps nothing.
impl<M: Model> Leader<M> for () {
    type Question = Nothing;
    type Answer = Nothing;

    fn applied(&mut self, _: &Store, _: ClusterTime, _: Monotonic) {}

    fn saw(
        &mut self,
        _: &M::Command,
        _: &M::Reply,
        _: (Term, ClusterTime),
        _: Monotonic,
        _: &mut Vec<(RequestOrigin, Nothing)>,
    ) {
    }

    fn ask(&mut self, _: RequestOrigin, question: Nothing, _: Monotonic) -> Option<Nothing> {
        match question {}
    }

    fn next_deadline(&self, _: &M) -> Option<Monotonic> {
        None
    }

    fn due(&mut self, _: &M, _: Term, _: Monotonic, _: WallTime) -> Option<Bytes> {
        None
    }
}

/// What nobody can ask.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Nothing {}
