//! The `KV` service.

use std::time::Instant;

use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_ids::Revision;
use quorate_models::keys::{
    self, Command, KeysError, KeysResult, RANGE_SLICE_KEYS, RangeQuery, RangeResult, RangeResume, ReadStep,
    ReadTxn, ScanProgress, SortOrder, SortTarget, Txn, TxnResult, Value, current_revision, finish_range,
    range_slice, resolve_revision, unreadable_error,
};
use quorate_net::grpc;

use super::access::{CallContext, RequiredPermission};
use super::call::UnaryResponse;
use super::errors::{CANCELED, Code, NOT_SUPPORTED_FOR_LEARNER, Status, applied_but_over_budget};
use super::methods::Method;
use super::requests;
use super::responses::{self, RangeResponseEncoder};
use super::streams::ResponseStream;
use super::yielder::Yielder;

/// The number of keys in the first message of a streamed range. It doubles for each later message while the
/// messages stay small.
const STREAM_KEYS_FIRST: u64 = 10;
const STREAM_KEYS_MAX: u64 = 8192;
const STREAM_QUEUED_BYTES_MAX: usize = 256 * 1024;
/// The number of attempts for a read-only transaction whose revision is compacted while it runs.
const READ_TXN_ATTEMPTS_MAX: usize = 5;
/// The interval for polling the progress of a physical compaction.
const COMPACTION_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(5);

/// Returns the error for a result that does not match its command. This is a bug, and it is reported instead
/// of hidden.
pub(super) fn unexpected_result(reply: &KeysResult) -> Status {
    Status::with(Code::Internal, format!("etcdserver: the model returned an unexpected result: {reply:?}"))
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
        let reply = self.read_range(&query).await?;
        self.handle().metrics().ranges_read(1);
        let header = self.header(reply.revision);
        self.range_response(RangeResponseEncoder::new(header, reply, pin)?).await
    }

    /// Reads a range in slices, yielding to other tasks between them.
    pub(super) async fn read_range(&self, query: &RangeQuery) -> Result<RangeResult, Status> {
        self.authorize(&RequiredPermission::Read(&query.key, &query.end)).await?;
        let started_at = Instant::now();
        let fast_path = keys::newest_version(&self.handle().store().read(), query);
        let reply = match fast_path {
            Some(reply) => Ok(reply),
            None => Box::pin(self.read_in_slices(query)).await,
        };
        self.shared.metrics.requests.record_range(started_at, reply.is_ok());
        reply
    }

    async fn read_in_slices(&self, query: &RangeQuery) -> Result<RangeResult, Status> {
        let store = self.handle().store();
        let mut resume = RangeResume::default();
        let (current, read_revision, mut progress) = {
            let tables = store.read();
            let read_revision = resolve_revision(&tables, query.revision)?;
            let progress = range_slice(&tables, query, read_revision, &mut resume, RANGE_SLICE_KEYS)?;
            (current_revision(&tables), read_revision, progress)
        };
        let mut yielder = Yielder::new();
        while progress == ScanProgress::More {
            yielder.yield_now().await;
            progress = range_slice(&store.read(), query, read_revision, &mut resume, RANGE_SLICE_KEYS)?;
        }
        if query.sorts_by_value() {
            for kv in &mut resume.kvs {
                let value = std::mem::replace(&mut kv.value, Value::Absent);
                kv.value = Value::Inline(responses::value(self.handle(), value).await?);
            }
        }
        let not_loaded = |_| unreadable_error("a value needed for sorting was not loaded").into();
        finish_range(query, resume, current, &mut |value| value.inline_or_location().map_err(not_loaded))
    }

    pub(super) async fn put(&self, request: pb::PutRequest) -> Result<UnaryResponse, Status> {
        let put = requests::put(request)?;
        self.check_space()?;
        match self.propose(&Command::Put(put)).await? {
            KeysResult::Put(keys::PutResult { revision, previous: None }) => {
                Ok(UnaryResponse::message(&pb::PutResponse {
                    header: Some(self.header(revision)),
                    prev_kv: None,
                }))
            }
            KeysResult::Put(reply) => {
                let header = self.header(reply.revision);
                let reservation = self
                    .shared
                    .response_budget
                    .reserve(responses::put_bytes(&reply))
                    .map_err(applied_but_over_budget)?;
                Ok(UnaryResponse::with_reservation(
                    &Box::pin(responses::put(self.handle(), Some(header), reply)).await?,
                    reservation,
                ))
            }
            other => Err(unexpected_result(&other)),
        }
    }

    pub(super) async fn delete_range(
        &self,
        request: pb::DeleteRangeRequest,
    ) -> Result<UnaryResponse, Status> {
        let delete = requests::delete_range(request)?;
        self.shared.alarms.check_not_corrupt(self.handle())?;
        match self.propose(&Command::DeleteRange(delete)).await? {
            KeysResult::DeleteRange(reply) => {
                let header = self.header(reply.revision);
                let reservation = self
                    .shared
                    .response_budget
                    .reserve(2 * responses::delete_bytes(&reply))
                    .map_err(applied_but_over_budget)?;
                Ok(UnaryResponse::with_reservation(
                    &responses::delete_range(self.handle(), Some(header), reply).await?,
                    reservation,
                ))
            }
            other => Err(unexpected_result(&other)),
        }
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

    async fn read_only_txn(&self, txn: &Txn, serializable: bool) -> Result<UnaryResponse, Status> {
        self.wait_until_readable(serializable).await?;
        let _pin = self.handle().store().pin();
        let reply = self.read_txn(txn).await?;
        self.handle().metrics().ranges_read(responses::count_ranges(&reply));
        let header = self.header(reply.revision);
        let reservation = self.shared.response_budget.reserve(2 * responses::txn_bytes(&reply))?;
        Ok(UnaryResponse::with_reservation(
            &responses::txn(self.handle(), Some(header), reply).await?,
            reservation,
        ))
    }

    async fn write_txn(&self, txn: Txn) -> Result<UnaryResponse, Status> {
        if txn.has_put() {
            self.check_space()?;
        } else {
            self.shared.alarms.check_not_corrupt(self.handle())?;
        }
        let reply = self.propose_txn(txn).await?;
        let header = self.header(reply.revision);
        let reservation = self
            .shared
            .response_budget
            .reserve(2 * responses::txn_bytes(&reply))
            .map_err(applied_but_over_budget)?;
        Ok(UnaryResponse::with_reservation(
            &responses::txn(self.handle(), Some(header), reply).await?,
            reservation,
        ))
    }

    pub(super) async fn propose_txn(&self, txn: Txn) -> Result<TxnResult, Status> {
        match self.propose(&Command::Txn(txn)).await? {
            KeysResult::Txn(reply) => Ok(reply),
            other => Err(unexpected_result(&other)),
        }
    }

    /// Runs a read-only transaction without the log, in slices, yielding to other tasks between them.
    /// Concurrent writes do not affect it. If its revision is compacted meanwhile, it restarts at a newer
    /// one.
    async fn read_txn(&self, txn: &Txn) -> Result<TxnResult, Status> {
        self.authorize(&RequiredPermission::ReadTxn(txn)).await?;
        for _ in 0..READ_TXN_ATTEMPTS_MAX {
            match self.try_read_txn(txn).await? {
                Some(reply) => return Ok(reply),
                None => tokio::task::yield_now().await,
            }
        }
        Err(super::errors::COMPACTED)
    }

    /// Runs one attempt. Returns `None` if its revision was compacted meanwhile.
    async fn try_read_txn(&self, txn: &Txn) -> Result<Option<TxnResult>, Status> {
        let store = self.handle().store();
        let mut reader = ReadTxn::start(&store.read(), txn);
        loop {
            let step = reader.step(&store.read(), RANGE_SLICE_KEYS);
            match step {
                Ok(ReadStep::Done(reply)) => return Ok(Some(reply)),
                Ok(ReadStep::More) => {}
                Ok(ReadStep::NeedBodies(bodies)) => {
                    for location in bodies {
                        reader
                            .loaded(location, self.handle().load(location).await.map_err(unreadable_error)?);
                    }
                }
                Err(KeysError::Compacted { requested, .. }) if requested == reader.revision() => {
                    return Ok(None);
                }
                Err(error) => return Err(error.into()),
            }
            tokio::task::yield_now().await;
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
            self.send_sorted(self.call.read_range(&query).await?).await
        }
    }

    /// Streams consecutive subranges, each starting after the last key of the previous one.
    async fn send_in_key_order(&self, mut query: RangeQuery) -> Result<(), Status> {
        let mut remaining = if query.limit == 0 { u64::MAX } else { query.limit };
        let (mut count, mut current, mut key_limit) = (None, None, STREAM_KEYS_FIRST);
        loop {
            query.limit = remaining.min(key_limit);
            let reply = self.call.read_range(&query).await?;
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

    /// Sends one message and updates `key_limit` to the number of keys for the next. Only the last message
    /// has the header, `count` and `more`.
    async fn send_part(&self, reply: RangeResult, is_last: bool, key_limit: &mut u64) -> Result<(), Status> {
        let header = is_last.then(|| self.call.header(reply.revision));
        let mut response = responses::range(self.call.handle(), header, reply).await?;
        if !is_last {
            (response.count, response.more) = (0, false);
        }
        let message = grpc::framed(&pb::RangeStreamResponse { range_response: Some(response) });
        let is_small = message.len() < STREAM_QUEUED_BYTES_MAX / 2;
        *key_limit = if is_small { (*key_limit * 2).min(STREAM_KEYS_MAX) } else { (*key_limit / 2).max(1) };
        if !self.push(message) || !self.outgoing.wait_until_below(STREAM_QUEUED_BYTES_MAX).await {
            return Err(CANCELED);
        }
        Ok(())
    }
}
