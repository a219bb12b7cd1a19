//! Tests of reading a stopped member's data directory.

use std::sync::Arc;

use quorate_consensus::EntryKind;
use quorate_disk::RealDisk;
use quorate_ids::{ClusterTime, LogIndex, RequestOrigin, WallTime};
use quorate_member::{StoppedMember, StoppedMemberError};
use quorate_models::{BudgetShare, ModelId};
use quorate_replica::EntrySummary;
use quorate_replica::envelope::Envelope;
use quorate_replica::opening::ReplayError;
use quorate_wal::{Wal, WalRecord};

use super::*;

/// Appends an entry that cannot be applied, and returns its index.
fn append_invalid_entry(data_dir: &Path) -> LogIndex {
    let disk = Arc::new(RealDisk::new(data_dir).expect("the directory exists"));
    let (mut wal, recovered) = Wal::open(disk, quorate_wal::Config::default(), None).expect("the WAL opens");
    let envelope = Envelope {
        model: ModelId::KEYS,
        share: BudgetShare::FULL,
        origin: RequestOrigin::default(),
        cluster_time: ClusterTime(u64::MAX),
        wall_time: WallTime(u64::MAX),
        command: put("truncated", "value").slice(..4),
    };
    let (index, term) = (recovered.last_index.next(), recovered.last_term);
    let tag = Some(EntryKind::Command.code());
    wal.append(&[WalRecord::Entry { index, term, tag, payload: envelope.encode() }])
        .expect("the WAL is writable");
    index
}

#[test]
fn replay_names_an_entry_that_fails_and_can_stop_before_it() {
    let dir = tempfile::tempdir().expect("a temporary directory can be created");
    let (ports, data_dir) = ([("a", free_port())], dir.path().join("a"));
    let member = start(config("a", &ports, Some(dir.path()))).expect("the member starts");
    let checkpoint = run(async {
        write_with_retry(&member.handle(), "old", "v").await;
        let checkpoint = member.handle().checkpoint().await.expect("the checkpoint is written");
        // More than the log loop passes to the apply stage at once.
        for _ in 0..5 {
            write_with_retry(&member.handle(), "new", &"v".repeat(600_000)).await;
        }
        checkpoint
    });
    assert!(matches!(StoppedMember::open(&data_dir, None), Err(StoppedMemberError::Running { .. })));
    member.stop();
    let invalid = append_invalid_entry(&data_dir);

    let stopped = StoppedMember::open(&data_dir, None).expect("the directory opens");
    assert!(
        start(config("a", &[("a", free_port())], Some(dir.path())))
            .is_err_and(|error| error.to_string().contains("in use"))
    );
    let log = stopped.log().expect("the log is readable");
    assert_eq!((log.checkpoint, log.last), (Some(checkpoint), invalid));
    let kinds: Vec<String> = log.entries.iter().map(|entry| EntrySummary::new(entry).kind()).collect();
    assert_eq!(kinds[kinds.len() - 2..], ["Put", "Undecodable"]);

    let replayed_index = |last| stopped.replay(last).map(|export| export.meta().applied_index);
    assert!(matches!(replayed_index(invalid), Err(ReplayError::Entry { index, .. }) if index == invalid));
    for last in [checkpoint, checkpoint.next(), LogIndex(invalid.0 - 1)] {
        assert_eq!(replayed_index(last).expect("the replay succeeds"), last);
    }
    assert!(matches!(replayed_index(LogIndex(checkpoint.0 - 1)), Err(ReplayError::BeforeCheckpoint { .. })));
}
