//! The models, and all that follows from there being these: what the member's apply stage drives.
//!
//! A further model is a folder beside the others, and a line in the list at the end of this file.
//!
//! Invariants: the enums are closed and hold commands by value, so that nothing is allocated to tell models apart; two
//! models never share a table; a model's background work and what it lets run out never touch another's tables.

use std::sync::Arc;

use bytes::Bytes;
use quorate_ids::{ClusterTime, Monotonic, RequestOrigin, Revision, Term, WallTime};
use quorate_store::{Store, TableId, Tables};

use crate::mutants::planted;
use crate::{Cursor, Kind, Leader, Model, ModelId, Stamps, Step, Table};

/// A model of the list: from its own words to those of all models, and back.
pub trait Listed: Model {
    /// `None`: the answer of another model.
    fn reply(reply: Reply) -> Option<Self::Reply>;
    fn question(question: <Self::Leader as Leader<Self>>::Question) -> Question;
    /// `None`: the answer of another model.
    fn answer(answer: Answer) -> Option<<Self::Leader as Leader<Self>>::Answer>;
}

/// A model with its feed.
struct Held<M: Model> {
    model: M,
    feed: Arc<M::Feed>,
    /// It may have work for when nothing else is to be done.
    busy: bool,
}

impl<M: Model> Held<M> {
    fn open(tables: &Tables, feed: Arc<M::Feed>) -> Self {
        let model = M::open(tables);
        model.restart(&feed);
        Self { model, feed, busy: true }
    }
}

macro_rules! models {
    ($($id:ident = $number:literal, $name:ident in $field:ident: $model:ty;)+) => {
        impl ModelId {
            $(pub const $id: Self = Self($number);)+
        }

        /// A command of any model.
        #[derive(Clone, Debug, PartialEq)]
        pub enum Command {
            $($name(<$model as Model>::Command)),+
        }

        /// The answer to a command of any model.
        #[derive(Clone, Debug, PartialEq)]
        pub enum Reply {
            $($name(<$model as Model>::Reply)),+
        }

        /// A question for the leader, about any model.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Question {
            $($name(<<$model as Model>::Leader as Leader<$model>>::Question)),+
        }

        /// The leader's answer.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Answer {
            $($name(<<$model as Model>::Leader as Leader<$model>>::Answer)),+
        }

        /// Why bytes are not a command that this program knows.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
        pub enum DecodeError {
            #[error("it is for model {0}, which this program does not know: run a newer version of Quorate")]
            UnknownModel(u16),
            $(#[error(transparent)] $name(<$model as Model>::DecodeError)),+
        }

        /// The kinds of commands of all models.
        pub const KINDS: &[&[Kind]] = &[$(<$model>::KINDS),+];
        /// The tables of all models.
        pub const TABLES: &[&[Table]] = &[$(<$model>::TABLES),+];

        $(impl Listed for $model {
            fn reply(reply: Reply) -> Option<Self::Reply> {
                if let Reply::$name(reply) = reply { Some(reply) } else { None }
            }

            fn question(question: <Self::Leader as Leader<Self>>::Question) -> Question {
                Question::$name(question)
            }

            fn answer(answer: Answer) -> Option<<Self::Leader as Leader<Self>>::Answer> {
                match answer {
                    Answer::$name(answer) => Some(answer),
                    // There may be no other that can be asked.
                    #[allow(unreachable_patterns)]
                    _ => None,
                }
            }
        })+

        impl Command {
            /// Decodes a command of `model`. The member's own commands are not among them.
            pub fn decode(model: ModelId, bytes: &Bytes) -> Result<Self, DecodeError> {
                match model {
                    $(<$model>::ID => <$model>::decode(bytes).map(Self::$name).map_err(DecodeError::$name),)+
                    other => Err(DecodeError::UnknownModel(other.0)),
                }
            }

            /// True where this may leave more on the disk than it frees: it is refused while the disk is full.
            #[must_use]
            pub fn takes_space(&self) -> bool {
                match self {
                    $(Self::$name(command) => <$model>::takes_space(command),)+
                }
            }
        }

        /// Kind and version of the command that this one carries on somebody's behalf.
        #[must_use]
        pub fn carried(model: ModelId, command: &Bytes) -> Option<(u8, u8)> {
            match model {
                $(<$model>::ID => <$model>::carried(command),)+
                _ => None,
            }
        }

        /// Whether clients of any API are asked who they are.
        #[must_use]
        pub fn asks_users(tables: &Tables) -> bool {
            $(<$model>::asks_users(tables))||+
        }

        /// The recent events of each model, shared by the apply stage that pushes and all readers.
        #[derive(Clone)]
        pub struct Feeds {
            $(pub $field: Arc<<$model as Model>::Feed>),+
        }

        impl Feeds {
            /// Empty feeds, each of at most this many bytes.
            #[must_use]
            pub fn new(bytes_max: usize) -> Self {
                Self { $($field: Arc::new(<$model>::feed(bytes_max))),+ }
            }
        }

        /// All models of one member. Holds caches only.
        pub struct Models {
            $($field: Held<$model>),+
        }

        impl Models {
            /// The models over these tables, whatever they hold; the feeds start over from there.
            #[must_use]
            pub fn open(tables: &Tables, feeds: Feeds) -> Self {
                Self { $($field: Held::open(tables, feeds.$field)),+ }
            }

            #[must_use]
            pub fn feeds(&self) -> Feeds {
                Feeds { $($field: self.$field.feed.clone()),+ }
            }

            /// Applies a command, or a slice of it, unless other accounts than the current ones allowed it. The caller has called
            /// [`Tables::begin`] once for the command.
            pub fn apply(
                &mut self,
                tables: &mut Tables,
                command: &Command,
                stamps: &Stamps,
                cursor: &mut Cursor,
            ) -> Step<Reply> {
                let asked = self.keys.model.asked;
                match command {
                    $(Command::$name(command) => {
                        let model = &mut self.$field.model;
                        if asked.refuses(<$model>::warrant(command)) {
                            return Step::Done(Reply::$name(model.outdated(asked.revision)));
                        }
                        model.apply(tables, command, stamps, cursor).map(Reply::$name)
                    })+
                }
            }

            /// A command is done: what it changed reaches the feeds.
            pub fn publish(&mut self, reply: &Reply) {
                match reply {
                    $(Reply::$name(reply) => {
                        let held = &mut self.$field;
                        held.busy |= held.model.publish(reply, &held.feed);
                    })+
                }
            }

            /// True while there is work for when nothing else is to be done.
            #[must_use]
            pub fn has_background_work(&self) -> bool {
                $(self.$field.busy)||+
            }

            /// A slice of that work, of about `records_max` records.
            pub fn background(&mut self, tables: &mut Tables, records_max: usize) {
                $(if self.$field.busy {
                    self.$field.busy = self.$field.model.background(tables, records_max);
                    return;
                })+
            }
        }

        /// What the leader of one term keeps of all models.
        #[derive(Default)]
        pub struct Leaders {
            $($field: <$model as Model>::Leader),+
        }

        impl Leaders {
            /// Everything up to an entry of the led term is applied; `time` is the greatest stamp so far.
            pub fn applied(&mut self, store: &Store, time: ClusterTime, now: Monotonic) {
                $(Leader::<$model>::applied(&mut self.$field, store, time, now);)+
            }

            /// A command was applied while this member led a term, at a cluster time. Questions that waited for it are answered.
            pub fn saw(
                &mut self,
                command: &Command,
                reply: &Reply,
                led: (Term, ClusterTime),
                now: Monotonic,
            ) -> Vec<(RequestOrigin, Answer)> {
                match (command, reply) {
                    $((Command::$name(command), Reply::$name(reply)) => {
                        let mut answers = Vec::new();
                        Leader::<$model>::saw(&mut self.$field, command, reply, led, now, &mut answers);
                        answers.into_iter().map(|(asker, answer)| (asker, Answer::$name(answer))).collect()
                    })+
                    _ => unreachable!("a model answers its own commands"),
                }
            }

            /// `None`: [`Self::saw`] answers it later.
            pub fn ask(&mut self, asker: RequestOrigin, question: Question, now: Monotonic) -> Option<Answer> {
                match question {
                    $(Question::$name(question) => {
                        Leader::<$model>::ask(&mut self.$field, asker, question, now).map(Answer::$name)
                    })+
                }
            }

            /// When something is due next.
            #[must_use]
            pub fn next_deadline(&self, models: &Models) -> Option<Monotonic> {
                [$(self.$field.next_deadline(&models.$field.model)),+].into_iter().flatten().min()
            }

            /// A command that ends what ran out by `now`; ask until there is none.
            pub fn due(
                &mut self,
                models: &Models,
                term: Term,
                now: Monotonic,
                wall: WallTime,
            ) -> Option<(ModelId, Bytes)> {
                $(if let Some(command) = Leader::due(&mut self.$field, &models.$field.model, term, now, wall) {
                    return Some((<$model>::ID, command));
                })+
                None
            }
        }
    };
}

impl Models {
    /// The newest revision of the keys model.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.keys.model.revision()
    }
}

/// The table of this number; `None`: this program does not know it.
#[must_use]
pub fn table(id: TableId) -> Option<&'static Table> {
    TABLES.iter().copied().flatten().find(|table| table.id == id)
}

/// The tables whose rows need not be in memory.
#[must_use]
pub fn tables_larger_than_memory() -> Vec<TableId> {
    let all = TABLES.iter().copied().flatten();
    all.filter(|table| table.is_larger_than_memory).map(|table| table.id).collect()
}

/// The hash of each table that must be equal on all members at one applied index, for a program that `knows` these tables.
///
/// A table that came later adds nothing while it is empty: so members of older programs, which do not know it, come to the
/// same hashes while a cluster is upgraded.
pub fn table_hashes(tables: &Tables, knows: impl Fn(&Table) -> bool) -> impl Iterator<Item = u128> {
    let compared = TABLES.iter().copied().flatten().filter(move |table| table.compared && knows(table));
    let hashes = compared.map(|table| (table, tables.hash(table.id)));
    let counts =
        |table: &Table, hash: u128| hash != 0 || table.filled_by.is_none() || planted!(CountEmptyTables);
    hashes.filter(move |(table, hash)| counts(table, *hash)).map(|(_, hash)| hash)
}

/// No two tables may have one number: checked when this is compiled.
const _: () = {
    let (mut seen, mut model) = ([false; 256], 0);
    while model < TABLES.len() {
        let mut at = 0;
        while at < TABLES[model].len() {
            let number = TABLES[model][at].id.0 as usize;
            assert!(!seen[number], "two tables have one number");
            seen[number] = true;
            at += 1;
        }
        model += 1;
    }
};

models! {
    KEYS = 1, Keys in keys: crate::keys::Keys;
    TREE = 2, Tree in tree: crate::tree::Tree;
    JOBS = 3, Jobs in jobs: crate::jobs::Jobs;
    STREAMS = 4, Streams in streams: crate::streams::Streams;
    STAGED = 8, Staged in staged: crate::staged::Staged;
}
