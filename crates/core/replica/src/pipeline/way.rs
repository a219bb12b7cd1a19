//! What stages put out, and where it goes: the one description of the way between them.
//!
//! | from | to the log loop | to the writer | to apply | to the checkpoint stage | to the transfer stage |
//! |---|---|---|---|---|---|
//! | log loop | | what is to be durable | what is committed; reads and questions | | snapshots to fetch and send |
//! | writer | what is durable; space | | | | |
//! | apply | how far it is; what ran out; what it installed | | | frozen fronts | records to mend |
//! | checkpoint | what the log may forget; space | | that it may freeze the next front | | records to mend |
//! | transfer | snapshots that are there, or given up | | records that were mended | | |
//!
//! Whoever runs the stages carries each [`Input`] to its [`Stage`], in the order in which one stage put them out, and does
//! what each [`Effect`] asks for. Which thread runs a stage, and when, is theirs.

use std::sync::Arc;

use bytes::Bytes;
use quorate_ids::{LogIndex, MemberId};
use quorate_models::QueryResult;
use quorate_store::Location;

use super::{ApplyInput, CheckpointInput, LogBatch, LogInput, Mended, TransferInput};
use crate::event::Event;
use crate::frame::Lane;
use crate::joining::{Offer, Reply};
use crate::log_view::LogView;
use crate::membership::{Member, MemberList};
use crate::request::{Applied, RequestError, Status, Visible};
use crate::roster::amnesia::Amnesia;
use crate::statistics::Statistics;

/// A stage of the pipeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Log,
    Writer,
    Apply,
    Checkpoint,
    Transfer,
}

impl Stage {
    pub const ALL: [Self; 5] = [Self::Log, Self::Writer, Self::Apply, Self::Checkpoint, Self::Transfer];
}

/// What reaches a stage.
#[derive(Debug)]
pub enum Input {
    Log(LogInput),
    Writer(LogBatch),
    Apply(ApplyInput),
    Checkpoint(CheckpointInput),
    Transfer(TransferInput),
}

impl Input {
    /// Whom it is for.
    #[must_use]
    pub fn stage(&self) -> Stage {
        match self {
            Self::Log(_) => Stage::Log,
            Self::Writer(_) => Stage::Writer,
            Self::Apply(_) => Stage::Apply,
            Self::Checkpoint(_) => Stage::Checkpoint,
            Self::Transfer(_) => Stage::Transfer,
        }
    }
}

/// What a stage puts out.
#[derive(Debug)]
pub enum Output {
    /// For a stage of the same member.
    Hand(Input),
    /// For whoever runs the member.
    Out(Effect),
}

/// What a member does beyond its stages.
#[derive(Debug)]
pub enum Effect {
    /// Bytes for a peer; lost where they find no room.
    Send { to: MemberId, lane: Lane, frame: Bytes },
    /// What became of a command, or of a change of the member list.
    Answer { seq: u64, outcome: Result<Applied, RequestError> },
    /// A linearizable read may go on: all up to this index is visible.
    AnswerRead { seq: u64, outcome: Result<LogIndex, RequestError> },
    /// The leader's answer to a question.
    AnswerQuestion { seq: u64, outcome: Result<QueryResult, RequestError> },
    /// To [`LogInput::ReadLog`].
    AnswerLog { seq: u64, view: LogView },
    /// To [`LogInput::Statistics`].
    AnswerStatistics { seq: u64, statistics: Statistics },
    /// Readers may see this from now on. Comes before the answers of the commands that it includes.
    Visible(Visible),
    /// How the member stands, whenever that changed.
    Status(Status),
    /// The members, as far as this one knows.
    Members(Arc<MemberList>),
    /// This list is what the durable log says: no restart goes back behind it. The peer book takes it in.
    MembersKept(Arc<MemberList>),
    /// Ask each of these members [`Question::Members`]; what they answer comes back as [`LogInput::MembersTold`].
    ///
    /// [`Question::Members`]: crate::joining::Question::Members
    AskMembers(Vec<Member>),
    /// These may speak here although they are in no list of this member's yet. Replaces earlier ones.
    Guests(Vec<Member>),
    /// The answer to question `ask`.
    JoinReply { ask: u64, reply: Reply },
    /// Offers a newcomer, at one of these URLs, what it was admitted as: it may not have heard of it.
    Invite { urls: Vec<String>, offer: Offer },
    /// For whoever observes this member.
    Event(Event),
    /// What became of a damaged record, for readers that wait for it.
    Mended { at: Location, outcome: Mended },
    /// A file of the store is damaged; what it holds is being written anew.
    Condemned { file: String },
    /// Leadership has been handed on, or there was none to hand on.
    MayStop,
    /// This member was removed from the cluster, and enough of the others know.
    Removed,
    /// This member has forgotten what it acknowledged, and has stopped: note it on its disk ([`Amnesia::note`]).
    Amnesia(Amnesia),
    /// The cluster that this member founded is given up: make the move durable ([`move_to`]), answer `ask`
    /// ([`reply_to_offer`]), and start the member anew. The log loop does nothing more.
    ///
    /// [`move_to`]: crate::opening::move_to
    /// [`reply_to_offer`]: crate::opening::reply_to_offer
    GiveUp { ask: u64, offer: Offer },
}

macro_rules! inputs {
    ($($variant:ident($input:ty)),*) => {
        $(impl From<$input> for Output {
            fn from(input: $input) -> Self {
                Self::Hand(Input::$variant(input))
            }
        })*
    };
}

inputs!(
    Log(LogInput),
    Writer(LogBatch),
    Apply(ApplyInput),
    Checkpoint(CheckpointInput),
    Transfer(TransferInput)
);

impl From<Effect> for Output {
    fn from(effect: Effect) -> Self {
        Self::Out(effect)
    }
}
