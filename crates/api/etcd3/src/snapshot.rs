//! Maintenance's Snapshot: all keys of one revision as a database file of etcd 3, with its SHA-256 at the end.
//!
//! The newest revision that is acknowledged anywhere is pinned, its changes are listed from the tables alone, and the values
//! follow as the client takes them. Nothing is written to the disk, and nothing else waits. Invariants: memory grows with the
//! number of changes, never with their values; one snapshot is made at a time; a client that takes nothing for
//! [`STALLED_TIME_MAX`] is cut off, because the files that it may need stay on the disk.
//!
//! Alarms and members are not in it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use prost::Message;
use quorate_bolt::etcd::{
    AUTH, AUTH_ENABLED, AUTH_REVISION, BUCKETS, COMPACT_FINISHED, COMPACT_SCHEDULED, CONSISTENT_INDEX, KEYS,
    LEASES, Lease, META, ROLES, RevisionKey, STORAGE_VERSION, TERM, USERS,
};
use quorate_bolt::write::{Bucket, Entries, Image, Piece};
use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_ids::Revision;
use quorate_models::accounts;
use quorate_models::keys::{
    CopiedChange, KeysCopy, CopyScan, KeyMeta, KeyValue, KeysError, ScanProgress, RANGE_SLICE_KEYS, Value,
    value_of_body,
};
use quorate_net::grpc;
use quorate_replica::VisibleState;
use quorate_store::{Store, Tables};
use sha2::{Digest, Sha256};

use super::answers::{put_key_value, version_len};
use super::errors::{CANCELED, Code, STOPPED, Status};
use super::pauses::Pauses;
use super::streams::Stream;
use super::{ETCD_CLUSTER_VERSION, Thread, user_records};

/// Of the file in one message.
const BLOB_BYTES: usize = 64 << 10;
const QUEUED_BYTES_MAX: usize = 512 << 10;
const STALLED_TIME_MAX: Duration = Duration::from_secs(60);
/// Scans that a compaction may end before the client is told to come again.
const SCANS_MAX: usize = 10;

impl Stream<'_> {
    pub(super) async fn snapshot(&self, _request: &pb::SnapshotRequest) -> Result<(), Status> {
        let since = std::time::Instant::now();
        tokio::select! {
            ended = send(self) => ended?,
            () = self.call.stopping.begun() => return Err(STOPPED),
        }
        self.call.shared.metrics.requests.snapshot_seconds.observe(since.elapsed().as_secs_f64());
        self.call.handle().metrics().backup_sent();
        Ok(())
    }
}

async fn send(stream: &Stream<'_>) -> Result<(), Status> {
    let (thread, handle) = (stream.call.thread, stream.call.handle());
    let _turn = thread.shared.snapshots.acquire().await.map_err(|_| STOPPED)?;
    if handle.status().is_learner {
        handle.replayed().await?;
    } else {
        handle.read_index().await?;
    }
    let at = *handle.visible().borrow();
    let store = handle.store().clone();
    let _pin = store.pin();
    let scan = tokio::task::spawn_blocking(move || {
        let (copy, access) = copy(&store)?;
        let copy = Arc::new(copy);
        Ok::<_, KeysError>((Image::new(buckets(&copy, access, at)), copy))
    });
    let (mut image, copy) = scan.await.map_err(|error| {
        Status::with(Code::Internal, format!("etcdserver: listing the keys failed: {error}"))
    })??;
    let mut file = File { stream, left: image.bytes(), hasher: Sha256::new(), pauses: Pauses::begin() };
    let mut waiting = BytesMut::new();
    while let Some(piece) = image.next_piece() {
        match piece {
            Piece::Bytes(bytes) => waiting.extend_from_slice(&bytes),
            Piece::Value { at, .. } => put_version(thread, &copy, &copy.changes[at], &mut waiting).await?,
        }
        while waiting.len() >= BLOB_BYTES {
            file.send(waiting.split_to(BLOB_BYTES).freeze()).await?;
        }
    }
    if !waiting.is_empty() {
        file.send(waiting.freeze()).await?;
    }
    file.finish().await
}

/// What a bucket has, by its keys, in order.
type Rows = Vec<(Vec<u8>, Vec<u8>)>;

/// Rows by the names of their buckets.
type Named = BTreeMap<&'static str, Rows>;

/// Who may do what, as etcd's buckets have it.
fn access_rows(tables: &Tables) -> Named {
    let state = accounts::users_state(tables);
    let auth = vec![
        (AUTH_ENABLED.to_vec(), vec![u8::from(state.enabled)]),
        (AUTH_REVISION.to_vec(), state.revision.0.to_be_bytes().to_vec()),
    ];
    let user = |name: String| {
        let user = accounts::user(tables, &name)?;
        Some((name.into_bytes(), user_records::user_message(user).encode_to_vec()))
    };
    let role = |name: String| {
        let role = accounts::role(tables, &name)?;
        Some((name.into_bytes(), user_records::role_message(role).encode_to_vec()))
    };
    let users = accounts::user_names(tables).into_iter().filter_map(user).collect();
    let roles = accounts::role_names(tables).into_iter().filter_map(role).collect();
    Named::from([(AUTH, auth), (USERS, users), (ROLES, roles)])
}

/// Lists the changes of the newest revision, in slices.
fn copy(store: &Store) -> Result<(KeysCopy, Named), KeysError> {
    let mut scans = 0;
    'scans: loop {
        scans += 1;
        let (mut scan, access) = {
            let tables = store.read();
            (CopyScan::start(&tables), access_rows(&tables))
        };
        loop {
            // Apart from the match, which would hold the tables while the thread lets others go first.
            let step = scan.step(&store.read(), RANGE_SLICE_KEYS);
            match step {
                Ok(ScanProgress::More) => std::thread::yield_now(),
                Ok(ScanProgress::Done) => return Ok((scan.finish(), access)),
                Err(KeysError::Compacted { .. }) if scans < SCANS_MAX => continue 'scans,
                Err(error) => return Err(error),
            }
        }
    }
}

/// The changes as etcd's bucket of keys has them.
struct Changes(Arc<KeysCopy>);

fn revision_key(change: &CopiedChange) -> RevisionKey {
    RevisionKey { main: change.revision.0, sub: u64::from(change.sub), is_delete: change.body.is_none() }
}

/// A delete says nothing but the key.
fn meta(change: &CopiedChange) -> KeyMeta {
    match change.body {
        None => KeyMeta::default(),
        Some(_) => KeyMeta {
            create_revision: change.create_revision,
            mod_revision: change.revision,
            version: change.version,
            lease: change.lease,
        },
    }
}

impl Entries for Changes {
    fn len(&self) -> usize {
        self.0.changes.len()
    }

    fn put_key(&self, at: usize, out: &mut Vec<u8>) {
        revision_key(&self.0.changes[at]).write(out);
    }

    fn value_len(&self, at: usize) -> usize {
        let change = &self.0.changes[at];
        version_len(change.key_len as usize, &meta(change), change.value_len as usize)
    }

    fn value(&self, _at: usize) -> Option<&[u8]> {
        None
    }
}

fn buckets(copy: &Arc<KeysCopy>, mut rows: Named, at: VisibleState) -> Vec<Bucket> {
    let leases = copy.leases.iter().map(|lease| {
        let value = Lease { id: lease.id, ttl: lease.ttl_seconds };
        (lease.id.to_be_bytes().to_vec(), value.encode_to_vec())
    });
    let mut meta = vec![
        (CONSISTENT_INDEX.to_vec(), at.index.0.to_be_bytes().to_vec()),
        (TERM.to_vec(), at.term.0.to_be_bytes().to_vec()),
        (STORAGE_VERSION.to_vec(), ETCD_CLUSTER_VERSION.as_bytes().to_vec()),
    ];
    if copy.compacted > Revision::ZERO {
        let compacted = RevisionKey { main: copy.compacted.0, sub: 0, is_delete: false }.bytes();
        meta.extend([COMPACT_SCHEDULED, COMPACT_FINISHED].map(|name| (name.to_vec(), compacted.clone())));
    }
    meta.sort();
    rows.extend([(LEASES, leases.collect()), (META, meta)]);
    let entries = |name| -> Box<dyn Entries + Send + Sync> {
        match name {
            KEYS => Box::new(Changes(Arc::clone(copy))),
            _ => Box::new(rows.remove(name).unwrap_or_default()),
        }
    };
    BUCKETS.into_iter().zip(BUCKETS.map(entries)).collect()
}

/// Appends a version as a message.
async fn put_version(
    thread: &Thread,
    copy: &KeysCopy,
    change: &CopiedChange,
    out: &mut BytesMut,
) -> Result<(), Status> {
    let unreadable = |what: String| Status::with(Code::DataLoss, format!("etcdserver: {what}"));
    let (key, value) = match change.body {
        None => (copy.deleted[&(change.revision, change.sub)].clone(), Bytes::new()),
        Some(at) => {
            let body = thread.handle().load(at).await.map_err(|error| unreadable(error.to_string()))?;
            value_of_body(&body).map_err(|error| unreadable(error.to_string()))?
        }
    };
    if (key.len(), value.len()) != (change.key_len as usize, change.value_len as usize) {
        return Err(unreadable(format!(
            "the record of revision {} is not as long as was noted",
            change.revision
        )));
    }
    put_key_value(out, &KeyValue { key, meta: meta(change), value: Value::Absent }, &value);
    Ok(())
}

/// The file on its way.
struct File<'a> {
    stream: &'a Stream<'a>,
    /// Bytes of the database that are still to go.
    left: u64,
    hasher: Sha256,
    pauses: Pauses,
}

impl File<'_> {
    async fn send(&mut self, blob: Bytes) -> Result<(), Status> {
        self.hasher.update(&blob);
        self.left -= blob.len() as u64;
        self.push(blob).await
    }

    async fn finish(mut self) -> Result<(), Status> {
        assert_eq!(self.left, 0, "the file has the length that was told");
        let checksum = std::mem::take(&mut self.hasher).finalize();
        self.push(Bytes::copy_from_slice(&checksum)).await
    }

    async fn push(&mut self, blob: Bytes) -> Result<(), Status> {
        let message = grpc::framed(&pb::SnapshotResponse {
            header: None,
            remaining_bytes: self.left,
            blob,
            version: ETCD_CLUSTER_VERSION.to_owned(),
        });
        if !self.stream.push(message) {
            return Err(CANCELED);
        }
        let stalled =
            |_| Status::new(Code::DeadlineExceeded, "the client took nothing of the snapshot for a minute");
        let taken = tokio::time::timeout(STALLED_TIME_MAX, self.stream.outgoing.below(QUEUED_BYTES_MAX));
        if !taken.await.map_err(stalled)? {
            return Err(CANCELED);
        }
        self.pauses.take().await;
        Ok(())
    }
}
