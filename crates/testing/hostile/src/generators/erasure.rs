//! Generators for erasure commands.

use quorate_ids::MemberId;
use quorate_models::erasure::{self, Command, ErasureState};

use crate::draw::Draw;

generators! {
    "erasure", quorate_models::Command::Erasure, Command;
    Request, 1, Command::Request => |_| Some(Command::Request);
    Begin, 1, Command::Begin { .. } => |draw| Some(Command::Begin { number: number(draw) });
    Report, 2, Command::Report { .. } => |draw| {
        Some(Command::Report { member: MemberId(draw.number(u64::MAX)), number: number(draw) })
    };
}

fn number(draw: &mut Draw<'_>) -> u64 {
    if draw.one_in(4) { draw.number(u64::MAX) } else { erasure::state(draw.tables).requested }
}

pub(super) fn kind_of(command: &Command) -> super::Kind {
    kind_by_pattern(command)
}

pub(super) fn is_rejection(_: &ErasureState) -> bool {
    false
}
