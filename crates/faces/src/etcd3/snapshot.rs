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

use ::http::Response;
use bytes::{Bytes, BytesMut};
use prost::Message;
use quorate_bolt::etcd::{
    AUTH, AUTH_ENABLED, AUTH_REVISION, BUCKETS, COMPACT_FINISHED, COMPACT_SCHEDULED, CONSISTENT_INDEX, KEYS,
    LEASES, Lease, META, ROLES, RevisionKey, STORAGE_VERSION, TERM, USERS,
};
use quorate_bolt::write::{Bucket, Entries, Image, Piece};
use quorate_ids::Revision;
use quorate_models::accounts;
use quorate_models::keys::{
    CopiedChange, Copy, CopyScan, KeyMeta, KeyValue, KeysError, Progress, RANGE_SLICE_KEYS, Value,
    value_of_body,
};
use quorate_replica::Visible;
use quorate_store::{Store, Tables};
use quorate_wire::etcdserverpb as pb;
use sha2::{Digest, Sha256};

use super::answers::{put_key_value, version_len};
use super::call::end_stream;
use super::errors::{CANCELED, Code, STOPPED, Status};
use super::metrics::Started;
use super::pauses::Pauses;
use super::{ETCD_CLUSTER_VERSION, Thread, user_records};
use crate::grpc::{self, Messages};
use crate::listener::{Body, Outgoing, RequestBody, outgoing};

/// Of the file in one message.
const BLOB_BYTES: usize = 64 << 10;
const QUEUED_BYTES_MAX: usize = 512 << 10;
const STALLED_TIME_MAX: Duration = Duration::from_secs(60);
/// Scans that a compaction may end before the client is told to come again.
const SCANS_MAX: usize = 10;

/// Answers a call.
pub(super) async fn serve(
    thread: Arc<Thread>,
    mut messages: Messages<RequestBody>,
    mut started: Started,
) -> Response<Body> {
    let asked = async {
        let message = messages.only().await?;
        started.received(message.len());
        grpc::decode::<pb::SnapshotRequest>(message)
    };
    if let Err(status) = asked.await {
        return started.refuse(&status);
    }
    let (outgoing, body) = outgoing();
    tokio::spawn(async move {
        let since = std::time::Instant::now();
        let ended = tokio::select! {
            ended = send(&thread, &outgoing, &mut started) => ended,
            () = thread.stopping.begun() => Err(STOPPED),
        };
        if ended.is_ok() {
            thread.shared.metrics.requests.snapshot_sent(since.elapsed());
            thread.shared.handle.metrics().backup_sent();
        }
        end_stream(&outgoing, &mut started, ended);
    });
    grpc::response(body)
}

async fn send(thread: &Thread, outgoing: &Outgoing, started: &mut Started) -> Result<(), Status> {
    let handle = thread.handle();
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
    let mut file = File {
        outgoing,
        started,
        left: image.bytes(),
        hasher: Sha256::new(),
        waiting: BytesMut::new(),
        pauses: Pauses::begin(),
    };
    while let Some(piece) = image.next_piece() {
        match piece {
            Piece::Bytes(bytes) => file.waiting.extend_from_slice(&bytes),
            Piece::Value { at, .. } => {
                put_version(thread, &copy, &copy.changes[at], &mut file.waiting).await?
            }
        }
        while file.waiting.len() >= BLOB_BYTES {
            let blob = file.waiting.split_to(BLOB_BYTES).freeze();
            file.send(blob).await?;
        }
    }
    let rest = file.waiting.split().freeze();
    if !rest.is_empty() {
        file.send(rest).await?;
    }
    file.finish().await
}

/// What a bucket has, by its keys, in order.
type Rows = Vec<(Vec<u8>, Vec<u8>)>;

/// Who may do what, as etcd's buckets have it.
struct AccessRows {
    auth: Rows,
    users: Rows,
    roles: Rows,
}

impl AccessRows {
    fn of(tables: &Tables) -> Self {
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
        Self {
            auth,
            users: accounts::user_names(tables).into_iter().filter_map(user).collect(),
            roles: accounts::role_names(tables).into_iter().filter_map(role).collect(),
        }
    }
}

/// Lists the changes of the newest revision, in slices.
fn copy(store: &Store) -> Result<(Copy, AccessRows), KeysError> {
    let mut scans = 0;
    'scans: loop {
        scans += 1;
        let (mut scan, access) = {
            let tables = store.read();
            (CopyScan::start(&tables), AccessRows::of(&tables))
        };
        loop {
            // Apart from the match, which would hold the tables while the thread lets others go first.
            let step = scan.step(&store.read(), RANGE_SLICE_KEYS);
            match step {
                Ok(Progress::More) => std::thread::yield_now(),
                Ok(Progress::Done) => return Ok((scan.finish(), access)),
                Err(KeysError::Compacted { .. }) if scans < SCANS_MAX => continue 'scans,
                Err(error) => return Err(error),
            }
        }
    }
}

/// The changes as etcd's bucket of keys has them.
struct Changes(Arc<Copy>);

fn revision_key(change: &CopiedChange) -> RevisionKey {
    RevisionKey { main: change.revision.0, sub: u64::from(change.sub), is_delete: change.body.is_none() }
}

/// A delete says nothing but the key.
fn meta(change: &CopiedChange) -> KeyMeta {
    match change.body {
        None => KeyMeta::default(),
        Some(_) => KeyMeta {
            create_revision: change.create,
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

fn buckets(copy: &Arc<Copy>, access: AccessRows, at: Visible) -> Vec<Bucket> {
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
    let mut rows: BTreeMap<&str, Rows> = BTreeMap::from([
        (LEASES, leases.collect()),
        (META, meta),
        (AUTH, access.auth),
        (USERS, access.users),
        (ROLES, access.roles),
    ]);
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
    copy: &Copy,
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
    outgoing: &'a Outgoing,
    started: &'a mut Started,
    /// Bytes of the database that are still to go.
    left: u64,
    hasher: Sha256,
    waiting: BytesMut,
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
        self.started.sent(message.len());
        if !self.outgoing.push(message) {
            return Err(CANCELED);
        }
        match tokio::time::timeout(STALLED_TIME_MAX, self.outgoing.below(QUEUED_BYTES_MAX)).await {
            Ok(true) => {
                self.pauses.take().await;
                Ok(())
            }
            Ok(false) => Err(CANCELED),
            Err(_) => Err(Status::new(
                Code::DeadlineExceeded,
                "the client took nothing of the snapshot for a minute",
            )),
        }
    }
}
