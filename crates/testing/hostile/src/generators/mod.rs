//! One generator for each kind of command.

use std::fmt;

use quorate_models::{Command, CommandResult, ModelId};
use quorate_store::Tables;

use crate::draw::Draw;
use crate::machine::Proposal;

/// A kind of command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Kind {
    pub model: &'static str,
    pub name: &'static str,
}

impl fmt::Display for Kind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}", self.model, self.name)
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Generator {
    pub kind: Kind,
    /// The relative frequency. A generator with weight 0 runs only at the start of a sequence.
    pub weight: u32,
    /// Returns `None` if the state has nothing that the command could act on.
    pub generate: fn(&mut Draw<'_>) -> Option<Command>,
}

/// The staged command and the upload whose chunks are being sent.
#[derive(Default)]
pub(crate) struct Transfers {
    blob: Option<staged::OpenBlob>,
    upload: Option<streams::OpenUpload>,
}

/// Defines a model's `GENERATORS` and `kind_by_pattern` from rows of `Name, weight, pattern => generator;`.
/// The patterns form a `match` on `$subject` without a wildcard, and each needs a generator.
macro_rules! generators {
    ($model:literal, $wrap:expr, $subject:ty; $($name:ident, $weight:literal, $pattern:pat => $generate:expr;)+) => {
        pub(super) const GENERATORS: &[super::Generator] = &[$(super::Generator {
            kind: super::Kind { model: $model, name: stringify!($name) },
            weight: $weight,
            generate: |draw| super::run_generator(draw, $generate).map($wrap),
        }),+];

        fn kind_by_pattern(subject: &$subject) -> super::Kind {
            let name = match subject {
                $($pattern => stringify!($name),)+
            };
            super::Kind { model: $model, name }
        }
    };
}

/// Calls a generator. Passing a closure here gives its parameter a type.
fn run_generator<T>(draw: &mut Draw<'_>, generate: impl FnOnce(&mut Draw<'_>) -> Option<T>) -> Option<T> {
    generate(draw)
}

mod erasure;
pub(crate) mod job_values;
mod jobs;
pub(crate) mod keys;
mod staged;
mod streams;
mod subscriptions;
mod tree;

/// Connects each model to its module of generators.
macro_rules! models {
    ($($variant:ident, $id:ident => $module:ident;)+) => {
        pub(crate) fn all() -> impl Iterator<Item = &'static Generator> {
            [$($module::GENERATORS),+].into_iter().flatten()
        }

        pub(crate) fn kind_of(command: &Command) -> Kind {
            match command {
                $(Command::$variant(command) => $module::kind_of(command),)+
            }
        }

        pub(crate) fn encode(command: &Command) -> Proposal {
            let (model, bytes) = match command {
                $(Command::$variant(command) => (ModelId::$id, quorate_models::$module::encode(command)),)+
            };
            Proposal { kind: kind_of(command), model, bytes, is_from_leader: false }
        }

        pub(crate) fn is_rejection(result: &CommandResult) -> bool {
            match result {
                $(CommandResult::$variant(result) => $module::is_rejection(result),)+
                CommandResult::Rejected(_) => true,
            }
        }
    };
}

models! {
    Keys, KEYS => keys;
    Tree, TREE => tree;
    Jobs, JOBS => jobs;
    Streams, STREAMS => streams;
    Erasure, ERASURE => erasure;
    Staged, STAGED => staged;
}

/// Returns all kinds of commands.
pub fn all_kinds() -> impl Iterator<Item = Kind> {
    all().map(|generator| generator.kind)
}

/// Wraps a client's command as an API does while authentication is enabled.
pub(crate) fn authorized(command: Command, tables: &Tables) -> Command {
    match command {
        Command::Keys(command) => Command::Keys(keys::authorized(command, tables)),
        Command::Tree(command) => Command::Tree(tree::authorized(command, tables)),
        Command::Streams(command) => Command::Streams(streams::authorized(command, tables)),
        other => other,
    }
}
