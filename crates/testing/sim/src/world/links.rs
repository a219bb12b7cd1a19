//! Frames on their way from member to member.

use bytes::Bytes;
use quorate_ids::MemberId;
use quorate_replica::frame::{FRAME_HEADER_BYTES, Frame, Priority};
use quorate_replica::pipeline::{StageInput, LogInput};

use super::{Event, MILLI, Sent, World, memory};
use crate::network::Fate;
use crate::oracle::Checked;

impl World {
    pub(super) fn send(&mut self, from: usize, to_id: MemberId, lane: Priority, bytes: Bytes) {
        let now = self.events.now();
        let Some(&to) = self.numbers.get(&to_id) else { return };
        // A member dials those in its list, and its guests.
        let dials = self.machines[from].running.as_ref().is_some_and(|running| {
            running.members.get(to_id).is_some() || running.guests.contains_key(&to_id)
        });
        if self.operator.is_some() && !dials {
            return;
        }
        if self.machines[to].serving(now).is_none() {
            self.unreachable(from, to_id, 50 * MILLI);
            return;
        }
        // Raft messages must survive anything; everything else crosses a connection that keeps order or breaks.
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
        let lane = lane as u8;
        if matches!(frame, Ok(Frame::SnapshotManifest { .. })) {
            self.rot_at_sender(from);
        }
        if matches!(frame, Ok(Frame::Chunk { .. })) {
            self.cut_snapshot(from, to, lane);
        }
        let fate = self.network.send(now, from, to, lane, strict, bytes.len());
        let sent = Sent {
            from_id: self.id_of(from),
            from_epoch: self.machines[from].epoch,
            to_id,
            to_epoch: self.machines[to].epoch,
            lane,
            breaks: self.network.breaks(from, to, lane),
            strict,
        };
        // What is on its way is no member's.
        let bytes = Bytes::copy_from_slice(&bytes);
        match fate {
            Fate::Arrives { at, again_at } => {
                for at in [Some(at), again_at].into_iter().flatten() {
                    self.events.at(at, Event::Frame { from, to, sent, bytes: bytes.clone() });
                }
            }
            Fate::Corrupt { at, bit } => {
                let mut damaged = bytes.to_vec();
                damaged[(bit / 8) as usize] ^= 1 << (bit % 8);
                self.events.at(at, Event::Frame { from, to, sent, bytes: Bytes::from(damaged) });
            }
            Fate::Lost => {}
            Fate::Broken { known_at } => self.unreachable(from, to_id, known_at - now),
        }
    }

    pub(super) fn unreachable(&mut self, from: usize, to: MemberId, after: u64) {
        let now = self.events.now();
        let Some(running) = &mut self.machines[from].running else { return };
        if now < running.last_unreachable + 20 * MILLI {
            return;
        }
        running.last_unreachable = now;
        let epoch = self.machines[from].epoch;
        let input = StageInput::Log(LogInput::Unreachable { to });
        self.events.after(after, Event::Hand { member: from, epoch, input });
    }

    pub(super) fn arrived(&mut self, from: usize, to: usize, sent: Sent, bytes: Bytes) -> Checked {
        let current = self.machines[to].epoch == sent.to_epoch;
        let unbroken = self.network.breaks(from, to, sent.lane) == sent.breaks;
        if self.machines[to].serving(self.events.now()).is_none() || (sent.strict && !(current && unbroken)) {
            return Ok(());
        }
        debug_assert_eq!(self.numbers.get(&sent.to_id), Some(&to));
        if self.operator.is_some() && !self.is_open(from, to, sent, &bytes)? {
            return Ok(());
        }
        self.hash.bytes(&bytes[FRAME_HEADER_BYTES.min(bytes.len())..bytes.len().min(64)]);
        if Frame::decode(bytes.clone()).is_err() {
            // The receiver ends a connection that carries nonsense.
            self.network.break_one(from, to, sent.lane);
            self.unreachable(from, sent.to_id, MILLI);
            if sent.strict {
                return Ok(());
            }
        }
        self.is_heard(from, to);
        let frame = memory::taken_in(to, &bytes);
        self.push(to, StageInput::Log(LogInput::Frame { from: sent.from_id, frame }))
    }
}
