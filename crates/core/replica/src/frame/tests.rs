//! Tests every kind of frame for round trips, corruption and truncation.

use quorate_models::BudgetShare;
use quorate_models::keys::{LeaseQuery, LeaseStatus};

use super::*;

fn samples() -> Vec<Frame> {
    let lease_query = |lease, renew| Query::Keys(LeaseQuery { lease, renew });
    let missing = QueryResult::Keys(LeaseStatus::NotFound);
    let alive = QueryResult::Keys(LeaseStatus::Alive { ttl_seconds: 10, remaining_nanos: 11 });
    let point = SnapshotId { index: LogIndex(5), term: Term(2) };
    vec![
        Frame::Hello(Hello {
            version: PROTOCOL_VERSION,
            cluster: ClusterId(1),
            member: MemberId(2),
            incarnation: Incarnation(3),
            priority: Priority::Bulk,
            to: MemberId(4),
        }),
        Frame::Rejected { reason: "another cluster".to_owned() },
        Frame::Raft(Bytes::from_static(b"message")),
        Frame::Forward {
            term: Term(3),
            requests: vec![
                ForwardedRequest {
                    run_id: 1,
                    seq: 2,
                    body: ForwardedBody::Command {
                        model: ModelId::KEYS,
                        share: BudgetShare::FULL,
                        command: Bytes::from_static(b"c"),
                    },
                },
                ForwardedRequest {
                    run_id: 1,
                    seq: 3,
                    body: ForwardedBody::Membership { request: Bytes::new() },
                },
            ],
        },
        Frame::ForwardRejected {
            run_id: 1,
            term: Term(3),
            seqs: vec![2, 3],
            reason: ForwardRejection::NoSpace,
        },
        Frame::ApplyStatus(ApplyStatus { applied: LogIndex(6), checkpoint: point, failure: None }),
        Frame::ApplyStatus(ApplyStatus {
            applied: LogIndex(6),
            checkpoint: point,
            failure: Some(ApplyFailure { index: LogIndex(7), fingerprint: 8, is_first_attempt: true }),
        }),
        Frame::SnapshotOpen { point },
        Frame::SnapshotManifest { point, manifest: Bytes::from_static(b"m") },
        Frame::SnapshotGone { point },
        Frame::ChunkRequest { point, file: "seg".to_owned(), offset: 9, len: 10 },
        Frame::Chunk { point, file: "seg".to_owned(), offset: 9, bytes: Bytes::from_static(b"data") },
        Frame::SnapshotStatus { point, installed: true },
        Frame::RecordRequest {
            request: 1,
            table: 2,
            key: Bytes::from_static(b"k"),
            index: LogIndex(3),
            ordinal: 4,
        },
        Frame::Record { request: 1, record: None },
        Frame::Record { request: 1, record: Some(Bytes::from_static(b"r")) },
        Frame::Hashes { index: LogIndex(1), hash: 2 },
        Frame::Queries { queries: vec![(1, 2, lease_query(-3, true)), (1, 3, lease_query(4, false))] },
        Frame::QueryResults { run_id: 1, results: vec![(2, missing), (3, alive)] },
        Frame::Members { cluster: ClusterId(1), list: Bytes::from_static(b"l") },
        Frame::JoinRequest(Bytes::from_static(b"who")),
        Frame::JoinResponse(Bytes::from_static(b"me")),
        Frame::TransferLeadership { term: Term(3), to: MemberId(4) },
        Frame::FeatureVersion(FeatureVersion(2)),
        Frame::DiskSpace(DiskSpace::Full),
        Frame::NotNeededForQuorum { term: Term(3) },
        Frame::Stalled(true),
        Frame::Token(PeerToken(1 << 100 | 7)),
    ]
}

#[test]
fn frames_round_trip() {
    for frame in samples() {
        let bytes = frame.encode();
        assert_eq!(Frame::len_of(&bytes), Ok(Some(bytes.len())));
        assert_eq!(Frame::decode(bytes), Ok(frame));
    }
}

#[test]
fn any_flipped_bit_is_rejected() {
    for frame in samples() {
        let bytes = frame.encode();
        for at in 0..bytes.len() * 8 {
            let mut corrupt = bytes.to_vec();
            corrupt[at / 8] ^= 1 << (at % 8);
            assert!(Frame::decode(Bytes::from(corrupt)).is_err(), "{frame:?} with bit {at} flipped");
        }
    }
}

#[test]
fn truncated_frame_is_rejected_even_with_valid_checksum() {
    let opaque =
        |frame: &Frame| matches!(frame, Frame::Raft(_) | Frame::JoinRequest(_) | Frame::JoinResponse(_));
    for frame in samples().into_iter().filter(|frame| !opaque(frame)) {
        let complete = frame.encode();
        for keep in FRAME_HEADER_BYTES..complete.len() {
            let mut truncated = complete[..keep].to_vec();
            let crc = crc32c::crc32c(&truncated[8..]);
            truncated[0..4].copy_from_slice(&(keep as u32 - 4).to_le_bytes());
            truncated[4..8].copy_from_slice(&crc.to_le_bytes());
            assert!(Frame::decode(Bytes::from(truncated)).is_err(), "{frame:?} truncated to {keep} bytes");
        }
    }
}
