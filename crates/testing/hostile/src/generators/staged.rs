//! Generators for staged commands.

use quorate_ids::LogIndex;
use quorate_models::staged::{self, CHUNK_BYTES, CHUNKS_MAX, ChunkedCommand, Command, StagedResult};
use quorate_models::{ModelId, keys};

use crate::draw::Draw;

/// A staged command that has begun.
pub(super) struct OpenBlob {
    id: LogIndex,
    command: ChunkedCommand,
    chunks_sent: u32,
}

generators! {
    "staged", quorate_models::Command::Staged, Command;
    Begin, 3, Command::Begin { .. } => begin;
    Chunk, 10, Command::Chunk { .. } => |draw| {
        let is_resent = draw.one_in(4);
        let blob = draw.transfers.blob.as_mut().filter(|blob| blob.chunks_sent < blob.command.chunk_count())?;
        let chunk = blob.command.chunk(blob.id, blob.chunks_sent);
        blob.chunks_sent += u32::from(!is_resent);
        staged::decode(&chunk).ok()
    };
    Commit, 10, Command::Commit(_) => |draw| {
        let (is_early, is_aborted) = (draw.one_in(20), draw.one_in(10));
        let blob = draw.transfers.blob.take_if(|blob| is_early || blob.chunks_sent == blob.command.chunk_count())?;
        staged::decode(&if is_aborted { blob.command.abort(blob.id) } else { blob.command.commit(blob.id) }).ok()
    };
    Expire, 1, Command::Expire => |_| Some(Command::Expire);
}

pub(super) fn kind_of(command: &Command) -> super::Kind {
    kind_by_pattern(command)
}

pub(super) fn is_rejection(result: &StagedResult) -> bool {
    matches!(result, StagedResult::Full | StagedResult::Lost)
}

fn begin(draw: &mut Draw<'_>) -> Option<Command> {
    if draw.transfers.blob.is_some() {
        // Another client reserves space and then disappears.
        return draw.one_in(4).then(|| Command::Begin { bytes: draw.number(u64::MAX) });
    }
    let txn = keys::Command::Txn(super::keys::txn(draw));
    let encoded = keys::encode(&super::keys::authorized(txn, draw.tables));
    let chunk_bytes = encoded.len().div_ceil(1 + draw.below(3)).min(CHUNK_BYTES);
    let command = ChunkedCommand::with_chunk_size(chunk_bytes, ModelId::KEYS, encoded);
    let begin = staged::decode(&command.begin()).ok().filter(|_| command.chunk_count() <= CHUNKS_MAX);
    draw.transfers.blob = Some(OpenBlob { id: draw.index, command, chunks_sent: 0 });
    begin
}
