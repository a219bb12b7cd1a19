//! Repairs corrupt records. Each record is requested from one peer after another, verified and written back.
//!
//! A record is owned by one or two rows, and a peer may have only one of them: a superseded version exists
//! only in the history, and a current one may have been compacted out of it. Each peer is therefore asked
//! under every local row that points to the record.
//!
//! Invariants:
//!
//! - A copy is accepted only if it matches the intact parts of the corrupt record, or else the row that
//!   points to it.
//! - A record counts as lost only after every peer has reported twice that it has no copy (a lagging peer may
//!   still receive one), or after some peer has been unresponsive for [`REPAIR_JOB_TIMEOUT_NANOS`]. Until the
//!   first member list is known, a record is neither requested nor lost.
//! - The number of concurrent repairs is limited. Further ones are rejected, and the next read or rewrite
//!   detects them again.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Bytes, BytesMut};
use quorate_ids::{LogIndex, MemberId, Monotonic};
use quorate_store::{BodyLocation, FetchedRecord, RecordStamp, Store, TableId, UnreadableRecord};

use crate::fields::{FieldDecoder, FieldWriter};
use crate::frame::Frame;

/// The maximum number of concurrent repairs.
const CONCURRENT_REPAIRS_MAX: usize = 256;
/// The base timeout for a peer's response. After it, the peer is skipped until the next round.
const RESPONSE_TIMEOUT_NANOS: u64 = 1_500_000_000;
/// The additional timeout per byte of the record, which corresponds to about 32 MiB per second.
const RESPONSE_TIMEOUT_NANOS_PER_BYTE: u64 = 30;
/// The pause between two rounds over all peers.
const ROUND_PAUSE_NANOS: u64 = 500_000_000;
/// How long unresponsive peers are retried before the record counts as lost.
pub const REPAIR_JOB_TIMEOUT_NANOS: u64 = 20_000_000_000;

/// The outcome of a repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairOutcome {
    /// The record is readable again, or no longer needed.
    Done,
    /// No peer has the record.
    Lost,
    /// Too many repairs are in progress; retry later.
    Busy,
}

/// A peer and the record request to send to it.
pub type RepairRequest = (MemberId, Frame);
/// The location of a corrupt record and the outcome of its repair.
pub type FinishedRepair = (BodyLocation, RepairOutcome);

/// The requests to send and the repairs that finished in one step.
#[derive(Debug, Default)]
pub struct RepairProgress {
    pub requests: Vec<RepairRequest>,
    pub finished: Vec<FinishedRepair>,
}

/// The state of one repair job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RepairState {
    /// The record's header is corrupt too, so its owners must be found by scanning the rows.
    OwnersUnknown,
    /// The next round starts at this time, but not before the first member list is known.
    Waiting(Monotonic),
    /// A request was sent to this peer at this time.
    Requested(MemberId, Monotonic),
}

/// The repair of one corrupt record.
struct RepairJob {
    at: BodyLocation,
    unreadable: UnreadableRecord,
    state: RepairState,
    /// The remaining requests of this round, each as a peer and the position of an owner.
    remaining: VecDeque<(MemberId, usize)>,
    /// The position of the owner used in the last request.
    owner: usize,
    /// The number of requests so far. A response carries the number of its request.
    request_number: u32,
    rounds: u32,
    /// Whether a peer failed to respond in this round.
    had_timeout: bool,
    first_request_at: Option<Monotonic>,
}

/// Repairs corrupt records from other members.
#[derive(Default)]
pub struct RecordRepairer {
    jobs: BTreeMap<u32, RepairJob>,
    last_job_id: u32,
    /// The peers to ask, or `None` before the first member list is known.
    peers: Option<Vec<MemberId>>,
}

impl RecordRepairer {
    pub fn is_idle(&self) -> bool {
        self.jobs.is_empty()
    }

    /// Sets the peers to request records from.
    pub fn set_peers(&mut self, peers: Vec<MemberId>) {
        self.peers = Some(peers);
    }

    /// Starts repairing the record at `at`.
    pub fn begin(&mut self, at: BodyLocation, store: &Store, now: Monotonic) -> RepairProgress {
        let mut progress = RepairProgress::default();
        if self.jobs.values().any(|job| job.at == at) {
            return progress;
        }
        if self.jobs.len() >= CONCURRENT_REPAIRS_MAX {
            progress.finished.push((at, RepairOutcome::Busy));
            return progress;
        }
        let header = store.identify_by_header(at);
        let state = if header.is_some() { RepairState::Waiting(now) } else { RepairState::OwnersUnknown };
        self.last_job_id = self.last_job_id.wrapping_add(1);
        let job = RepairJob {
            at,
            unreadable: header.unwrap_or_default(),
            state,
            remaining: VecDeque::new(),
            owner: 0,
            request_number: 0,
            rounds: 0,
            had_timeout: false,
            first_request_at: None,
        };
        self.jobs.insert(self.last_job_id, job);
        self.advance_job(self.last_job_id, store, now, &mut progress);
        progress
    }

    /// Advances a job if its next round is due or its request has timed out.
    fn advance_job(&mut self, job_id: u32, store: &Store, now: Monotonic, progress: &mut RepairProgress) {
        let (Some(peers), Some(job)) = (&self.peers, self.jobs.get_mut(&job_id)) else { return };
        let outcome = match job.state {
            RepairState::Waiting(until) if until <= now => job.begin_round(peers, store, now),
            RepairState::Requested(peer, since) if now.since(since) > response_timeout_nanos(job.at) => {
                job.skip_peer(peer);
                None
            }
            RepairState::OwnersUnknown | RepairState::Waiting(_) | RepairState::Requested(..) => return,
        };
        if let Some(outcome) = outcome.or_else(|| job.send_next_request(job_id, now, progress)) {
            self.finish_job(job_id, outcome, store, progress);
        }
    }

    fn finish_job(
        &mut self,
        job_id: u32,
        outcome: RepairOutcome,
        store: &Store,
        progress: &mut RepairProgress,
    ) {
        let Some(RepairJob { at, .. }) = self.jobs.remove(&job_id) else { return };
        // A record that no peer has may no longer be needed locally either.
        let needed = || store.identify_by_rows(&[at]).iter().any(|unreadable| !unreadable.owners.is_empty());
        let outcome = if outcome == RepairOutcome::Lost && !needed() { RepairOutcome::Done } else { outcome };
        if outcome == RepairOutcome::Done {
            // Do this even if no peer was asked, so that the rewrite of the segment need not wait for another
            // attempt.
            store.mark_resolved(at);
        }
        progress.finished.push((at, outcome));
    }

    /// Processes a peer's response. Writes the record back, or moves on to the next request.
    pub fn on_response(
        &mut self,
        from: MemberId,
        request: u64,
        record: Option<&Bytes>,
        store: &Store,
        now: Monotonic,
    ) -> RepairProgress {
        let mut progress = RepairProgress::default();
        let (job_id, request_number) = ((request >> 32) as u32, request as u32);
        let Some(job) = self.jobs.get_mut(&job_id).filter(|job| job.request_number == request_number) else {
            return progress;
        };
        if !matches!(job.state, RepairState::Requested(peer, _) if peer == from) {
            return progress;
        }
        let mut outcome = None;
        if let Some(copy) = record.and_then(decode_record) {
            let (table, key) = &job.unreadable.owners[job.owner];
            match store.repair(*table, key, job.at, &copy) {
                Ok(_) => outcome = Some(RepairOutcome::Done),
                Err(error) => {
                    tracing::debug!(peer = %from, %error, "a peer's copy of a record does not match the local one")
                }
            }
        }
        if let Some(outcome) = outcome.or_else(|| job.send_next_request(job_id, now, &mut progress)) {
            self.finish_job(job_id, outcome, store, &mut progress);
        }
        progress
    }

    /// Starts the rounds that are due, and skips peers that have timed out.
    pub fn tick(&mut self, store: &Store, now: Monotonic) -> RepairProgress {
        let mut progress = RepairProgress::default();
        let unknown: Vec<u32> = self
            .jobs
            .iter()
            .filter(|(_, job)| job.state == RepairState::OwnersUnknown)
            .map(|(n, _)| *n)
            .collect();
        if !unknown.is_empty() {
            let locations: Vec<BodyLocation> = unknown.iter().map(|job_id| self.jobs[job_id].at).collect();
            for (job_id, unreadable) in unknown.iter().zip(store.identify_by_rows(&locations)) {
                let job = self.jobs.get_mut(job_id).expect("the job was just listed");
                (job.unreadable, job.state) = (unreadable, RepairState::Waiting(now));
            }
        }
        let all: Vec<u32> = self.jobs.keys().copied().collect();
        for job_id in all {
            self.advance_job(job_id, store, now, &mut progress);
        }
        progress
    }
}

fn response_timeout_nanos(record: BodyLocation) -> u64 {
    RESPONSE_TIMEOUT_NANOS + u64::from(record.len) * RESPONSE_TIMEOUT_NANOS_PER_BYTE
}

impl RepairJob {
    /// Starts a round that asks every peer under every remaining owner.
    fn begin_round(&mut self, peers: &[MemberId], store: &Store, now: Monotonic) -> Option<RepairOutcome> {
        if let Some(unreadable) = store.identify_by_header(self.at) {
            self.unreadable = unreadable;
        }
        if self.unreadable.owners.is_empty() {
            return Some(RepairOutcome::Done);
        }
        let owners = self.unreadable.owners.len();
        self.remaining = peers.iter().flat_map(|&peer| (0..owners).map(move |owner| (peer, owner))).collect();
        // Rotate the first peer, so that an unresponsive one delays only a single round.
        self.remaining.rotate_left(self.rounds as usize % peers.len().max(1) * owners);
        self.rounds += 1;
        self.had_timeout = false;
        self.first_request_at.get_or_insert(now);
        self.remaining.is_empty().then_some(RepairOutcome::Lost)
    }

    fn skip_peer(&mut self, peer: MemberId) {
        self.had_timeout = true;
        self.remaining.retain(|(other, _)| *other != peer);
    }

    /// Sends the next request. At the end of a round, returns an outcome if the record is lost.
    fn send_next_request(
        &mut self,
        job_id: u32,
        now: Monotonic,
        progress: &mut RepairProgress,
    ) -> Option<RepairOutcome> {
        let Some((peer, owner)) = self.remaining.pop_front() else {
            let denied = !self.had_timeout && self.rounds >= 2;
            let late =
                self.first_request_at.is_some_and(|first| now.since(first) >= REPAIR_JOB_TIMEOUT_NANOS);
            self.state = RepairState::Waiting(now.plus(ROUND_PAUSE_NANOS));
            return (denied || late).then_some(RepairOutcome::Lost);
        };
        self.request_number = self.request_number.wrapping_add(1);
        self.owner = owner;
        self.state = RepairState::Requested(peer, now);
        let (table, key) = &self.unreadable.owners[owner];
        let stamp = self.unreadable.stamp.unwrap_or_default();
        let frame = Frame::RecordRequest {
            request: u64::from(job_id) << 32 | u64::from(self.request_number),
            table: table.0,
            key: Bytes::copy_from_slice(key),
            index: stamp.index,
            ordinal: stamp.ordinal,
        };
        progress.requests.push((peer, frame));
        None
    }
}

/// Builds the response to a peer's request for a record.
pub fn record_response(
    store: &Store,
    request: u64,
    table: u8,
    key: &[u8],
    index: LogIndex,
    ordinal: u32,
) -> Frame {
    let stamp = (index > LogIndex::ZERO).then_some(RecordStamp { index, ordinal });
    let record = match store.fetch_record(TableId(table), key, stamp) {
        Ok(record) => record.map(|record| encode_record(&record)),
        Err(error) => {
            tracing::warn!(%error, "a record that a peer requested is unreadable on this member too");
            None
        }
    };
    Frame::Record { request, record }
}

/// Encodes a record as: index u64 | ordinal u32 | first owner: table u8, key | second owner: present u8,
/// table u8, key | row | body.
fn encode_record(record: &FetchedRecord) -> Bytes {
    let mut w = FieldWriter(BytesMut::with_capacity(record.body.len() + record.row.len() + 128));
    w.u64(record.stamp.index.0).u32(record.stamp.ordinal).u8(record.first.0.0).bytes(&record.first.1);
    w.flag(record.second.is_some());
    if let Some((table, key)) = &record.second {
        w.u8(table.0).bytes(key);
    }
    w.bytes(&record.row).bytes(&record.body).finish()
}

fn decode_record(bytes: &Bytes) -> Option<FetchedRecord> {
    let mut r = FieldDecoder::shared(bytes, ());
    let stamp = RecordStamp { index: LogIndex(r.u64().ok()?), ordinal: r.u32().ok()? };
    let owner = |r: &mut FieldDecoder<'_, ()>| Some((TableId(r.u8().ok()?), r.bytes().ok()?.to_vec()));
    let first = owner(&mut r)?;
    let second = if r.u8().ok()? == 0 { None } else { Some(owner(&mut r)?) };
    let (row, body) = (r.bytes().ok()?.to_vec(), r.bytes().ok()?);
    r.finish(FetchedRecord { stamp, first, second, row, body }).ok()
}

#[cfg(test)]
#[path = "repair_tests.rs"]
mod tests;
