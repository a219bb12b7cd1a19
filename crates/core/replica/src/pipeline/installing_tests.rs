//! The log goes on while the apply stage installs a snapshot, which may take long: what the log loop must not do meanwhile.

use std::sync::Arc;

use bytes::Bytes;
use quorate_disk::{Disk, MemoryDisk};
use quorate_ids::{ClusterTime, LogIndex, MemberId, RequestOrigin, Term, WallTime};
use quorate_models::ModelId;

use super::tests::{at, founding, opened, put};
use super::{ApplyInput, Committed, Effect, Input, LogInput, Output, envelope_of};
use crate::envelope::Envelope;
use crate::frame::{Frame, SnapshotPoint};
use crate::membership::{Member, MemberList, MembershipRequest};
use crate::opening::Stages;

const POINT: SnapshotPoint = SnapshotPoint { index: LogIndex(10), term: Term(5) };
const HOUR: u64 = 3_600_000_000_000;

// Kinds of messages, as `docs/formats/raft-messages.md` has them.
const APPEND: u8 = 1;
const VOTE_RESPONSE: u8 = 4;
const SNAPSHOT: u8 = 7;
const TIMEOUT_NOW: u8 = 10;

/// Member 1, which installs a snapshot of member 2 that has one more member, 77; and what it has put out.
struct Installing {
    stages: Stages,
    committed: Vec<Committed>,
    written: Vec<Envelope>,
    forwarded: usize,
}

impl Installing {
    fn new() -> Self {
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
        let stages = opened(&disk, Some(&founding(3))).expect("a founding");
        let mut this = Self { stages, committed: Vec::new(), written: Vec::new(), forwarded: 0 };
        let mut snapshot = vec![10, 5, 3];
        [1_u64, 2, 3].iter().for_each(|voter| snapshot.extend(voter.to_le_bytes()));
        snapshot.push(1);
        snapshot.extend(77_u64.to_le_bytes());
        this.hears(SNAPSHOT, 5, &snapshot);
        this.step(LogInput::SnapshotFetched { from: MemberId(2), point: POINT, generation: 2 });
        assert_eq!(this.stages.log_loop.status().committed, POINT.index);
        this
    }

    /// Lets the log loop and its writer go on until neither has anything to do.
    fn step(&mut self, input: LogInput) {
        let Stages { log_loop, log_writer, .. } = &mut self.stages;
        let mut next = Some(input);
        while let Some(input) = next.take() {
            log_loop.step(input, at(0));
            for output in [log_loop.turn(at(0)), log_loop.turn(at(0))].into_iter().flatten() {
                match output {
                    Output::Hand(Input::Writer(batch)) => {
                        self.written.extend(batch.entries.iter().filter_map(envelope_of).flatten());
                        next = Some(log_writer.step(batch));
                    }
                    Output::Hand(Input::Apply(ApplyInput::Entries(entries))) => {
                        self.committed.extend(entries)
                    }
                    Output::Out(Effect::Send { frame, .. }) => {
                        self.forwarded +=
                            usize::from(matches!(Frame::decode(frame), Ok(Frame::Forward { .. })));
                    }
                    _ => {}
                }
            }
        }
    }

    /// A message of member 2; numbers below 128 only.
    fn hears(&mut self, kind: u8, term: u8, body: &[u8]) {
        let bytes = [&[1, kind][..], &2_u64.to_le_bytes(), &1_u64.to_le_bytes(), &[term], body].concat();
        self.step(LogInput::Frame { from: MemberId(2), frame: Frame::Raft(bytes.into()).encode() });
    }

    /// The first request of a member is committed right behind the snapshot.
    fn commits(&mut self, of: MemberId, model: ModelId, command: Bytes) {
        let origin = RequestOrigin { member: of, start: 1, seq: 1 };
        let (cluster_time, wall_time) = (ClusterTime(HOUR), WallTime(HOUR));
        let data = Envelope { model, origin, cluster_time, wall_time, command }.encode();
        let head = [10, 5, 11, 1, 1, 5, u8::try_from(data.len()).expect("a short command")];
        self.hears(APPEND, 5, &[&head, &data[..]].concat());
    }

    fn installed(&mut self) {
        let late = Member { id: MemberId(77), is_learner: true, ..Member::default() };
        let members = MemberList::founded_by(self.stages.members.iter().cloned().chain([late]));
        let stamps = (ClusterTime(HOUR), WallTime(HOUR));
        self.step(LogInput::Installed { point: POINT, members, stamps, filled: Vec::new() });
    }
}

#[test]
fn what_is_committed_meanwhile_is_judged_from_the_snapshots_member_list() {
    let mut member = Installing::new();
    let publish =
        MembershipRequest::Publish { id: MemberId(77), name: "late".to_owned(), client_urls: Vec::new() };
    member.commits(MemberId(2), ModelId::MEMBER, publish.encode());
    assert!(member.committed.is_empty(), "{:?}", member.committed);
    member.installed();
    let verdict = member.committed[0].verdict.as_ref().expect("a verdict on a request to the member list");
    assert_eq!(verdict.outcome, Ok(()));
    assert_eq!(verdict.members.get(MemberId(77)).map(|late| late.name.as_str()), Some("late"));
}

#[test]
fn a_request_that_is_committed_meanwhile_is_not_sent_to_the_next_leader() {
    let mut member = Installing::new();
    member.step(LogInput::Propose { seq: 1, model: ModelId::KEYS, command: put() });
    member.commits(MemberId(1), ModelId::KEYS, put());
    member.hears(APPEND, 6, &[11, 5, 12, 1, 0, 6, 0]);
    member.installed();
    assert_eq!((member.committed.len(), member.forwarded), (2, 1));
}

#[test]
fn who_is_elected_meanwhile_goes_on_with_the_snapshots_time() {
    let mut member = Installing::new();
    member.hears(TIMEOUT_NOW, 5, &[]);
    member.hears(VOTE_RESPONSE, 6, &[0, 0, 0]);
    assert!(member.stages.log_loop.status().is_leader);
    member.step(LogInput::Propose { seq: 1, model: ModelId::KEYS, command: put() });
    member.installed();
    let stamps: Vec<_> =
        member.written.iter().map(|entry| (entry.cluster_time.0, entry.wall_time.0)).collect();
    assert_eq!(stamps, [(HOUR, HOUR)]);
}
