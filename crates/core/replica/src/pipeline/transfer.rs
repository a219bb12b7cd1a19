//! The transfer stage, which sends and receives snapshots file by file, in chunks that the receiver requests.
//!
//! Invariants:
//!
//! - The sender sends one durable checkpoint, and retains it until the receiver finishes or times out.
//! - A snapshot is reported as fetched only after every file has been received, verified and synced under
//!   this member's identity.
//! - Partial snapshots of abandoned transfers and earlier store generations are eventually deleted.
//! - A member never fetches a snapshot that has been through fewer erasures than its own store, because it may
//!   have reported that it holds none of that data. It waits until the sender has finished that erasure.
//! - The receiver limits the number of chunks in flight, so neither side's memory use grows with the
//!   snapshot.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_disk::Disk;
use quorate_ids::{MemberId, Monotonic};
use quorate_store::{
    BodyLocation, CheckpointExport, FileChunk, IncomingCheckpoint, MemberIdentity, ReceiveError, Store,
    StoreError, WritePacer, generation_dir,
};

use super::CurrentTime;
use super::repair::{self, RecordRepairer, RepairProgress};
use super::reserve::{DiskReserve, retry_with_space};
use crate::frame::{CHUNK_BYTES_MAX, Frame, Priority, SnapshotId};
use crate::mutants::planted;
use crate::peering::feature_versions;
use crate::pipeline::{ApplyInput, Effect, ErasureInput, LogInput, StageOutput};

/// The maximum number of chunks that a receiver has requested but not received.
const CHUNKS_IN_FLIGHT_MAX: usize = 8;
/// A receiver repeats its requests after this long without a chunk.
const REQUEST_RETRY_NANOS: u64 = 2_000_000_000;
/// Either side abandons a transfer after this long without progress.
const TRANSFER_TIMEOUT_NANOS: u64 = 30_000_000_000;
/// How long the files of an abandoned transfer are retained for the next attempt.
const PARTIAL_RETENTION_NANOS: u64 = 40_000_000_000;
/// The delay before a failed deletion is retried.
const REMOVE_RETRY_NANOS: u64 = 20_000_000_000;
/// The number of earlier generations that are checked for leftover files at startup. Leftovers arise only
/// when a pin outlasts the process.
const GENERATIONS_CHECKED_MAX: u64 = 64;
/// If a snapshot does not fit on the disk, its sender is notified after this delay, or as soon as there is
/// space. The sender may have a newer, smaller snapshot by then. The delay is shorter than the sender's
/// inactivity timeout.
const SPACE_WAIT_NANOS: u64 = 4_000_000_000;

/// An input to the transfer stage.
#[derive(Debug)]
pub enum TransferInput {
    /// Fetches the snapshot at `point` from `from`, abandoning any earlier fetch.
    Fetch { from: MemberId, point: SnapshotId },
    /// A peer's frame about a snapshot or a record.
    Frame { from: MemberId, frame: Frame },
    /// The receiver has finished with the snapshot, whether or not it installed it.
    Close { to: MemberId, point: SnapshotId, installed: bool },
    /// Repairs the unreadable record at this location from a peer.
    Repair(BodyLocation),
    /// The other members of the cluster.
    Peers(Vec<MemberId>),
    /// The peers' feature versions, to be persisted for later runs.
    PersistFeatureVersions(feature_versions::ReportedVersions),
    /// A fetched generation is not needed and can be deleted.
    Discard { generation: u64 },
    /// The member has switched to this generation, so earlier ones can be deleted.
    Installed { generation: u64 },
    /// Reports when the store has completed this erasure and no other generation of it remains.
    ConfirmErasure { number: u64 },
}

/// A snapshot that is being sent to one member.
struct OutgoingSnapshot {
    point: SnapshotId,
    export: CheckpointExport,
    last_activity: Monotonic,
    /// Whether the receiver has requested a chunk. It does not if the snapshot is too large for its disk.
    started: bool,
}

/// The snapshot that is being fetched.
struct SnapshotFetch {
    from: MemberId,
    point: SnapshotId,
    incoming: Option<IncomingCheckpoint>,
    in_flight: usize,
    last_progress: Monotonic,
    last_request: Monotonic,
}

/// Whether the disk may hold a partial snapshot that is no longer being fetched.
#[derive(Clone, Copy)]
enum PartialSnapshot {
    Absent,
    /// A partial snapshot may exist, and its retention time has not started yet.
    Unchecked,
    Since(Monotonic),
}

/// A snapshot that did not fit on the disk.
struct SpaceWait {
    from: MemberId,
    point: SnapshotId,
    bytes: u64,
    /// Whether the transfer had started and other data used up the space. If so, it is not retried
    /// immediately.
    started: bool,
    since: Monotonic,
}

/// The stage that sends and receives snapshots.
pub struct TransferStage {
    disk: Arc<dyn Disk>,
    store: Store,
    identity: MemberIdentity,
    generation: u64,
    sending: BTreeMap<MemberId, OutgoingSnapshot>,
    fetching: Option<SnapshotFetch>,
    partial: PartialSnapshot,
    /// Whether a fetched generation is waiting to be installed or discarded.
    has_undecided_snapshot: bool,
    /// The erasure whose completion is to be reported.
    erasure: Option<u64>,
    obsolete: Vec<u64>,
    remove_again_at: Monotonic,
    repairer: RecordRepairer,
    /// The disk reserve. Snapshots may use it, because installing one may be what frees the disk.
    reserve: Arc<DiskReserve>,
    space_wait: Option<SpaceWait>,
    versions_to_persist: Option<feature_versions::ReportedVersions>,
    persist_versions_at: Monotonic,
    out: Vec<StageOutput>,
}

impl TransferStage {
    #[must_use]
    pub fn new(
        disk: Arc<dyn Disk>,
        store: Store,
        identity: MemberIdentity,
        generation: u64,
        reserve: Arc<DiskReserve>,
    ) -> Self {
        // Readers may still have pinned an older generation when the last snapshot was installed, and the
        // member may have stopped before deleting it.
        let may_exist = |earlier: &u64| {
            earlier + 1 == generation
                || !disk.list(&generation_dir(*earlier)).is_ok_and(|files| files.is_empty())
        };
        let first = generation.saturating_sub(GENERATIONS_CHECKED_MAX).max(1);
        let obsolete = (first..generation).filter(may_exist).collect();
        Self {
            disk,
            store,
            identity,
            generation,
            sending: BTreeMap::new(),
            fetching: None,
            partial: PartialSnapshot::Unchecked,
            has_undecided_snapshot: false,
            erasure: None,
            obsolete,
            remove_again_at: Monotonic(0),
            repairer: RecordRepairer::default(),
            reserve,
            space_wait: None,
            versions_to_persist: None,
            persist_versions_at: Monotonic(0),
            out: Vec::new(),
        }
    }

    /// Returns the members to which a snapshot is being sent.
    pub fn receivers(&self) -> impl Iterator<Item = MemberId> {
        self.sending.keys().copied()
    }

    /// Returns the member from which a snapshot is being fetched.
    #[must_use]
    pub fn sender(&self) -> Option<MemberId> {
        self.fetching.as_ref().map(|fetching| fetching.from)
    }

    /// Processes one input. May block on disk I/O.
    pub fn step(
        &mut self,
        input: TransferInput,
        now: CurrentTime,
        pace: &mut dyn WritePacer,
    ) -> Vec<StageOutput> {
        let now = now.monotonic;
        match input {
            TransferInput::Fetch { from, point } => self.begin_fetch(from, point, now),
            TransferInput::Close { to, point, .. } => {
                if self.sending.get(&to).is_some_and(|sending| sending.point == point) {
                    self.sending.remove(&to);
                }
            }
            TransferInput::Repair(at) => {
                let progress = self.repairer.begin(at, &self.store, now);
                self.report_repair_progress(progress);
            }
            TransferInput::Peers(peers) => self.repairer.set_peers(peers),
            TransferInput::PersistFeatureVersions(versions) => {
                self.versions_to_persist = Some(versions);
                self.persist_feature_versions(now);
            }
            TransferInput::Discard { generation } => {
                self.has_undecided_snapshot = false;
                self.obsolete.push(generation);
            }
            TransferInput::ConfirmErasure { number } => self.erasure = Some(number),
            TransferInput::Installed { generation } => {
                self.has_undecided_snapshot = false;
                self.obsolete.push(self.generation);
                self.generation = generation;
            }
            TransferInput::Frame { from, frame } => self.receive_frame(from, frame, now, pace),
        }
        std::mem::take(&mut self.out)
    }

    /// Handles timeouts and deletes directories that are no longer needed.
    pub fn tick(&mut self, now: CurrentTime) -> Vec<StageOutput> {
        let now = now.monotonic;
        let progress = self.repairer.tick(&self.store, now);
        self.report_repair_progress(progress);
        self.sending.retain(|_, sending| now.since(sending.last_activity) < TRANSFER_TIMEOUT_NANOS);
        self.check_space_wait(now);
        if let Some(fetching) = &mut self.fetching {
            if now.since(fetching.last_progress) > TRANSFER_TIMEOUT_NANOS {
                self.abandon_fetch();
            } else if now.since(fetching.last_request) > REQUEST_RETRY_NANOS {
                fetching.in_flight = 0;
                self.request_chunks(now);
            }
        }
        self.expire_partial_snapshot(now);
        self.remove_obsolete(now);
        self.confirm_erasure();
        self.persist_feature_versions(now);
        std::mem::take(&mut self.out)
    }

    /// Returns whether the stage is idle and needs no tick soon.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        let transfers = !self.sending.is_empty() || self.fetching.is_some() || self.space_wait.is_some();
        !transfers
            && self.repairer.is_idle()
            && self.obsolete.is_empty()
            && self.erasure.is_none()
            && self.versions_to_persist.is_none()
    }

    /// Persists the peers' feature versions. A failure, for example on a full disk, is retried later.
    fn persist_feature_versions(&mut self, now: Monotonic) {
        let Some(versions) = self.versions_to_persist.as_ref().filter(|_| now >= self.persist_versions_at)
        else {
            return;
        };
        match feature_versions::save(self.disk.as_ref(), versions) {
            Ok(()) => self.versions_to_persist = None,
            Err(error) => {
                tracing::debug!(%error, "cannot persist the feature versions of the other members");
                self.persist_versions_at = now.plus(REMOVE_RETRY_NANOS);
            }
        }
    }

    fn remove_obsolete(&mut self, now: Monotonic) {
        if now < self.remove_again_at {
            return;
        }
        let (current, fetching) = (self.generation, self.fetching.is_some());
        let (store, retry_at) = (&self.store, &mut self.remove_again_at);
        self.obsolete.retain(|generation| {
            if *generation == current {
                return false;
            }
            if fetching && *generation == current + 1 {
                return true;
            }
            match store.remove_generation(*generation) {
                Ok(removed) => !removed,
                Err(error) => {
                    tracing::warn!(generation, %error, "cannot delete an old generation of the store");
                    *retry_at = now.plus(REMOVE_RETRY_NANOS);
                    true
                }
            }
        });
    }

    fn confirm_erasure(&mut self) {
        let has_other_generation = self.fetching.is_some()
            || self.has_undecided_snapshot
            || !matches!(self.partial, PartialSnapshot::Absent)
            || !self.obsolete.is_empty();
        if has_other_generation && !planted!(EraseWithoutSnapshots) {
            return;
        }
        if let Some(number) = self.erasure.take_if(|number| *number <= self.store.last_erasure()) {
            self.out.push(LogInput::Erasure(ErasureInput::StoreErased { number }).into());
        }
    }

    fn expire_partial_snapshot(&mut self, now: Monotonic) {
        let is_erasing = self.erasure.is_some() && !planted!(EraseWithoutSnapshots);
        match self.partial {
            _ if self.fetching.is_some() => {}
            PartialSnapshot::Unchecked => self.partial = PartialSnapshot::Since(now),
            PartialSnapshot::Since(since) if is_erasing || now.since(since) > PARTIAL_RETENTION_NANOS => {
                self.partial = PartialSnapshot::Absent;
                self.obsolete.push(self.generation + 1);
            }
            PartialSnapshot::Since(_) | PartialSnapshot::Absent => {}
        }
    }

    fn report_repair_progress(&mut self, progress: RepairProgress) {
        let RepairProgress { requests, finished } = progress;
        requests.into_iter().for_each(|(to, frame)| self.send(to, frame));
        for (at, outcome) in finished {
            self.out.push(Effect::Repaired { at, outcome }.into());
            self.out.push(ApplyInput::Repaired(at, outcome).into());
        }
    }

    fn send(&mut self, to: MemberId, frame: Frame) {
        self.out.push(Effect::Send { to, priority: Priority::Bulk, frame: frame.encode() }.into());
    }

    fn receive_frame(&mut self, from: MemberId, frame: Frame, now: Monotonic, pace: &mut dyn WritePacer) {
        match frame {
            Frame::SnapshotOpen { point } => self.send_manifest(from, point, now),
            Frame::ChunkRequest { point, file, offset, len } => {
                self.send_chunk(from, point, file, (offset, len), now)
            }
            Frame::SnapshotManifest { point, manifest } if self.is_fetching(from, point) => {
                self.receive_manifest(&manifest, now)
            }
            Frame::Chunk { point, file, offset, bytes } if self.is_fetching(from, point) => {
                self.receive_chunk(&file, offset, bytes, now, pace);
            }
            Frame::RecordRequest { request, table, key, index, ordinal } => {
                let response = repair::record_response(&self.store, request, table, &key, index, ordinal);
                self.send(from, response);
            }
            Frame::Record { request, record } => {
                let progress = self.repairer.on_response(from, request, record.as_ref(), &self.store, now);
                self.report_repair_progress(progress);
            }
            Frame::SnapshotGone { point } if self.is_fetching(from, point) => self.abandon_fetch(),
            other => {
                tracing::debug!(peer = %from, frame = ?std::mem::discriminant(&other), "dropped a stale transfer frame")
            }
        }
    }

    // ---- sending ----

    fn send_manifest(&mut self, to: MemberId, point: SnapshotId, now: Monotonic) {
        let is_current = self.sending.get(&to).is_some_and(|sending| sending.point == point);
        if !is_current {
            let export = self.store.export();
            let meta = export.meta();
            if (meta.applied_index, meta.applied_term) != (point.index, point.term) {
                self.send(to, Frame::SnapshotGone { point });
                return;
            }
            self.sending.insert(to, OutgoingSnapshot { point, export, last_activity: now, started: false });
        }
        let sending = self.sending.get_mut(&to).expect("the transfer was just registered");
        sending.last_activity = now;
        let manifest = sending.export.manifest();
        self.send(to, Frame::SnapshotManifest { point, manifest });
    }

    fn send_chunk(
        &mut self,
        to: MemberId,
        point: SnapshotId,
        file: String,
        (offset, len): (u64, u32),
        now: Monotonic,
    ) {
        let Some(sending) = self.sending.get_mut(&to).filter(|sending| sending.point == point) else {
            self.send(to, Frame::SnapshotGone { point });
            return;
        };
        sending.last_activity = now;
        if !std::mem::replace(&mut sending.started, true) {
            tracing::info!(%to, index = %point.index, "sending a snapshot");
        }
        let len = (len as usize).min(CHUNK_BYTES_MAX);
        // Verify each file before sending it, because the receiver would reject a corrupt one only after
        // receiving all of it. This also loads the file into the page cache for the chunk requests.
        let verified = if offset == 0 { sending.export.verify(&file) } else { Ok(()) };
        match verified.and_then(|()| sending.export.read_chunk(&file, offset, len)) {
            Ok(chunk) => self.send(to, Frame::Chunk { point, file, offset, bytes: chunk.bytes }),
            Err(error) => {
                tracing::warn!(%to, file, offset, %error, "cannot read a snapshot file; aborting the transfer");
                self.sending.remove(&to);
                if matches!(error, StoreError::Corrupt { .. }) && self.store.mark_for_rewrite(&file) {
                    self.out.push(Effect::CorruptFile { file }.into());
                }
                self.send(to, Frame::SnapshotGone { point });
            }
        }
    }

    // ---- receiving ----

    fn is_fetching(&self, from: MemberId, point: SnapshotId) -> bool {
        self.fetching.as_ref().is_some_and(|fetching| fetching.from == from && fetching.point == point)
    }

    fn begin_fetch(&mut self, from: MemberId, point: SnapshotId, now: Monotonic) {
        self.space_wait = None;
        self.partial = PartialSnapshot::Unchecked;
        self.fetching = Some(SnapshotFetch {
            from,
            point,
            incoming: None,
            in_flight: 0,
            last_progress: now,
            last_request: now,
        });
        self.send(from, Frame::SnapshotOpen { point });
    }

    fn receive_manifest(&mut self, manifest: &[u8], now: Monotonic) {
        let generation = self.generation + 1;
        if self.fetching.as_ref().is_none_or(|fetching| fetching.incoming.is_some()) {
            return;
        }
        self.obsolete.retain(|obsolete| *obsolete != generation);
        match IncomingCheckpoint::begin(self.disk.clone(), self.identity, generation, manifest) {
            Ok(incoming) if incoming.last_erasure() < self.store.last_erasure() => {
                tracing::debug!("declined a snapshot, because its sender has not completed an erasure yet");
                self.abandon_fetch();
            }
            Ok(incoming) => {
                let bytes = missing_bytes(&incoming);
                if bytes > self.reserve.available_bytes() {
                    // Do not start the transfer, because it would use up space that is needed to free the
                    // disk.
                    self.wait_for_space(bytes, false, now);
                    return;
                }
                let Some(fetching) = &mut self.fetching else { return };
                tracing::info!(from = %fetching.from, index = %fetching.point.index, bytes, "fetching a snapshot");
                let complete = incoming.missing().1.is_empty();
                fetching.incoming = Some(incoming);
                fetching.last_progress = now;
                if complete {
                    self.finish_fetch(now);
                } else {
                    self.request_chunks(now);
                }
            }
            Err(error) => {
                tracing::warn!(%error, "cannot start receiving a snapshot");
                self.obsolete.push(generation);
                self.abandon_fetch();
            }
        }
    }

    /// Stops the fetch because the disk lacks the `bytes` that it needs.
    fn wait_for_space(&mut self, bytes: u64, started: bool, now: Monotonic) {
        let Some(SnapshotFetch { from, point, .. }) = self.fetching.take() else { return };
        self.space_wait = Some(SpaceWait { from, point, bytes, started, since: now });
        self.out.push(
            LogInput::SnapshotNoSpace { point, bytes, free_bytes: self.reserve.available_bytes() }.into(),
        );
    }

    fn check_space_wait(&mut self, now: Monotonic) {
        let fits = |wait: &SpaceWait| !wait.started && wait.bytes <= self.reserve.available_bytes();
        let is_over = |wait: &mut SpaceWait| fits(wait) || now.since(wait.since) >= SPACE_WAIT_NANOS;
        if let Some(SpaceWait { from, point, .. }) = self.space_wait.take_if(is_over) {
            self.out.push(LogInput::SnapshotFailed { from, point }.into());
        }
    }

    /// Requests the missing chunks, up to the in-flight limit.
    fn request_chunks(&mut self, now: Monotonic) {
        let Some(fetching) = &mut self.fetching else { return };
        fetching.last_request = now;
        let (from, point) = (fetching.from, fetching.point);
        let Some(incoming) = &mut fetching.incoming else {
            self.send(from, Frame::SnapshotOpen { point });
            return;
        };
        let (mut offset, missing) = incoming.missing();
        let mut requests = Vec::new();
        for file in missing {
            while offset < file.len && requests.len() < CHUNKS_IN_FLIGHT_MAX {
                let len = (file.len - offset).min(CHUNK_BYTES_MAX as u64) as u32;
                requests.push(Frame::ChunkRequest { point, file: file.name.clone(), offset, len });
                offset += u64::from(len);
            }
            offset = 0;
        }
        fetching.in_flight = requests.len();
        for request in requests {
            self.send(from, request);
        }
    }

    fn receive_chunk(
        &mut self,
        file: &str,
        offset: u64,
        bytes: Bytes,
        now: Monotonic,
        pace: &mut dyn WritePacer,
    ) {
        let Some(fetching) = &mut self.fetching else { return };
        let Some(incoming) = &mut fetching.incoming else { return };
        let (expected_offset, missing) = incoming.missing();
        if missing.first().is_none_or(|first| first.name != file) || expected_offset != offset {
            // Ignore a duplicate, or a chunk that follows a lost one. The next round of requests recovers.
            return;
        }
        let crc = crc32c::crc32c(&bytes);
        match incoming.write_chunk(file, &FileChunk { offset, bytes, crc }, pace) {
            Ok(()) => {}
            Err(error) if error.is_no_space() && self.reserve.release_chunk_except_last() => {
                return self.request_chunks(now);
            }
            Err(error) if error.is_no_space() => {
                let bytes = missing_bytes(incoming);
                return self.on_out_of_space(bytes, now);
            }
            Err(error) => {
                tracing::warn!(file, offset, %error, "rejected a snapshot chunk; aborting the transfer");
                return self.abandon_fetch();
            }
        }
        fetching.last_progress = now;
        fetching.in_flight = fetching.in_flight.saturating_sub(1);
        if incoming.missing().1.is_empty() {
            self.finish_fetch(now);
        } else if fetching.in_flight == 0 {
            self.request_chunks(now);
        }
    }

    /// Handles running out of space during a transfer. The partial snapshot is deleted, because it occupies
    /// space that is needed to free the disk.
    fn on_out_of_space(&mut self, bytes: u64, now: Monotonic) {
        self.obsolete.push(self.generation + 1);
        self.wait_for_space(bytes, true, now);
    }

    fn finish_fetch(&mut self, now: Monotonic) {
        let Some(SnapshotFetch { from, point, incoming: Some(incoming), .. }) = &mut self.fetching else {
            return self.abandon_fetch();
        };
        let (from, point, generation) = (*from, *point, self.generation + 1);
        match retry_with_space(
            || incoming.finish(),
            ReceiveError::is_no_space,
            || self.reserve.release_chunk_except_last(),
        ) {
            Ok(()) => {
                self.fetching = None;
                // From here on, the log loop reports whether the snapshot is installed or discarded.
                self.partial = PartialSnapshot::Absent;
                self.has_undecided_snapshot = true;
                self.out.push(LogInput::SnapshotFetched { from, point, generation }.into());
            }
            Err(error) if error.is_no_space() => self.on_out_of_space(0, now),
            Err(error) => {
                tracing::warn!(%error, "the received snapshot failed verification and was discarded");
                self.obsolete.push(generation);
                self.abandon_fetch();
            }
        }
    }

    fn abandon_fetch(&mut self) {
        if let Some(SnapshotFetch { from, point, .. }) = self.fetching.take() {
            self.out.push(LogInput::SnapshotFailed { from, point }.into());
        }
    }
}

fn missing_bytes(incoming: &IncomingCheckpoint) -> u64 {
    incoming.missing().1.iter().map(|file| file.len).sum()
}

#[cfg(test)]
#[path = "transfer_tests.rs"]
mod tests;
