//! The fuzz target for log entries: the envelope and the command inside it.

use bytes::Bytes;
use quorate_ids::{ClusterTime, LogIndex, MemberId, RequestOrigin, Revision, Term, TreeIndex, WallTime};
use quorate_models::{BudgetShare, Command, ModelId, jobs, keys, staged, streams, tree};
use quorate_replica::envelope::Envelope;

use crate::FuzzOutcome;

/// Decodes an entry and its command.
pub fn log_entry(input: &[u8]) -> FuzzOutcome {
    let bytes = Bytes::copy_from_slice(input);
    let Ok(envelope) = Envelope::decode(&bytes) else { return FuzzOutcome::Rejected };
    assert_eq!(envelope.encode(), bytes, "the envelope encoding must be canonical");
    FuzzOutcome::accepted_if(command(envelope.model, &envelope.command))
}

/// Decodes a command and checks its round trip. Returns whether it is valid.
pub fn command(model: ModelId, bytes: &Bytes) -> bool {
    let Ok(command) = Command::decode(model, bytes) else { return false };
    let encode = |command: &Command| match command {
        Command::Keys(command) => keys::encode(command),
        Command::Tree(command) => tree::encode(command),
        Command::Jobs(command) => jobs::encode(command),
        Command::Streams(command) => streams::encode(command),
        Command::Erasure(command) => quorate_models::erasure::encode(command),
        Command::Staged(command) => staged::encode(command),
    };
    let encoded = encode(&command);
    let round_tripped = Command::decode(model, &encoded).expect("an encoded command decodes");
    // `Command` does not implement equality across models, so the encodings are compared.
    assert_eq!(encoded, encode(&round_tripped), "the command changed in an encode/decode round trip");
    true
}

fn envelope(model: ModelId, command: Bytes) -> Vec<u8> {
    let origin = RequestOrigin { member: MemberId(7), run_id: 8, seq: 9 };
    let (cluster_time, wall_time) = (ClusterTime(10), WallTime(11));
    Envelope { model, share: BudgetShare::FULL, origin, cluster_time, wall_time, command }.encode().to_vec()
}

/// Returns a transaction that uses every feature.
pub fn sample_txn() -> keys::Txn {
    let key = || Bytes::from_static(b"key");
    let put = keys::Put {
        key: key(),
        value: Bytes::from_static(b"value"),
        lease: -3,
        prev_kv: true,
        ignore_value: false,
        ignore_lease: false,
    };
    let range = keys::RangeQuery {
        key: key(),
        end: keys::RangeEnd::Unbounded,
        limit: 10,
        revision: Revision(4),
        sort_order: keys::SortOrder::Descend,
        sort_target: keys::SortTarget::Value,
        keys_only: true,
        count_only: false,
        min_mod_revision: Revision(1),
        max_mod_revision: Revision(300),
        min_create_revision: Revision(0),
        max_create_revision: Revision(u64::MAX),
    };
    let delete = keys::DeleteRange {
        key: key(),
        end: keys::RangeEnd::Before(Bytes::from_static(b"l")),
        prev_kv: true,
    };
    let compare =
        |target| keys::Compare { key: key(), end: keys::RangeEnd::Single, op: keys::CompareOp::Less, target };
    let nested = keys::Txn {
        compare: vec![compare(keys::CompareTarget::Value(key()))],
        success: vec![keys::Op::DeleteRange(delete.clone())],
        failure: Vec::new(),
    };
    keys::Txn {
        compare: vec![compare(keys::CompareTarget::Version(3)), compare(keys::CompareTarget::Lease(-1))],
        success: vec![keys::Op::Put(put), keys::Op::Range(range), keys::Op::Txn(Box::new(nested))],
        failure: vec![keys::Op::DeleteRange(delete)],
    }
}

/// Returns a directory and a file inside it.
fn imported_nodes() -> Vec<tree::ImportedNode> {
    let path = |text: &str| tree::Path::clean(text.as_bytes()).expect("the path is valid");
    let directory = tree::ImportedNode {
        path: path("/a"),
        value: None,
        created: TreeIndex(4),
        modified: TreeIndex(4),
        expiration: None,
    };
    let file = tree::ImportedNode {
        path: path("/a/b"),
        value: Some(Bytes::from_static(b"v")),
        modified: TreeIndex(300),
        expiration: Some(WallTime(1 << 60)),
        ..directory.clone()
    };
    vec![directory, file]
}

/// Returns one entry for each command kind.
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    let txn = sample_txn();
    let keys::Op::Put(put) = txn.success[0].clone() else { unreachable!("the sample starts with a put") };
    let keys::Op::DeleteRange(delete) = txn.failure[0].clone() else {
        unreachable!("the failure branch of the sample starts with a delete")
    };
    let keys_commands = [
        ("put", keys::Command::Put(put)),
        ("delete", keys::Command::DeleteRange(delete)),
        ("txn", keys::Command::Txn(txn)),
        (
            "move",
            keys::Command::Move(keys::MovePrefix {
                from: Bytes::from_static(b"new/"),
                to: Bytes::from_static(b"in/"),
                replace: true,
                count: Some(300),
            }),
        ),
        ("compact", keys::Command::Compact { revision: Revision(9) }),
        ("grant", keys::Command::LeaseGrant { id: -7, ttl_seconds: 60 }),
        ("revoke", keys::Command::LeaseRevoke { id: 7 }),
        ("expire", keys::Command::LeaseExpire { term: Term(2), ids: vec![1, -2, i64::MAX] }),
        ("alarm", keys::Command::Alarm { activate: true, member: 5, alarm: 1 }),
        (
            "import",
            keys::Command::Import(keys::Import {
                leases: vec![keys::ImportedLease { id: 7, ttl_seconds: 60 }],
                changes: vec![
                    keys::ImportedChange {
                        revision: Revision(4),
                        sub: 0,
                        key: "a".into(),
                        put: Some(keys::ImportedPut {
                            create_revision: Revision(2),
                            version: 3,
                            lease: 7,
                            value: "x".into(),
                        }),
                    },
                    keys::ImportedChange { revision: Revision(5), sub: 1, key: "a".into(), put: None },
                ],
            }),
        ),
        ("end-import", keys::Command::EndImport { revision: Revision(9), compacted: Revision(4) }),
    ];
    let path = || tree::Path::clean(b"/a/b").expect("the path is valid");
    let write = || tree::NodeWrite {
        ttl_seconds: Some(5),
        ..tree::NodeWrite::file(path(), Bytes::from_static(b"v"))
    };
    let conditions =
        || tree::Conditions { value: Some(Bytes::from_static(b"old")), index: Some(TreeIndex(4)) };
    let tree_commands = [
        ("set", tree::Command::Set(write())),
        ("create", tree::Command::Create(write())),
        ("in-order", tree::Command::CreateInOrder { write: write(), style: tree::NameStyle::Padded }),
        ("update", tree::Command::Update(write())),
        ("swap", tree::Command::CompareAndSwap { write: write(), conditions: conditions() }),
        ("delete", tree::Command::Delete { path: path(), dir: true, recursive: true }),
        ("compare-and-delete", tree::Command::CompareAndDelete { path: path(), conditions: conditions() }),
        ("expire", tree::Command::Expire { term: Term(3), nodes_max: 10 }),
        ("begin", tree::Command::SetInitialIndex { index: TreeIndex(5) }),
        ("window", tree::Command::SetHistoryWindow { events: 1000 }),
        ("import", tree::Command::Import { nodes: imported_nodes() }),
        ("end-import", tree::Command::EndImport { index: TreeIndex(300) }),
    ];
    let keys = keys_commands
        .iter()
        .map(|(name, c)| (format!("keys-{name}"), envelope(ModelId::KEYS, keys::encode(c))));
    let tree = tree_commands
        .iter()
        .map(|(name, c)| (format!("tree-{name}"), envelope(ModelId::TREE, tree::encode(c))));
    let job = || jobs::JobSpec { spec: "{}".to_owned(), parents: vec![0], ..jobs::JobSpec::default() };
    let jobs_commands = [
        ("bootstrap", jobs::JobsAction::Bootstrap { salt: jobs::Salt([1; 16]) }),
        ("submit", jobs::JobsAction::Submit { colony: jobs::Name::default(), job: job() }),
        (
            "workflow",
            jobs::JobsAction::SubmitGraph { colony: jobs::Name::default(), jobs: vec![job(), job()] },
        ),
        ("remove", jobs::JobsAction::RemoveProcesses(jobs::Selection::One(jobs::ObjectNumber(7)))),
    ];
    let jobs_commands = jobs_commands.into_iter().map(|(name, action)| {
        let command = jobs::Command { sender: jobs::Identity([2; 32]), action };
        (format!("jobs-{name}"), envelope(ModelId::JOBS, jobs::encode(&command)))
    });
    let event =
        || streams::NewEvent { id: [3; 16], virtual_streams: vec!["$ce-a".into()], record: "{}".into() };
    let append = streams::AppendCommand {
        writes: vec![streams::StreamWrite {
            stream: "$$a-1".into(),
            expected: streams::ExpectedState::Revision(300),
            events: vec![event(), event()],
            virtual_streams_if_new: vec!["$streams".into()],
            metadata_for: Some(streams::LimitsUpdate {
                stream: "a-1".into(),
                limits: streams::StreamLimits { truncate_before: 7, ..streams::StreamLimits::default() },
            }),
        }],
        checks: vec![streams::StreamCheck { stream: "b".into(), expected: streams::ExpectedState::NoStream }],
    };
    let tombstone = streams::Command::Tombstone {
        stream: "a-1".into(),
        expected: streams::ExpectedState::Any,
        event: event(),
    };
    let settled = streams::subscriptions::Settlement {
        position: streams::subscriptions::DeliveryPosition {
            source: streams::subscriptions::DeliverySource::Parked,
            offset: 9,
        },
        outcome: streams::subscriptions::DeliveryOutcome::Park("bad".to_owned()),
    };
    let settle = streams::subscriptions::SubscriptionCommand::Settle {
        subscription: 1,
        consumer: 2,
        settled: vec![settled],
    };
    let (upload, mut uploaded) = (LogIndex(300), append.clone());
    let chunks = uploaded.take_chunks(4).remove(0);
    let streams_commands = [
        ("chunks", streams::Command::Upload(streams::UploadCommand::Chunks { upload, chunks })),
        ("uploaded", streams::Command::Upload(streams::UploadCommand::Append { upload, append: uploaded })),
        ("append", streams::Command::Append(append)),
        ("tombstone", tombstone),
        ("settle", streams::Command::Subscription(settle)),
    ];
    let streams_commands = streams_commands.into_iter().map(|(name, command)| {
        (format!("streams-{name}"), envelope(ModelId::STREAMS, streams::encode(&command)))
    });
    let chunked = staged::ChunkedCommand::new(ModelId::KEYS, Bytes::from_static(b"command"));
    let blob = LogIndex(300);
    let staged_commands = [
        ("begin", chunked.begin()),
        ("chunk", chunked.chunk(blob, 0)),
        ("commit", chunked.commit(blob)),
        ("expire", staged::encode(&staged::Command::Expire)),
    ];
    let staged = staged_commands
        .into_iter()
        .map(|(name, command)| (format!("staged-{name}"), envelope(ModelId::STAGED, command)));
    keys.chain(tree).chain(jobs_commands).chain(streams_commands).chain(staged).collect()
}
