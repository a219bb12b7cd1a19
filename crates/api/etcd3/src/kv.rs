//! The `KV` service.

use std::time::Instant;

use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_ids::Revision;
use quorate_models::keys::{
    self, Command, KeysResult, RangeQuery, RangeReader, RangeResult, ReadTxn, SortOrder, SortTarget, Txn,
    TxnResult,
};
use quorate_net::grpc;
use quorate_net::listener::MemoryReservation;

use super::access::{CallContext, RequiredPermission};
use super::call::{QUEUED_BYTES_MAX, UnaryResponse};
use super::errors::{CANCELED, Code, NOT_SUPPORTED_FOR_LEARNER, Status, applied_but_over_budget};
use super::methods::Method;
use super::reading::{ReadError, Reserved};
use super::requests;
use super::responses::{self, RangeResponseEncoder};
use super::streams::ResponseStream;

/// The number of keys in the first message of a streamed range. It doubles for each later message while the
/// messages stay small.
const STREAM_KEYS_FIRST: u64 = 10;
const STREAM_KEYS_MAX: u64 = 8192;
const STREAM_QUEUED_BYTES_MAX: usize = 256 * 1024;
/// The size after which a message of a streamed range gets no further keys.
const STREAM_MESSAGE_BYTES: usize = 1 << 20;
/// The memory that a complete response takes, as a multiple of its size. It exists as a message and in
/// encoded form at the same time.
const RESPONSE_COPIES: usize = 2;
/// The interval for polling the progress of a physical compaction.
const COMPACTION_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(5);

/// Returns the error for a result that does not match its command. This is a bug, and it is reported instead
/// of hidden.
pub(super) fn unexpected_result(reply: &KeysResult) -> Status {
    Status::with(Code::Internal, format!("etcdserver: the model returned an unexpected result: {reply:?}"))
}

/// The result of a range, with its reservation unless it is known to be small.
struct RangeRead {
    reply: RangeResult,
    reservation: Option<MemoryReservation>,
}

impl CallContext<'_> {
    /// Waits until this member's tables can be read: after log replay for a serializable read, and after a
    /// read index otherwise.
    async fn wait_until_readable(&self, serializable: bool) -> Result<(), Status> {
        if serializable {
            self.handle().replayed().await?;
        } else {
            self.handle().read_index().await?;
        }
        Ok(())
    }

    pub(super) async fn range(&self, request: pb::RangeRequest) -> Result<UnaryResponse, Status> {
        let (query, serializable) = requests::range(request)?;
        if !serializable && self.handle().status().is_learner {
            return Err(NOT_SUPPORTED_FOR_LEARNER);
        }
        self.wait_until_readable(serializable).await?;
        let pin = self.handle().store().pin();
        let RangeRead { reply, reservation } = self.read_and_reserve(&query).await?;
        self.handle().metrics().ranges_read(1);
        let header = self.header(reply.revision);
        self.range_response(RangeResponseEncoder::new(header, reply, pin, reservation)?).await
    }

    /// Reads a range that returns only a few keys.
    pub(super) async fn read_range(&self, query: &RangeQuery) -> Result<RangeResult, Status> {
        Ok(self.read_and_reserve(query).await?.reply)
    }

    async fn read_and_reserve(&self, query: &RangeQuery) -> Result<RangeRead, Status> {
        self.authorize(&RequiredPermission::Read(&query.key, &query.end)).await?;
        let started_at = Instant::now();
        let fast_path = keys::newest_version(&self.handle().store().read(), query);
        let read = match fast_path {
            Some(reply) => Ok(RangeRead { reply, reservation: None }),
            None => Box::pin(self.read_in_slices(query)).await,
        };
        self.shared.metrics.requests.record_range(started_at, read.is_ok());
        read
    }

    async fn read_in_slices(&self, query: &RangeQuery) -> Result<RangeRead, Status> {
        // Values are loaded one at a time, as the response is sent.
        let response_bytes = |reply: &RangeResult, held_bytes: usize| {
            let sizes = || reply.kvs.iter().map(responses::kv_bytes);
            let queued_bytes = sizes().sum::<usize>().min(QUEUED_BYTES_MAX);
            held_bytes.max(queued_bytes) + RESPONSE_COPIES * sizes().max().unwrap_or(0)
        };
        let read =
            self.read_within_budget(|tables| RangeReader::start(tables, query), response_bytes).await?;
        Ok(RangeRead { reply: read.output, reservation: Some(read.reservation) })
    }

    /// Proposes a command, reads the keys of its result if they are deferred, and reserves the memory for its
    /// response. Hold a pin on the store from before this call until the result's values have been read.
    async fn propose_and_read(&self, command: &Command) -> Result<Reserved<KeysResult>, Status> {
        let response_bytes = |reply: &KeysResult, held_bytes: usize| {
            held_bytes.max(RESPONSE_COPIES * responses::result_bytes(reply))
        };
        match self.propose(command).await? {
            KeysResult::Deferred(deferred) => {
                let read = Box::pin(self.read_within_budget(|_| Ok(deferred.reader()), response_bytes));
                read.await.map_err(ReadError::after_apply)
            }
            output => {
                let reservation = self.shared.response_budget.reserve(response_bytes(&output, 0));
                Ok(Reserved { output, reservation: reservation.map_err(applied_but_over_budget)? })
            }
        }
    }

    pub(super) async fn put(&self, request: pb::PutRequest) -> Result<UnaryResponse, Status> {
        let put = requests::put(request)?;
        self.check_space()?;
        if put.prev_kv {
            return Box::pin(self.put_with_previous(put)).await;
        }
        match self.propose(&Command::Put(put)).await? {
            KeysResult::Put(reply) => {
                let header = Some(self.header(reply.revision));
                Ok(UnaryResponse::message(&pb::PutResponse { header, prev_kv: None }))
            }
            other => Err(unexpected_result(&other)),
        }
    }

    async fn put_with_previous(&self, put: keys::Put) -> Result<UnaryResponse, Status> {
        let _pin = self.handle().store().pin();
        let Reserved { output, reservation } = self.propose_and_read(&Command::Put(put)).await?;
        let KeysResult::Put(reply) = output else { return Err(unexpected_result(&output)) };
        let response = responses::put(self.handle(), Some(self.header(reply.revision)), reply).await?;
        Ok(UnaryResponse::with_reservation(&response, reservation))
    }

    pub(super) async fn delete_range(
        &self,
        request: pb::DeleteRangeRequest,
    ) -> Result<UnaryResponse, Status> {
        let delete = requests::delete_range(request)?;
        self.shared.alarms.check_not_corrupt(self.handle())?;
        let _pin = self.handle().store().pin();
        let Reserved { output, reservation } = self.propose_and_read(&Command::DeleteRange(delete)).await?;
        let KeysResult::DeleteRange(reply) = output else { return Err(unexpected_result(&output)) };
        let response =
            responses::delete_range(self.handle(), Some(self.header(reply.revision)), reply).await?;
        Ok(UnaryResponse::with_reservation(&response, reservation))
    }

    pub(super) async fn txn(&self, request: pb::TxnRequest) -> Result<UnaryResponse, Status> {
        let started_at = Instant::now();
        let serializable = requests::is_serializable_read(&request);
        let txn = requests::txn(request, self.shared.config.txn_ops_max)?;
        let metrics = &self.shared.metrics.requests;
        if txn.is_read_only() {
            let result = self.read_only_txn(&txn, serializable).await;
            metrics.record_read_txn(started_at, result.is_ok());
            return result;
        }
        let result = self.write_txn(txn).await;
        metrics.record_request(Method::Txn, started_at, result.is_ok());
        result
    }

    /// Runs a read-only transaction without the log. Concurrent writes do not affect it.
    async fn read_only_txn(&self, txn: &Txn, serializable: bool) -> Result<UnaryResponse, Status> {
        self.wait_until_readable(serializable).await?;
        self.authorize(&RequiredPermission::ReadTxn(txn)).await?;
        let _pin = self.handle().store().pin();
        let response_bytes = |reply: &TxnResult, held_bytes: usize| {
            held_bytes.max(RESPONSE_COPIES * responses::txn_bytes(reply))
        };
        let read = self.read_within_budget(|tables| Ok(ReadTxn::start(tables, txn)), response_bytes).await?;
        self.handle().metrics().ranges_read(responses::count_ranges(&read.output));
        self.txn_response(read).await
    }

    async fn write_txn(&self, txn: Txn) -> Result<UnaryResponse, Status> {
        if txn.has_put() {
            self.check_space()?;
        } else {
            self.shared.alarms.check_not_corrupt(self.handle())?;
        }
        let _pin = self.handle().store().pin();
        self.txn_response(self.propose_txn(txn).await?).await
    }

    async fn txn_response(&self, reply: Reserved<TxnResult>) -> Result<UnaryResponse, Status> {
        let header = self.header(reply.output.revision);
        let response = responses::txn(self.handle(), Some(header), reply.output).await?;
        Ok(UnaryResponse::with_reservation(&response, reply.reservation))
    }

    /// Runs a transaction through the log, as [`Self::propose_and_read`] does.
    pub(super) async fn propose_txn(&self, txn: Txn) -> Result<Reserved<TxnResult>, Status> {
        match self.propose_and_read(&Command::Txn(txn)).await? {
            Reserved { output: KeysResult::Txn(output), reservation } => Ok(Reserved { output, reservation }),
            other => Err(unexpected_result(&other.output)),
        }
    }

    /// Handles a compaction. Compacted revisions become unreadable immediately. With `physical`, the call
    /// also waits until this member has removed the compacted versions. Their disk space is reclaimed later,
    /// in the background.
    pub(super) async fn compact(&self, request: &pb::CompactionRequest) -> Result<UnaryResponse, Status> {
        self.shared.alarms.check_not_corrupt(self.handle())?;
        let Ok(requested) = u64::try_from(request.revision) else { return Err(super::errors::COMPACTED) };
        let requested = Revision(requested);
        if requested == Revision::ZERO {
            // Before the first compaction, etcd treats compacting to revision 0 as a successful no-op.
            self.handle().read_index().await?;
            let compacted = keys::compacted_revision(&self.handle().store().read());
            if compacted == Revision::ZERO {
                return Ok(UnaryResponse::message(&pb::CompactionResponse {
                    header: Some(self.current_header()),
                }));
            }
        }
        match self.propose(&Command::Compact { revision: requested }).await? {
            KeysResult::Compact { revision } => {
                if request.physical {
                    self.wait_for_physical_compaction(requested).await?;
                }
                let header = self.header(revision);
                Ok(UnaryResponse::message(&pb::CompactionResponse { header: Some(header) }))
            }
            other => Err(unexpected_result(&other)),
        }
    }

    /// Waits until this member has removed the versions made obsolete by compacting to `revision`.
    async fn wait_for_physical_compaction(&self, revision: Revision) -> Result<(), Status> {
        while keys::physically_compacted_revision(&self.handle().store().read()) < revision {
            if let Some(reason) = self.handle().status().failed {
                return Err(Status::with(Code::Unavailable, format!("etcdserver: server stopped: {reason}")));
            }
            tokio::time::sleep(COMPACTION_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Validates and authorizes a `RangeStream` request, and returns its query.
    pub(super) async fn prepare_range_stream(&self, request: pb::RangeRequest) -> Result<RangeQuery, Status> {
        let (query, serializable) = requests::range(request)?;
        check_streamable(&query)?;
        if !serializable && self.handle().status().is_learner {
            return Err(NOT_SUPPORTED_FOR_LEARNER);
        }
        self.wait_until_readable(serializable).await?;
        // Authorize before the response starts.
        self.authorize(&RequiredPermission::Read(&query.key, &query.end)).await?;
        Ok(query)
    }
}

fn check_streamable(query: &RangeQuery) -> Result<(), Status> {
    // etcd accepts a sort target without an order, and sorts in ascending order.
    let is_natural_order = match query.sort_order {
        SortOrder::None => true,
        SortOrder::Ascend => query.sort_target == SortTarget::Key,
        SortOrder::Descend => false,
    };
    if !is_natural_order {
        return Err(Status::new(Code::Unimplemented, "RangeStream does not support custom sort orders"));
    }
    if query.has_revision_filter() {
        return Err(Status::new(Code::Unimplemented, "RangeStream does not support revision filters"));
    }
    Ok(())
}

impl ResponseStream<'_> {
    /// Streams a range in messages of growing size, all at the same revision.
    pub(super) async fn range(&self, query: RangeQuery) -> Result<(), Status> {
        let _pin = self.call.handle().store().pin();
        if query.sort_target == SortTarget::Key || query.count_only {
            self.send_in_key_order(query).await
        } else {
            let RangeRead { reply, reservation: _reservation } = self.call.read_and_reserve(&query).await?;
            self.send_sorted(reply).await
        }
    }

    /// Streams consecutive subranges, each starting after the last key of the previous one.
    async fn send_in_key_order(&self, mut query: RangeQuery) -> Result<(), Status> {
        let mut remaining = if query.limit == 0 { u64::MAX } else { query.limit };
        let (mut count, mut current, mut key_limit) = (None, None, STREAM_KEYS_FIRST);
        loop {
            query.limit = remaining.min(key_limit);
            let RangeRead { reply, reservation: _reservation } = self.call.read_and_reserve(&query).await?;
            // The total count and the store's revision come from the first slice.
            let count = *count.get_or_insert(reply.count);
            let revision = *current.get_or_insert(reply.revision);
            if query.revision == Revision::ZERO {
                query.revision = reply.revision;
            }
            remaining -= (reply.kvs.len() as u64).min(remaining);
            let is_last = !reply.more || remaining == 0 || query.count_only;
            if let Some(kv) = reply.kvs.last() {
                query.key = [&kv.key[..], b"\0"].concat().into();
            }
            self.send_part(RangeResult { count, revision, ..reply }, is_last, &mut key_limit).await?;
            if is_last {
                return Ok(());
            }
        }
    }

    /// Streams a range that was read completely in advance, because it is not sorted by key.
    async fn send_sorted(&self, reply: RangeResult) -> Result<(), Status> {
        let RangeResult { revision, kvs, more, count } = reply;
        let (mut kvs, mut key_limit) = (kvs.into_iter(), STREAM_KEYS_FIRST);
        loop {
            let batch = kvs.by_ref().take(usize::try_from(key_limit).unwrap_or(usize::MAX)).collect();
            let is_last = kvs.len() == 0;
            self.send_part(RangeResult { revision, kvs: batch, more, count }, is_last, &mut key_limit)
                .await?;
            if is_last {
                return Ok(());
            }
        }
    }

    /// Sends keys in one message, or in several if their values are large.
    async fn send_part(
        &self,
        mut reply: RangeResult,
        is_last: bool,
        key_limit: &mut u64,
    ) -> Result<(), Status> {
        let mut kvs = std::mem::take(&mut reply.kvs).into_iter();
        loop {
            let mut part = reply.clone();
            let mut bytes = 0;
            while bytes < STREAM_MESSAGE_BYTES
                && let Some(kv) = kvs.next()
            {
                bytes += responses::kv_bytes(&kv);
                part.kvs.push(kv);
            }
            let is_part_done = kvs.as_slice().is_empty();
            self.send_message(part, is_last && is_part_done, key_limit).await?;
            if is_part_done {
                return Ok(());
            }
        }
    }

    /// Sends one message and updates `key_limit` to the number of keys for the next. Only the last message
    /// has the header, `count` and `more`.
    async fn send_message(
        &self,
        reply: RangeResult,
        is_last: bool,
        key_limit: &mut u64,
    ) -> Result<(), Status> {
        let header = is_last.then(|| self.call.header(reply.revision));
        let mut response = responses::range(self.call.handle(), header, reply).await?;
        if !is_last {
            (response.count, response.more) = (0, false);
        }
        let message = grpc::framed(&pb::RangeStreamResponse { range_response: Some(response) });
        let message = self.call.shared.response_budget.reserve(message.len())?.attach_to(message);
        let is_small = message.len() < STREAM_QUEUED_BYTES_MAX / 2;
        *key_limit = if is_small { (*key_limit * 2).min(STREAM_KEYS_MAX) } else { (*key_limit / 2).max(1) };
        if !self.push(message) || !self.outgoing.wait_until_below(STREAM_QUEUED_BYTES_MAX).await {
            return Err(CANCELED);
        }
        Ok(())
    }
}
