//! The `Maintenance.Snapshot` method. It streams all keys at one revision as an etcd 3 database file,
//! followed by the file's SHA-256.
//!
//! The snapshot pins the latest revision acknowledged by any member, lists its changes from the tables alone,
//! and loads the values as the client reads them. It writes nothing to disk and blocks no other request.
//! Alarms and members are not included.
//!
//! Invariants:
//!
//! - Memory use grows with the number of changes, never with the size of their values.
//! - One snapshot is produced at a time.
//! - A client that reads nothing for [`STALL_TIMEOUT`] is disconnected, because a snapshot keeps files from
//!   being deleted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use prost::Message;
use quorate_bolt::etcd::{
    AUTH, AUTH_ENABLED, AUTH_REVISION, BUCKETS, COMPACT_FINISHED, COMPACT_SCHEDULED, CONSISTENT_INDEX, KEYS,
    LEASES, Lease, META, ROLES, RevisionKey, STORAGE_VERSION, TERM, USERS,
};
use quorate_bolt::write::{Bucket, BucketEntries, DatabaseImage, ImageChunk};
use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_ids::Revision;
use quorate_models::accounts;
use quorate_models::keys::{
    CopiedChange, CopyScan, KeyMeta, KeyValue, KeysCopy, KeysError, RANGE_SLICE_KEYS, ScanProgress, Value,
    split_key_and_value,
};
use quorate_net::grpc;
use quorate_replica::VisibleState;
use quorate_store::{Store, Tables};
use sha2::{Digest, Sha256};

use super::errors::{CANCELED, Code, STOPPED, Status};
use super::responses::{put_key_value, version_len};
use super::streams::ResponseStream;
use super::yielder::Yielder;
use super::{ETCD_CLUSTER_VERSION, Etcd3Thread, user_records};

/// The number of file bytes in one message.
const BLOB_BYTES: usize = 64 << 10;
const QUEUED_BYTES_MAX: usize = 512 << 10;
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of scans that compactions may interrupt before the client gets an error.
const SCANS_MAX: usize = 10;

impl ResponseStream<'_> {
    pub(super) async fn snapshot(&self, _request: &pb::SnapshotRequest) -> Result<(), Status> {
        let started_at = std::time::Instant::now();
        tokio::select! {
            result = send(self) => result?,
            () = self.call.stopping.wait() => return Err(STOPPED),
        }
        self.call.shared.metrics.requests.snapshot_seconds.observe(started_at.elapsed().as_secs_f64());
        self.call.handle().metrics().backup_sent();
        Ok(())
    }
}

async fn send(stream: &ResponseStream<'_>) -> Result<(), Status> {
    let (thread, handle) = (stream.call.thread, stream.call.handle());
    let _permit = thread.shared.snapshot_permits.acquire().await.map_err(|_| STOPPED)?;
    if handle.status().is_learner {
        handle.replayed().await?;
    } else {
        handle.read_index().await?;
    }
    let position = *handle.visible().borrow();
    let store = handle.store().clone();
    let _pin = store.pin();
    let scan = tokio::task::spawn_blocking(move || {
        let (copy, auth_rows) = copy(&store)?;
        let copy = Arc::new(copy);
        Ok::<_, KeysError>((DatabaseImage::new(build_buckets(&copy, auth_rows, position)), copy))
    });
    let (mut image, copy) = scan.await.map_err(|error| {
        Status::with(Code::Internal, format!("etcdserver: listing the keys failed: {error}"))
    })??;
    let mut sender = SnapshotSender {
        stream,
        remaining_bytes: image.size_bytes(),
        hasher: Sha256::new(),
        yielder: Yielder::new(),
    };
    let mut buffer = BytesMut::new();
    while let Some(chunk) = image.next_chunk() {
        match chunk {
            ImageChunk::Bytes(bytes) => buffer.extend_from_slice(&bytes),
            ImageChunk::Value { index: position, .. } => {
                put_version(thread, &copy, &copy.changes[position], &mut buffer).await?
            }
        }
        while buffer.len() >= BLOB_BYTES {
            sender.send(buffer.split_to(BLOB_BYTES).freeze()).await?;
        }
    }
    if !buffer.is_empty() {
        sender.send(buffer.freeze()).await?;
    }
    sender.finish().await
}

/// The key-value pairs of a bucket, in key order.
type BucketRows = Vec<(Vec<u8>, Vec<u8>)>;

/// Bucket contents by bucket name.
type Buckets = BTreeMap<&'static str, BucketRows>;

/// Returns the auth state, users and roles in the format of etcd's buckets.
fn auth_buckets(tables: &Tables) -> Buckets {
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
    Buckets::from([(AUTH, auth), (USERS, users), (ROLES, roles)])
}

/// Lists the changes up to the current revision, in slices.
fn copy(store: &Store) -> Result<(KeysCopy, Buckets), KeysError> {
    let mut scans = 0;
    'scans: loop {
        scans += 1;
        let (mut scan, auth_rows) = {
            let tables = store.read();
            (CopyScan::start(&tables), auth_buckets(&tables))
        };
        loop {
            // Keep this call out of the `match`, which would hold the tables' lock while the thread yields.
            let step = scan.step(&store.read(), RANGE_SLICE_KEYS);
            match step {
                Ok(ScanProgress::More) => std::thread::yield_now(),
                Ok(ScanProgress::Done) => return Ok((scan.finish(), auth_rows)),
                Err(KeysError::Compacted { .. }) if scans < SCANS_MAX => continue 'scans,
                Err(error) => return Err(error),
            }
        }
    }
}

/// The changes, presented as etcd's key bucket.
struct KeyBucket(Arc<KeysCopy>);

fn revision_key(change: &CopiedChange) -> RevisionKey {
    RevisionKey { main: change.revision.0, sub: u64::from(change.sub), is_delete: change.body.is_none() }
}

/// Returns a change's metadata. A tombstone has none.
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

impl BucketEntries for KeyBucket {
    fn len(&self) -> usize {
        self.0.changes.len()
    }

    fn append_key(&self, index: usize, out: &mut Vec<u8>) {
        revision_key(&self.0.changes[index]).encode(out);
    }

    fn value_len(&self, index: usize) -> usize {
        let change = &self.0.changes[index];
        version_len(change.key_len as usize, &meta(change), change.value_len as usize)
    }

    fn value(&self, _index: usize) -> Option<&[u8]> {
        None
    }
}

fn build_buckets(copy: &Arc<KeysCopy>, mut rows: Buckets, visible: VisibleState) -> Vec<Bucket> {
    let leases = copy.leases.iter().map(|lease| {
        let value = Lease { id: lease.id, ttl: lease.ttl_seconds };
        (lease.id.to_be_bytes().to_vec(), value.encode_to_vec())
    });
    let mut meta = vec![
        (CONSISTENT_INDEX.to_vec(), visible.index.0.to_be_bytes().to_vec()),
        (TERM.to_vec(), visible.term.0.to_be_bytes().to_vec()),
        (STORAGE_VERSION.to_vec(), ETCD_CLUSTER_VERSION.as_bytes().to_vec()),
    ];
    if copy.compacted > Revision::ZERO {
        let compacted = RevisionKey { main: copy.compacted.0, sub: 0, is_delete: false }.to_bytes();
        meta.extend([COMPACT_SCHEDULED, COMPACT_FINISHED].map(|name| (name.to_vec(), compacted.clone())));
    }
    meta.sort();
    rows.extend([(LEASES, leases.collect()), (META, meta)]);
    let entries = |name| -> Box<dyn BucketEntries + Send + Sync> {
        match name {
            KEYS => Box::new(KeyBucket(Arc::clone(copy))),
            _ => Box::new(rows.remove(name).unwrap_or_default()),
        }
    };
    BUCKETS.into_iter().zip(BUCKETS.map(entries)).collect()
}

/// Appends a key version as a protobuf message.
async fn put_version(
    thread: &Etcd3Thread,
    copy: &KeysCopy,
    change: &CopiedChange,
    out: &mut BytesMut,
) -> Result<(), Status> {
    let unreadable = |reason: String| Status::with(Code::DataLoss, format!("etcdserver: {reason}"));
    let (key, value) = match change.body {
        None => (copy.deleted[&(change.revision, change.sub)].clone(), Bytes::new()),
        Some(location) => {
            let body = thread.handle().load(location).await.map_err(|error| unreadable(error.to_string()))?;
            split_key_and_value(&body).map_err(|error| unreadable(error.to_string()))?
        }
    };
    if (key.len(), value.len()) != (change.key_len as usize, change.value_len as usize) {
        return Err(unreadable(format!(
            "the record of revision {} does not have its recorded length",
            change.revision
        )));
    }
    put_key_value(out, &KeyValue { key, meta: meta(change), value: Value::Absent }, &value);
    Ok(())
}

/// Sends the database file to the client and computes its checksum.
struct SnapshotSender<'a> {
    stream: &'a ResponseStream<'a>,
    /// The number of database bytes that remain to be sent.
    remaining_bytes: u64,
    hasher: Sha256,
    yielder: Yielder,
}

impl SnapshotSender<'_> {
    async fn send(&mut self, blob: Bytes) -> Result<(), Status> {
        self.hasher.update(&blob);
        self.remaining_bytes -= blob.len() as u64;
        self.push(blob).await
    }

    async fn finish(mut self) -> Result<(), Status> {
        assert_eq!(self.remaining_bytes, 0, "the file has its precomputed length");
        let checksum = std::mem::take(&mut self.hasher).finalize();
        self.push(Bytes::copy_from_slice(&checksum)).await
    }

    async fn push(&mut self, blob: Bytes) -> Result<(), Status> {
        let message = grpc::framed(&pb::SnapshotResponse {
            header: None,
            remaining_bytes: self.remaining_bytes,
            blob,
            version: ETCD_CLUSTER_VERSION.to_owned(),
        });
        if !self.stream.push(message) {
            return Err(CANCELED);
        }
        let stalled =
            |_| Status::new(Code::DeadlineExceeded, "the client read nothing of the snapshot for a minute");
        let drained =
            tokio::time::timeout(STALL_TIMEOUT, self.stream.outgoing.wait_until_below(QUEUED_BYTES_MAX));
        if !drained.await.map_err(stalled)? {
            return Err(CANCELED);
        }
        self.yielder.yield_now().await;
        Ok(())
    }
}
