//! Fuzz targets for peer traffic: frames, and the consensus messages, member lists and requests inside them.

use bytes::Bytes;
use quorate_consensus::{
    Config, Consensus, EntryKind, Membership, MembershipEntry, Message, MessageKind, Ready, RestoredState,
    StepError,
};
use quorate_ids::{ClusterId, Incarnation, LogIndex, MemberId, Term};
use quorate_models::keys::{LeaseQuery, LeaseStatus};
use quorate_models::{BudgetShare, ModelId, QueryResult};
use quorate_replica::frame::{
    FRAME_HEADER_BYTES, ForwardRejection, ForwardedBody, ForwardedRequest, Frame, Hello, Priority, SnapshotId,
};
use quorate_replica::joining::{JoinRejection, JoinRequest, JoinResponse, JoiningMember, MembershipOffer};
use quorate_replica::{Member, MemberList, MembershipRejection, MembershipRequest};

use crate::{FuzzOutcome, entries};

/// Decodes a frame and its payload. If the first byte is 0, the rest is a complete frame. Otherwise the rest
/// is a frame's kind, group and body, and a valid length and checksum are prepended.
pub fn peer_frame(input: &[u8]) -> FuzzOutcome {
    let Some((selector, rest)) = input.split_first() else { return FuzzOutcome::Rejected };
    let bytes = if *selector == 0 { Bytes::copy_from_slice(rest) } else { framed(rest) };
    let _ = Frame::len_of(&bytes);
    let Ok(frame) = Frame::decode(bytes) else { return FuzzOutcome::Rejected };
    assert_eq!(
        Frame::decode(frame.encode()).as_ref(),
        Ok(&frame),
        "the frame changed in an encode/decode round trip"
    );
    check_payload(&frame);
    FuzzOutcome::Accepted
}

fn framed(kind_and_body: &[u8]) -> Bytes {
    let len = u32::try_from(kind_and_body.len() + 4).expect("the input length fits in a u32");
    let crc = crc32c::crc32c(kind_and_body);
    [&len.to_le_bytes(), &crc.to_le_bytes(), kind_and_body].concat().into()
}

/// Exercises the decoders of the payloads that have their own encoding.
fn check_payload(frame: &Frame) {
    match frame {
        Frame::Raft(message) => {
            raft_message(message);
        }
        Frame::JoinRequest(bytes) => {
            if let Ok(join_request) = JoinRequest::decode(bytes) {
                assert_eq!(JoinRequest::decode(&join_request.encode()), Ok(join_request));
            }
        }
        Frame::JoinResponse(bytes) => {
            if let Ok(reply) = JoinResponse::decode(bytes) {
                assert_eq!(JoinResponse::decode(&reply.encode()), Ok(reply));
            }
            if let Ok(offer) = MembershipOffer::decode(bytes) {
                assert_eq!(MembershipOffer::decode(&offer.encode()), Ok(offer));
            }
        }
        Frame::Members { list, .. } => {
            if let Ok(list) = MemberList::decode(list) {
                assert_eq!(MemberList::decode(&list.encode()), Ok(list));
            }
        }
        Frame::Forward { requests, .. } => requests.iter().for_each(|request| match &request.body {
            ForwardedBody::Command { model, command, .. } => {
                entries::command(*model, command);
            }
            ForwardedBody::Membership { request } => check_membership_request(request),
        }),
        _ => {}
    }
}

/// Decodes a membership request and validates it against a sample member list.
fn check_membership_request(bytes: &[u8]) {
    let Ok(request) = MembershipRequest::decode(bytes) else { return };
    assert_eq!(MembershipRequest::decode(&request.encode()).as_ref(), Ok(&request));
    let _ = sample_list().validate(&request);
}

/// Decodes a consensus message and delivers it to one of three voters, a sole voter and a joining member.
/// Each may reject the message but must not fail.
pub fn raft_message(input: &[u8]) -> FuzzOutcome {
    let bytes = Bytes::copy_from_slice(input);
    if let Ok(entry) = MembershipEntry::decode(&bytes) {
        assert_eq!(entry.encode(), bytes);
    }
    let Ok(message) = Message::decode(input) else { return FuzzOutcome::Rejected };
    let encoded = |message: &Message| {
        let mut out = Vec::new();
        message.encode(&mut out);
        out
    };
    let round_tripped =
        Message::decode_shared(&encoded(&message).into()).expect("an encoded message decodes");
    assert_eq!(
        encoded(&round_tripped),
        encoded(&message),
        "the message changed in an encode/decode round trip"
    );
    for voters in [&[1, 2, 3][..], &[1], &[]] {
        let mut member = start_member(1, voters);
        let stepped = member.step(message.clone());
        assert!(!matches!(stepped, Err(StepError::Rejected(_))), "unexpected rejection: {stepped:?}");
        process_ready(&mut member);
        member.tick();
        process_ready(&mut member);
    }
    FuzzOutcome::Accepted
}

fn start_member(id: u64, voters: &[u64]) -> Consensus {
    let restored = if voters.is_empty() {
        RestoredState::joining()
    } else {
        RestoredState::bootstrap(
            Membership::new(voters.iter().map(|id| MemberId(*id)), []).expect("the ids are distinct"),
        )
    };
    Consensus::new(Config::new(MemberId(id), 9), restored)
        .expect("the configuration and restored state are valid")
}

/// Processes all of a member's pending outputs immediately, and returns the messages that it sends.
fn process_ready(member: &mut Consensus) -> Vec<Message> {
    let mut sent = Vec::new();
    while let Some(ready) = member.ready() {
        let Ready { number, messages, persisted_messages, committed, .. } = ready;
        sent.extend(messages);
        member.report_persisted(number);
        sent.extend(persisted_messages);
        for entry in committed {
            if entry.kind == EntryKind::Membership {
                let change = MembershipEntry::decode(&entry.data).ok();
                // An invalid change is rejected by all members in the same way.
                let _ = member.apply_membership(entry.index, change.as_ref().map(|entry| &entry.change));
            }
            member.report_applied(entry.index);
        }
    }
    sent
}

/// Returns one message of each kind, recorded from three members during an election, replication, a read and
/// a leadership transfer.
pub fn raft_seeds() -> Vec<(String, Vec<u8>)> {
    let mut members: Vec<Consensus> = (1..=3).map(|id| start_member(id, &[1, 2, 3])).collect();
    let mut seen: Vec<(MessageKind, String, Vec<u8>)> = Vec::new();
    let mut settle = |members: &mut Vec<Consensus>| {
        for _ in 0..20 {
            let sent: Vec<Message> = members.iter_mut().flat_map(process_ready).collect();
            for message in sent {
                let mut bytes = Vec::new();
                message.encode(&mut bytes);
                let has_entries = message.entries_bytes() > 0;
                let name = format!("{:?}{}", message.kind(), if has_entries { "-with-data" } else { "" });
                if !seen.iter().any(|(_, seen_name, _)| *seen_name == name) {
                    seen.push((message.kind(), name, bytes));
                }
                let to = &mut members[message.to().0 as usize - 1];
                let _ = to.step(message);
            }
        }
    };
    assert!(members[0].campaign(), "a voter can campaign");
    settle(&mut members);
    members[0].propose(Bytes::from_static(b"a command")).expect("the member is the leader");
    settle(&mut members);
    let _ = members[1].read_index(7);
    settle(&mut members);
    members[0].transfer_leadership(MemberId(2)).expect("the target is an up-to-date voter");
    settle(&mut members);
    let saw_timeout_now = seen.iter().any(|(kind, ..)| *kind == MessageKind::TimeoutNow);
    assert!(saw_timeout_now, "leadership was transferred");
    seen.into_iter().map(|(_, name, bytes)| (name.to_lowercase(), bytes)).collect()
}

fn sample_member(id: u64) -> Member {
    Member {
        id: MemberId(id),
        name: format!("m{id}"),
        peer_urls: vec![format!("http://127.0.0.1:{}", 2380 + id)],
        client_urls: vec![format!("http://127.0.0.1:{}", 2379 + id)],
        incarnation: Incarnation(id + 100),
        is_learner: id == 3,
        auto_promote: id == 3,
        ..Member::default()
    }
}

fn sample_list() -> MemberList {
    MemberList::from_initial_members((1..=3).map(sample_member))
}

fn sample_requests() -> Vec<MembershipRequest> {
    let urls = || vec!["http://127.0.0.1:9".to_owned()];
    vec![
        MembershipRequest::Add {
            id: MemberId(9),
            name: "m9".to_owned(),
            peer_urls: urls(),
            is_learner: true,
        },
        MembershipRequest::Remove { id: MemberId(2) },
        MembershipRequest::Update { id: MemberId(2), peer_urls: urls() },
        MembershipRequest::Promote { id: MemberId(3) },
        MembershipRequest::Demote { id: MemberId(3), unresponsive_for_nanos: 1_000_000_000 },
        MembershipRequest::Publish { id: MemberId(1), name: "new".to_owned(), client_urls: urls() },
        MembershipRequest::Join {
            id: MemberId(9),
            name: "m9".to_owned(),
            incarnation: Incarnation(5),
            peer_urls: urls(),
            client_urls: Vec::new(),
            auto_promote: true,
        },
    ]
}

fn sample_join_frames() -> Vec<Frame> {
    let joining_member = JoiningMember {
        name: "m9".to_owned(),
        incarnation: Incarnation(5),
        peer_urls: vec!["http://127.0.0.1:9".to_owned()],
        client_urls: Vec::new(),
        auto_promote: true,
    };
    let offer = MembershipOffer {
        cluster: ClusterId(1),
        member: MemberId(9),
        incarnation: Incarnation(5),
        members: sample_list(),
    };
    let admitted =
        JoinResponse::Admitted { cluster: ClusterId(1), member: MemberId(9), members: sample_list() };
    let rejected = JoinResponse::Rejected(JoinRejection::Cluster(MembershipRejection::NameExists));
    let requests =
        [JoinRequest::Identify, JoinRequest::Admit(joining_member), JoinRequest::Merge(offer.clone())];
    let responses = [admitted.encode(), rejected.encode(), offer.encode()];
    let requests = requests.iter().map(|request| Frame::JoinRequest(request.encode()));
    requests.chain(responses.into_iter().map(Frame::JoinResponse)).collect()
}

fn sample_frames() -> Vec<Frame> {
    let lease_query = |lease, renew| quorate_models::Query::Keys(LeaseQuery { lease, renew });
    let missing = QueryResult::Keys(LeaseStatus::NotFound);
    let alive = QueryResult::Keys(LeaseStatus::Alive { ttl_seconds: 60, remaining_nanos: 1_000 });
    let snapshot_id = SnapshotId { index: LogIndex(9), term: Term(2) };
    let bytes = || Bytes::from_static(b"some bytes");
    let forwarded = |seq, body| ForwardedRequest { run_id: 3, seq, body };
    let txn = entries::sample_txn();
    let command = quorate_models::keys::encode(&quorate_models::keys::Command::Txn(txn));
    let mut requests = vec![forwarded(
        1,
        ForwardedBody::Command { model: ModelId::KEYS, share: BudgetShare::FULL, command },
    )];
    requests.extend(
        (2..)
            .zip(sample_requests())
            .map(|(seq, request)| forwarded(seq, ForwardedBody::Membership { request: request.encode() })),
    );
    let hello = Hello {
        version: 1,
        cluster: ClusterId(1),
        member: MemberId(2),
        incarnation: Incarnation(3),
        priority: Priority::Bulk,
        to: MemberId(4),
    };
    let reason = ForwardRejection::Membership(MembershipRejection::NotFound);
    let (file, key) = ("run-0000000000000001".to_owned(), bytes());
    let (_, append) = raft_seeds()
        .into_iter()
        .find(|(name, _)| name == "append-with-data")
        .expect("the seeds include an append");
    let mut frames = vec![
        Frame::Hello(hello),
        Frame::Rejected { reason: "another cluster".to_owned() },
        Frame::Raft(append.into()),
        Frame::Forward { term: Term(4), requests },
        Frame::ForwardRejected { run_id: 1, term: Term(2), seqs: vec![3, 4], reason },
        Frame::SnapshotOpen { point: snapshot_id },
        Frame::SnapshotManifest { point: snapshot_id, manifest: bytes() },
        Frame::SnapshotGone { point: snapshot_id },
        Frame::ChunkRequest { point: snapshot_id, file: file.clone(), offset: 4096, len: 100 },
        Frame::Chunk { point: snapshot_id, file, offset: 4096, bytes: bytes() },
        Frame::SnapshotStatus { point: snapshot_id, installed: true },
        Frame::RecordRequest { request: 1, table: 0x10, key, index: LogIndex(3), ordinal: 1 },
        Frame::Record { request: 1, record: Some(bytes()) },
        Frame::Record { request: 2, record: None },
        Frame::Hashes { index: LogIndex(7), hash: 8 },
        Frame::Queries { queries: vec![(1, 2, lease_query(-3, true)), (1, 3, lease_query(4, false))] },
        Frame::QueryResults { run_id: 1, results: vec![(2, alive), (3, missing)] },
        Frame::Members { cluster: ClusterId(1), list: sample_list().encode() },
        Frame::TransferLeadership { term: Term(4), to: MemberId(2) },
    ];
    frames.extend(sample_join_frames());
    frames
}

/// Returns one frame of each kind. Some are also included with their original length and checksum.
pub fn frame_seeds() -> Vec<(String, Vec<u8>)> {
    let mut seeds = Vec::new();
    for (number, frame) in sample_frames().into_iter().enumerate() {
        let encoded = frame.encode();
        // The kind follows the length and the checksum.
        let kind = encoded[FRAME_HEADER_BYTES - 2];
        seeds.push((
            format!("kind-{kind:02}-{number:02}"),
            [&[1], &encoded[FRAME_HEADER_BYTES - 2..]].concat(),
        ));
        if number % 6 == 0 {
            seeds.push((format!("whole-{kind:02}-{number:02}"), [&[0], &encoded[..]].concat()));
        }
    }
    seeds
}
