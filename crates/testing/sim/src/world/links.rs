//! Delivery of frames between members.

use bytes::Bytes;
use quorate_ids::MemberId;
use quorate_replica::frame::{FRAME_HEADER_BYTES, Frame, Priority};
use quorate_replica::pipeline::{LogInput, StageInput};

use super::{FrameOrigin, MILLI, World, WorldEvent, memory};
use crate::network::FrameOutcome;
use crate::oracle::CheckResult;

impl World {
    pub(super) fn send(&mut self, from: usize, to_id: MemberId, priority: Priority, bytes: Bytes) {
        let now = self.events.now();
        let Some(to) = self.route(from, to_id) else { return };
        // A member connects only to the members in its list and to its provisional peers.
        let is_known_peer = self.nodes[from].running.as_ref().is_some_and(|running| {
            running.members.get(to_id).is_some() || running.provisional_peers.contains_key(&to_id)
        });
        if self.operator.is_some() && !is_known_peer {
            return;
        }
        if self.nodes[to].serving(now).is_none() {
            self.report_unreachable(from, to_id, 50 * MILLI);
            return;
        }
        // Raft messages must tolerate any network fault. All other frames use a connection that either
        // preserves order or breaks.
        let frame = Frame::decode(bytes.clone());
        let strict = !matches!(frame, Ok(Frame::Raft(_)));
        if let Ok(Frame::SnapshotStatus { .. } | Frame::SnapshotOpen { .. } | Frame::SnapshotGone { .. }) =
            &frame
        {
            self.trace(|| format!("m{from} to m{to}: {frame:?}"));
        }
        if let Ok(Frame::Raft(message)) = &frame
            && self.is_intercepted(from, to, message, &bytes)
        {
            return;
        }
        let priority = priority as u8;
        if matches!(frame, Ok(Frame::SnapshotManifest { .. })) {
            self.corrupt_snapshot_at_sender(from);
        }
        if matches!(frame, Ok(Frame::Chunk { .. })) {
            self.maybe_interrupt_snapshot(from, to, priority);
        }
        let outcome = self.network.send(now, from, to, priority, strict, bytes.len());
        let sent = FrameOrigin {
            from_id: self.id_of(from),
            from_epoch: self.nodes[from].epoch,
            to_id,
            to_epoch: self.nodes[to].epoch,
            priority,
            breaks: self.network.break_count(from, to, priority),
            strict,
        };
        // Copy the bytes, so that a frame in flight does not count towards any member's memory.
        let bytes = Bytes::copy_from_slice(&bytes);
        match outcome {
            FrameOutcome::Arrives { at, duplicate_at: again_at } => {
                for at in [Some(at), again_at].into_iter().flatten() {
                    self.events
                        .schedule_at(at, WorldEvent::Frame { from, to, origin: sent, bytes: bytes.clone() });
                }
            }
            FrameOutcome::Corrupt { at, bit } => {
                let mut corrupted = bytes.to_vec();
                corrupted[(bit / 8) as usize] ^= 1 << (bit % 8);
                self.events.schedule_at(
                    at,
                    WorldEvent::Frame { from, to, origin: sent, bytes: Bytes::from(corrupted) },
                );
            }
            FrameOutcome::Lost => {}
            FrameOutcome::Broken { known_at } => self.report_unreachable(from, to_id, known_at - now),
        }
    }

    pub(super) fn report_unreachable(&mut self, from: usize, to: MemberId, after: u64) {
        let now = self.events.now();
        let Some(running) = &mut self.nodes[from].running else { return };
        if now < running.last_unreachable + 20 * MILLI {
            return;
        }
        running.last_unreachable = now;
        let epoch = self.nodes[from].epoch;
        let input = StageInput::Log(LogInput::Unreachable { to });
        self.events.schedule_after(after, WorldEvent::HandOff { member: from, epoch, input });
    }

    pub(super) fn on_frame_arrived(
        &mut self,
        from: usize,
        to: usize,
        sent: FrameOrigin,
        bytes: Bytes,
    ) -> CheckResult {
        let current = self.nodes[to].epoch == sent.to_epoch;
        let unbroken = self.network.break_count(from, to, sent.priority) == sent.breaks;
        if self.nodes[to].serving(self.events.now()).is_none() || (sent.strict && !(current && unbroken)) {
            return Ok(());
        }
        debug_assert!(self.moves.is_some() || self.node_by_member_id.get(&sent.to_id) == Some(&to));
        if self.operator.is_some() && !self.is_connected(from, to, sent, &bytes)? {
            return Ok(());
        }
        self.hash.add_bytes(&bytes[FRAME_HEADER_BYTES.min(bytes.len())..bytes.len().min(64)]);
        if Frame::decode(bytes.clone()).is_err() {
            // The receiver closes a connection on which it receives a malformed frame.
            self.network.break_one(from, to, sent.priority);
            self.report_unreachable(from, sent.to_id, MILLI);
            if sent.strict {
                return Ok(());
            }
        }
        self.on_frame_received(from, to);
        let frame = memory::copy_into_member(to, &bytes);
        self.enqueue_input(to, StageInput::Log(LogInput::Frame { from: sent.from_id, frame }))
    }
}
